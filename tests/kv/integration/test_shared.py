"""The shared tier, with real managers and real object cache nodes."""

import itertools
import json
import re
import shutil
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
from kvharness import ROOT, hashes, payload, wait_for
from kvpeers import PATIENT, restored, wait_members
from kvshared import Node, SlowLink, calls, hits, object_cluster, shared, wait_written
from kvssd import empty_pool, record, ssd, wait_idle
from kvtls import Pki
from test_tenants import engine

import orbitkv
from orbitkv import Chain, Keys, Source, cli

KIB, MIB = 1 << 10, 1 << 20
BLOCK = 4 * KIB
READ, WRITTEN = "orbitkv_shared_read_bytes_total", "orbitkv_shared_write_bytes_total"
FAILING = "orbitkv_shared_failing"
LOST_DROP = "may have lost a drop"
REASONS = "orbitkv_cache_block_miss_reasons_total"


@pytest.fixture
def node(kv):
    return Node(kv, "ocache").start()


def model(manager, block_bytes=BLOCK, name="model"):
    return manager.connect().namespace(name, block_bytes)


def store(manager, count, seed=0, block_bytes=BLOCK, name="model"):
    keys, data = hashes(count, seed), payload(count * block_bytes, seed)
    assert model(manager, block_bytes, name).save(Chain(keys), data) == count
    wait_written(manager)
    return keys, data


def lose_root(kv, node, absent):
    """Another manager starts a new generation while `absent` is paused."""
    absent.pause()
    node.delete("orbitkv/root")
    kv.manager(*shared(node))
    absent.resume()
    wait_for(lambda: LOST_DROP in absent.log(), "the new root to be read")


def run_cli(manager, capsys, *words):
    code = cli.main([*words, f"--manager=127.0.0.1:{manager.http_port}"])
    return code, capsys.readouterr().out


@pytest.mark.parametrize(("slots", "count"), [([1], 3), ([700, 1, 3000], 40), ([3 * MIB, 5], 5)])
def test_a_new_manager_restores_what_a_stopped_one_saved(kv, node, slots, count):
    first = kv.manager(*shared(node))
    keys, data = hashes(count), payload(count * sum(slots))
    assert first.connect().namespace("model", slots).save(keys, data) == count
    assert first.stop() == 0  # At once: the stop writes them.
    second = kv.manager(*shared(node))
    blocks = second.connect().namespace("model", slots)
    assert restored(blocks, keys[:1]) == data[: sum(slots)]
    assert blocks.lookup([*keys, b"new"]) == count
    assert restored(blocks, [*keys, b"new", b"newer"]) == data
    assert hits(second) == {"ram": 1, "shared": count, "miss": 2}
    assert second.metric(REASONS, reason="not_cached") == 2
    assert second.metric(READ) == len(data)
    assert restored(second.connect().namespace("other", slots), keys) == b""
    wait_written(second)
    assert second.metric(WRITTEN) == 0
    wait_idle(second)


def test_a_manager_prefetches_before_it_has_an_engine(kv, node):
    a, b, c = (kv.manager(*shared(node)) for _ in range(3))
    slots, keys, data = [700, 1, 3000], hashes(8), payload(8 * 3701)
    assert a.connect().namespace("model", slots).save(keys, data) == 8
    name = json.loads(a.get("/namespaces")[1])["namespaces"][0]["name"]
    assert a.stop() == 0

    def prefetch(manager, name=name):
        body = json.dumps({"namespace": name, "hashes": [key.hex() for key in keys]})
        status, text = manager.post("/cache/prefetch", body)
        return status, json.loads(text)

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(prefetch, [b] * 4)) == [(200, {"blocks": 8, "limited": False})] * 4
    assert restored(b.connect().namespace("model", slots), keys) == data
    assert (hits(b), b.metric(READ)) == ({"ram": 8}, len(data))
    assert b.stop() == 0
    key = f"orbitkv/v1/{name}/layout"
    layout = node.read(key)
    assert layout[:4] + layout[8:] == struct.pack("<4sI3Q", b"OKVN", 1, *slots)
    node.write(key, layout[:-8])
    for status, answer in (prefetch(c), prefetch(c, "0" * 64)):
        assert status == 404 and "start the engine" in answer["error"]
    assert node.stop() == 0
    c.wait_metric(FAILING, 1)
    assert prefetch(c)[0] == 503


def test_the_example_of_the_manual(kv, node, capsys, monkeypatch):
    connect = orbitkv.connect
    page = (ROOT / "docs/guide/kv-cache.md").read_text()
    for example in re.findall(r"```python\n(.*?)```", page, re.DOTALL):
        manager = kv.manager(*shared(node))
        monkeypatch.setattr("orbitkv.connect", lambda m=manager: connect(m.socket, timeout=30))
        exec(example, {})
        assert manager.stop() == 0
    assert capsys.readouterr().out == re.search(r"print\(.*# (.*\n)", page)[1]


def test_a_long_prefix_takes_few_objects_and_few_calls(kv, node):
    first = kv.manager(*shared(node))
    first.wait_metric(FAILING, 0)  # The root exists.
    assert first.stop() == 0
    assert node.stop() == 0  # So the packs do not depend on how fast the save arrives.
    a, keys, data = kv.manager(*shared(node)), hashes(3000), payload(3000 * 8 * KIB)
    assert model(a, 8 * KIB).save(Chain(keys), data) == 3000
    node.start()
    wait_written(a)
    assert len(node.keys("/p/")) == 3
    b = kv.manager(*shared(node))
    with model(b, 8 * KIB).start_query(keys) as lease:
        assert lease.wait() == 3000
    assert calls(b, "lookup") == 4
    assert calls(b, "read") <= len(node.keys("/p/")) + 3  # Each lookup may end inside one.
    assert restored(model(b, 8 * KIB), keys) == data
    assert restored(model(b, 8 * KIB), hashes(3000, "cold")) == b""
    assert calls(b, "lookup") == 5


def test_prefixes_may_branch_or_end_inside_an_object_and_grow_by_turns(kv, node):
    a, b, c = (kv.manager(*shared(node)) for _ in range(3))
    keys, data = store(a, 64)
    branch, branch_data = keys[:20], data[: 20 * BLOCK]
    for turn, manager in enumerate([b, a, b]):
        assert restored(model(manager), branch) == branch_data
        more, more_data = hashes(7, f"turn {turn}"), payload(7 * BLOCK, turn + 1)
        assert model(manager).save(Chain(more, parent=branch[-1]), more_data) == 7
        branch, branch_data = branch + more, branch_data + more_data
        wait_written(manager)
    assert a.metric(WRITTEN) + b.metric(WRITTEN) == (64 + 21) * BLOCK
    assert restored(model(c), branch) == branch_data
    assert restored(model(c), keys[:50]) == data[: 50 * BLOCK]
    assert hits(c) == {"shared": 41 + 30, "ram": 20}
    assert c.metric(READ) == 71 * BLOCK


def test_interleaved_prompts_get_objects_of_their_own_and_duplicates_none(kv, node):
    a, b = (kv.manager(*shared(node)) for _ in range(2))
    prompts, step = [hashes(12, i) for i in range(3)], Chain()
    for at in range(12):
        for keys in prompts:
            step.add(Chain([keys[at]], parent=keys[at - 1] if at else b""))
    for manager in (a, b):
        assert model(manager).save(step, payload(36 * BLOCK)) == 36
        wait_written(manager)
    assert [len(node.read(key)) for key in node.keys("/p/")] == [12 * BLOCK] * 3
    assert (b.metric(WRITTEN), b.metric("orbitkv_shared_refreshed_blocks_total")) == (0, 36)


def test_it_comes_after_the_pool_the_ssd_and_the_peers(kv, node, disk):
    etcd, patient = kv.etcd(), "--peer-stall-ms=30000"
    keys, data = store(kv.manager(*shared(node)), 40)
    peer = kv.member(etcd, "a", ["a"], patient)
    own = kv.member(etcd, "b", ["a"], patient, *shared(node), *ssd(disk))
    assert model(peer).save(keys[:30], data[: 30 * BLOCK]) == 30
    peer.sync()
    assert model(own).save(keys[:20], data[: 20 * BLOCK]) == 20
    wait_written(own)
    empty_pool(own)
    assert model(own).save(keys[:10], data[: 10 * BLOCK]) == 10
    assert model(own).lookup(keys) == 40
    assert restored(model(own), [*keys, b"new"]) == data
    assert hits(own) == {"ram": 10, "ssd": 10, "remote": 10, "shared": 10, "miss": 1}
    assert own.metric(READ) == own.metric("orbitkv_remote_fetch_bytes_total") == 10 * BLOCK


def test_a_set_finds_and_leases_scattered_keys_of_several_namespaces(kv, node):
    a, b = (kv.manager(*shared(node)) for _ in range(2))
    keys, data = store(a, 1500, block_bytes=256, name="full")
    states, state_data = keys[9::10], payload(150 * 1000, 1)
    assert model(a, 1000, "state").save(states, state_data) == 150
    wait_written(a)
    cache = b.connect()
    full, state = cache.namespace("full", 256), cache.namespace("state", 1000)
    parts = [Keys(full, [*keys, b"new", keys[0]], prefix=True), Keys(state, keys)]
    wanted = [bytes([Source.PEER] * 1500 + [0, 0]), bytes([0] * 9 + [Source.PEER]) * 150]
    with cache.start_find(parts) as find:
        assert (find.wait(), find.sources()) == (1650, wanted)
    assert b.metric(READ) == 0
    with cache.start_lease(parts) as lease:
        assert (lease.wait(), lease.sources()) == (1650, wanted)
    assert hits(b) == {"shared": 1650, "miss": 1352}
    assert (restored(full, keys), restored(state, states)) == (data, state_data)


def test_a_sliding_lease_restores_more_than_the_pool(kv, node):
    keys, data = store(kv.manager(*shared(node)), 96, block_bytes=256 * KIB)
    small = kv.manager(*shared(node), "--pool-size=4mb")
    assert restored(model(small, 256 * KIB), keys) == data
    assert hits(small) == {"shared": 96}
    assert small.metric("orbitkv_query_lease_slides_total") > 0
    assert small.metric(READ) == len(data)
    wait_idle(small)


def test_many_queries_share_their_reads_and_take_turns(kv, node):
    a = kv.manager(*shared(node), "--shared-cache-object-size=16kb")
    prompts = [store(a, 400, seed) for seed in range(2)]
    b = kv.manager(*shared(node))
    engines = [model(b) for _ in range(8)]
    with ThreadPoolExecutor(8) as threads:
        got = list(threads.map(lambda i: restored(engines[i], prompts[i % 2][0]), range(8)))
    assert got == [prompts[i % 2][1] for i in range(8)]
    assert b.metric(READ) == 800 * BLOCK
    assert set(hits(b)) <= {"ram", "shared"}
    assert sum(hits(b).values()) == 3200
    wait_idle(b)


@pytest.mark.parametrize("kind", ["/p/", "/b/"])
def test_what_was_evicted_is_a_miss_and_is_written_again_when_it_is_used(kv, node, kind):
    a = kv.manager(*shared(node), "--shared-cache-refresh-ms=0")
    keys, data = store(a, 8)
    for key in node.keys(kind):
        node.delete(key)
    b = kv.manager(*shared(node))
    assert model(b).lookup(keys) == 0
    assert restored(model(b), keys) == b""
    assert b.metric(REASONS, reason="not_cached") == 8
    assert restored(model(a), keys[-1:]) == data[-BLOCK:]  # The engine has the others.
    wait_written(a)
    assert restored(model(b), keys) == data


def test_a_conversation_keeps_its_beginning_while_the_object_cache_evicts(kv):
    node = Node(kv, "ocache", "-max-disk-usage", "48MiB").start()
    flags = ["--shared-cache-refresh-ms=0", "--shared-cache-object-size=2mb", "--pool-size=256mb"]
    a = kv.manager(*shared(node), *flags)
    size, keys, data = 512 * KIB, hashes(16), payload(16 * 512 * KIB)
    # Each other prompt is one block. The parts of a longer save would count as uses of its first.
    blocks, others = model(a, size), model(a, 4 * size, "other")
    for turn in range(16):
        step = Chain([keys[turn]], parent=keys[turn - 1] if turn else b"")
        assert blocks.save(step, data[turn * size : (turn + 1) * size]) == 1
        for other in range(4):
            assert others.save(Chain(hashes(1, (turn, other))), bytes(4 * size)) == 1
        wait_written(a)
    assert node.metric("ocache_evicted_files_total") > 30
    assert a.metric(WRITTEN) <= (16 + 256 + 4) * size  # It was kept, and not written again.
    b = kv.manager(*shared(node))
    assert restored(model(b, size), keys) == data
    assert [model(b, 4 * size, "other").lookup(hashes(1, (t, 0))) for t in (0, 15)] == [0, 1]


@pytest.mark.parametrize("damage", ["flip", "cut", "swap", "locator"])
def test_a_damaged_object_gives_no_wrong_byte_and_is_replaced(kv, node, damage):
    keys, data = store(kv.manager(*shared(node)), 8)
    [pack], [third], [fourth] = (node.keys(part) for part in ("/p/", keys[2].hex(), keys[3].hex()))
    if damage == "flip":
        node.write(pack, data[: 2 * BLOCK] + bytes([data[2 * BLOCK] ^ 1]) + data[2 * BLOCK + 1 :])
    elif damage == "cut":
        node.write(pack, data[: 3 * BLOCK - 1])
    elif damage == "swap":
        node.write(third, node.read(fourth))
    else:
        node.write(third, node.read(third)[:-1])
    b = kv.manager(*shared(node))
    assert restored(model(b), keys) == data[: 2 * BLOCK]
    assert b.metric("orbitkv_shared_damaged_objects_total") >= 1
    assert hits(b) == {"shared": 2, "miss": 6}
    if damage in ("flip", "cut"):
        assert b.metric("orbitkv_shared_misses_total", reason="checksum") == 1
        assert b.metric(REASONS, reason="shared_failed") == 6
        wait_for(lambda: node.read(pack) is None, "the pack to be deleted")
    assert model(b).save(Chain(keys), data) == 8
    wait_written(b)
    assert restored(model(kv.manager(*shared(node))), keys) == data


def test_a_drop_reaches_other_clusters_absent_managers_and_new_ones(kv, node, disk):
    a, other, away = (kv.manager(*shared(node)) for _ in range(3))
    rebooted = kv.manager(*shared(node), *ssd(disk))
    keys, data = store(a, 8)
    kept = store(a, 8, 1, name="kept")
    for manager in (other, rebooted):
        assert restored(model(manager), keys) == data
    assert model(away).lookup(keys) == 8
    assert rebooted.stop() == 0
    away.pause()
    model(a).drop()
    a.kill()
    for manager in (kv.manager(*shared(node)), rebooted.start()):
        assert restored(model(manager), keys) == b""
        assert restored(model(manager, name="kept"), kept[0]) == kept[1]
    away.resume()
    for manager in (other, away):
        wait_for(lambda m=manager: "dropped namespace" in m.log(), "the drop to arrive")
        assert restored(model(manager), keys) == b""
    new_data = payload(8 * BLOCK, "new")
    assert model(other).save(keys, new_data) == 8
    wait_written(other)
    assert restored(model(away), keys) == new_data


def test_only_drops_change_the_drop_mark(kv, node):
    manager = kv.manager(*shared(node))
    store(manager, 8)
    assert manager.connect().drop_mark() == 1
    model(manager).drop()
    keys, data = store(manager, 8, 1)
    other = kv.manager(*shared(node))
    assert restored(model(other), keys) == data
    assert other.connect().drop_mark() == manager.connect().drop_mark() > 1


def test_a_manager_that_missed_a_drop_in_a_lost_root_does_not_undo_it(kv, node):
    a, away = (kv.manager(*shared(node)) for _ in range(2))
    dropped, _ = store(away, 8)
    away.pause()
    model(a).drop()
    assert a.stop() == 0
    node.delete("orbitkv/root")
    away.resume()
    wait_for(lambda: node.read("orbitkv/root"), "a new root")
    away.wait_metric(FAILING, 0)
    restored(model(away), dropped)  # A use would queue them.
    kept, data = store(away, 4, 1)
    assert away.stop() == 0
    b = kv.manager(*shared(node))
    assert (restored(model(b), dropped), restored(model(b), kept)) == (b"", data)
    assert b.stop() == 0
    node.delete("orbitkv/root")
    assert restored(model(kv.manager(*shared(node))), kept) == b""


@pytest.mark.parametrize("stops", [False, True])
def test_blocks_that_left_the_pool_during_an_outage_are_written_from_the_ssd(kv, node, disk, stops):
    a = kv.manager(*shared(node), "--pool-size=4mb", *ssd(disk))
    blocks, keys, data = model(a, 64 * KIB), hashes(192), payload(12 * MIB)
    node.pause()
    for at in range(0, 192, 16):
        turn = Chain(keys[at : at + 16], parent=keys[at - 1] if at else b"")
        assert blocks.save(turn, data[at * 64 * KIB :][:MIB]) == 16
        wait_idle(a)
    node.resume()
    if not stops:
        wait_written(a)
        assert (a.metric(WRITTEN), a.metric("orbitkv_pool_pinned_bytes")) == (len(data), 0)
    assert a.stop() == 0
    assert restored(model(kv.manager(*shared(node)), 64 * KIB), keys) == data


@pytest.mark.parametrize("cluster", [False, True])
def test_a_full_pool_takes_a_turn_whose_parent_is_only_in_the_shared_tier(kv, node, cluster):
    flags = [*shared(node), "--pool-size=1mb"]
    a = kv.member(kv.etcd(), "a", ["a"], *flags) if cluster else kv.manager(*flags)
    blocks, (keys, data), turn = model(a), store(a, 32), hashes(32, "turn")
    for seed in range(1, 13):
        assert blocks.save(Chain(hashes(32, seed)), data) == 32
    assert blocks.save(Chain(turn, parent=keys[-1]), data) == 32
    store(a, 32, "later")  # It does not evict the turn as unreachable.
    assert restored(blocks, keys + turn) == 2 * data
    assert hits(a) == {"shared": 32, "ram": 32}


def test_a_stop_writes_a_chain_that_is_still_growing(kv, node):
    a = kv.manager(*shared(node))
    keys, data = store(a, 1)
    assert model(a).save(Chain([b"next"], parent=keys[0]), data) == 1
    assert a.stop() == 0
    assert restored(model(kv.manager(*shared(node))), [*keys, b"next"]) == 2 * data


def test_a_chain_is_written_again_whole_after_a_lookup_missed_its_beginning(kv, node):
    a = kv.manager(*shared(node))
    keys, data = store(a, 1000)
    empty_pool(a)
    for pack in node.keys("/p/"):
        node.delete(pack)
    assert model(a).lookup(keys) == 0
    store(a, 1000)
    assert restored(model(kv.manager(*shared(node))), keys) == data


def test_restores_that_queue_on_a_slow_link_are_complete(kv, node):
    a = kv.manager(*shared(node), "--pool-size=128mb")
    prompts = [(hashes(6, seed), payload(6 * MIB, seed)) for seed in range(16)]
    for keys, data in prompts:
        assert model(a, MIB).save(Chain(keys), data) == 6
    wait_written(a)
    b = kv.manager(*shared(SlowLink(kv, node, 8e6), timeout_ms=1000), "--pool-size=256mb")
    engines = [model(b, MIB) for _ in prompts]
    b.wait_metric(FAILING, 0)
    with ThreadPoolExecutor(16) as threads:
        whole = list(threads.map(lambda e, p: restored(e, p[0]) == p[1], engines, prompts))
    assert whole == [True] * 16


def test_a_read_that_stalls_is_a_miss_and_frees_its_room(kv, node):
    keys, _ = store(kv.manager(*shared(node)), 1, 0, MIB)
    link = SlowLink(kv, node, 1e9)
    b = kv.manager(*shared(link, timeout_ms=1500))
    blocks, misses = model(b, MIB), "orbitkv_shared_misses_total"

    def stalled():
        """On a slow machine a query may time out before its read begins."""
        before = b.metric(misses, reason="timeout")
        assert restored(blocks, keys) == b""
        return calls(b, "read") and [b.metric(misses, reason="timeout") - before]

    with link.lock:
        assert wait_for(stalled, "a read") == [1]
        assert b.metric("orbitkv_pool_used_bytes") == 0


def test_a_query_that_must_not_wait_for_room_ignores_the_reads_of_others(kv, node):
    a, link = kv.manager(*shared(node)), SlowLink(kv, node, 1e9)
    first, second = (store(a, 1, seed, MIB)[0] for seed in range(2))
    b = kv.manager(*shared(link), "--pool-size=4mb", "--retain-limit=3mb", "--query-budget=3mb")
    cache = b.connect()
    blocks = cache.namespace("model", MIB)
    assert blocks.retain("full", store(b, 3, 2, MIB)[0]) == 3
    with link.lock, model(b, MIB).start_query(first):
        b.wait_metric("orbitkv_shared_read_inflight_bytes", MIB)
        with cache.start_lease([Keys(blocks, second)], wait=False) as lease:
            assert (lease.wait(10), lease.limited) == (0, True)


def test_prefixes_keep_deployments_apart_and_a_newer_format_is_left_alone(kv, node, capsys):
    keys, _ = store(kv.manager(*shared(node)), 4)
    assert restored(model(kv.manager(*shared(node), "--shared-cache-prefix=b")), keys) == b""
    # An SSD record has its length where the root has its version.
    newer = record(b"OKVR", 0, b"")
    node.write("c/root", newer)
    manager = kv.manager(*shared(node, flush_ms=0), "--shared-cache-prefix=c")
    code, out = run_cli(manager, capsys, "doctor", f"--socket={manager.socket}")
    assert code == 1
    assert "a newer release has written the shared tier" in out
    assert (node.keys("c/v"), node.read("c/root")) == ([], newer)


def test_a_stopped_object_cache_costs_one_timeout_and_delays_no_save(kv, node):
    kv.control_clock()
    keys, data = store(kv.manager(*shared(node)), 8)
    b = kv.manager(*shared(node, timeout_ms=1000), "--pool-size=8mb")
    blocks = model(b)
    b.wait_metric(FAILING, 0)
    node.pause()
    for _ in range(20):
        assert restored(blocks, keys) == b""
    assert calls(b, "lookup") <= 1
    assert b.metric(REASONS, reason="shared_failed") == hits(b)["miss"] == 160
    assert b.metric("orbitkv_shared_misses_total", reason="unavailable") >= 19
    for seed in range(16):
        assert blocks.save(hashes(512, f"new {seed}"), bytes(512 * BLOCK)) == 512
    assert b.metric("orbitkv_pool_pinned_bytes") == 0
    assert b.is_ready()
    node.resume()
    b.wait_metric(FAILING, 0)
    wait_written(b)
    assert b.metric(WRITTEN) / BLOCK + b.metric("orbitkv_shared_write_skips_total") == 16 * 512
    assert b.metric(WRITTEN) == 8 * MIB
    wait_for(lambda: blocks.lookup(keys) == 8, "the tier to be used again")
    with kv.clock.slowed():
        assert restored(blocks, keys) == data


def test_a_stop_gives_up_on_a_stopped_object_cache(kv, node):
    manager = kv.manager(*shared(node, flush_ms=300), "--pool-size=128mb")
    blocks = model(manager, MIB)
    assert blocks.save(hashes(100), bytes(100 * MIB)) == 100
    node.pause()
    assert blocks.save(hashes(1, 1), bytes(MIB)) == 1
    manager.wait_metric("orbitkv_pool_pinned_bytes", 0)
    assert manager.stop() == 0
    assert "not written to the shared tier" in manager.log()


def test_a_manager_starts_without_its_object_cache_and_records_drops_later(kv, node, capsys):
    kv.control_clock()
    first = kv.manager(*shared(node))
    old, _ = store(first, 4, name="old")
    name = json.loads(first.get("/namespaces")[1])["namespaces"][0]["name"]
    assert first.stop() == node.stop() == 0
    b = kv.manager(*shared(node))
    assert b.metric(FAILING) == 1
    assert "shared tier: queries skip it" in run_cli(b, capsys, "status")[1]
    keys, data = hashes(4, 1), payload(4 * BLOCK)
    assert model(b).save(keys, data) == 4
    with ThreadPoolExecutor(1) as thread:
        with kv.clock.slowed():  # A drop gives up after 10 s.
            drop = thread.submit(b.post, f"/cache/drop?namespace={name}")
            wait_for(lambda: "dropping blocks" in b.log(), "the drop to begin")
            assert not drop.done()
            node.start()
        b.wait_metric(FAILING, 0)
        assert drop.result()[0] == 200
    assert b.stop() == 0
    c = kv.manager(*shared(node))
    assert (restored(model(c), keys), restored(model(c, name="old"), old)) == (data, b"")
    code, out = run_cli(c, capsys, "doctor", f"--socket={c.socket}")
    assert (code, "ok      shared tier" in out) == (0, True)
    assert "SHARED HITS" in run_cli(c, capsys, "status")[1]


def test_blocks_that_are_older_than_the_first_root_are_dropped(kv, node):
    """The manager cannot tell whether an earlier root has recorded their drop."""
    assert node.stop() == 0
    a = kv.manager(*shared(node))
    old = hashes(4, 1)
    assert model(a).save(old, payload(4 * BLOCK)) == 4
    node.start()
    a.wait_metric(FAILING, 0)
    assert restored(model(a), old) == b""
    new, data = store(a, 4, 2)
    assert a.stop() == 0
    b = model(kv.manager(*shared(node)))
    assert (restored(b, old), restored(b, new)) == (b"", data)


@pytest.mark.parametrize("root", ["kept", "lost"])
@pytest.mark.parametrize("carrier", ["ssd", "peer"])
def test_blocks_saved_without_a_root_enter_only_an_older_one(kv, node, disk, carrier, root):
    first = kv.manager(*shared(node))
    model(first).drop()  # It takes over a second, so the root is clearly older than the blocks.
    assert first.stop() == 0
    if root == "lost":
        node.delete("orbitkv/root")
    away = Node(kv, "away").start()
    assert away.stop() == 0
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], *PATIENT, *shared(away, flush_ms=300), *ssd(disk))
    keys, data = hashes(4), payload(4 * BLOCK)
    assert model(a, name="other").save(keys, data) == 4
    a.sync()
    if carrier == "ssd":
        a.wait_metric("orbitkv_ssd_resident_blocks", 4)
        a.kill()
        b = kv.manager(*shared(node), *ssd(disk))
    else:
        b = kv.member(etcd, "b", ["a"], *PATIENT, *shared(node))
        wait_members(a, b)
    if root == "lost":
        wait_for(lambda: LOST_DROP in b.log(), "the drop of all names")
        assert restored(model(b, name="other"), keys) == b""
    else:
        assert restored(model(b, name="other"), keys) == data
    wait_written(b)
    reader = model(kv.manager(*shared(node)), name="other")
    assert restored(reader, keys) == (data if root == "kept" else b"")


def test_a_cluster_of_factor_2_serves_every_block_after_a_node_is_killed(kv):
    nodes = object_cluster(kv, 3, 2)
    a = kv.manager(*shared(*nodes), "--shared-cache-object-size=64kb")
    prompts = [store(a, 64, seed) for seed in range(4)]
    assert a.stop() == 0
    packs = nodes[0].keys("/p/")
    nodes[0].kill()
    b = kv.manager(*shared(*nodes))
    for node in nodes[1:]:
        wait_for(lambda n=node: all(map(n.read, packs)), "the failover")
    b.wait_metric(FAILING, 0)
    for keys, data in prompts:
        assert restored(model(b), keys) == data
    assert b.metric(READ) == 256 * BLOCK


def test_tls_and_a_token_that_is_reloaded(kv, tmp_path):
    pki, tokens, token = Pki(tmp_path).node("ocache").node("kv"), tmp_path / "all", tmp_path / "own"
    tokens.write_text("0123456789abcdef-right write prefix=orbitkv/\n")
    token.write_text("0123456789abcdef-wrong\n")
    secure = ["-tls-cert", pki.path("ocache.pem"), "-tls-key", pki.path("ocache.key")]
    secure += ["-tls-client-ca", pki.path("ca.pem"), "-auth-token-file", tokens]
    node = Node(kv, "ocache", *secure)
    node.credentials = {"tls": pki.client("kv")}
    flags = [*shared(node.start()), *pki.pair("shared-cache-tls", "kv")]
    flags += [f"--shared-cache-tls-ca={pki.path('ca.pem')}", f"--shared-cache-token-file={token}"]
    a = kv.manager(*flags)
    assert "token" in json.loads(a.get("/status")[1])["shared"]["problems"][0]
    token.write_text("0123456789abcdef-right\n")
    a.wait_metric(FAILING, 0)
    keys, data = store(a, 4)
    a.reload()
    assert restored(model(kv.manager(*flags)), keys) == data

    pki.node("kv", ca="other-ca")
    b = kv.manager(*flags)
    b.wait_metric(FAILING, 1)
    pki.node("kv")  # A certificate needs no signal.
    b.wait_metric(FAILING, 0)
    assert restored(model(b), keys) == data


@pytest.mark.needs("users")
def test_tenants_stay_apart(kv, tmp_path):
    token = tmp_path / "token"
    token.write_text("0123456789abcdef-token\n")
    flags = [*shared(Node(kv, "ocache", "-auth-token-file", token).start())]
    flags += [f"--shared-cache-token-file={token}"]
    flags += ["--tenant=search:user:4001:4mb", "--tenant=ads:user:4002:4mb"]
    kv.sockets.chmod(0o777)
    a, b = kv.manager(*flags), kv.manager(*flags)
    keys, data = hashes(4), payload(4 * BLOCK)
    assert restored(model(a), keys) == b""
    assert engine(a, 4001, BLOCK).save(keys, data) == 4
    wait_written(a)
    engine(b, 4002, BLOCK).drop()
    assert restored(engine(b, 4002, BLOCK), keys) == restored(model(b), keys) == b""
    assert restored(engine(b, 4001, BLOCK), keys) == data
    assert b.metric("orbitkv_tenant_used_bytes", tenant="search") == len(data)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--shared-cache-tls"], "--shared-cache-tls needs --shared-cache"),
        (["--shared-cache=nowhere"], "--shared-cache: "),
        (["--shared-cache=ADDR", "--shared-cache-prefix=a/b"], "--shared-cache-prefix"),
        (["--shared-cache=ADDR", "--shared-cache-token-file=/none"], "/none"),
        (["--shared-cache=ADDR", "--tenant=a:user:4001:1mb"], "a tenant could read"),
    ],
)
def test_bad_flags_are_named(kv, flags, message):
    address = f"127.0.0.1:{kv.reserve_port()}"
    manager = kv.manager(*(flag.replace("ADDR", address) for flag in flags), start=False)
    manager.spawn()
    assert manager.wait() in (1, 2)
    assert message in manager.log()


def test_a_handover_does_not_write_blocks_whose_drop_was_lost(kv, node):
    dropper, away = kv.manager(*shared(node)), kv.cluster("a", "b", flags=shared(node))
    keys, _ = store(away[0], 8)
    for manager in away:
        manager.pause()
    model(dropper).drop()
    assert dropper.stop() == 0
    node.delete("orbitkv/root")
    for manager in away:
        manager.resume()
    wait_for(lambda: all("lost its root" in m.log() for m in away), "the new root")
    assert [manager.stop() for manager in away] == [0, 0]
    assert restored(model(kv.manager(*shared(node))), keys) == b""


@pytest.mark.parametrize("through", ["peer", "restart"])
def test_blocks_whose_drop_was_lost_do_not_return_through_another_manager(kv, node, disk, through):
    etcd, flags = kv.etcd(), [*shared(node), "--peer-stall-ms=30000"]
    away, dropper = kv.member(etcd, "a", ["a"], *flags, *ssd(disk)), kv.manager(*shared(node))
    keys, _ = store(away, 8)
    wait_idle(away)
    assert away.stop() == 0
    model(dropper).drop()
    assert dropper.stop() == 0
    node.delete("orbitkv/root")
    away.start().sync()
    user = kv.member(etcd, "b", ["a"], *flags) if through == "peer" else away
    assert restored(model(user), keys) == b""  # So no engine can save them again.
    kept, kept_data = store(user, 4, 1)
    outsider = kv.manager(*shared(node))
    blocks = model(outsider)
    assert (restored(blocks, keys), restored(blocks, kept)) == (b"", kept_data)
    assert [m.log().count(LOST_DROP) for m in (away, outsider)] == [1, 0]


def test_a_host_that_returns_after_the_drop_of_all_names_costs_the_others_nothing(kv, node, disk):
    late, a = kv.manager(*shared(node), *ssd(disk)), kv.manager(*shared(node))
    old, _ = store(late, 8)
    wait_idle(late)
    assert late.stop() == 0
    lose_root(kv, node, a)
    new, data = store(a, 8, 1)
    assert a.stop() == 0
    blocks = model(late.start())
    assert (restored(blocks, old), restored(blocks, new)) == (b"", data)
    assert LOST_DROP not in late.log()


def test_members_keep_caching_while_they_move_to_another_prefix(kv, node):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], *shared(node))
    b = kv.member(etcd, "b", ["a"], *shared(node), "--shared-cache-prefix=new")
    wait_for(lambda: LOST_DROP in a.log() + b.log(), "a drop of all names")
    for manager in (a, b):
        model(manager, name="other").drop()  # It returns once both have the same drops.
    keys, data = store(a, 8)
    model(b, name="other").drop()
    assert restored(model(a), keys) == data
    assert max(m.log().count(LOST_DROP) for m in (a, b)) == 1


def test_a_drop_through_a_member_without_the_tier_survives_a_lost_root(kv, node):
    etcd = kv.etcd()
    plain, a = kv.member(etcd, "p", ["p"]), kv.member(etcd, "a", ["p"], *shared(node))
    outsider, (keys, _), blocks = kv.manager(*shared(node)), store(a, 8), model(plain)
    a.sync()
    outsider.pause()
    blocks.drop()
    a.kill()
    node.delete("orbitkv/root")
    outsider.resume()
    wait_for(lambda: node.read("orbitkv/root"), "a root")
    assert restored(model(kv.manager(*shared(node))), keys) == b""


def test_a_running_manager_puts_a_lost_root_back_and_nothing_misses(kv, node):
    a, seeds = kv.manager(*shared(node)), itertools.count()

    def put_back():
        """A manager that stalls counts as absent, and starts a new generation."""
        a.wait_metric(FAILING, 0)
        stored, generation = store(a, 8, next(seeds)), node.read("orbitkv/root")[12:20]
        node.delete("orbitkv/root")
        return wait_for(lambda: node.read("orbitkv/root"), "a root")[12:20] == generation and stored

    (keys, data), turn = wait_for(put_back, "the same generation"), hashes(8, "turn")
    assert model(a).save(Chain(turn, parent=keys[-1]), data) == 8
    assert a.stop() == 0
    assert restored(model(kv.manager(*shared(node))), keys + turn) == 2 * data


@pytest.mark.parametrize("size", [BLOCK, MIB])
def test_after_a_lost_root_a_chain_under_a_resident_prefix_is_shared(kv, node, size):
    a = kv.manager(*shared(node))
    keys, data = store(a, 8, 0, size)[0] + hashes(8, "turn"), payload(16 * size, "new weights")
    lose_root(kv, node, a)
    assert model(a, size).save(Chain(keys), data) == 16
    assert a.stop() == 0
    assert restored(model(kv.manager(*shared(node)), size), keys) == data


@pytest.mark.parametrize("copy", ["none", "ssd", "peer"])
def test_a_prefix_is_computed_once_more_after_the_object_cache_is_wiped(kv, node, disk, copy):
    flags = [*shared(node), *(ssd(disk) if copy == "ssd" else [])]
    if copy == "peer":  # It has no tier, and learns of the drop from its peer.
        etcd = kv.etcd()
        peer, a = kv.member(etcd, "p", ["p"]), kv.member(etcd, "a", ["p"], *flags)
        store(peer, 8)
        peer.sync()
    else:
        a = kv.manager(*flags)
    (prefix, _), blocks = store(a, 8), model(a)
    if copy == "ssd":
        empty_pool(a)
    a.pause()
    node.kill()
    shutil.rmtree(node.disk)
    node.start()
    kv.manager(*shared(node))
    a.resume()
    wait_for(lambda: LOST_DROP in a.log(), "the new root to be read")
    assert restored(blocks, prefix) == b""
    if copy == "peer":
        wait_for(lambda: peer.metric("orbitkv_pool_used_bytes") == 0, "the peer to drop its copy")
    keys, new = prefix + hashes(8, "turn"), payload(16 * BLOCK, "new weights")
    assert blocks.save(Chain(keys), new) == 16
    assert a.stop() == 0
    assert restored(model(kv.manager(*shared(node))), keys) == new


def test_a_full_object_cache_takes_the_end_of_a_conversation_first(kv):
    node, size = Node(kv, "ocache", "-max-disk-usage", "48MiB").start(), 2 * MIB
    flags = ["--shared-cache-object-size=2mb", "--shared-cache-refresh-ms=3600000"]
    a, keys, packs = kv.manager(*shared(node), *flags), hashes(3), []
    blocks, seeds = model(a, size), itertools.count()
    for key, parent in zip(keys, [b"", *keys], strict=False):
        assert blocks.save(Chain([key], parent=parent), bytes(size)) == 1
        wait_written(a)
        packs += set(node.keys("/p/")) - set(packs)
    while (left := sorted(set(node.keys("/p/")) & set(packs), key=packs.index)) != []:
        assert left == packs[: len(left)]
        assert (seed := next(seeds)) < 200
        assert blocks.save(hashes(1, seed), bytes(size)) == 1
        wait_written(a)
