"""SGLang saves a lost prefix again, in each mode of HiCache, and with the linker."""

import fcntl
from types import SimpleNamespace

import pytest
from engines import tiny_model, tokens
from kvharness import Deployment
from sglang_engines import MAMBA, make_olmo3
from sglang_servers import PAGE, Server, hicache_defaults, linker, recommended
from sharing import SAVED

pytestmark = pytest.mark.alone

MODES = {"buffer": recommended, "cache": hicache_defaults, "linker": linker}
ENGINES = {
    "dense": lambda _folder: {},
    "tp": lambda _folder: {"tp_size": 2},
    "pp": lambda _folder: {"pp_size": 2},
    "window": lambda folder: {"model_path": make_olmo3(folder)},
    "mamba": lambda _folder: {"model_path": tiny_model("nemotron_h"), **MAMBA},
}
REFUSED = ("pp-linker", "mamba-linker")
SITES = [f"{kind}-{mode}" for kind in ENGINES for mode in MODES if f"{kind}-{mode}" not in REFUSED]


@pytest.fixture(scope="module", params=SITES)
def site(request, sglang_launcher, tmp_path_factory):
    kind, mode = request.param.split("-")
    with Deployment(tmp_path_factory.mktemp("resave")) as kv:
        manager = kv.manager("--pool-size=64mb")
        options = MODES[mode](manager) | ENGINES[kind](tmp_path_factory.getbasetemp())
        options |= {"enable_metrics": True}
        server = Server(sglang_launcher, kv, options)
        yield SimpleNamespace(manager=manager, server=server, mode=mode, name=request.param)


def evict(manager):
    assert manager.post("/cache/memory/cleanup")[0] == 200


def restart(manager):
    manager.kill()
    manager.start()


def drop(manager):
    assert manager.post("/cache/drop?namespace=all")[0] == 200


def restart_and_drop(manager):
    """The engine is not connected during this drop."""
    restart(manager)
    drop(manager)


def first_turn(site, prompt, is_loaded):
    """Afterwards the engine and the manager have the prompt, and no save is running."""
    site.server.flush()
    before = site.manager.metric(SAVED)
    site.server.generate(prompt)
    site.server.flush()
    nbytes = site.manager.metric(SAVED) - before
    if is_loaded:
        assert site.server.generate(prompt).loaded == len(prompt) // PAGE * PAGE
        return
    evict(site.manager)
    assert site.server.generate(prompt).cached == 0
    site.manager.wait_metric(SAVED, before + 2 * nbytes)


def loaded_after_next_turn(site, history):
    site.server.generate(history)
    site.server.flush()
    restored = site.server.generate(history)
    assert restored.matches(site.server.cold(history))
    return restored.loaded


@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize(
    ("loss", "loaded"), [(evict, 384), (restart, 384), (drop, 0), (restart_and_drop, 0)]
)
def test_the_next_turn_saves_all_but_dropped_pages(site, loss, loaded, is_loaded):
    history = tokens(f"{loss.__name__} {is_loaded}", 400)
    first_turn(site, history[:270], is_loaded)
    loss(site.manager)
    assert loaded_after_next_turn(site, history) == loaded


def test_pages_from_after_a_drop_are_saved_again_without_a_flush(site):
    site.server.flush()
    before = site.manager.metric(SAVED)
    first_turn(site, tokens("older", 270), is_loaded=True)
    nbytes = site.manager.metric(SAVED) - before
    drop(site.manager)
    history = tokens("newer", 400)
    site.server.generate(history[:270])
    site.manager.wait_metric(SAVED, before + 2 * nbytes)
    evict(site.manager)
    assert loaded_after_next_turn(site, history) == 384


def test_an_intact_prefix_is_not_offered_again(site):
    def offered():
        if site.mode == "linker":  # SGLang does not count the linker's own saves.
            return site.manager.metric("orbitkv_save_blocks_total")
        return site.server.metric("backuped_tokens_total")

    def offered_after(lengths):
        site.server.flush()
        before = offered()
        for length in lengths:
            site.server.generate(tokens(str(lengths), 600)[:length])
        site.server.flush()
        return offered() - before

    # The manager also counts the two pages of the window at the end of each earlier turn.
    windows = 2 * 2 if site.name == "window-linker" else 0
    assert offered_after([270, 270, 400, 600]) - windows == offered_after([600]) > 0


def test_settings_that_lose_hits_are_named(site):
    log = site.server.log()
    for flag in ("memory-mode buffer_only)", "policy wait_complete)", 'set "prefetch_threshold"'):
        assert (flag in log) == (site.mode == "cache"), flag


@pytest.mark.parametrize("core", ["rust", "python"])
def test_a_prefix_that_leaves_the_tree_during_its_check(sglang_launcher, kv, core):
    manager, prompt = kv.manager(), tokens(0, 270)
    options = recommended(manager) | {"max_total_tokens": 1024, "hicache_ratio": 1}
    with open(kv.directory / "gate", "w") as gate:
        env = {"CHECK_GATE": gate.name, "SGLANG_UNIFIED_RADIX_TREE_CORE_BACKEND": core}
        server = Server(sglang_launcher, kv, options, env)
        first_turn(SimpleNamespace(manager=manager, server=server), prompt, is_loaded=True)
        evict(manager)
        fcntl.flock(gate, fcntl.LOCK_EX)
        right = server.generate(prompt)
        for seed in 1, 2, 3:
            server.generate(tokens(seed, 450))
    server.flush()
    recomputed = server.generate(prompt)
    assert recomputed.cached == 0
    assert recomputed.matches(right)
