"""Evicted and new misses, eviction ages, and the cluster's hit rate with unlimited capacity."""

import json
import os
import random
import re
import runpy
import time

import pytest
import test_pooling as pooling
from kvharness import ROOT, hashes, wait_for
from kvpeers import PATIENT
from kvstages import paused
from test_catalog import revoke
from test_cli import run

from orbitkv import Keys

BLOCK, LENGTH = 16384, 16
PROMPT = BLOCK * LENGTH
DEMAND, AGES = "orbitkv_demand_blocks_total", "orbitkv_eviction_age_seconds"
LOOKUPS = "orbitkv_lookup_blocks_total"


def blocks_of(manager):
    return manager.connect().namespace("model", BLOCK)


def serve(blocks, prompt, length=LENGTH):
    keys, data = hashes(length, prompt), bytearray(length * BLOCK)
    hits = blocks.restore(keys, data)
    blocks.save(keys, data)
    return hits


def ceiling_of(manager, path="/ceiling"):
    status, text = manager.get(path)
    assert status == 200, text
    return json.loads(text)


def outcomes(manager, name=DEMAND):
    return [manager.metric(name, outcome=o) for o in ("hit", "evicted", "new", "failed")]


def loop_twice(manager, prompts=64):
    """Returns the hits. Unlimited capacity would give half of the blocks."""
    blocks = blocks_of(manager)
    return sum(serve(blocks, prompt) for prompt in 2 * list(range(prompts)))


def test_an_evicted_prompt_differs_from_a_new_one(kv):
    manager = kv.manager(f"--pool-size={8 * PROMPT}")
    blocks = blocks_of(manager)
    for prompt in range(12):
        serve(blocks, prompt)
    assert outcomes(manager) == [0, 0, 12 * LENGTH, 0]
    assert serve(blocks, 0, LENGTH + 4) == 0
    assert serve(blocks, 11) == LENGTH
    assert outcomes(manager) == [LENGTH, LENGTH, 12 * LENGTH + 4, 0]
    assert manager.metric("orbitkv_cache_block_miss_reasons_total", reason="not_cached") == 212
    assert ceiling_of(manager)["verdict"] == "too_few_queries"


def test_blocks_that_found_no_room_count_as_evicted(kv):
    blocks = blocks_of(manager := kv.manager(f"--pool-size={8 * PROMPT}"))
    keys, data = hashes(10 * LENGTH), bytearray(10 * PROMPT)
    assert blocks.save(keys, data) == blocks.lookup(keys) == 8 * LENGTH
    assert outcomes(manager, LOOKUPS) == [8 * LENGTH, 2 * LENGTH, 0, 0]


@pytest.mark.parametrize("asks", ["lookup", "find", "find chunks", "query"])
def test_a_polled_query_counts_once(manager, asks):
    cache = manager.connect()
    identity = json.dumps({"engine": "an adapter"}) if asks == "lookup" else "model"
    blocks, keys = cache.namespace(identity, BLOCK), hashes(LENGTH)
    blocks.save(keys[:10], bytes(10 * BLOCK))
    for _ in range(5):
        if asks == "lookup":
            assert blocks.lookup(keys) == 10
        elif asks == "query":
            with blocks.start_query(keys) as lease:
                assert lease.wait() == 10
        else:
            assert cache.start_find([Keys(blocks, keys, prefix=asks == "find")]).wait() == 10
    restored = keys if asks == "query" else keys[:10]
    assert blocks.restore(restored, bytearray(len(restored) * BLOCK)) == 10
    assert outcomes(manager) == [10, 0, 6, 0]


def test_a_reader_that_repeats_prompts_counts_its_misses_as_often_as_its_hits(manager):
    blocks_of(manager).save(hashes(LENGTH), bytes(LENGTH * BLOCK))
    reader = blocks_of(manager)
    for keys in 5 * [hashes(LENGTH), hashes(LENGTH, "unsaved")]:
        reader.restore(keys, bytearray(LENGTH * BLOCK))
    assert outcomes(manager) == [5 * LENGTH, 0, 5 * LENGTH, 0]


@pytest.mark.parametrize(
    "client", ["only", "repeats", "batches", "two connections", "saves first", "reconnects"]
)
def test_a_program_that_looks_up_gets_its_true_hit_rate(manager, client):
    saved, data = hashes(LENGTH), bytearray(PROMPT)
    blocks_of(manager).save(saved, data)
    reader, other = blocks_of(manager), blocks_of(manager)
    if client == "saves first":
        reader.save(saved, data)
    for i in range(5):
        reader = blocks_of(manager) if client == "reconnects" else reader
        assert reader.lookup(hashes(LENGTH, "unsaved" if client == "repeats" else f"new {i}")) == 0
        assert reader.lookup(saved) == LENGTH
        if client in ("repeats", "two connections"):
            assert (reader if client == "repeats" else other).restore(saved, data) == LENGTH
    for _ in range(5 if client == "batches" else 0):
        assert reader.restore(saved, data) == LENGTH
    restored = 5 * LENGTH if client in ("repeats", "two connections", "batches") else 0
    assert outcomes(manager, LOOKUPS) == [5 * LENGTH, 0, 5 * LENGTH, 0]
    assert outcomes(manager) == [restored, 0, 0, 0]
    ceiling = ceiling_of(manager)
    assert (ceiling["kind"], ceiling["hit_ratio"]) == ("lookups", 0.5)


def test_a_program_that_looks_up_gets_its_hit_rate_and_ceiling_in_a_full_pool(kv):
    manager = kv.manager(f"--pool-size={8 * PROMPT}")
    blocks, data, hits = blocks_of(manager), bytearray(PROMPT), 0
    for turn in range(128):
        for prompt in ("system", turn % 64):
            keys = hashes(LENGTH, prompt)
            if found := blocks.lookup(keys):
                hits += blocks.restore(keys[:found], bytearray(found * BLOCK))
            blocks.save(keys, data)
    asked, new = 256 * LENGTH, 65 * LENGTH
    assert outcomes(manager, LOOKUPS) == [hits, asked - new - hits, new, 0]
    ceiling = ceiling_of(manager)
    assert ceiling["kind"] == "lookups"
    assert ceiling["hit_ratio"] == pytest.approx(hits / asked, abs=0.01)


def test_a_programs_lookups_do_not_hide_an_engines_figures(manager):
    cache = manager.connect()
    blocks = cache.namespace("model", BLOCK)
    for _ in range(2):
        cache.count_prompt(16 * LENGTH, 16 * serve(blocks, "prompt"))
    assert blocks.lookup(hashes(10 * LENGTH, "probe")) == 0
    ceiling = ceiling_of(manager)
    assert (ceiling["kind"], ceiling["hit_ratio"]) == ("restores", 0.5)


def test_prefetches_and_an_engines_own_checks_are_no_demand(manager):
    cache = manager.connect()
    blocks = cache.namespace("model", BLOCK)
    serve(blocks, "first")
    assert blocks.prefetch(hashes(8, "hint")) == 0
    assert cache.start_find([Keys(blocks, hashes(8, "states"))]).wait() == 0
    assert outcomes(manager) == [0, 0, LENGTH, 0]


def test_ranks_that_share_a_namespace_keep_the_hit_rate(manager):
    ranks, keys = [manager.connect() for _ in range(8)], hashes(LENGTH)
    blocks = [cache.namespace("model", BLOCK) for cache in ranks]
    blocks[0].save(keys[:8], bytes(8 * BLOCK))
    for cache, own in zip(ranks, blocks, strict=True):
        assert cache.start_find([Keys(own, keys, prefix=True)]).wait() == 8
    assert ceiling_of(manager)["skipped_blocks"] == 64
    for own in blocks:
        assert own.restore(keys[:8], bytearray(8 * BLOCK)) == 8
    ceiling = ceiling_of(manager)
    assert (ceiling["hit_ratio"], ceiling["skipped_blocks"]) == (0.5, 0)


def test_a_prompt_of_several_requests_counts_whole(manager):
    cache, keys = manager.connect(), hashes(40000)
    blocks = cache.namespace("model", 256)
    for hits in 0, len(keys):
        with cache.start_lease([Keys(blocks, keys, prefix=True)]) as lease:
            assert lease.wait() == hits
        assert blocks.save(keys, bytes(256 * len(keys))) == len(keys)
    assert outcomes(manager) == [len(keys), 0, len(keys), 0]


def test_hits_on_a_slow_source_are_skipped_and_not_new(kv):
    etcd = kv.etcd()
    b, a = (kv.member(etcd, node, "b", "--pooling=off", *PATIENT) for node in "ba")
    cache, source = b.connect(), blocks_of(a)
    blocks = cache.namespace("model", BLOCK)
    for prompt in range(110):
        source.save(hashes(9, prompt), bytes(9 * BLOCK))
    a.sync()
    for prompt in range(10):  # These measure the source, which pauses in each.
        with paused(a):
            lease = blocks.start_query(hashes(9, prompt))
            assert lease.wait(0.1) is None
        with lease:
            assert lease.wait() == 9
    for prompt in range(10, 110):
        part = Keys(blocks, hashes(10, prompt), prefix=True)
        with cache.start_lease([part], sliding=True, min_rate=10**12) as lease:
            assert lease.wait() == 0
    ceiling = ceiling_of(a)
    assert [ceiling[f"{kind}_blocks"] for kind in ("hit", "skipped", "new")] == [90, 900, 100]
    assert "look for a slow source" in ceiling["conclusion"]


def test_hits_that_engines_cannot_use_allow_no_conclusion(manager):
    cache = manager.connect()
    blocks = cache.namespace("model", BLOCK)
    for _ in range(101):
        cache.count_prompt(16 * LENGTH, 0)
        serve(blocks, "prompt")
    assert ceiling_of(manager)["conclusion"].startswith("Engines could use only 0.0 %")


def test_blocks_that_a_crashed_peer_had_taken_over_were_not_evicted(kv):
    a, server = pooling.start(kv, [], ["--pool-size=16mb"], catalog="a")
    prompts = range(3 * pooling.FULL)
    pooling.save(a, prompts)
    pooling.settle(a, server)
    server.kill()
    revoke(a.etcd, "b")
    wait_for(lambda: len(pooling.cluster_of(a)["members"]) == 1, "the peer to leave")
    assert len(pooling.missing(a, prompts)) >= 2 * pooling.FULL
    ceiling = ceiling_of(a)
    assert ceiling["evicted_blocks"] == 0
    assert ceiling["new_blocks"] >= 2 * pooling.FULL * pooling.LENGTH


def test_a_limit_is_no_gain(kv):
    manager = kv.manager(f"--query-budget={4 * BLOCK}")
    blocks = blocks_of(manager)
    blocks.save(hashes(LENGTH), bytes(PROMPT))
    with blocks.start_query(hashes(LENGTH)) as lease:
        assert lease.wait() == 4
    assert outcomes(manager) == [4, 0, 0, 12]
    assert ceiling_of(manager)["ceiling_ratio"] == ceiling_of(manager)["hit_ratio"] == 0.25


def test_a_drop_is_no_eviction(kv):
    manager = kv.manager(f"--pool-size={8 * PROMPT}")
    blocks = blocks_of(manager)
    for prompt in range(12):
        serve(blocks, prompt)
    assert manager.post("/cache/drop?namespace=all")[0] == 200
    assert serve(blocks, 11) == serve(blocks, 0) == 0
    assert manager.metric(DEMAND, outcome="evicted") == 0


@pytest.mark.parametrize("ssd", [False, True])
def test_status_shows_what_a_small_host_loses(kv, tmp_path, ssd):
    flags = [f"--ssd-cache-path={tmp_path}/ssd", "--ssd-cache-capacity=8mb"] if ssd else []
    manager = kv.manager(f"--pool-size={8 * PROMPT}", *flags)
    hits = loop_twice(manager, 128)
    ceiling = json.loads(run(manager, "status", "--json").stdout)["ceiling"]
    assert (ceiling["hit_blocks"], ceiling["ceiling_ratio"]) == (hits, 0.5)
    assert not ceiling["partial"]
    text = run(manager, "status").stdout
    assert re.search(r"HIT RATE +CEILING .*\n4096 +[\d.]+ % +50\.0 %", text)
    assert f"More capacity would gain up to {50 - hits / 40.96:.1f} points" in text


def test_eviction_ages_are_times_since_the_last_use(kv, tmp_path):
    ssd = f"--ssd-cache-path={tmp_path}/ssd", "--ssd-cache-capacity=8mb"
    manager = kv.manager(f"--pool-size={8 * PROMPT}", *ssd)
    blocks = blocks_of(manager)

    def save(prompts):
        for prompt in prompts:
            serve(blocks, prompt)
            queues = "orbitkv_ssd_write_queue_pending", "orbitkv_ssd_write_inflight"
            wait_for(lambda: not any(map(manager.metric, queues)), "the SSD")  # noqa: B023

    began = time.monotonic()
    save(range(4))
    time.sleep(1.5)  # The time under test.
    resumed = time.monotonic()
    save(range(4, 60))
    ended = time.monotonic()
    for tier in "ram", "ssd":
        count = manager.metric(f"{AGES}_count", tier=tier)
        # No block was admitted between the fourth prompt and the fifth, so their ages may be equal.
        assert count - manager.metric(f"{AGES}_bucket", tier=tier, le=1) >= 3 * LENGTH
        most_s = 4 * LENGTH * (ended - began) + (count - 4 * LENGTH) * (ended - resumed)
        assert manager.metric(f"{AGES}_sum", tier=tier) < most_s


def test_a_cluster_whose_peers_supply_the_hits_gains_nothing(kv):
    managers = kv.cluster("a", "b", "c", "d", flags=[f"--pool-size={32 * PROMPT}", *PATIENT])
    engines, chance, hits = list(map(blocks_of, managers)), random.Random(1), 0
    for request in range(400):
        hits += serve(engines[host := chance.randrange(4)], request % 48)
        managers[host].sync()
    assert sum(m.metric("orbitkv_cache_block_evictions_total") for m in managers) > 0
    ceiling = ceiling_of(managers[1])
    assert (ceiling["members"], ceiling["blocks"], ceiling["hit_blocks"]) == (4, 6400, hits)
    assert ceiling["ceiling_ratio"] == pytest.approx(352 / 400, abs=0.005)
    text = run(managers[0], "status").stdout
    assert "More capacity would not help: most misses are new prompts." in text


@pytest.fixture
def pair(kv):
    """Host b has missed 64 prompts that only host a has evicted, and a has missed 128 new ones."""
    etcd, flags = kv.etcd(), ("--pooling=off", f"--pool-size={64 * PROMPT}", *PATIENT)
    b, a = (kv.member(etcd, node, "b", *flags) for node in "ba")

    def miss(manager, prompts):
        blocks = blocks_of(manager)
        assert sum(serve(blocks, prompt) for prompt in prompts) == 0
        manager.sync()

    # RPC latency limits how precisely managers can order misses and evictions, so they are 2 s
    # apart here.
    miss(a, range(64))
    time.sleep(2)
    miss(a, range(64, 128))
    assert a.metric("orbitkv_cache_block_evictions_total") == 64 * LENGTH
    time.sleep(2)
    miss(b, range(64))
    return a, b


def test_the_cluster_knows_what_a_peer_has_evicted(pair):
    a, b = pair
    assert outcomes(b) == [0, 0, 64 * LENGTH, 0]
    for manager in a, b:
        ceiling = ceiling_of(manager)
        assert (ceiling["evicted_blocks"], ceiling["new_blocks"]) == (64 * LENGTH, 128 * LENGTH)
        assert ceiling["notes"][0].startswith("2 of 2 managers started in the last 15 minutes")
    alone = json.loads(run(b, "status", "--local", "--json").stdout)["ceiling"]
    assert (alone["blocks"], alone["evicted_blocks"], alone["partial"]) == (64 * LENGTH, 0, True)


@pytest.mark.browser
def test_a_phone_shows_the_whole_cluster_through_one_port(pair):
    page_at = runpy.run_path(str(ROOT / "tests/e2e/browser_page.py"))["Page"]
    with page_at(f"http://{pair[1].host}:{pair[1].http_port}/ui", 360) as page:
        wait_for(lambda: "Ceiling" in page.text("#ceiling-box"), "the ceiling")
        text = page.text("#ceiling-box")
        assert "Hit rate 0.0 % Ceiling 33.3 %" in text
        assert "More capacity would gain up to 33.3 points" in text
        assert page.overflowing() == []
        if pictures := os.environ.get("OC_PICTURES"):
            for width in 360, 1280:
                page.resize(width)
                page.picture(f"{pictures}/kv-ceiling-{width}.png")


def test_a_silent_member_makes_it_partial(pair):
    a, b = pair
    with paused(a):
        ceiling = ceiling_of(b)
    assert ceiling["partial"] and ceiling["blocks"] == 64 * LENGTH
    assert [member["node_id"] for member in ceiling["missing"]] == ["a"]
    assert ceiling["notes"][0].startswith("Partial: the queries of 1 of 2 managers are missing")


def test_it_needs_the_admin_token_and_refuses_other_requests(kv, tmp_path):
    (tmp_path / "tokens").write_text(f"{'a' * 32} admin\n{'m' * 32} metrics\n")
    manager = kv.manager(f"--http-token-file={tmp_path}/tokens")
    assert manager.get("/ceiling")[0] == 401
    manager.credentials = {"token": "m" * 32}
    assert manager.get("/ceiling")[0] == 403
    manager.credentials = {"token": "a" * 32}
    assert ceiling_of(manager)["hit_ratio"] is None
    assert (manager.get("/ceiling?locale")[0], manager.post("/ceiling")[0]) == (400, 405)
