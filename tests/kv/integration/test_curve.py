"""The predicted hit ratios of other pool sizes."""

import json
import os
import random
import re
import runpy

import pytest
from kvharness import ROOT, hashes
from test_cli import run

from orbitkv import Chain, Keys

BLOCK, POOL = 65536, 256  # bytes, blocks
PREDICTED = "orbitkv_predicted_hit_ratio"


@pytest.fixture
def looped(kv):
    """Three pools of prompts are asked for five times, so four pools would hit 80 %."""
    manager = kv.manager(f"--pool-size={POOL * BLOCK}")
    cache = manager.connect()
    blocks, data = cache.namespace("model", BLOCK), cache.allocate(16 * BLOCK)
    assert "WITH A POOL OF" not in run(manager, "status").stdout
    for prompt in 5 * list(range(3 * POOL // 16)):
        keys = hashes(16, prompt)
        assert blocks.lookup(keys) == blocks.prefetch(keys) == blocks.restore(keys, data)
        blocks.save(keys, data)
    assert blocks.retain("chat", keys) == 16
    return manager


def test_metrics_and_status_show_the_size_that_would_hit(looped):
    assert looped.metric("orbitkv_prediction_queried_blocks") == pytest.approx(15 * POOL, rel=0.05)
    assert looped.metric("orbitkv_prediction_memory_bytes") < POOL * BLOCK / 100
    (member,) = json.loads(run(looped, "status", "--json").stdout)["members"]
    expected = {"0.25": 0, "0.5": 0, "1": 0, "2": 0, "4": 0.8, "8": 0.8}
    assert member["predicted_hit_ratio"] == pytest.approx(expected, abs=0.02)
    assert looped.metric(PREDICTED, pool_scale=4) == member["predicted_hit_ratio"]["4"]
    text = run(looped, "status").stdout
    assert re.search(r"WITH A POOL OF +0.25x .* 8x\nlocal +0.0 % .* 80\.\d %\n", text)
    assert re.search(r"RETAINED\nlocal +1 +1.0 MiB / 4.0 MiB", text)


@pytest.mark.parametrize("asks", ["lookup", pytest.param("find", marks=pytest.mark.long)])
def test_it_covers_engines_that_restore_only_what_they_have_looked_up(kv, asks):
    def replay(scale):
        manager = kv.manager(f"--pool-size={int(32 * scale)}mb")
        cache, chance, hits = manager.connect(), random.Random(1), 0
        blocks, data = cache.namespace("model", BLOCK), cache.allocate(8 * BLOCK)
        for _ in range(2000):
            keys = hashes(8, chance.randrange(200))
            for _ in range(2):  # A request that waits is looked up again.
                if asks == "lookup":
                    count = blocks.lookup(keys)
                else:
                    count = cache.start_find([Keys(blocks, keys)]).wait()
            hits += blocks.restore(keys[:count], bytearray(count * BLOCK))
            blocks.save(Chain(keys), data)
        return manager, hits / 16000

    manager, ratio = replay(1)
    assert manager.metric(PREDICTED, pool_scale=1) == pytest.approx(ratio, abs=0.005)
    for scale in (0.5, 2, 8):
        wanted = pytest.approx(replay(scale)[1], abs=0.02)
        assert manager.metric(PREDICTED, pool_scale=scale) == wanted


def test_a_few_queries_predict_nothing(manager):
    blocks, data = manager.connect().namespace("model", BLOCK), bytearray(8 * BLOCK)
    assert blocks.save(hashes(8), data) == blocks.restore(hashes(8), data) == 8
    assert manager.metric(PREDICTED) == manager.metric("orbitkv_prediction_queried_blocks") == 0
    assert "WITH A POOL OF" not in run(manager, "status").stdout


@pytest.mark.browser
def test_a_browser_plots_it(looped):
    browser = runpy.run_path(str(ROOT / "tests/e2e/browser.py"))
    url = f"http://{looped.host}:{looped.http_port}/ui"
    (plot,) = re.findall(r'<svg id="chart-curve".*?</svg>', browser["text_of"](url))
    assert plot.count("<circle") == 6 and re.search(r"128&nbsp;MiB: 80\.\d", plot)
    if pictures := os.environ.get("OC_PICTURES"):
        browser["picture"](url, f"{pictures}/kv-curve.png", (1280, 1000))
