"""Slow hits are recomputed, and requests limit their loads and saves.

The managers, their links and the connector's scheduler side are real. bench/kv/stand_in.py plays
vLLM, and the test gives it its prefill rate.
"""

import logging
import os
import sys
from types import SimpleNamespace
from unittest import mock

import kvssd
import pytest
from kvharness import ROOT, hashes, wait_for
from kvhosts import Lan, limit
from kvrequests import Line, lines
from kvshared import Node, SlowLink, shared, wait_written

from orbitkv import Group, Keys, Layout, Piece
from orbitkv._adapter.options import Options
from orbitkv._adapter.store import Store

sys.path.append(str(ROOT / "bench/kv"))
import stand_in

BLOCKS, BLOCK_BYTES, TOKENS = 32, 8192, stand_in.BLOCK_TOKENS
DENSE = stand_in.Model([(Group(TOKENS), BLOCK_BYTES)])
WINDOWS = stand_in.Model([*DENSE.groups, (Group(TOKENS, "window", 4 * TOKENS), BLOCK_BYTES)])
STATES = stand_in.Model([*DENSE.groups, (Group(TOKENS, "state"), BLOCK_BYTES)])
MODELS = pytest.mark.parametrize(
    "model", [DENSE, WINDOWS, STATES], ids=["dense", "window", "state"]
)
# A prompt takes 1 s on the slow link, and 0.4 s to prefill. Any other link is many times faster.
SLOW_MBIT, PREFILL_BYTES_PER_S = 2, 655_360
FETCHED, MISSES = "orbitkv_remote_fetch_bytes_total", "orbitkv_cache_block_misses_total"


@pytest.fixture(autouse=True)
def own_modules():
    with mock.patch.dict(sys.modules):
        yield


def engine_on(kv, manager, model=DENSE, bytes_per_s=PREFILL_BYTES_PER_S):
    engine = stand_in.Engine(manager, model, 2 * BLOCKS)
    kv.callback(engine.close)
    for position in 1, 10_000:
        prefills = engine._scheduler._costs.prefills
        prefills.note(TOKENS, position, BLOCK_BYTES / bytes_per_s)
    return engine


def skipped(engine):
    declined = engine._scheduler.outcomes.take_declined()
    return sum(tokens for _, reason, tokens in declined if reason == "slow_source") // TOKENS


@pytest.fixture
def lan(kv):
    """The reader has the catalog."""
    own, slow, fast = Lan(kv, ["own", "slow", "fast"], "--peer-stall-ms=20000").managers
    limit(slow.place, SLOW_MBIT, queue_ms=2000, burst="8k")
    return SimpleNamespace(own=own, slow=slow, fast=fast)


def stored(kv, manager, model, count):
    writer, prompts = engine_on(kv, manager, model), []
    for n in range(count):
        prompts.append(hashes(BLOCKS, f"{manager.name} {n}"))
        writer.serve(prompts[-1], 0)
    manager.sync()
    return prompts


@pytest.mark.needs("network")
@MODELS
def test_a_slow_peer_is_skipped_and_a_fast_one_is_not(kv, lan, model, caplog):
    caplog.set_level(logging.DEBUG, "vllm")
    reader = engine_on(kv, lan.own, model)
    slow, fast = stored(kv, lan.slow, model, 4), stored(kv, lan.fast, model, 3)
    hits = reader.serve(slow.pop(), 0).hits  # The manager ends this read, and learns from it.
    assert hits < BLOCKS / 2
    assert hits + skipped(reader) == BLOCKS
    wait_for(lambda: lan.own.metric("orbitkv_inflight_bytes") == 0, "the read to end")
    slow.pop()
    names = FETCHED, MISSES, "orbitkv_prompt_wanted_tokens_total"
    before = [lan.own.metric(name) for name in names]

    assert (reader.serve(slow.pop(), 0).hits, skipped(reader)) == (0, BLOCKS)
    fetched, misses, wanted = (lan.own.metric(n) - b for n, b in zip(names, before, strict=True))
    assert fetched <= BLOCKS * BLOCK_BYTES / 4  # in the background, to measure the peer again
    assert (misses, wanted) == (0, 0)
    assert lines(caplog.text)[-1] == Line(BLOCKS * TOKENS + 1, "slow_source")
    assert [reader.serve(prompt, 0).hits for prompt in fast] == [BLOCKS] * 3
    assert (
        reader.serve(slow.pop(), 0, kv_transfer_params={"orbitkv.always_load": True}).hits == BLOCKS
    )
    assert skipped(reader) == 0


def learn(manager, prompts):
    blocks = manager.connect().namespace("group 0", BLOCK_BYTES)
    for _ in range(2):
        assert blocks.prefetch(prompts.pop()) == BLOCKS
    return blocks


@pytest.mark.needs("network")
def test_what_still_loads_from_a_slow_peer(kv, lan, monkeypatch):
    reader, prompts = engine_on(kv, lan.own), stored(kv, lan.slow, DENSE, 6)
    blocks = learn(lan.own, prompts)

    # The part in the pool. The blocks that nobody has are misses, and count once.
    prompt, misses = prompts.pop(), lan.own.metric(MISSES)
    assert blocks.prefetch(prompt[:4]) == 4
    assert (reader.serve(prompt + hashes(3, "new"), 0).hits, skipped(reader)) == (4, BLOCKS - 4)
    assert lan.own.metric(MISSES) == misses + 3

    # The tokens up to the end of an image.
    image = SimpleNamespace(mm_position=SimpleNamespace(offset=TOKENS, length=2 * TOKENS + 1))
    reader._scheduler._options.media_refusal = None
    assert reader.serve(prompts.pop(), 0, mm_features=[image]).hits == 4

    # A handoff.
    prompt = hashes(BLOCKS, "handoff")
    announcement = engine_on(kv, lan.slow).serve(prompt, 0, hands_off=True).announcement
    assert reader.serve(prompt, 0, announced=announcement).hits == BLOCKS

    # Everything, in an engine with a slower prefill or with the option off.
    assert engine_on(kv, lan.own, bytes_per_s=10_000).serve(prompts.pop(), 0).hits == BLOCKS
    config = stand_in.config_of(lan.own)
    config.kv_transfer_config.kv_connector_extra_config["orbitkv.recompute_slow_hits"] = False
    monkeypatch.setattr(stand_in, "config_of", lambda manager: config)
    assert engine_on(kv, lan.own).serve(prompts.pop(), 0).hits == BLOCKS


@pytest.mark.needs("network")
def test_a_link_that_becomes_fast_is_used_again(kv, lan):
    reader, prompts = engine_on(kv, lan.own), stored(kv, lan.slow, DENSE, 20)
    learn(lan.own, prompts)
    lan.slow.place.run("tc qdisc del dev wire root")
    assert reader.serve(prompts.pop(), 0.03).hits == 0
    # Each of these takes a second, and has a probe. On an idle machine the first one is enough.
    assert any(reader.serve(prompt, 0.04).hits == BLOCKS for prompt in prompts)


@pytest.mark.needs("network")
def test_a_lease_that_declines_holds_nothing_and_tells_the_sources_apart(kv, lan):
    blocks = learn(lan.own, stored(kv, lan.slow, DENSE, 2))
    keys = hashes(6, "mixed")
    for manager, some in (lan.own, keys[:1]), (lan.fast, keys[1:3]), (lan.slow, keys[3:5]):
        manager.connect().namespace("group 0", BLOCK_BYTES).save(
            some, bytes(len(some) * BLOCK_BYTES)
        )
        manager.sync()
    parts, fetched = [Keys(blocks, keys, prefix=True)], lan.own.metric(FETCHED)
    with blocks._cache.start_lease(parts, sliding=True, min_rate=PREFILL_BYTES_PER_S) as lease:
        assert (lease.wait(), lease.sources()) == (0, [bytes([1, 3, 3, 3, 3, 0])])
        ((unknown, slow),) = lease.forecasts
        assert lan.own.metric("orbitkv_query_reserved_bytes") == 0
    assert unknown == (range(3), 0, 0, 0)
    assert (slow.keys, slow.wait_s) == (range(3, 5), 0)
    assert 0 < slow.bytes_per_s < 1.2 * SLOW_MBIT * 125_000
    assert lan.own.metric(FETCHED) == fetched
    with blocks._cache.start_lease(parts, sliding=True, min_rate=1024) as lease:
        assert (lease.wait(), lease.forecasts) == (5, [[]])


@pytest.mark.parametrize(("tier", "is_measured"), [("ssd", True), ("ssd", False), ("shared", True)])
def test_a_slow_ssd_or_shared_tier_is_skipped_too(kv, tier, is_measured):
    rate = SLOW_MBIT * 125_000
    if tier == "ssd":
        manager = kvssd.slow_manager(kv, rate)
        prompts = stored(kv, manager, DENSE, 3)
        kvssd.empty_pool(manager)
    else:
        node = Node(kv, "ocache").start()
        writer, manager = kv.manager(*shared(node)), kv.manager(*shared(SlowLink(kv, node, rate)))
        prompts = stored(kv, writer, DENSE, 3)
        wait_written(writer)
    if is_measured:
        learn(manager, prompts)
    reader = engine_on(kv, manager)
    hits = reader.serve(prompts.pop(), 0).hits
    assert hits + skipped(reader) == BLOCKS
    assert hits <= (0 if is_measured else BLOCKS - 1)


@pytest.mark.needs("network")
def test_a_storage_adapter_keeps_the_blocks_that_arrived_before_its_read_proved_slow(kv, lan):
    def store_on(manager):
        options = Options("test", {"orbitkv.bootstrap_socket": manager.socket}, "test")
        return Store(manager.connect(), options, {}, BLOCK_BYTES)

    keys, ids, data = hashes(BLOCKS), range(BLOCKS), bytearray(os.urandom(BLOCKS * BLOCK_BYTES))
    for manager, count in (lan.slow, BLOCKS), (lan.own, 4):
        layout = Layout([Piece(data, BLOCK_BYTES)])
        assert store_on(manager).save(keys[:count], layout, ids[:count]) == count
        manager.sync()
    reader, out = store_on(lan.own), bytearray(len(data))
    layout = Layout([Piece(out, BLOCK_BYTES)])
    count = reader.restore(keys, layout, ids, min_rate=PREFILL_BYTES_PER_S)
    assert 4 <= count < BLOCKS / 2
    assert out[: count * BLOCK_BYTES] == data[: count * BLOCK_BYTES]
    assert (reader.restore(keys, layout, ids, min_rate=1024), out) == (BLOCKS, data)


@MODELS
def test_a_request_limits_its_own_loads_and_saves(kv, manager, model):
    engine = engine_on(kv, manager, model)

    def hits(seed, **params):
        return engine.serve(hashes(BLOCKS, seed), 0, kv_transfer_params=params).hits

    saved = manager.metric("orbitkv_save_bytes_total")
    assert hits("private", max_offload_tokens=0) == 0
    assert manager.metric("orbitkv_save_bytes_total") == saved
    assert [hits("private"), hits("private")] == [0, BLOCKS]

    assert hits("cut", max_offload_tokens=10 * TOKENS + 5) == 0
    assert engine.census(hashes(BLOCKS, "cut"), 0) == (10, 0)
    assert [hits("cut"), hits("cut")] == [10, BLOCKS]
    assert hits("cut", max_load_tokens=0) == 0
    assert hits("cut", max_load_tokens=10 * TOKENS + 5) == 10
    assert hits("cut", max_load_tokens=BLOCKS * TOKENS) == BLOCKS
    assert hits("cut", max_load_tokens="0", max_offload_tokens=1.5) == BLOCKS
