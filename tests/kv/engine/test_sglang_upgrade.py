"""Pages that SGLang stored with the last release's Python package hit with this one."""

import subprocess

import pytest
from engines import tiny_model, tokens
from kvharness import ROOT, Deployment
from sglang_engines import MAMBA, make_mla, make_olmo3
from sglang_servers import (
    ADMIN,
    LORA,
    PATHS,
    Server,
    hicache_defaults,
    host_cache,
    launching,
    recommended,
)

pytestmark = pytest.mark.alone

RELEASE = "d9f7bfe3"
HIT = 5 * 64


def unpack_release(folder):
    """The package and its plug-in are both named `released`."""
    metadata = folder / "released-0.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Name: released\nVersion: 0\n")
    entry_point = "[sglang.srt.plugins]\nreleased = released.sglang:install\n"
    (metadata / "entry_points.txt").write_text(entry_point)
    command = ["git", "archive", "--prefix=released/", f"{RELEASE}:python/orbitkv"]
    archive = subprocess.check_output(command, cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)


def answers(launcher, kv, manager, package, model):
    """One for the original weights, one after they got a name, and one after a named update."""
    engine = Server(launcher, kv, host_cache(manager, package) | ADMIN, {"SGLANG_PLUGINS": package})

    def answer(seed):
        result = engine.run(tokens(seed, HIT + 10))
        engine.flush()
        return result

    original = answer(1)
    engine.name("only a name")
    named = answer(2)
    engine.update(model, "1")
    updated = answer(3)
    engine.stop()
    return original, named, updated


def test_stored_pages_still_hit(tmp_path):
    model = tiny_model("qwen3")
    unpack_release(tmp_path / "python")
    env = {"PYTHONPATH": str(tmp_path / "python")}
    with launching(tmp_path, env) as launcher, Deployment(tmp_path) as kv:
        manager = kv.manager("--pool-size=128mb")
        cold = answers(launcher, kv, manager, "released", model)
        restored = answers(launcher, kv, manager, "orbitkv", model)
    assert [result["cached"] for result in cold] == [0, 0, 0]
    assert list(restored) == [{"cached": HIT, "tokens": result["tokens"]} for result in cold]


def test_stored_pages_hit_with_the_recommended_flags(tmp_path):
    unpack_release(tmp_path / "python")
    env = {"PYTHONPATH": str(tmp_path / "python")}
    with launching(tmp_path, env) as launcher, Deployment(tmp_path) as kv:
        manager, hybrid = kv.manager(), {"model_path": tiny_model("nemotron_h"), **MAMBA}
        for seed, options in enumerate([{}, hybrid, LORA]):
            # Requests without an adapter share the base model's pages.
            prompt, replies = tokens(seed, 270), []
            for package, flags in ("released", hicache_defaults), ("orbitkv", recommended):
                backend = flags(manager, package=package)
                server = Server(launcher, kv, backend | options, {"SGLANG_PLUGINS": package})
                replies.append(server.generate(prompt))
                server.flush()
                server.stop()
            cold, restored = replies
            assert (cold.cached, restored.loaded) == (0, 256), options
            assert restored.matches(cold)


@pytest.mark.parametrize("path", PATHS)
def test_stored_pages_hit_on_each_path(tmp_path, path):
    unpack_release(tmp_path / "python")
    env = {"PYTHONPATH": str(tmp_path / "python")}
    models = [{}, {"tp_size": 2}, {"model_path": make_olmo3(tmp_path)}]
    if path == "linker":
        models.append({"model_path": make_mla(tmp_path), "tp_size": 2})
    with launching(tmp_path, env) as launcher, Deployment(tmp_path) as kv:
        manager, prompt = kv.manager(), tokens(1, 270)
        for options in models:
            replies = []
            for package in "released", "orbitkv":
                flags = PATHS[path](manager, package=package)
                server = Server(launcher, kv, flags | options, {"SGLANG_PLUGINS": package})
                replies.append(server.generate(prompt))
                server.flush()
                server.stop()
            cold, restored = replies
            assert (cold.cached, restored.loaded) == (0, 256), options
            assert restored.matches(cold)
