"""Pages that SGLang stored with the last release's Python package hit with this one."""

import subprocess

import pytest
from engines import private_network, tiny_model, tokens
from kvharness import ROOT, Deployment, wait_for
from sglang_engines import start_sglang

pytestmark = pytest.mark.alone

RELEASE = "e8d8fe0"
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


def answers(kv, manager, package, model):
    """One for the original weights, one after they got a name, and one after a named update."""
    env = {"PYTHONPATH": str(kv.directory / "python"), "SGLANG_PLUGINS": package}
    options = {"model_path": model, "skip_tokenizer_init": True}
    engine = start_sglang(kv, manager, package, env, package=package, **options)

    def answer(seed):
        result = engine.call("run", tokens(seed, HIT + 10))
        wait_for(lambda: engine.call("reset"), "SGLang's saves to end")
        return result

    original = answer(1)
    engine.call("name", "only a name")
    named = answer(2)
    assert engine.call("update", model, "1")
    updated = answer(3)
    engine.kill()
    return original, named, updated


def test_stored_pages_still_hit(tmp_path):
    model = tiny_model("qwen3")
    unpack_release(tmp_path / "python")
    with private_network(), Deployment(tmp_path) as kv:
        manager = kv.manager("--pool-size=128mb")
        cold = answers(kv, manager, "released", model)
        restored = answers(kv, manager, "orbitkv", model)
    assert [result["cached"] for result in cold] == [0, 0, 0]
    assert list(restored) == [{"cached": HIT, "tokens": result["tokens"]} for result in cold]
