"""Connectors and managers of the last release work with these, and share their blocks."""

import subprocess

import kinds
import pytest
from engines import private_network, tokens
from kvharness import ROOT, Deployment
from kvssd import empty_pool, ssd, tiers


@pytest.fixture
def kv(tmp_path):
    (tmp_path / "python").mkdir()
    with private_network(), Deployment(tmp_path) as deployment:
        yield deployment


@pytest.fixture(scope="module")
def release():
    subprocess.run([ROOT / "tools/build-previous", "kv"], check=True, timeout=3600)
    return ROOT / ".deps/previous-kv-0.9"


@pytest.mark.parametrize("kind", ["dense", "mamba", "images"])
def test_earlier_connectors_and_managers_mix_with_these(release, kv, kind):
    (kv.directory / "python/earlier").symlink_to(release / "python/orbitkv")
    manager = kv.manager(*ssd(kv.directory / "ssd"), start=False)
    binaries = [release / "build/src/apps/orbitkv-cache-manager", manager.command[0]]
    library = release / "build/src/kv/client/liborbitkv.so"
    env = {"PYTHONPATH": str(kv.directory / "python"), "ORBITKV_LIBRARY": str(library)}
    connector = ("earlier.vllm", "OrbitKVConnector")
    old = kinds.start(kv, kind, manager, "old", connector=connector, env=env)
    new = kinds.start(kv, kind, manager, "new")

    def run(engine, prompt):
        (result,) = engine.generate(prompt, image=0 if kinds.IMAGE in prompt else None)
        engine.call("drain")
        assert engine.call("reset")
        return result["cached"], result["tokens"]

    stored = []
    for binary in binaries:
        manager.command[0] = binary
        manager.start()
        for engine in old, new:
            run(engine, tokens(str(binary), 100))  # Both of its sides connect.
        for writer, reader in (old, new), (new, old):
            prompt = tokens(len(stored), 270)
            stored.append((reader, prompt, run(writer, prompt)[1]))
        if kind == "images":  # The keys of such a prompt have two lengths.
            prompt = [*tokens(len(stored), 100), kinds.IMAGE, *tokens(0, 106)]
            stored.append((new, prompt, run(new, prompt)[1]))
        empty_pool(manager)
        for reader, prompt, answer in stored:
            assert run(reader, prompt) == (256, answer)
        assert tiers(manager)["ssd"] > 0
        assert manager.stop() == 0
