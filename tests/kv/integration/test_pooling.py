"""One pool from many managers: duplicates, moves of last copies, and drains."""

import json
import os
import re
import runpy
import time

import pytest
from kvharness import ROOT, hashes, payload, wait_for
from kvpeers import KIB, MIB, Requester, assert_readable, wait_members
from kvssd import empty_pool, ssd, tiers, wait_idle
from kvtls import Pki
from test_cli import run
from test_ssd import flip
from test_tenants import engine, used

from orbitkv import Chain, Layout, Piece

BLOCK, LENGTH = 16 * KIB, 8
CHAIN = BLOCK * LENGTH
FULL = 32  # chains in a pool
# On a loaded machine, peers and moves take longer than the defaults allow.
PATIENT = ["--peer-stall-ms=20000", "--drain-timeout-secs=50"]
PATIENT += ["--peer-retry-ms=60000", "--peer-progress-timeout-ms=120000"]
PATIENT += ["--membership-ttl-secs=300"]
# For requests that outrun the reserve of a pool or a quota.
AWAIT_MOVES = "--pooling-wait-ms=10000"
MOVED, RECEIVED = "orbitkv_pooling_moved_bytes_total", "orbitkv_pooling_received_bytes_total"
SURPLUS, FETCHED = "orbitkv_pooling_surplus_bytes", "orbitkv_remote_fetch_bytes_total"
YIELDS = "orbitkv_pooling_yields_total"


def start(kv, *flags_of_each, catalog=None):
    """By default every manager has the whole catalog, so any of them can stop."""
    etcd, nodes, managers = kv.etcd(), "abc"[: len(flags_of_each)], []
    for node, flags in zip(nodes, flags_of_each, strict=True):
        common = ["--pool-size=4mb", f"--catalog-replicas={len(catalog or nodes)}", *PATIENT]
        named = {str(flag).split("=")[0] for flag in flags}
        rest = [flag for flag in common if flag.split("=")[0] not in named]
        managers.append(kv.member(etcd, node, catalog or nodes, *rest, *flags))
        managers[-1].etcd = etcd
    connect(*managers)
    return managers


def connect(*managers):
    for manager in managers:
        manager.blocks = manager.connect().namespace("model", BLOCK)
        wait_for(lambda m=manager: len(cluster_of(m)["members"]) == len(managers), "the members")


def cluster_of(manager):
    return json.loads(manager.get("/status")[1])["cluster"]


def settle(*managers):
    def idle():
        for manager in managers:
            manager.sync()
        return not any(cluster_of(manager)["pooling"]["busy"] for manager in managers)

    # One manager's last offer can give work to another that was asked before it.
    wait_for(lambda: idle() and idle(), "the end of the offers")


def fill(manager, seeds):
    """Saves without waiting for offers."""
    for seed in seeds:
        assert manager.blocks.save(hashes(LENGTH, seed), payload(CHAIN, seed)) == LENGTH


def save(manager, seeds):
    for seed in seeds:
        fill(manager, [seed])
        wait_for(lambda: not cluster_of(manager)["pooling"]["busy"], "the end of the offers")


def restores(manager, seed, length=LENGTH):
    out = bytearray(length * BLOCK)
    count = manager.blocks.restore(hashes(length, seed), out)
    return count == length and out == payload(len(out), seed)


def missing(manager, seeds):
    return [seed for seed in seeds if manager.blocks.lookup(hashes(LENGTH, seed)) < LENGTH]


@pytest.mark.parametrize("transport", ["tcp", "shm"])
def test_a_manager_without_engines_is_a_memory_server(kv, transport):
    kv.use(transport)
    a, server = start(kv, [], ["--pool-size=16mb"])
    server.clients.pop().close()
    save(a, range(3 * FULL))
    assert 2 * FULL * CHAIN <= a.metric(MOVED) == server.metric(RECEIVED) <= 3 * FULL * CHAIN
    for seed in range(3 * FULL):
        settle(a, server)
        assert restores(a, seed)
    assert a.metric(FETCHED) >= 2 * FULL * CHAIN and server.metric(FETCHED) == 0
    assert "MOVED OUT" in run(a, "status").stdout


@pytest.mark.parametrize("flags", [(["--pooling=off"], []), ([], ["--pooling=off"])])
def test_nothing_moves_if_either_manager_has_pooling_off(kv, flags):
    a, b = start(kv, *flags)
    save(a, range(2 * FULL))
    assert missing(a, range(2 * FULL)) == list(range(FULL))
    done = run(a, "drain")
    assert done.returncode == 1 and "--pooling o" in done.stderr
    assert a.stop() == 0 and b.metric("orbitkv_pool_used_bytes") == 0


def test_duplicates_are_evicted_before_last_copies_but_hot_ones_stay(kv):
    a, b = start(kv, ["--pooling-rate=1kb"], [])
    save(a, range(20))
    assert all(restores(a, 19) for _ in range(4))
    a.sync()
    assert all(restores(b, seed) for seed in range(10, 20))
    a.wait_metric(SURPLUS, 9 * CHAIN)
    assert b.metric(SURPLUS) == 0
    fill(a, range(20, FULL + 9))
    assert a.metric("orbitkv_pooling_surplus_evicted_bytes_total") == 9 * CHAIN
    assert all(restores(a, seed) for seed in [*range(10), 19]) and a.metric(FETCHED) == 0


def test_of_copies_that_were_saved_everywhere_one_stays_kept(kv):
    managers = start(kv, [], [], [])
    save(managers[0], range(20))
    for manager, other in zip(managers[1:], managers, strict=False):
        other.sync()
        save(manager, range(20))
    wait_for(lambda: sum(m.metric(SURPLUS) for m in managers) == 40 * CHAIN, "two surplus copies")
    for number, manager in enumerate(managers, 1):
        save(manager, range(100 * number, 100 * number + 22))
    settle(*managers)
    assert missing(managers[0], range(20)) == []


def test_last_copies_displace_a_peers_colder_blocks(kv):
    a, b = start(kv, [], [])
    save(b, range(1000, 1000 + 2 * FULL))
    save(a, range(FULL * 3 // 2))
    settle(a, b)
    assert missing(a, range(FULL * 3 // 2)) == []
    assert missing(b, [1000, 999 + 2 * FULL]) == [1000]


def test_a_request_for_most_of_the_pool_lets_last_copies_move_first(kv):
    a, b = start(kv, [AWAIT_MOVES], ["--pool-size=16mb"])
    save(a, range(FULL))
    for manager, seed in (a, "saved"), (b, "fetched"):
        assert manager.blocks.save(hashes(160, seed), payload(160 * BLOCK, seed)) == 160
    settle(a, b)
    assert restores(a, "fetched", 160)
    settle(a, b)
    assert all(restores(b, seed) for seed in range(FULL)) and restores(b, "saved", 160)


def test_a_save_that_pauses_does_not_evict_its_own_beginning(kv):
    a, _ = start(kv, [AWAIT_MOVES], ["--pool-size=16mb"])
    save(a, range(FULL))
    keys = Chain.unlinked(hashes(2 * FULL * LENGTH, "long"))
    saved = a.blocks.save(keys, payload(2 * FULL * CHAIN))
    assert FULL * LENGTH // 2 < saved <= FULL * LENGTH


def test_no_move_starts_while_its_source_serves_a_peer(kv):
    a, b = start(kv, [], [])
    save(a, [0])
    reader = Requester(kv, a.etcd, a)
    assert reader.authorize(reader.ticket(0, 1), hashes(LENGTH, 0), BLOCK).blocks == LENGTH
    fill(a, range(1, FULL))
    yields = a.metric(YIELDS)
    wait_for(lambda: a.metric(YIELDS) > yields + 10, "the move to yield")
    assert b.metric(RECEIVED) == 0
    assert reader.close(reader.ticket(0, 1)) == LENGTH
    wait_for(lambda: b.metric(RECEIVED) > 0, "the move")


def test_no_move_starts_while_its_receiver_fetches_for_an_engine(kv):
    a, b, source = start(kv, [], [], ["--pooling=off"], catalog="b")
    save(a, range(20))  # It learns that the source takes no offers.
    save(source, ["fetched"])
    source.sync()
    source.pause()
    with b.blocks.start_query(hashes(LENGTH, "fetched")) as query:
        assert b.blocks.lookup(hashes(1, "none")) == 0  # The query has started by now.
        fill(a, range(20, FULL))
        wait_for(lambda: a.metric(YIELDS) > 10, "the move to yield")
        assert b.metric(RECEIVED) == 0
        source.resume()
        assert query.wait() == LENGTH
    wait_for(lambda: b.metric(RECEIVED) > 0, "the move")


@pytest.mark.parametrize("everything", [True, False])
def test_a_copy_is_kept_again_after_a_cleanup_of_its_keeper(kv, everything):
    a, b = start(kv, [], [])
    save(a, range(20))
    a.sync()
    assert restores(b, 0)
    a.wait_metric(SURPLUS, CHAIN)
    b.wait_metric("orbitkv_pool_pinned_bytes", 0)
    last = "".join(f"%{byte:02x}" for byte in hashes(LENGTH, 0)[-1])
    assert b.post("/cache/memory/cleanup" + ("" if everything else f"?hash={last}"))[0] == 200
    a.wait_metric(SURPLUS, 0 if everything else CHAIN - BLOCK)


def test_a_copy_is_kept_again_after_its_keeper_finds_its_ssd_damaged(kv):
    a, b = start(kv, ssd(kv.directory / "ssd"), [])
    save(b, [0])
    assert run(b, "drain").returncode == 0
    empty_pool(a)
    settle(a, b)
    assert b.metric(SURPLUS) == CHAIN
    flip(min((kv.directory / "ssd").glob("*.blocks")), CHAIN - 1)
    reader = Requester(kv, a.etcd, a)  # An engine's read would fetch a new copy from b.
    reader.authorize(reader.ticket(0, 1), hashes(LENGTH, 0), BLOCK)
    b.wait_metric(SURPLUS, CHAIN - BLOCK)


def test_a_drained_manager_hears_of_a_cleanup(kv):
    a, b = start(kv, [], [])
    save(a, [0])
    assert run(a, "drain").returncode == 0 and a.metric(SURPLUS) == CHAIN
    b.wait_metric("orbitkv_pool_pinned_bytes", 0)
    assert b.post("/cache/memory/cleanup")[0] == 200
    a.wait_metric(SURPLUS, 0)


def test_a_manager_is_busy_until_its_smallest_notice_is_sent(kv):
    a, b = start(kv, [], [])
    save(a, range(20))
    settle(a, b)
    assert b.blocks.save(hashes(1, 0), payload(CHAIN, 0)[:BLOCK]) == 1
    wait_for(lambda: not any(cluster_of(m)["pooling"]["busy"] for m in (b, a)), "the notice")
    assert a.metric(SURPLUS) == BLOCK


def test_the_blocks_after_a_gap_outlast_a_stall_of_the_catalog(kv, disk):
    kv.control_clock()
    a, b = start(kv, ["--pooling=off", "--peer-stall-ms=200", *ssd(disk)], [], catalog="b")
    save(a, [0])
    assert b.blocks.save(hashes(1, 0), payload(CHAIN, 0)[:BLOCK]) == 1
    b.sync()
    empty_pool(a)
    (segment,) = disk.glob("*.blocks")
    with open(segment, "r+b") as file:
        file.write(bytes(BLOCK))
    b.pause()
    assert not restores(a, 0, 1)
    a.wait_metric("orbitkv_cache_unreachable_bytes", CHAIN - BLOCK)
    b.resume()
    a.wait_metric("orbitkv_cache_unreachable_bytes", 0)
    assert b.metric("orbitkv_pool_used_bytes") == BLOCK
    assert_readable(b, a, hashes(LENGTH, 0), payload(CHAIN, 0))
    assert tiers(a)["remote"] == 1


@pytest.mark.needs("users")
def test_a_drain_does_not_guess_the_tenant_of_recovered_blocks(kv):
    kv.sockets.chmod(0o777)
    tls = Pki(kv.directory).node("a").node("b").node("c").peer_flags
    no_drain = [*ssd(kv.directory / "ssd"), "--drain-timeout-secs=0"]
    flags = {"a": no_drain, "b": [], "c": ["--pooling=off"]}
    a, b, c = start(kv, *(["--tenant=search:user:4001:2mb", *tls(n), *flags[n]] for n in flags))
    a.blocks = engine(a, 4001, BLOCK)
    save(a, [0])
    wait_idle(a)
    assert a.stop() == 0
    connect(a.start(), b, c)
    c.blocks = engine(c, 4001, BLOCK)
    wait_members(a, b, c)
    a.sync()
    assert restores(c, 0)  # This brings the blocks into the pool of a.
    assert json.loads(run(a, "drain", "--json").stdout)["refused_bytes"] == CHAIN
    b.blocks = engine(b, 4001, BLOCK)
    assert b.blocks.lookup(hashes(1, "none")) == 0
    assert run(a, "drain").returncode == 0
    assert (used(b, "default"), used(b, "search")) == (0, CHAIN)


@pytest.mark.browser
def test_a_browser_shows_moves_and_a_drain(kv):
    a, b = start(kv, [], ["--pool-size=1mb"])
    save(a, range(12))
    assert run(a, "drain").returncode == 1
    browser = runpy.run_path(str(ROOT / "tests/e2e/browser.py"))
    urls = [f"http://{manager.host}:{manager.http_port}/ui" for manager in (a, b)]
    drained, peer = (re.sub(r"(<.*?>|&nbsp;)+", " ", browser["text_of"](url)) for url in urls)
    assert "ready, draining" in drained and "Refused by peers 512 KiB" in drained
    assert re.search(r"Drain done Handed over 1(\.0+)? MiB", drained)
    assert re.search(r"Moved in 1(\.0+)? MiB", peer) and "Drain" not in peer
    if pictures := os.environ.get("OC_PICTURES"):
        browser["picture"](urls[0], f"{pictures}/kv-drain.png", (1280, 1000))


def test_moves_keep_to_their_rate(kv):
    a, b = start(kv, ["--pooling-rate=64kb"], [])
    start_s = time.monotonic()
    fill(a, range(2 * FULL))

    def has_moved():
        # If a save has evicted the offered block, only another save starts the next move.
        if not cluster_of(a)["pooling"]["busy"]:
            fill(a, [time.monotonic_ns()])
        return b.metric(RECEIVED) >= 3 * BLOCK

    wait_for(has_moved, "three moves")
    assert b.metric(RECEIVED) <= 2 * BLOCK + 64 * KIB * (time.monotonic() - start_s)


@pytest.mark.needs("users")
def test_a_tenants_blocks_move_only_into_its_quota(kv):
    kv.sockets.chmod(0o777)
    tenant = "--tenant=search:user:4001:"
    tls = Pki(kv.directory).node("a").node("b").node("c").peer_flags
    tenants_of_b = ["--tenant=ads:user:4002:1mb", tenant + "1mb"]
    a, b, c = start(
        kv, [*tls("a"), tenant + "2mb", AWAIT_MOVES], [*tls("b"), *tenants_of_b], tls("c")
    )
    save(b, range(1000, 1008))
    a.blocks = engine(a, 4001, BLOCK)
    save(a, range(2 * FULL))
    assert b.metric(RECEIVED) > MIB >= used(b, "search") > MIB / 2
    assert (used(b, "default"), used(b, "ads"), c.metric(RECEIVED)) == (8 * CHAIN, 0, 0)
    settle(a, b)
    assert missing(a, range(2 * FULL - 20, 2 * FULL)) == []
    assert len(missing(b, range(2 * FULL))) == 2 * FULL


def test_a_drop_covers_moved_blocks_and_moves_go_on_after_it(kv):
    a, b = start(kv, [], [])
    save(a, range(40))
    assert b.metric(RECEIVED) > 0
    assert a.post("/cache/drop?namespace=all")[0] == 200
    for manager in a, b:
        manager.wait_metric("orbitkv_pool_used_bytes", 0)
        assert manager.metric(SURPLUS) == 0
    save(a, range(40, 80))
    settle(a, b)
    assert missing(a, range(80)) == list(range(40))


def test_a_drain_hands_over_last_copies_and_can_be_cancelled(kv):
    a, b = start(kv, [], [])
    save(a, range(10))
    save(b, range(4))
    b.sync()
    done = run(a, "drain", "--json")
    assert done.returncode == 0 and json.loads(done.stdout) == {
        "state": "done",
        "moved_bytes": 6 * CHAIN,
        "duplicate_bytes": 4 * CHAIN,
        "refused_blocks": 0,
        "refused_bytes": 0,
        "left_bytes": 0,
    }
    assert all(restores(b, seed) for seed in range(10)) and b.metric(FETCHED) == 0
    assert restores(a, 0) and "draining" in run(b, "status").stdout
    refusal = run(b, "drain").stderr
    assert "no peer takes blocks" in refusal and "--cancel" in refusal
    assert run(a, "drain", "--cancel").returncode == 0
    assert run(b, "drain").returncode == 0 and a.metric(SURPLUS) == 0


def test_a_drain_into_too_little_room_keeps_the_newest_chains(kv):
    a, b = start(kv, [], ["--pool-size=1mb"])
    save(a, range(20))
    drain = json.loads(run(a, "drain", "--json").stdout)
    assert (drain["moved_bytes"], drain["refused_bytes"]) == (8 * CHAIN, 12 * CHAIN)
    a.kill()
    assert all(restores(b, seed) for seed in range(12, 20))


def test_a_rolling_restart_loses_nothing(kv):
    managers = start(kv, [], [], [])
    for number, manager in enumerate(managers):
        save(manager, range(18 * number, 18 * number + 18))
    for manager in managers:
        assert manager.stop() == 0 and "state=done" in manager.log()
        manager.start()
        connect(*managers)
    for seed in range(54):
        settle(*managers)
        assert restores(managers[seed % 3], seed)


def test_a_stopped_peer_cannot_hold_a_drain_beyond_its_limit(kv):
    a, b = start(kv, ["--drain-timeout-secs=1"], [])
    save(a, range(4))
    b.pause()
    done = run(a, "drain", "--timeout=3")
    assert done.returncode == 1 and "KiB left" in done.stdout and "ran out of time" in done.stderr
    assert a.metric(SURPLUS) == 0
    assert a.stop() == 0 and a.log().count("state=timed_out") == 2


def test_a_drain_outlasts_a_short_stall_of_its_only_peer(kv):
    a, b = start(kv, ["--peer-stall-ms=200"], [])
    save(a, range(10))
    b.pause()
    assert a.post("/drain")[0] < 300
    wait_for(lambda: "handing last copies" in a.log(), "the drain's first report")
    b.resume()
    b.wait_metric(RECEIVED, 10 * CHAIN)


def test_a_drain_finds_the_one_peer_with_room_among_many(kv):
    etcd = kv.etcd()
    a, server = (kv.member(etcd, n, "a", "--pool-size=32mb", *PATIENT) for n in "as")
    small = ["--pool-size=1mb", *PATIENT]
    connect(a, server, *(kv.member(etcd, f"n{i}", "a", *small) for i in range(14)))
    assert a.connect().namespace("large", 2 * MIB).save(hashes(4), bytes(8 * MIB)) == 4
    assert run(a, "drain").returncode == 0
    assert server.metric(RECEIVED) == 8 * MIB


def test_a_drained_manager_still_moves_last_copies_out(kv):
    a, b = start(kv, [], ["--pool-size=32mb"])
    assert run(a, "drain").returncode == 0
    save(a, range(2 * FULL))
    settle(a, b)
    assert missing(a, range(2 * FULL)) == []


def test_a_refused_turn_is_stored_once_a_peer_has_its_prefix(kv):
    a, b = start(kv, ["--pooling=off"], [])
    fill(a, range(FULL + 2))
    turn = Chain(hashes(LENGTH, "turn"), hashes(LENGTH, 1)[-1])
    a.blocks.save(turn, bytes(CHAIN))
    save(b, [1])
    b.sync()
    wait_for(lambda: a.blocks.save(turn, bytes(CHAIN)) == LENGTH, "the turn to be stored")


def write(manager, seeds):
    for seed in seeds:
        save(manager, [seed])
        wait_idle(manager)


def test_a_stop_copies_the_newest_blocks_on_ssd_and_a_drain_moves_all(kv):
    a, b = start(kv, ssd(kv.directory / "ssd"), ["--pool-size=8mb"])
    write(a, range(40))
    assert a.stop() == 0 and b.metric(RECEIVED) == FULL * CHAIN
    assert missing(b, range(40)) == list(range(40 - FULL))
    connect(a.start(), b)
    assert a.metric("orbitkv_ssd_resident_blocks") == 40 * LENGTH
    settle(a, b)
    drain = json.loads(run(a, "drain", "--json").stdout)
    assert (drain["state"], drain["moved_bytes"], drain["left_bytes"]) == ("done", 8 * CHAIN, 0)
    assert all(restores(b, seed) for seed in range(40)) and b.metric(FETCHED) == 0


def test_a_stop_logs_what_stays_in_both_tiers(kv):
    a, b = start(kv, ssd(kv.directory / "ssd"), ["--pooling=off"])
    write(a, range(3))
    assert a.stop() == 0
    a.command.append("--ssd-write-policy=reuse")
    connect(a.start(), b)
    save(a, [3, 4])
    assert restores(a, 0)
    assert a.metric("orbitkv_ssd_resident_blocks") == 3 * LENGTH
    assert a.stop() == 0
    assert re.findall(r"left_bytes=(\d+)", a.log())[-1] == str(5 * CHAIN)


@pytest.mark.parametrize(("peer_mib", "kept"), [(16, 48), (4, FULL)])
def test_a_stop_goes_on_while_a_peer_has_free_space_and_logs_what_stays(kv, peer_mib, kept):
    a, b = start(kv, ssd(kv.directory / "ssd"), [f"--pool-size={peer_mib}mb"])
    write(a, range(48))
    assert a.stop() == 0 and b.metric(RECEIVED) == kept * CHAIN
    assert missing(b, range(48)) == list(range(48 - kept))
    assert re.findall(r"state=done .*left_bytes=(\d+)", a.log())[-1] == str((48 - kept) * CHAIN)


@pytest.mark.xfail(strict=True, reason="a host is not told that a peer has lost a part of a chain")
def test_the_end_of_a_chain_that_was_cut_on_another_host_is_not_moved(kv):
    a, b = start(kv, [], [])
    keys = Chain(hashes(2 * LENGTH))
    a.blocks.save(keys[:LENGTH], bytes(CHAIN))
    b.blocks.save(keys.cut(LENGTH, 2 * LENGTH), bytes(CHAIN))
    a.post("/cache/memory/cleanup")
    settle(a, b)
    assert json.loads(run(b, "drain", "--json").stdout)["moved_bytes"] == 0


def test_a_stop_pauses_while_etcd_restarts(kv):
    a, b = start(kv, [], [])
    save(a, range(4))
    b.pause()  # So nothing has moved when etcd goes.
    a.process.terminate()
    wait_for(lambda: "shutting down" in a.get("/ready")[1], "the stop to begin")
    a.etcd.kill()
    a.wait_metric("orbitkv_membership_admitting", 0)
    b.resume()
    wait_for(lambda: a.metric("orbitkv_pooling_failures_total") >= 3, "its offers to fail")
    a.etcd.start()
    assert a.wait() == 0 and b.metric(RECEIVED) == 4 * CHAIN


@pytest.mark.parametrize("capacity", ["2mb", "8mb"])
def test_last_copies_leave_a_host_with_a_full_ssd(kv, capacity):
    a, server = start(kv, ssd(kv.directory / "ssd", capacity=capacity), ["--pool-size=32mb"])
    write(a, range(3 * FULL))
    settle(a, server)
    assert a.metric("orbitkv_ssd_evictions_total") >= FULL * LENGTH
    assert all(restores(server, seed) for seed in range(3 * FULL))


def test_the_restores_of_one_lease_do_not_make_a_copy_hot(kv):
    a, b = start(kv, [], [])
    save(a, range(20))
    layout = Layout([Piece(bytearray(CHAIN), BLOCK)])
    with a.blocks.start_query(hashes(LENGTH, 19)) as query:
        assert query.wait() == LENGTH
        for _ in range(4):
            with a.blocks.start_restore(hashes(LENGTH, 19), layout, range(LENGTH)) as restore:
                assert restore.wait() == LENGTH
    a.wait_metric("orbitkv_pool_pinned_bytes", 0)
    a.sync()
    assert restores(b, 19)
    a.wait_metric(SURPLUS, CHAIN)


def test_a_copy_that_is_no_longer_used_cools_down(kv):
    a, b = start(kv, [], [])
    save(a, [0])
    assert all(restores(a, 0) for _ in range(4))
    save(a, range(1, 20))
    a.sync()
    assert restores(b, 0)
    a.wait_metric(SURPLUS, CHAIN)


def test_bad_drain_requests_are_refused(manager):
    for query in "timeout_secs=0", "timeout_secs=86401", "timeout_secs=", "timeout=5":
        assert manager.post(f"/drain?{query}")[0] == 400
    assert manager.get("/drain")[0] == 405
    assert "needs a cluster" in run(manager, "drain").stderr
    assert run(manager, "drain", "--timeout=soon").returncode == 2


def test_a_full_pool_keeps_a_later_turn_whose_beginning_is_on_a_peer(kv):
    a, b = start(kv, ["--pooling=off"], [])
    keys, data = hashes(2 * LENGTH, "turns"), payload(2 * CHAIN, "turns")
    for manager in a, b:
        assert manager.blocks.save(keys[:LENGTH], data[:CHAIN]) == LENGTH
    b.sync()
    save(a, range(FULL))
    assert a.blocks.save(Chain(keys[LENGTH:], keys[LENGTH - 1]), data[CHAIN:]) == LENGTH
    save(a, range(FULL, FULL + 8))
    a.sync()
    assert restores(b, "turns", 2 * LENGTH) and b.metric(FETCHED) == CHAIN


def test_a_restore_removes_the_wrongly_guessed_parent_of_a_first_block(kv):
    manager = kv.manager("--pool-size=1mb")
    manager.blocks = manager.connect().namespace("model", BLOCK)
    for seed in range(20):
        assert manager.blocks.save(hashes(LENGTH, seed), payload(CHAIN, seed)) == LENGTH
        if seed == 1:  # An engine loads two prompts in one request.
            merged = hashes(LENGTH, 0) + hashes(LENGTH, 1)
            layout = Layout([Piece(bytearray(2 * CHAIN), BLOCK)])
            restore = manager.blocks.start_restore(merged, layout, range(2 * LENGTH))
            assert restore.wait() == 2 * LENGTH
        elif seed > 1:
            assert restores(manager, 1) and restores(manager, seed)
    assert missing(manager, [0, 1]) == [0]


@pytest.mark.parametrize("smaller_blocks", [0, 3])
def test_a_drain_that_leaves_blocks_behind_fails(kv, smaller_blocks):
    """The smaller blocks leave a gap in the peer's pool that has room for bytes, but no block."""
    a, b = start(kv, ["--pool-size=64mb"], ["--pool-size=16mb"])
    other = b.connect().namespace("other", 192 * KIB)
    for key in hashes(smaller_blocks, "small"):
        assert other.save([key], bytes(192 * KIB)) == 1
    here, there = (m.connect().namespace("model", MIB) for m in (a, b))
    chains = [hashes(4, seed) for seed in range(8)]
    for keys in chains:
        assert here.save(keys, bytes(4 * MIB)) == 4
    done = run(a, "drain", "--json")
    a.kill()
    kept = sum(there.restore(keys, bytearray(4 * MIB)) for keys in chains)
    report = json.loads(done.stdout)
    assert done.returncode == 1 and 0 < kept == 32 - report["refused_blocks"] < 32
    assert report["moved_bytes"] == kept * MIB
