"""A slow peer costs time and a dead one 200 ms: real limited links, loss and a stalled disk."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import kvssd
import pytest
from kvharness import hashes, payload, wait_for
from kvhosts import Lan, drop, limit, two_hosts
from kvpeers import (
    KIB,
    MIB,
    NO_PROGRESS_LIMIT,
    ONLY_STALLS,
    Code,
    Requester,
    assert_readable,
    empty_pool,
    new_chain,
    restored,
    wait_idle,
)
from kvtls import Pki

from orbitkv import Chain

needs_root = pytest.mark.needs("network")
# Where the stall time is not the subject, a busy machine must not look like a dead peer.
PATIENT = "--peer-stall-ms=5000"
# A silent peer then gets at most two pings in 250 ms, so 20 pings outlast the stall time.
PINGED = ("--peer-stall-ms=2000", NO_PROGRESS_LIMIT)
SENT = "orbitkv_transfer_sent_bytes_total"


def store(holders, count, block_bytes, seed=0):
    keys, data = hashes(count, seed), payload(count * block_bytes, seed)
    for holder in holders:
        with holder.connect() as client:
            assert client.namespace("model", block_bytes).save(keys, data) == count
        holder.sync()
    return keys, data


def timed(blocks, keys):
    started = time.monotonic()
    with blocks.start_query(keys) as query:
        count = query.wait()
        assert not query.unavailable, "the client gave up before the manager did"
        return count, time.monotonic() - started


@needs_root
@pytest.mark.parametrize("port", ["data", "calls", "discovery"])
def test_a_connection_that_is_silent_for_a_while_costs_no_hit(kv, port):
    """As after a run of lost packets: one connection is silent, while new ones get through."""
    flags = ["--peer-retry-ms=600", "--transfer-port=50056", *PINGED]
    a, b = Lan(kv, "ab", *flags, catalog="a" if port == "discovery" else "b").managers
    blocks = b.connect().namespace("model", KIB)
    keys, data = new_chain(a)
    assert restored(blocks, keys) == data
    keys, data = new_chain(a)
    if port == "data":
        drop(a.place, "tcp dport 50056")
    else:  # A ping carries no data.
        drop(a.place, f"ip saddr {b.host} tcp dport {a.grpc_port} tcp flags & psh == psh")
    with ThreadPoolExecutor(1) as thread:
        result, pings = thread.submit(restored, blocks, keys), b.metric("orbitkv_peer_pings_total")
        wait_for(
            lambda: result.done() or b.metric("orbitkv_peer_pings_total") > pings + 20,
            "silence beyond the stall time",
        )
        assert not result.done()
        a.place.run("nft flush ruleset")
        assert result.result() == data
    wait_idle(a, b)


@needs_root
def test_packet_loss_costs_no_hit(kv):
    """bench/deadlines has this and the next case with the default stall time."""
    a, b = Lan(kv, "ab", PATIENT, NO_PROGRESS_LIMIT).managers
    keys, data = store([a], 256, 4 * KIB)
    for here, there in ((a, b), (b, a)):
        here.place.run("ip link set wire gso_max_segs 1")
        drop(here.place, f"ip saddr {there.host} numgen random mod 100 < 4")
    blocks = b.connect().namespace("model", 4 * KIB)
    for _ in range(3):
        assert timed(blocks, keys)[0] == len(keys)
        assert restored(blocks, keys) == data
        empty_pool(b)


@needs_root
def test_a_long_round_trip_costs_no_hit(kv):
    here, there = two_hosts(kv, delay_s=0.13)
    flags = ["--transport=tcp", "--http-remote-admin", PATIENT]
    with here.entered():
        etcd = kv.etcd("10.0.0.1")
        a = kv.member(etcd, "a", ["a"], *flags, host="10.0.0.1")
    with there.entered():
        b = kv.member(etcd, "b", ["a"], *flags, host="10.0.0.2")
    with here.entered():
        keys, data = new_chain(a)
    with there.entered():
        b.sync()
    assert restored(b.connect().namespace("model", KIB), keys) == data


@needs_root
@pytest.mark.parametrize("fault", ["stopped", "cut off"])
def test_a_dead_holder_costs_the_stall_time_once(kv, fault):
    kv.control_clock()
    reader, dead, other = Lan(kv, "rab", *ONLY_STALLS).managers
    blocks = reader.connect().namespace("model", KIB)
    (lost, data), (shared, copy) = store([dead], 4, KIB), store([dead, other], 4, KIB, 1)
    if fault == "stopped":
        dead.pause()
    else:
        drop(dead.place, f"ip saddr {reader.host}")
    count, seconds = timed(blocks, lost)
    assert count == 0
    assert seconds > 0.19
    with kv.clock.slowed(1000):  # Another stall time would outlast the client's timeout.
        assert timed(blocks, lost)[0] == 0
    with kv.clock.slowed():
        assert restored(blocks, shared) == copy
    assert reader.metric("orbitkv_peer_stalls_total") == 1
    dead.resume()
    dead.place.run("nft flush ruleset")
    assert_readable(dead, reader, lost, data)


@needs_root
def test_a_peer_that_answers_but_never_sends_ends_at_the_limit(kv):
    flags = ["--transfer-port=50056", "--peer-progress-timeout-ms=2000"]
    a, b = Lan(kv, "ab", *flags, "--peer-stall-ms=600000", "--peer-retry-ms=600000").managers
    keys, _ = new_chain(a)
    drop(a.place, "tcp dport 50056")
    count, seconds = timed(b.connect().namespace("model", KIB), keys)
    assert count == 0
    assert seconds >= 2
    assert b.metric("orbitkv_remote_misses_total", reason="transfer_timeout") == 1
    wait_idle(a, b)


@needs_root
def test_a_full_socket_on_a_slow_link_is_not_a_silent_requester(kv):
    """The kernel takes 4 MiB at once, and then nothing for longer than the retry time."""
    a, b = Lan(kv, "ab", "--peer-retry-ms=600", PATIENT).managers
    with a.place.entered():
        Path("/proc/sys/net/ipv4/tcp_wmem").write_text("4096 4194304 4194304")
    keys, data = store([a], 1, 5 * MIB)
    limit(a.place, 12, queue_ms=50, burst="32k")
    assert restored(b.connect().namespace("model", 5 * MIB), keys) == data
    assert a.metric(SENT) == len(data)


@needs_root
def test_what_has_arrived_is_kept_and_the_rest_is_given_up(kv):
    """The link becomes slow while the reader still takes it for fast, and asks for much at once."""
    a, b = Lan(kv, "ab", "--pool-size=128mb", PATIENT).managers
    blocks = b.connect().namespace("model", 512 * KIB)
    assert timed(blocks, store([a], 64, 512 * KIB, 1)[0])[0] == 64
    keys, data = store([a], 128, 512 * KIB)
    limit(a.place, 100)
    received = "orbitkv_transfer_received_bytes_total"
    before = b.metric(received)
    with blocks.start_query(keys):
        wait_for(lambda: b.metric(received) - before > 24 * MIB, "a part of the prefix")
        arrived = b.metric(received) - before
    wait_idle(a, b)
    assert b.metric(received) - before < 48 * MIB
    a.kill()
    got = restored(blocks, keys)
    assert got == data[: len(got)]
    assert len(got) > 0.7 * arrived


@needs_root
@pytest.mark.long
def test_a_fetch_that_is_given_up_does_not_fail_the_one_behind_it(kv):
    """The link becomes slow, so the first of two fetches on the same connections is too large."""
    a, b = Lan(kv, "ab", "--pool-size=256mb", "--peer-retry-ms=30000", PATIENT).managers
    blocks = b.connect().namespace("model", 512 * KIB)
    assert timed(blocks, store([a], 128, 512 * KIB, 1)[0])[0] == 128
    keys, data = store([a], 128, 512 * KIB)
    limit(a.place, 20)
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(restored, blocks, keys)
        wait_for(
            lambda: b.metric("orbitkv_remote_fetch_total", status="cancelled") > 0,
            "a fetch to be given up",
        )
        a.place.run("tc qdisc del dev wire root")
        assert result.result() == data
    wait_idle(a, b)
    assert b.metric("orbitkv_remote_fetch_total", status="error") == 0


@pytest.mark.long
@needs_root
def test_holders_share_a_prefix_by_their_speed(kv):
    reader, *holders = Lan(kv, "rabc", "--pool-size=128mb", PATIENT).managers
    for holder, mbit in zip(holders, (200, 200, 10), strict=True):
        limit(holder.place, mbit, burst="64k")
    blocks = reader.connect().namespace("model", 256 * KIB)

    def shares(seed):
        keys, data = store(holders, 192, 256 * KIB, seed)
        before = [holder.metric(SENT) for holder in holders]
        assert restored(blocks, keys) == data
        return [(h.metric(SENT) - b) / len(data) for h, b in zip(holders, before, strict=True)]

    shares("to measure the links")
    first, second, slow = shares("with known speeds")
    assert 2 * slow < min(first, second)
    limit(holders[2].place, 2000)
    wait_for(lambda: shares(time.monotonic_ns())[2] > 0.3, "the third holder to be used again")
    wait_idle(reader, *holders)


def test_requesters_queue_for_a_small_budget(kv, transport):
    etcd = kv.etcd()
    a, *readers = (kv.member(etcd, n, ["a"], "--transfer-budget=1mb", PATIENT) for n in "abcd")
    chains = [store([a], 12, MIB, seed) for seed in range(3)]
    spaces = [reader.connect().namespace("model", MIB) for reader in readers]
    with ThreadPoolExecutor(3) as threads:
        results = list(threads.map(restored, spaces, [keys for keys, _ in chains]))
    assert results == [data for _, data in chains]
    assert a.metric("orbitkv_transfer_grant_waits_total") > 0
    assert a.metric("orbitkv_transfer_lock_rejections_total", reason="bytes") == 0
    wait_idle(a, *readers)


@pytest.mark.long
def test_32_requesters_stay_within_a_sources_transfer_budget(kv):
    etcd, threads = kv.etcd(), 4
    flags = [*ONLY_STALLS, "--peer-stall-ms=60000", "--membership-ttl-secs=600", "--transport=tcp"]
    flags += [f"--transfer-threads={threads}", "--transfer-fanout=0", "--pooling=off"]
    source = kv.member(etcd, "a", "a", *flags, "--pool-size=1100mb", "--transfer-budget=128mb")
    readers = [kv.member(etcd, f"r{n}", "a", *flags) for n in range(32)]
    source.wait_metric("orbitkv_membership_members", 33)
    chains, data = [hashes(16, seed) for seed in range(32)], payload(32 * MIB)
    blocks = source.connect().namespace("model", 2 * MIB)
    assert all(blocks.save(keys, data) == 16 for keys in chains)
    source.sync()
    spaces = [reader.connect(timeout=120).namespace("model", 2 * MIB) for reader in readers]
    with ThreadPoolExecutor(32) as pool:
        results = [pool.submit(restored, *each) for each in zip(spaces, chains, strict=True)]

        def done():
            assert source.metric("orbitkv_transfer_reserved_bytes") <= 128 * MIB
            return all(result.done() for result in results)

        wait_for(done, "the restores", 200)
    assert all(result.result() == data for result in results)
    assert source.metric(SENT) >= 32 * len(data)
    wait_idle(source, *readers)


def test_a_restore_that_waits_for_a_peers_disk_holds_up_no_later_one(kv):
    faults = kvssd.Faults(kvssd.build_fault_library(kv.directory), kv.directory / "faults")
    etcd, flags = kv.etcd(), [PATIENT, NO_PROGRESS_LIMIT, "--pool-size=128mb"]
    a = kv.member(etcd, "a", ["a"], *flags, *kvssd.ssd(kv.directory / "ssd"), env=faults.env)
    blocks = kv.member(etcd, "b", ["a"], *flags).connect().namespace("model", MIB)
    cold_keys, cold_data = store([a], 12, MIB, "cold")
    kvssd.empty_pool(a)
    keys, data = store([a], 12, MIB)
    faults.on("stall_read")
    with ThreadPoolExecutor(1) as thread:
        try:
            older = thread.submit(restored, blocks, cold_keys)
            faults.wait_stalled()
            assert restored(blocks, keys) == data
            assert not older.done()
        finally:
            faults.off()
        assert older.result() == cold_data


def test_a_waiting_request_is_deferred_granted_or_fenced(kv):
    kv.use("tcp")
    etcd = kv.etcd()
    flags = ["--transfer-budget=4kb", "--peer-retry-ms=60000"]
    a, _ = kv.cluster("a", "b", etcd=etcd, flags=flags)
    keys, _ = store([a], 4, KIB)
    large, _ = store([a], 1, 8 * KIB)
    peer = Requester(kv, etcd, a)
    assert peer.authorize(peer.ticket(0, 1), keys, KIB).blocks == 4
    assert peer.authorize(peer.ticket(1, 1), keys, KIB, wait_ms=20).deferred
    assert peer.authorize(peer.ticket(1, 2), large, 8 * KIB, 5, wait_ms=20) == Code.OUT_OF_RANGE
    with ThreadPoolExecutor(3) as threads:
        calls = []
        for slot in (2, 3, 4):
            ticket = peer.ticket(slot, 1)
            calls.append(threads.submit(peer.authorize, ticket, keys, KIB, wait_ms=60000))
            a.wait_metric("orbitkv_transfer_grant_queue", len(calls))
        assert peer.close(peer.ticket(2, 1)) == 0
        assert peer.close(peer.ticket(0, 1)) == 4
        assert calls[0].result() == Code.FAILED_PRECONDITION
        assert [call.result().blocks for call in calls[1:]] == [2, 2]


def test_a_prefix_on_a_slow_disk_arrives(kv):
    """With TLS, which a ping does not speak."""
    faults = kvssd.Faults(kvssd.build_fault_library(kv.directory), kv.directory / "faults")
    etcd, flags = kv.etcd(), ["--peer-retry-ms=600", "--transfer-budget=2mb", *PINGED]
    pki, disk = Pki(kv.directory), kvssd.ssd(kv.directory / "ssd")
    a = kv.member(etcd, "a", ["a"], *flags, *pki.node("a").peer_flags("a"), *disk, env=faults.env)
    b = kv.member(etcd, "b", ["a"], *flags, *pki.node("b").peer_flags("b"))
    chains = [store([a], 4, MIB, seed) for seed in range(3)]
    kvssd.empty_pool(a)
    faults.on("stall_read")
    blocks = b.connect().namespace("model", MIB)
    with ThreadPoolExecutor(3) as threads:
        results = [threads.submit(restored, blocks, keys) for keys, _ in chains]
        faults.wait_stalled()
        pings = b.metric("orbitkv_peer_pings_total")
        wait_for(
            lambda: results[0].done() or b.metric("orbitkv_peer_pings_total") > pings + 20,
            "no progress beyond the stall time",
        )
        faults.off()
        assert [result.result() for result in results] == [data for _, data in chains]
    assert b.metric("orbitkv_remote_fetch_total", status="error") == 0
    assert "TLS" not in "".join(line for line in a.log().splitlines() if "WARN" in line)
    kvssd.wait_idle(a)


def test_a_request_that_asks_again_is_charged_once_for_its_read(kv):
    faults = kvssd.Faults(kvssd.build_fault_library(kv.directory), kv.directory / "faults")
    etcd, flags = kv.etcd(), ["--peer-retry-ms=600", "--transfer-budget=2mb"]
    a = kv.member(etcd, "a", ["a"], *flags, *kvssd.ssd(kv.directory / "ssd"), env=faults.env)
    b = kv.member(etcd, "b", ["a"], *flags, *PINGED)
    chains = [store([a], 1, MIB, seed) for seed in range(2)]
    kvssd.empty_pool(a)
    faults.on("stall_read")
    blocks = b.connect().namespace("model", MIB)
    with ThreadPoolExecutor(2) as threads:
        try:
            first = threads.submit(restored, blocks, chains[0][0])
            faults.wait_stalled()
            pings = b.metric("orbitkv_peer_pings_total")
            wait_for(lambda: b.metric("orbitkv_peer_pings_total") > pings + 20, "a deferral")
            second = threads.submit(restored, blocks, chains[1][0])
            wait_for(lambda: a.metric("orbitkv_ssd_prefetch_inflight") == 2, "both reads")
        finally:
            faults.off()
        assert [first.result(), second.result()] == [data for _, data in chains]
    kvssd.wait_idle(a)


def test_saves_at_a_source_are_not_progress_of_its_disk(kv):
    faults = kvssd.Faults(kvssd.build_fault_library(kv.directory), kv.directory / "faults")
    etcd, flags = kv.etcd(), ["--peer-retry-ms=600", "--peer-progress-timeout-ms=1000", PATIENT]
    disk = [*kvssd.ssd(kv.directory / "ssd"), "--ssd-read-timeout-ms=60000"]
    a = kv.member(etcd, "a", ["a"], *flags, *disk, env=faults.env)
    b = kv.member(etcd, "b", ["a"], *flags)
    keys, _ = store([a], 1, MIB)
    kvssd.empty_pool(a)
    faults.on("stall_read")
    local, limit_s = a.connect().namespace("local", KIB), time.monotonic() + 25
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(restored, b.connect().namespace("model", MIB), keys)
        while not result.done() and time.monotonic() < limit_s:
            local.save([os.urandom(16)], bytes(KIB))
            time.sleep(0.02)
        ended = result.done()
        faults.off()
    assert ended
    assert result.result() == b""


def test_a_prefix_on_ssd_waits_for_room_in_the_sources_pool(kv):
    etcd, flags = kv.etcd(), ["--pool-size=4mb", "--query-budget=4mb", PATIENT]
    a = kv.member(etcd, "a", ["a"], *flags, *kvssd.ssd(kv.directory / "ssd"))
    b = kv.member(etcd, "b", ["a"], PATIENT)
    keys, data = store([a], 2, MIB)
    kvssd.empty_pool(a)
    pinned, _ = store([a], 4, MIB, 1)
    with ThreadPoolExecutor(1) as thread:
        with a.connect().namespace("model", MIB).start_query(pinned) as lease:
            assert lease.wait() == 4
            pings = b.metric("orbitkv_peer_pings_total")
            result = thread.submit(restored, b.connect().namespace("model", MIB), keys)
            wait_for(
                lambda: result.done() or b.metric("orbitkv_peer_pings_total") > pings + 2,
                "the request to wait",
            )
        assert result.result() == data


@needs_root
@pytest.mark.parametrize("remote", [512, 401])
def test_a_full_source_keeps_the_rest_of_a_prompt_that_is_being_read(kv, remote):
    """The prompt is the source's oldest. The reader has the blocks after the `remote` ones."""
    flags = ["--pool-size=100mb", "--peer-stall-ms=20000", "--peer-retry-ms=30000"]
    a, b = Lan(kv, "ab", *flags, NO_PROGRESS_LIMIT, "--pooling=off", catalog="b").managers
    block = 64 * KIB
    keys, data = hashes(512), payload(512 * block)
    there, here = (m.connect(timeout=60).namespace("model", block) for m in (a, b))
    assert there.save(keys[:remote], data[: remote * block]) == remote
    store([a], 1024, block, "newer")
    if rest := keys[remote:]:
        assert here.save(Chain(rest, keys[remote - 1]), data[remote * block :]) == len(rest)
    limit(a.place, 1)
    with here.start_query(keys) as query:
        wait_for(lambda: a.metric("orbitkv_transfer_grants_total") > 0, "the first part")
        assert there.save(hashes(512, "newest"), data) == 512
        limit(a.place, 10_000)
        assert query.wait() == 512
        assert restored(here, keys) == data
    assert a.metric("orbitkv_cache_block_evictions_total") > 300
    assert b.metric("orbitkv_remote_fetch_bytes_total") == remote * block
