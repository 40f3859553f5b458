"""Blocks that earlier releases stored on SSD and in the shared tier hit for the same engine."""

import subprocess

import kinds
import pytest
from engines import Vllm, private_network, tokens
from kvharness import ROOT, Deployment
from kvshared import Node, hits, shared, wait_written
from kvssd import empty_pool, ssd, tiers

RELEASE = "7203f61"
# The newest that it supported.
VLLM = "vllm-0.35.0"


@pytest.fixture(scope="module")
def released_manager():
    subprocess.run([ROOT / "tools/build-previous", "shared"], check=True, timeout=3600)
    return ROOT / ".deps/previous-shared/build/src/apps/orbitkv-cache-manager"


@pytest.fixture
def kv(tmp_path):
    command = ["git", "archive", "--prefix=python/released/", f"{RELEASE}:python/orbitkv"]
    archive = subprocess.check_output(command, cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    with private_network(), Deployment(tmp_path) as deployment:
        yield deployment


@pytest.mark.parametrize(
    ("adapter", "kind", "has_lora"),
    [("connector", "dense", True), ("connector", "mamba", False), ("tier", "dense", False)],
)
def test_stored_blocks_still_hit(kv, released_manager, adapter, kind, has_lora):
    def start(package, manager):
        transfer, log = kinds.config_of(adapter, manager, package), kv.directory / f"{package}.log"
        options = {**kinds.options_of(kind), "enable_lora": has_lora, "environment": VLLM}
        env = {"PYTHONPATH": str(kv.directory / "python")}
        return kv.own(Vllm(log, transfer, env=env, **options))

    def answers(engine):
        results = [engine.generate(tokens(1, 300), lora=lora)[0] for lora in loras]
        engine.call("drain")
        return [(result["cached"], result["tokens"]) for result in results]

    node, loras = Node(kv, "ocache").start(), [None]
    manager = kv.manager(*shared(node), *ssd(kv.directory / "ssd"), start=False)
    current_binary, manager.command[0] = manager.command[0], released_manager
    if has_lora:  # The release shares only adapters that are older than the engine.
        writer = start("orbitkv", manager)
        writer.call("write_adapter", str(kv.directory / "adapter"), 1)
        writer.kill()
        loras.append(["tuned", 1, str(kv.directory / "adapter")])
    old = start("released", manager.start())
    cold = answers(old)
    old.kill()
    wait_written(manager)
    assert manager.stop() == 0

    manager.command[0] = current_binary
    diskless = kv.manager(*shared(node), start=False)
    for reader, tier in ((manager, "ssd"), (diskless, "shared")):
        new = start("orbitkv", reader.start())
        restored = answers(new)
        new.kill()
        assert [answer for _, answer in restored] == [answer for _, answer in cold]
        assert all(cached >= 256 for cached, _ in restored)
        assert set(hits(reader)) - {"miss", "ram"} == {tier}
        assert reader.stop() == 0


@pytest.fixture(scope="module")
def release():
    subprocess.run([ROOT / "tools/build-previous", "kv-0.7"], check=True, timeout=3600)
    return ROOT / ".deps/previous-kv-0.7"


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
