"""Reading blocks from another manager. The first test is the peer gate; it speaks the protocol."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import (
    KIB,
    LONG_LEASE,
    MIB,
    NO_STALLS,
    ONLY_STALLS,
    PATIENT,
    Code,
    Requester,
    assert_moved,
    assert_readable,
    join,
    new_chain,
    registration,
    restored,
    wait_idle,
    wait_members,
    wait_readable,
)


def test_peer_gate(kv, transport):
    """Catalog and source control on one endpoint, real bytes, and local loads after fencing."""
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], "--transfer-budget=4kb", *PATIENT)
    b = kv.member(etcd, "b", ["a"], *PATIENT)
    wait_members(a, b)
    here, there = (m.connect().namespace("model", KIB) for m in (a, b))
    keys, data = hashes(4), payload(4 * KIB)
    peer = Requester(kv, etcd, a)
    here.save(keys, data)
    a.sync()
    assert there.lookup(keys) == 4

    refused = Code.FAILED_PRECONDITION
    assert peer.authorize(peer.ticket(0, 1), keys, KIB, source=bytes(range(16))) == refused
    assert peer.authorize(peer.ticket(0, 1), keys, KIB, requester=bytes(range(16))) == refused
    assert peer.authorize(peer.ticket(0, 1), keys, KIB, version=2) == Code.UNIMPLEMENTED
    assert peer.authorize(peer.ticket(0, 1), keys, KIB, first_sequence=2) == refused
    assert peer.authorize(peer.ticket(0, 1), keys, KIB) == refused, "the failure spent the ticket"
    grant = peer.authorize(peer.ticket(0, 2), keys, KIB)
    assert (grant.blocks, len(grant.checksums)) == (4, 4)
    assert peer.authorize(peer.ticket(0, 2), keys, KIB) == refused
    assert peer.authorize(peer.ticket(1, 1), keys, KIB).deferred
    if transport == "tcp":
        assert peer.read(grant.token, 1, 3, 3 * KIB) == data[KIB:]
    else:
        assert (len(grant.addresses), grant.token) == (4, b"")
    assert peer.authorize(peer.ticket(6, 1), keys, KIB, transport=3) == Code.NOT_FOUND
    assert peer.close(peer.ticket(0, 1)) == 0, "an old close leaves the newer hold"
    assert peer.close(peer.ticket(0, 3)) == refused
    assert peer.close(peer.ticket(0, 2)) == 4
    assert peer.close(peer.ticket(0, 2)) == 0
    assert peer.read(grant.token, 0, 4, 4 * KIB) == b""
    assert peer.authorize(peer.ticket(1, 1), keys, KIB) == refused, "a full budget spent it too"
    assert peer.close(peer.ticket(2, 2)) == 0
    assert peer.authorize(peer.ticket(2, 2), keys, KIB) == refused, "the close came first"
    for ticket in (
        None,
        peer.ticket(64, 1),
        peer.ticket(3, 0),
        peer.pb.Ticket(window=b"x", generation=1),
    ):
        assert peer.authorize(ticket, keys, KIB) == Code.INVALID_ARGUMENT
        assert peer.close(ticket) == Code.INVALID_ARGUMENT
    unknown = peer.pb.Ticket(window=bytes(range(16)), generation=1)
    assert (peer.authorize(unknown, keys, KIB), peer.close(unknown)) == (Code.NOT_FOUND, 0)

    assert restored(there, keys) == data
    assert b.metric("orbitkv_remote_fetch_bytes_total") == len(data)
    assert_moved(b, transport, len(data))
    wait_idle(a, b)
    a.post("/cache/memory/cleanup")
    a.sync()
    b.sync()
    assert restored(here, keys) == data  # B has advertised what it fetched.
    assert a.metric("orbitkv_remote_fetch_bytes_total") == len(data)
    assert peer.authorize(peer.ticket(4, 1), keys, KIB) == refused, "equal bytes, but a new copy"
    assert peer.authorize(peer.ticket(4, 2), keys, KIB, first_sequence=9).blocks == 4

    here.save(hashes(1, "only at a"), data[:KIB])
    a.sync()
    # A deleted record would be written again, which ends the fence.
    etcd.call("kv/put", key=b"/orbitkv/v1/orbitkv/placement", value=b"unreadable")
    wait_for(lambda: not a.is_ready() and not b.is_ready(), "both managers to be fenced")
    assert peer.authorize(peer.ticket(5, 1), keys, KIB, first_sequence=9) == refused
    assert peer.close(peer.ticket(4, 2)) in (4, 0), "a fenced manager still accepts closes"
    assert restored(there, keys) == data
    assert restored(there, hashes(1, "only at a")) == b""
    assert b.metric("orbitkv_remote_misses_total", reason="not_registered") == 1
    wait_idle(a, b)


def test_garbage_and_silent_requesters_disturb_nobody(kv):
    kv.use("tcp")
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "ab", LONG_LEASE)  # It revokes unread grants after its retry time.
    b = kv.member(etcd, "b", "ab", *PATIENT)
    wait_members(a, b)
    keys, data = hashes(24), payload(24 * MIB)
    blocks = a.connect().namespace("model", MIB)
    for i, key in enumerate(keys):  # One at a time, so that their sequences are in order.
        blocks.save([key], data[i * MIB : (i + 1) * MIB])
    a.sync()
    peer = Requester(kv, etcd, a)
    for method in ("OpenTransferWindow", "AuthorizeTransfer", "CloseTransfer"):
        assert peer.raw(method, b"\xff" * 99) == Code.INVALID_ARGUMENT
        assert isinstance(peer.raw(method, b""), Code)
    for changes in ({"sequences": [1]}, {"hashes": b"x"}, {"namespace_digest": b"x"}):
        assert peer.authorize(peer.ticket(0, 1), keys, MIB, **changes) == Code.INVALID_ARGUMENT
    assert peer.authorize(peer.ticket(0, 1), hashes(129), MIB) == Code.INVALID_ARGUMENT

    token = peer.authorize(peer.ticket(0, 1), keys, MIB).token
    with peer.lane(token, 0, 24) as stalled:  # It asks for everything and reads one byte.
        assert stalled.recv(1) == data[:1]
        for request in ((bytes(16), 0, 1), (token, 24, 1), (token, 0, 0), (token, 2**32 - 1, 2)):
            assert peer.read(*request, 1) == b""
        assert peer.read(token, 0, 1, 1, version=2) == b""
        assert a.metric("orbitkv_transfer_reads_refused_total") == 5
        peer.authorize(peer.ticket(1, 1), keys[:1], MIB)  # This one is never read.
        assert restored(b.connect().namespace("model", MIB), keys) == data
        wait_idle(a, b)
    assert a.metric("orbitkv_transfer_lock_timeouts_total") >= 2


@pytest.mark.parametrize(
    ("slots", "count"),
    [
        ([3], 2500),
        pytest.param([20_001], 300, marks=pytest.mark.long),
        pytest.param([MIB], 40, marks=pytest.mark.long),
        ([192 * KIB + 1, 5, 70_000], 20),
    ],
)
def test_a_prefix_comes_from_the_peer_once(kv, transport, slots, count):
    kv.control_clock()
    a, b = join(kv, kv.etcd(), "ab", "ab", *PATIENT)
    keys, data = hashes(count), payload(count * sum(slots))
    assert a.connect().namespace("model", slots).save(keys, data) == count
    a.sync()
    blocks = b.connect().namespace("model", slots)
    assert blocks.lookup([*keys, b"absent"]) == count
    assert b.metric("orbitkv_remote_fetch_bytes_total") == 0
    # A fetch that takes 500 ms would be replaced by smaller ones, and sent twice in part.
    with kv.clock.slowed(), ThreadPoolExecutor(4) as threads:
        assert all(threads.map(lambda _: restored(blocks, keys) == data, range(4)))
    wait_idle(a, b)
    assert b.metric("orbitkv_remote_fetch_bytes_total") == len(data)
    assert_moved(b, transport, len(data))
    assert a.metric("orbitkv_transport_granted_bytes_total", transport=transport) > 0
    assert a.metric("orbitkv_transfer_windows_opened_total") == 1
    assert a.metric("orbitkv_transfer_sent_bytes_total") == len(data)
    a.kill()
    assert restored(blocks, keys) == data


def test_a_first_connection_may_take_longer_than_the_retry_time(kv):
    kv.control_clock()
    etcd = kv.etcd()
    b = kv.member(etcd, "b", ["b"], NO_STALLS, LONG_LEASE, "--peer-retry-ms=1000")
    a = kv.member(etcd, "a", ["b"], *PATIENT)
    wait_members(a, b)
    keys, data = new_chain(a)
    a.pause()
    blocks = b.connect().namespace("model", KIB)
    # The retry is refused if the TCP connection came over 30 ms after the call began.
    with kv.clock.slowed(20), blocks.start_query(keys) as query:
        wait_for(lambda: b.metric("orbitkv_remote_fetch_total", status="error"), "a call to fail")
        a.resume()
        assert query.wait() == len(keys)
    assert b.metric("orbitkv_remote_fetch_bytes_total") == len(data)


def test_a_prefix_may_span_peers_and_exceed_the_local_pool(kv):
    etcd = kv.etcd()
    a, c = (kv.member(etcd, node, ["a", "c"], *PATIENT) for node in "ac")
    b = kv.member(etcd, "b", ["a", "c"], "--pool-size=4mb", *PATIENT)
    wait_members(a, b, c)
    keys, data = hashes(24), payload(24 * MIB)
    for manager, first, last in ((a, 0, 10), (b, 10, 11), (c, 8, 24)):
        blocks = manager.connect().namespace("model", MIB)
        blocks.save(keys[first:last], data[first * MIB : last * MIB])
        manager.sync()
    assert restored(b.connect().namespace("model", MIB), keys) == data
    assert a.metric("orbitkv_transfer_sent_bytes_total") >= 8 * MIB
    assert c.metric("orbitkv_transfer_sent_bytes_total") >= 13 * MIB
    wait_idle(a, b, c)


def test_a_stale_candidate_is_replaced_within_the_query(kv):
    etcd = kv.etcd()
    a, b = join(kv, etcd, "ab", ["b"], *PATIENT)
    here, there = (m.connect().namespace("model", KIB) for m in (a, b))
    keys, data = hashes(4), payload(4 * KIB)
    here.save(keys, data)
    a.sync()
    assert there.lookup(keys) == 4
    a.post("/cache/memory/cleanup")
    here.save(keys, data)
    a.sync()
    assert restored(there, keys) == data
    assert b.metric("orbitkv_remote_misses_total", reason="stale") == 0


@pytest.mark.parametrize("reason", ["window_timeout", "authorization_timeout", "discovery_timeout"])
def test_a_stopped_peer_is_a_prompt_miss_and_comes_back(kv, reason):
    kv.control_clock()
    etcd, host = kv.etcd(), "a" if reason == "discovery_timeout" else "b"
    a, b = join(kv, etcd, "ab", [host], LONG_LEASE, *ONLY_STALLS)
    here, there = (m.connect().namespace("model", KIB) for m in (a, b))
    keys, data = hashes(4), payload(4 * KIB)
    here.save(keys, data)
    a.sync()
    if reason == "authorization_timeout":
        wait_readable(a, b)  # It opens the window.
    before = b.metric("orbitkv_remote_misses_total", reason=reason)
    a.pause()
    started = time.monotonic()
    assert restored(there, keys) == b""
    assert time.monotonic() - started > 0.19
    assert b.metric("orbitkv_remote_misses_total", reason=reason) == before + 1
    a.resume()
    wait_idle(b)
    assert_readable(a, b, keys, data)
    wait_idle(a, b)


def test_a_dead_peer_is_replaced_by_another_copy(kv):
    kv.control_clock()
    etcd = kv.etcd()
    a, b, c = join(kv, etcd, "abc", ["b"], *PATIENT)
    chains, data = [hashes(2, seed) for seed in range(8)], payload(2 * KIB)
    for manager in (a, c):
        for keys in chains:
            manager.connect().namespace("model", KIB).save(keys, data)
        manager.sync()
    a.kill()
    blocks = b.connect().namespace("model", KIB)
    with kv.clock.slowed(10):
        for keys in chains:
            assert restored(blocks, keys) == data
    assert b.metric("orbitkv_remote_misses_total", reason="unreachable") == 0
    assert c.metric("orbitkv_transfer_sent_bytes_total") == 8 * len(data)
    etcd.call("lease/revoke", ID=registration(etcd, "a")["lease"])
    wait_idle(b)  # Its tickets for the dead peer go when that leaves the cluster.


def test_a_manager_that_lost_its_lease_returns_with_its_pool(kv):
    etcd = kv.etcd()
    a, b = join(kv, etcd, "ab", "ab", *PATIENT)
    here, there = (m.connect().namespace("model", KIB) for m in (a, b))
    data = payload(16 * KIB)
    for seed in range(3):
        here.save(hashes(16, seed), data)
    a.sync()
    assert restored(there, hashes(16, 0)) == data
    for seed, manager in enumerate((a, b), 1):
        etcd.call("lease/revoke", ID=registration(etcd, manager.node_id)["lease"])
        manager.wait_metric("orbitkv_membership_epoch", 2)
        wait_members(a, b)
        a.sync()
        assert restored(there, hashes(16, seed)) == data
    assert b.metric("orbitkv_remote_fetch_bytes_total") == 3 * len(data)
    wait_idle(a, b)


def test_a_duplicate_node_id_exits_and_a_graceful_stop_frees_it(kv):
    etcd = kv.etcd()
    first = kv.member(etcd, "cache-a", ["cache-a", "absent"])
    second = kv.member(etcd, "cache-a", ["cache-a", "absent"], start=False)
    second.spawn()
    assert second.wait() == 1
    assert "cache-a" in second.log()
    assert first.is_ready()
    wait_for(lambda: "node_id=absent" in first.log(), "a warning about the absent catalog node")
    assert first.stop() == 0
    second.start()


def test_a_second_sigterm_does_not_cut_the_shutdown_short(kv):
    """timeout(1) sends two. The stopped etcd keeps the shutdown waiting for the second one."""
    etcd = kv.etcd()
    manager = kv.member(etcd, "a", ["a"])
    etcd.pause()
    manager.process.terminate()
    wait_for(lambda: "INFO stopping" in manager.log(), "the shutdown to begin")
    manager.process.terminate()
    etcd.resume()
    assert manager.wait() == 0


def queries_at_once(manager, blocks, chains):
    """Starts the queries while the manager is stopped, so that all their fetches overlap."""
    for keys in chains:
        assert blocks.lookup(keys) == len(keys)
    manager.pause()
    queries = [blocks.start_query(keys) for keys in chains]
    manager.resume()
    return [query.wait() for query in queries]


@pytest.mark.parametrize(
    ("block_bytes", "length", "count"), [(MIB, 11, 4), (256, 4, 200)], ids=["bytes", "tickets"]
)
def test_queries_wait_for_budgets_that_our_own_fetches_hold(kv, block_bytes, length, count):
    kv.control_clock()
    a, b = join(kv, kv.etcd(), "ab", "ab", *PATIENT)
    here, there = (m.connect().namespace("model", block_bytes) for m in (a, b))
    chains = [hashes(length, seed) for seed in range(count)]
    for keys in chains:
        here.save(keys, bytes(length * block_bytes))
    a.sync()
    with kv.clock.slowed(10):  # A fetch waits 2 s for room.
        assert queries_at_once(b, there, chains) == [length] * count
    assert a.metric("orbitkv_transfer_sent_bytes_total") == count * length * block_bytes


def test_concurrent_fetches_stay_within_the_query_budget(kv):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], *PATIENT)
    b = kv.member(etcd, "b", ["a"], "--pool-size=16mb", "--query-budget=4mb", *PATIENT)
    wait_members(a, b)
    here, there = (m.connect().namespace("model", MIB) for m in (a, b))
    chains = [hashes(4, seed) for seed in range(6)]
    for keys in chains:
        here.save(keys, bytes(4 * MIB))
    a.sync()
    there.save(hashes(8, "local"), bytes(8 * MIB))
    assert sum(queries_at_once(b, there, chains)) <= 4
    assert b.metric("orbitkv_cache_block_evictions_total") == 0
