"""The connector's overlapping loads and its use of the pool's size. The test plays vLLM."""

import importlib
from types import SimpleNamespace

import pytest
from kvharness import hashes, wait_for
from kvssd import empty_pool, ssd
from kvstages import paused, reader_and_peer
from test_vllm_queue import BLOCK_BYTES, Engine
from test_vllm_scheduler import Hybrid, import_parts

from orbitkv import Layout, Piece

PREFETCHED = "orbitkv_prefetched_blocks_total"
TABLES = SimpleNamespace(get_block_ids=lambda: [list(range(i, i + 20)) for i in (1, 20, 40)])
LOAD_ENDED = SimpleNamespace(finished_recving={"r"}, kv_connector_worker_meta=None)


@pytest.fixture
def parts(monkeypatch):
    return import_parts(monkeypatch)


@pytest.fixture
def pair(kv, disk, faults):
    return reader_and_peer(kv, disk, faults)


def start_restore(cache, blocks, keys):
    layout = Layout([Piece(cache.allocate(len(keys) * blocks.block_bytes), blocks.block_bytes)])
    return blocks.start_restore(keys, layout, range(len(keys)))


def dense_engine(kv, parts, reader, peer):
    """Of 20 blocks, its SSD has 6 and the peer has all."""
    engine = Engine(kv, parts, reader, patient=False)
    engine.cache(hashes(6))
    empty_pool(reader)
    peer.connect().namespace("model", BLOCK_BYTES).save(hashes(20), bytes(20 * BLOCK_BYTES))
    peer.sync()
    return engine, engine.add("r", hashes(20))


@pytest.mark.parametrize("own_hit", [0, 4, 8])
def test_a_dense_model_computes_what_a_dying_peer_has_not_sent(kv, parts, pair, own_hit):
    reader, peer = pair
    engine, request = dense_engine(kv, parts, reader, peer)
    peer.pause()
    assert wait_for(lambda: engine.match(request, 0), "the early answer") == 20
    assert engine.admit(request, own_hit) == 20 - own_hit
    load, worker = engine.step().loads["r"], reader.connect()
    assert load.awaits_reads
    restore = start_restore(worker, worker.namespace("model", BLOCK_BYTES), load.hashes)
    loaded = max(6 - own_hit, 0)
    reader.wait_metric("orbitkv_load_bytes_total", loaded * BLOCK_BYTES)
    assert restore.poll() is None
    peer.kill()
    assert restore.wait() == loaded
    engine.report(["r"])
    assert engine.match(request, own_hit) is None  # It returns to the queue first.
    assert engine.match(request, own_hit) == 0
    reader.wait_metric("orbitkv_query_reserved_bytes", 0)


def hybrid_engine(kv, parts, reader, peer, *stops):
    """Its SSD has 16 tokens, and windows and states at the stops. The peer has all 32."""
    engine, other = Hybrid(parts, [reader]), Hybrid(parts, [peer])
    kv.callback(engine.side.close)
    kv.callback(other.side.close)
    engine.cache(0, 16, *stops)
    empty_pool(reader)
    other.cache(0, 32, 32)
    peer.sync()
    engine.side.add(engine.request)
    return engine, lambda: engine.side.match(engine.request, 0)


def test_a_hybrid_load_waits_for_its_windows_and_states(kv, parts, pair):
    reader, peer = pair
    _, match = hybrid_engine(kv, parts, reader, peer, 16)
    with paused(peer):
        assert match() is None
        reader.wait_metric("orbitkv_cache_block_hits_total", 16)
        assert match() is None
        reader.wait_metric("orbitkv_query_reserved_bytes", (16 + 3) * 8)
        assert match() is None
    assert wait_for(match, "the answer") == 32


def test_after_a_failed_load_a_hybrid_model_tries_once_without_overlap(
    kv, parts, pair, monkeypatch
):
    reader, peer = pair
    engine, match = hybrid_engine(kv, parts, reader, peer, 16, 32)
    host = engine.hosts[0]

    def start_load(tokens):
        assert wait_for(match, "the answer") == tokens
        engine.side.allocated("r", TABLES, tokens)
        load = engine.step().loads["r"]
        return [start_restore(host.cache, host.namespaces[g], keys) for g, keys, _ in load.parts()]

    peer.pause()
    restores = start_load(32)
    reader.wait_metric("orbitkv_load_bytes_total", (2 + 8 + 1) * 8)
    peer.kill()
    assert [restore.wait() for restore in restores] == [2, 8, 1]
    engine.side.update(LOAD_ENDED)

    cache, overlaps = engine.side._managers.local.cache, set()
    start_lease = cache.start_lease

    def recorded_lease(keys, **options):
        overlaps.add(options["overlap"])
        return start_lease(keys, **options)

    monkeypatch.setattr(cache, "start_lease", recorded_lease)
    assert [restore.wait() for restore in start_load(16)] == [2, 8, 1]
    assert overlaps == {False}
    engine.side.update(LOAD_ENDED)
    assert [match(), match()] == [None, 0]  # vLLM has discarded this load too.
    reader.wait_metric("orbitkv_query_reserved_bytes", 0)


def test_the_read_ahead_follows_the_pool_of_a_manager_that_comes_late(kv, parts, disk):
    """Eight engines with two connections each share a quarter of the pool, 128 blocks."""
    manager = kv.manager("--pool-size=2mb", *ssd(disk))
    writer = Engine(kv, parts, manager)
    prompts = [writer.cache(hashes(count, n)) for n, count in enumerate((6, 6, 40, 2))]
    empty_pool(manager)
    manager.stop()
    away = SimpleNamespace(socket=manager.socket, connect=lambda: manager.connect(lazy=True))
    engine = Engine(kv, parts, away)
    for number, keys in enumerate(prompts):
        engine.add(str(number), keys)
    engine.step()
    manager.start()
    for _ in range(15):
        kv.enter_context(manager.connect())

    def blocks_read_up_to(name):
        wait_for(lambda: engine.step() and engine.side._requests[name].prefetched, "the prefetch")
        assert not any(request.prefetch for request in engine.side._requests.values())
        return manager.metric(PREFETCHED)

    assert blocks_read_up_to("1") == 12
    engine.side.remove("0")
    engine.side.remove("1")
    assert blocks_read_up_to("2") == 12 + 16


def test_an_engine_warns_of_each_small_pool_without_another_tier(kv, parts, disk):
    """Each host has two ranks with 4 MiB each."""
    small, tiered, large = (
        kv.manager(*flags).connect().capacity()
        for flags in (["--pool-size=7mb"], ["--pool-size=7mb", *ssd(disk)], ["--pool-size=8mb"])
    )
    hosts = {"small": small, "tiered": tiered, "large": large, "away": None}
    ranks = {
        (stage, shard): parts.Rank(f"{host} boot socket", [4096], {}, capacity=hosts[host])
        for stage, host in enumerate(hosts)
        for shard in range(2)
    }
    geometries = parts.geometries({}, "", parts.Rules({0: parts.Group(1)}, 1, 1), ranks)
    module = importlib.import_module("orbitkv.vllm._start.capacity")
    (warning,) = module.pool_warnings(geometries, ranks, 1024)
    for words in ("7.0 MiB of the manager's pool on small,", "holds 8.0 MiB", "--pool-size"):
        assert words in warning
