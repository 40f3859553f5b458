"""The queue for the query budget, sliding leases and results at a deadline."""

import random
from concurrent.futures import ThreadPoolExecutor

import kvpeers
import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import LONG_LEASE, NO_STALLS
from kvssd import empty_pool, ssd, tiers, wait_idle

import orbitkv
from orbitkv import Chain, Keys, Layout, Piece
from orbitkv._adapter.options import Options
from orbitkv._adapter.store import Store

KIB = 1 << 10
BLOCK = 16 * KIB
PATIENT = "--query-stall-ms=600000"
WAITING = "orbitkv_query_waiting"
RESERVED = "orbitkv_query_reserved_bytes"
SLIDES = "orbitkv_query_lease_slides_total"


def budget(blocks):
    return f"--query-budget={blocks * BLOCK}"


def reasons(manager):
    name = 'orbitkv_cache_block_miss_reasons_total{reason="'
    found = {key[len(name) : -2]: n for key, n in manager.metrics().items() if key.startswith(name)}
    return {reason: n for reason, n in found.items() if n}


def store(manager, count, seed, slots=BLOCK):
    """Waits for the SSD after each step, so the chain may be larger than the pool."""
    blocks, keys = manager.connect().namespace("model", slots), hashes(count, seed)
    data = payload(count * BLOCK, seed)
    for first in range(0, count, 32):
        chain = Chain(keys[first : first + 32], keys[first - 1] if first else b"")
        assert blocks.save(chain, data[first * BLOCK : (first + 32) * BLOCK]) == len(chain)
        wait_idle(manager)
    return keys, data


def restore(blocks, keys, out, width=BLOCK, slot=0):
    layout = Layout([Piece(out, width)], first_slot=slot)
    with blocks.start_restore(keys, layout, range(len(keys))) as operation:
        return operation.wait()


@pytest.mark.parametrize("limit", ["--query-budget", "--query-instance-budget"])
def test_a_burst_waits_in_order_and_a_small_query_passes(kv, disk, limit):
    manager = kv.manager(*ssd(disk), f"{limit}={64 * BLOCK}", PATIENT)
    prompts = [store(manager, count, seed)[0] for seed, count in enumerate((40, 50, 20, 4))]
    empty_pool(manager)
    blocks = manager.connect().namespace("model", BLOCK)
    first, second, third, small = map(blocks.start_query, prompts)
    assert (first.wait(), small.wait()) == (40, 4)
    assert (manager.metric(WAITING), manager.metric(RESERVED)) == (2, 44 * BLOCK)
    first.close()
    assert (second.wait(), third.poll()) == (50, None)
    second.close()
    assert third.wait() == 20
    assert tiers(manager) == {"ram": 0, "ssd": 114, "remote": 0, "miss": 0}


def test_a_cold_prompt_and_a_shared_prefix_do_not_wait(kv):
    manager = kv.manager(budget(64), PATIENT)
    (keys, _), (other, _) = store(manager, 60, "held"), store(manager, 30, "other")
    blocks = manager.connect().namespace("model", BLOCK)
    with blocks.start_query(keys) as held, blocks.start_query(other) as waiting:
        assert held.wait() == 60
        manager.wait_metric(WAITING, 1)
        assert blocks.start_query(hashes(1000, "cold")).wait() == 0
        assert blocks.start_query(keys[:50] + hashes(100, "branch")).wait() == 50
        assert waiting.poll() is None
    manager.wait_metric(WAITING, 0)
    assert reasons(manager) == {"not_cached": 1100, "cancelled": 30}


@pytest.mark.parametrize("flags", [["--query-stall-ms=50"], [PATIENT, "--query-wait-ms=50"]])
def test_a_wait_has_an_end(kv, flags):
    manager = kv.manager(budget(64), *flags)
    (keys, _), (other, _) = store(manager, 50, "held"), store(manager, 30, "other")
    blocks = manager.connect().namespace("model", BLOCK)
    with blocks.start_query(keys) as held:
        assert (held.wait(), blocks.start_query(other).wait()) == (50, 14)
    assert reasons(manager) == {"budget": 16}


def test_a_query_waits_while_other_leases_fill_the_pool(kv, disk):
    """Each block of 1 KiB takes a page of the pool, so the budget is far from full."""
    manager = kv.manager(*ssd(disk), "--pool-size=1mb", PATIENT)
    blocks = manager.connect().namespace("model", KIB)
    first, second = hashes(200, 1), hashes(200, 2)
    for keys in (first, second):
        assert blocks.save(keys, bytes(200 * KIB)) == 200
        empty_pool(manager)
    with blocks.start_query(first) as held:
        assert held.wait() == 200
        waiting = blocks.start_query(second)
        manager.wait_metric("orbitkv_cache_resident_blocks", 256)
        assert waiting.poll() is None
    assert waiting.wait() == 200


@pytest.mark.parametrize("state", ["queued", "reading"])
def test_at_a_deadline_a_query_gets_what_has_arrived(kv, disk, faults, state):
    manager = kv.manager(*ssd(disk), budget(64), PATIENT, env=faults.env)
    (keys, data), (other, _) = store(manager, 30, "asked"), store(manager, 40, "held")
    empty_pool(manager)
    blocks = manager.connect().namespace("model", BLOCK)
    assert blocks.start_query(keys[:10]).wait() == 10
    held = blocks.start_query(other if state == "queued" else [])
    held.wait()
    faults.on("stall_read")
    with blocks.start_query(keys) as query:
        gauge = WAITING if state == "queued" else "orbitkv_ssd_prefetch_inflight"
        wait_for(lambda: manager.metric(gauge), "the query to wait")
        query.finish()
        assert query.wait() == 10
        out = bytearray(10 * BLOCK)
        assert (restore(blocks, keys[:10], out), out) == (10, data[: 10 * BLOCK])
    assert reasons(manager) == {"deadline": 20}


def test_at_a_deadline_a_sliding_lease_gets_pool_and_ssd_although_the_budget_is_full(kv, disk):
    manager = kv.manager(*ssd(disk), budget(64), PATIENT)
    (keys, data), (other, _) = store(manager, 30, "asked"), store(manager, 64, "held")
    empty_pool(manager)
    cache = manager.connect()
    blocks, out = cache.namespace("model", BLOCK), bytearray(30 * BLOCK)
    assert blocks.start_query(keys[:25]).wait() == 25
    with blocks.start_query(other) as held:
        assert held.wait() == 64
        lease = cache.start_lease([Keys(blocks, keys, prefix=True)], sliding=True)
        manager.wait_metric(WAITING, 1)
        lease.finish()
        assert lease.wait() == restore(blocks, keys, out) == 30
    assert (out, reasons(manager)) == (data, {})


def test_a_sliding_lease_promises_nothing_beyond_its_time_limit(kv, disk, faults):
    manager = kv.manager(*ssd(disk), budget(16), env=faults.env)
    keys, data = store(manager, 200, "long")
    empty_pool(manager)
    cache = manager.connect()
    blocks, out = cache.namespace("model", BLOCK), bytearray(8 * BLOCK)
    faults.on("stall_read")
    with cache.start_lease([Keys(blocks, keys, prefix=True)], sliding=True, within=0.001) as lease:
        faults.wait_stalled()
        for _ in range(20):  # These take more than the limit.
            manager.metrics()
        faults.off()
        assert (lease.wait(), lease.limited) == (8, False)  # Half of the budget.
        assert (restore(blocks, keys[:8], out), out) == (8, data[: 8 * BLOCK])
    assert reasons(manager) == {"deadline": 192}


def test_a_query_that_cannot_be_whole_does_not_wait_for_a_small_lease(kv):
    manager = kv.manager(budget(64), PATIENT)
    (keys, _), (other, _) = store(manager, 200, "long"), store(manager, 1, "held")
    blocks = manager.connect().namespace("model", BLOCK)
    with blocks.start_query(other) as held:
        assert (held.wait(), blocks.start_query(keys).wait()) == (1, 63)


def test_the_unsent_keys_of_a_withdrawn_chain_are_counted(manager):
    cache, keys = manager.connect(), hashes(20000)
    blocks = cache.namespace("model", 1)
    assert blocks.save(keys, bytes(20000)) == 20000
    with cache.start_lease([Keys(blocks, keys, prefix=True)]):
        manager.wait_metric("orbitkv_cache_block_hits_total", 16384)
    wait_for(lambda: reasons(manager) == {"cancelled": 20000 - 16384}, "the release")


def test_an_adapter_restores_what_has_arrived_at_its_timeout(kv, disk, faults):
    manager = kv.manager(*ssd(disk), env=faults.env)
    options = Options("test", {"orbitkv.query_timeout_ms": 50}, "a test")
    adapter = Store(manager.connect(), options, {}, BLOCK)
    keys, data, out = hashes(30), payload(30 * BLOCK), bytearray(30 * BLOCK)
    assert adapter.save(keys, Layout([Piece(data, BLOCK)]), range(30)) == 30
    empty_pool(manager)
    assert manager.connect().namespace(adapter.identity, BLOCK).start_query(keys[:10]).wait() == 10
    faults.on("stall_read")
    assert adapter.restore(keys, Layout([Piece(out, BLOCK)]), range(30)) == 10
    assert out == data[: 10 * BLOCK] + bytes(20 * BLOCK)


@pytest.mark.parametrize("source", ["ssd", "remote"])
@pytest.mark.parametrize("registered", [True, False])
def test_two_ranks_restore_a_prompt_that_is_larger_than_the_pool(kv, disk, source, registered):
    slots, half, small = [BLOCK // 2] * 2, BLOCK // 2, "--pool-size=2mb"
    if source == "ssd":
        owner = manager = kv.manager(*ssd(disk), small)
    else:
        etcd = kv.etcd()
        owner = kv.member(etcd, "a", ["a"], LONG_LEASE)
        manager = kv.member(etcd, "b", ["a"], small, LONG_LEASE, NO_STALLS)
    keys, data = store(owner, 1500, "long", slots)
    if source == "ssd":
        empty_pool(owner)
    else:
        owner.sync()
    cache = manager.connect()

    def rank(slot):
        own = manager.connect()
        out = own.allocate(1500 * half) if registered else bytearray(1500 * half)
        assert restore(own.namespace("model", slots), keys, out, half, slot) == 1500
        starts = range(slot * half, len(data), BLOCK)
        assert bytes(out) == b"".join(data[at : at + half] for at in starts)

    part = Keys(cache.namespace("model", slots), [*keys, b"new"], prefix=True)
    with cache.start_lease([part], sliding=True) as lease, ThreadPoolExecutor(2) as ranks:
        assert (lease.wait(), lease.limited) == (1500, False)
        assert manager.metric(RESERVED) == 48 * BLOCK, "half of the budget"
        list(ranks.map(rank, range(2)))
        assert manager.metric(RESERVED) == 48 * BLOCK
    assert tiers(manager) == {"ram": 0, "ssd": 0, "remote": 0, source: 1500, "miss": 1}
    assert manager.metric(SLIDES) >= 1500 // 48
    wait_idle(manager)
    assert restore(part.namespace, keys, bytearray(len(data)), half) < 128, "the lease has ended"


def test_a_million_tokens_load_whole(kv, disk):
    """In blocks of 16 tokens. They take four requests, and four times the pool."""
    manager, count = kv.manager(*ssd(disk, capacity="512mb"), "--pool-size=64mb"), 62500
    cache = manager.connect()
    blocks, keys, data = cache.namespace("model", 4 * KIB), hashes(count), payload(count * 4 * KIB)
    for first in range(0, count, 4096):
        chain = Chain(keys[first : first + 4096], keys[first - 1] if first else b"")
        assert blocks.save(chain, data[first * 4 * KIB : (first + 4096) * 4 * KIB]) == len(chain)
        wait_idle(manager)
    out = cache.allocate(len(data))
    with cache.start_lease([Keys(blocks, keys, prefix=True)], sliding=True) as lease:
        assert lease.wait() == restore(blocks, keys, out, 4 * KIB) == count
    assert out == data


def test_a_restore_ends_where_a_sliding_lease_has_lost_a_block(kv):
    manager = kv.manager(budget(16))
    cache, (keys, data) = manager.connect(), store(manager, 40, "long")
    blocks, out = cache.namespace("model", BLOCK), cache.allocate(40 * BLOCK)
    with cache.start_lease([Keys(blocks, keys, prefix=True)], sliding=True) as lease:
        assert lease.wait() == 40
        manager.post("/cache/memory/cleanup")
        assert restore(blocks, keys, out) == 8
    assert out == data[: 8 * BLOCK] + bytes(32 * BLOCK)
    assert manager.metric("orbitkv_load_failures_total") == 1


@pytest.mark.parametrize("leaver", ["scheduler", "worker"])
def test_a_connection_may_close_during_a_slide(kv, disk, faults, leaver):
    manager = kv.manager(*ssd(disk), budget(16), env=faults.env)
    keys, _ = store(manager, 40, "long")
    empty_pool(manager)
    impatient = {"timeout": 3} if leaver == "worker" else {}
    scheduler, worker = manager.connect(), manager.connect(instance="worker", **impatient)
    lease = scheduler.start_lease([Keys(scheduler.namespace("model", BLOCK), keys)], sliding=True)
    assert lease.wait() == 40
    faults.on("stall_read")
    layout = Layout([Piece(worker.allocate(40 * BLOCK), BLOCK)])
    load = worker.namespace("model", BLOCK).start_restore(keys, layout, range(40))
    manager.wait_metric(SLIDES, 1)
    if leaver == "scheduler":
        lease.close()
        assert load.wait() == 8
    else:
        manager.pause()
        assert (load.wait(), load.unavailable) == (0, True)
        manager.resume()
        wait_for(lambda: "worker" not in manager.get("/instances")[1], "its session to end")
        lease.close()
    faults.off()
    wait_idle(manager)


def test_every_block_asked_for_is_counted_once(kv, disk):
    etcd, flags = kv.etcd(), ["--pool-size=2mb", "--query-stall-ms=20"]
    peer, manager = kv.member(etcd, "a", ["a"]), kv.member(etcd, "b", ["a"], *ssd(disk), *flags)
    prompts = [store((peer, manager)[seed % 2], 40 + 10 * seed, seed)[0] for seed in range(10)]
    peer.sync()

    def engine(seed):
        rng, cache, asked, got = random.Random(seed), manager.connect(), 0, 0
        blocks = cache.namespace("model", BLOCK)
        for _ in range(60):
            keys = rng.choice(prompts)[: rng.randrange(1, 130)] + hashes(rng.randrange(3), "new")
            parts = [Keys(blocks, some, rng.random() < 0.5) for some in (keys[:9], keys[9:])]
            sliding, wait = (rng.random() < 0.5 for _ in range(2))
            with (
                blocks.start_query(keys)
                if rng.random() < 0.4
                else cache.start_lease(parts, sliding=sliding, wait=wait)
            ) as lease:
                if rng.random() < 0.2:
                    lease.finish()
                asked, got = asked + len(keys), got + lease.wait()
        return asked, got

    with ThreadPoolExecutor(6) as engines:
        asked, got = map(sum, zip(*engines.map(engine, range(6)), strict=True))
    counts = tiers(manager)
    assert all(counts.values()) and {"not_cached", "budget", "deadline"} <= set(reasons(manager))
    assert counts.pop("miss") == sum(reasons(manager).values()) == asked - got
    assert sum(counts.values()) == manager.metric("orbitkv_cache_block_hits_total") == got
    assert manager.metric("orbitkv_cache_block_misses_total") == asked - got
    kvpeers.wait_idle(manager)
    manager.wait_metric(RESERVED, 0)


def test_bad_parents_are_refused(manager):
    blocks, keys = manager.connect().namespace("model", 1), hashes(2)
    with pytest.raises(orbitkv.InvalidArgumentError, match="2 hashes cannot have 1 parents"):
        blocks.save(Chain.linked(keys, [b""]), b"ab")
    with pytest.raises(orbitkv.InvalidArgumentError, match="at most 255 bytes"):
        blocks.save(Chain(keys, bytes(256)), b"ab")
    with pytest.raises(TypeError, match="parent must be bytes"):
        blocks.save(Chain(keys, "text"), b"ab")
