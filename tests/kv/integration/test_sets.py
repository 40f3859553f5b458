"""Finds and leases of sets of keys, on every tier."""

import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import KIB, PATIENT, join, wait_members
from kvssd import empty_pool, ssd, tiers, wait_idle

import orbitkv
from orbitkv import Keys, Layout, Piece, Source
from orbitkv._adapter.options import Options
from orbitkv._adapter.store import Store

MISS, DRAM, SSD, PEER = (bytes([source]) for source in Source)
ROUNDS = "orbitkv_remote_stage_duration_seconds_count"


def content(keys, size):
    return b"".join(payload(size, key) for key in keys)


def save(namespace, keys):
    assert namespace.save(keys, content(keys, namespace.block_bytes)) == len(keys)


def assert_in_pool(namespace, keys):
    """This kind of restore reads no other tier."""
    size = namespace.block_bytes
    out = bytearray(len(keys) * size)
    with namespace.start_restore(keys, Layout([Piece(out, size)]), range(len(keys))) as restore:
        assert restore.wait() == len(keys)
    assert out == content(keys, size)


def result(operation):
    with operation:
        found = operation.wait()
    assert found == sum(len(part) - part.count(MISS) for part in operation.sources())
    return operation.sources()


def pattern(keys, **present):
    """The expected sources, from a list of keys for each."""
    where = {key: Source[name.upper()] for name, some in present.items() for key in some}
    return bytes(where.get(key, 0) for key in keys)


@pytest.mark.parametrize("call", ["start_find", "start_lease"])
def test_a_set_spans_namespaces_and_counts_each_key_once(manager, call):
    cache = manager.connect()
    full, window = cache.namespace("full", KIB), cache.namespace("window", 2 * KIB)
    keys, odd = hashes(6), [b"a", b"b" * 255, b"cc"]
    save(full, keys[:2] + keys[3:])
    save(window, keys[4:] + odd[1:])
    parts = [Keys(full, keys, prefix=True), Keys(full, []), Keys(window, keys), Keys(window, odd)]
    assert result(getattr(cache, call)(parts)) == [
        2 * DRAM + 4 * MISS,
        b"",
        4 * MISS + 2 * DRAM,
        MISS + 2 * DRAM,
    ]
    counted = {
        kind: [manager.metric(f"orbitkv_cache_{kind}_{end}_total") for end in ("hits", "misses")]
        for kind in ("candidate", "block")
    }
    assert counted.pop("candidate" if call == "start_find" else "block") == [6, 9]
    assert list(counted.values()) == [[0, 0]]
    assert result(getattr(cache, call)([])) == []
    assert result(getattr(cache, call)([Keys(full, [])])) == [b""]


def cluster(kv, *flags, names="ab"):
    """The first manager is the only catalog node, so the others must ask it. The last has flags."""
    etcd = kv.etcd()
    managers = [kv.member(etcd, name, names[0], *PATIENT) for name in names[:-1]]
    managers.append(kv.member(etcd, names[-1], names[0], *PATIENT, *flags))
    wait_members(*managers)
    for manager in managers:
        manager.sync()
    return managers


def growth(manager, name, **labels):
    before = manager.metric(name, **labels)
    return lambda: manager.metric(name, **labels) - before


@pytest.mark.parametrize("call", ["start_find", "start_lease"])
def test_a_cold_prompt_costs_one_round_of_discovery(kv, call):
    kv.control_clock()
    a, b = cluster(kv)
    cache = b.connect()
    groups = [cache.namespace(f"group {i}", KIB) for i in range(6)]
    keys = hashes(2048)
    parts = [Keys(group, keys, prefix=group is groups[0]) for group in groups]
    rounds = growth(b, ROUNDS, stage="discovery_rpc")
    misses = growth(b, "orbitkv_remote_misses_total")
    asked = growth(b, "orbitkv_candidate_lookup_keys_total")
    with kv.clock.slowed():  # The manager trusts a catalog's answer for 1 s.
        assert result(getattr(cache, call)(parts)) == 6 * [2048 * MISS]
    assert (rounds(), misses(), asked()) == (1, 1, 1024 + 5 * 2048)

    # No miss is remembered.
    save(a.connect().namespace("group 3", KIB), keys[-4:])
    a.sync()
    fetched = growth(b, "orbitkv_remote_fetch_bytes_total")
    assert result(getattr(cache, call)(parts))[3] == 2044 * MISS + 4 * PEER
    assert fetched() == (4 * KIB if call == "start_lease" else 0)


@pytest.mark.parametrize("prefix", [False, True])
def test_a_lease_gathers_every_tier_and_peer(kv, disk, prefix):
    a, b, c = cluster(kv, *ssd(disk), names="abc")
    cache = c.connect()
    on_a, on_b, here = (x.namespace("model", KIB) for x in (a.connect(), b.connect(), cache))
    keys = hashes(500)
    on_ssd, in_pool, remote = keys[0::5], keys[1::5], keys[2::5] + keys[3::5]
    save(here, on_ssd)
    empty_pool(c)
    save(here, in_pool)
    save(on_a, keys[2::5])
    save(on_b, keys[3::5])
    a.sync(), b.sync()
    expected = pattern(keys, dram=in_pool, ssd=on_ssd, peer=remote)
    expected = expected[:4] + 496 * MISS if prefix else expected
    parts, before = [Keys(here, keys, prefix)], tiers(c)
    fetches = growth(c, "orbitkv_remote_fetch_total")
    read = growth(c, "orbitkv_ssd_prefetch_bytes_total")
    assert result(cache.start_find(parts)) == [expected]
    assert (fetches(), read(), tiers(c)) == (0, 0, before)

    with cache.start_lease(parts) as lease:
        lease.wait()
        assert (lease.sources(), lease.limited) == ([expected], False)
        assert fetches() == 2, "one for each peer"
        assert read() == expected.count(SSD) * KIB
        counts = [count - before[tier] for tier, count in tiers(c).items()]
        assert counts == [expected.count(source) for source in (DRAM, SSD, PEER, MISS)]
        assert c.post("/cache/memory/cleanup")[0] == 200
        assert_in_pool(here, [key for key, at in zip(keys, expected, strict=True) if at])
    wait_idle(c)


def test_copies_that_a_peer_has_lost_do_not_hide_the_others(kv):
    a, b = cluster(kv)
    cache, there = b.connect(), a.connect()
    here = cache.namespace("model", KIB)
    keys = hashes(300)
    source = there.namespace("model", KIB)
    save(source, keys)
    a.sync()
    assert result(cache.start_find([Keys(here, keys)])) == [300 * PEER]
    with there.start_lease([Keys(source, keys[1::2])]) as kept:
        assert kept.wait() == 150
        assert a.post("/cache/memory/cleanup")[0] == 200
        a.sync()
        fetches = growth(b, "orbitkv_remote_fetch_total")
        assert result(cache.start_lease([Keys(here, keys)])) == [150 * (MISS + PEER)]
        assert fetches() < 10
    assert_in_pool(here, keys[1::2])


def test_parts_are_given_room_in_their_order(kv):
    manager = kv.manager("--query-budget=6kb")
    cache, keys = manager.connect(), hashes(5)
    first, second = cache.namespace("first", KIB), cache.namespace("second", KIB)
    save(first, keys[1:])
    save(second, keys[:4])
    with cache.start_lease([Keys(first, keys), Keys(second, keys)]) as lease:
        assert (lease.wait(), lease.limited) == (6, True)
        assert lease.sources() == [MISS + 4 * DRAM, 2 * DRAM + 3 * MISS]
        assert manager.metric("orbitkv_query_reserved_bytes") == 6 * KIB
        assert tiers(manager) == {"ram": 6, "ssd": 0, "remote": 0, "miss": 4}
        with cache.start_lease([Keys(second, keys[4:])]) as absent:
            assert (absent.wait(), absent.limited) == (0, False)
        with cache.start_find([Keys(second, keys)]) as find:
            assert (find.wait(), find.limited) == (4, False)
    manager.wait_metric("orbitkv_query_reserved_bytes", 0)


@pytest.mark.parametrize("call", ["start_find", "start_lease"])
def test_a_set_may_have_any_number_of_keys_and_parts(kv, call):
    manager = kv.manager("--pool-size=128mb")
    cache, keys = manager.connect(), [key + b"long" for key in hashes(65536)]
    full, broken, window = (cache.namespace(name, 4) for name in ("full", "broken", "window"))
    for namespace, saved in (
        (full, keys),
        (broken, keys[:20000] + keys[20001:]),
        (window, keys[::7]),
    ):
        assert namespace.save(saved, bytes(4 * len(saved))) == len(saved)
    parts = [Keys(full, keys, True), Keys(broken, keys, True), Keys(window, keys)]
    parts += [Keys(window, [key]) for key in keys[:700]]
    with getattr(cache, call)(parts) as operation:
        hits = wait_for(operation.poll, "polls to finish it")
        sparse = pattern(keys, dram=keys[::7])
        assert operation.sources()[:3] == [65536 * DRAM, 20000 * DRAM + 45536 * MISS, sparse]
        assert b"".join(operation.sources()[3:]) == sparse[:700]
        kind = "candidate" if call == "start_find" else "block"
        assert manager.metric(f"orbitkv_cache_{kind}_hits_total") == hits
        assert manager.metric(f"orbitkv_cache_{kind}_misses_total") == 3 * 65536 + 700 - hits
        assert (manager.metric("orbitkv_query_reserved_bytes") > 0) == (call == "start_lease")
    manager.wait_metric("orbitkv_pool_pinned_bytes", 0)


def test_many_large_sets_at_once_lose_no_hit(kv):
    """Together they have more keys than the catalog's queues and the candidate cache can hold."""
    kv.control_clock()
    a, b = cluster(kv)
    keys, caches = hashes(16000), [b.connect() for _ in range(32)]
    for index in range(len(caches)):
        save(a.connect().namespace(f"group {index}", 4), keys[::100])
    a.sync()
    parts = [Keys(cache.namespace(f"group {i}", 4), keys) for i, cache in enumerate(caches)]
    with kv.clock.slowed(10):  # A call to the catalog ends after 3 s.
        finds = [cache.start_find([part]) for cache, part in zip(caches, parts, strict=True)]
        found = [find.wait() for find in finds]
    assert found == 32 * [160]
    assert b.metric("orbitkv_remote_misses_total", reason="discovery_failed") == 0


def test_a_long_chain_on_a_peer_takes_few_rounds(kv):
    kv.control_clock()
    a, b = cluster(kv)
    cache = b.connect()
    keys = hashes(40000)
    assert a.connect().namespace("model", 4).save(keys[:5000], bytes(20000)) == 5000
    a.sync()
    rounds = growth(b, ROUNDS, stage="discovery_rpc")
    asked = growth(b, "orbitkv_candidate_lookup_keys_total")
    part = Keys(cache.namespace("model", 4), keys, prefix=True)
    with kv.clock.slowed():  # The manager trusts a catalog's answer for 1 s.
        assert result(cache.start_lease([part])) == [5000 * PEER + 35000 * MISS]
    assert asked() <= 8192 + 1024
    assert rounds() <= 5


def test_a_silent_catalog_leaves_the_local_hits_and_a_close_cancels(kv):
    a, b = join(kv, kv.etcd(), "ab", ["a"])
    b.sync()
    cache, keys = b.connect(), hashes(10000)
    here = cache.namespace("model", KIB)
    save(here, keys[-2:])
    a.pause()
    leases = [cache.start_lease([Keys(here, keys)]) for _ in range(12)]
    for lease in leases[::2]:
        lease.close()
    for lease in leases[1::2]:
        assert result(lease) == [9998 * MISS + 2 * DRAM]
    a.resume()
    b.wait_metric("orbitkv_pool_pinned_bytes", 0)


def test_a_stopped_manager_blocks_nobody_and_a_dead_one_is_all_misses(manager):
    cache, keys = manager.connect(timeout=600), hashes(40000)
    blocks = cache.namespace("model", KIB)
    save(blocks, keys[:2])
    manager.pause()
    operations = [cache.start_lease([Keys(blocks, keys)]) for _ in range(8)]
    assert [operation.poll() for operation in operations] == 8 * [None]
    with pytest.raises(orbitkv.Error, match="has not ended"):
        operations[0].sources()
    manager.kill()
    operations.append(cache.start_find([Keys(blocks, keys)]))
    assert [result(operation) for operation in operations] == 9 * [[40000 * MISS]]

    manager.start()
    save(manager.connect().namespace("model", KIB), keys[1:2])
    assert result(cache.start_find([Keys(blocks, keys[:2])])) == [MISS + DRAM]


def test_sending_a_set_does_not_wait_for_its_answer(manager):
    cache, keys = manager.connect(), hashes(4)
    blocks = cache.namespace("model", KIB)
    save(blocks, keys[:1])
    manager.pause()
    operation = cache.start_find([Keys(blocks, keys)])
    operation.send()
    manager.resume()
    assert result(operation) == [DRAM + 3 * MISS]


def test_bad_parts_are_refused_and_a_namespace_closes_its_sets(manager):
    cache = manager.connect()
    blocks, foreign = cache.namespace("model", KIB), manager.connect().namespace("model", KIB)
    with pytest.raises(orbitkv.InvalidArgumentError, match="part 1 does not belong"):
        cache.start_find([Keys(blocks, []), Keys(foreign, [b"a"])])
    with pytest.raises(orbitkv.InvalidArgumentError, match=r"hashes\[1\] has 0 bytes"):
        cache.start_find([Keys(blocks, [b"a", b""])])
    with pytest.raises(TypeError, match=r"parts\[0\] must be Keys"):
        cache.start_find([b"a"])
    save(blocks, hashes(1))
    lease = cache.start_lease([Keys(blocks, hashes(1))])
    assert lease.wait() == 1
    blocks.close()
    with pytest.raises(orbitkv.ClosedError):
        lease.poll()
    manager.wait_metric("orbitkv_pool_pinned_bytes", 0)


@pytest.mark.parametrize("budget", ["4kb", "1mb"])
def test_the_adapters_do_not_ask_key_by_key(kv, budget):
    kv.control_clock()
    a, b = cluster(kv, f"--query-budget={budget}")
    there, here = (Store(m.connect(), Options("test", {}, "a test"), {}, KIB) for m in (a, b))
    keys, out = hashes(2000), bytearray(2000 * KIB)
    saved = keys[7::100]
    there.save(saved, Layout([Piece(content(saved, KIB), KIB)]), range(20))
    a.sync()
    expected, rounds = [key in saved for key in keys], growth(b, ROUNDS, stage="discovery_rpc")
    with kv.clock.slowed():  # The manager trusts a catalog's answer for 1 s.
        assert here.find(keys, len(keys)) == expected
        assert rounds() == 1
        assert here.find(keys[7:], 1) == [True] + 1992 * [False]
        misses = growth(b, "orbitkv_cache_block_misses_total")
        assert here.restore_each(keys, Layout([Piece(out, KIB)]), range(2000), 4) == expected
    assert out == b"".join(payload(KIB, key) if key in saved else bytes(KIB) for key in keys)
    assert misses() == 1980
    assert rounds() < 10
