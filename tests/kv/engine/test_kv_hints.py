"""Real engines retain and release a prompt of a hybrid model through `kv_hints`."""

import random

import kinds
import pytest
from driver import envelope
from engines import private_network, start_with_tier, tiny_model, tokens
from kvharness import Deployment, hashes
from sglang_engines import MAMBA, make_olmo3
from sglang_servers import Server, host_cache, launcher_of, linker

MIB = 1 << 20
POOL_MIB = 128


@pytest.fixture
def site(tmp_path):
    with private_network(), Deployment(tmp_path) as kv:
        yield kv, kv.manager(f"--pool-size={POOL_MIB}mb")


def retain_scan_and_release(manager, run):
    """`run` returns a prompt's result, and then empties the engine's own caches."""
    prompt, blocks = tokens(1, 700), manager.connect().namespace("scan", MIB)

    def scan():
        data = bytearray(8 * MIB)
        for _ in range(10 * POOL_MIB // 8):
            keys = hashes(8, random.random())
            assert blocks.save(keys, data) == blocks.restore(keys, data) == 8

    assert run(prompt, "cpu.retain")["cached"] == 0
    before = run(prompt, None)
    scan()
    after = run(prompt, None)
    assert (after["cached"], after["tokens"]) == (before["cached"], before["tokens"])
    assert after["cached"] >= 512
    run(tokens(2, 8), "cpu.release")
    manager.wait_metric("orbitkv_retentions", 0)
    scan()
    assert run(prompt, None)["cached"] == 0


@pytest.mark.parametrize("kind", ["gemma3", "mamba"])
def test_the_vllm_connector(site, kind):
    kv, manager = site
    engine = kinds.start(kv, kind, manager, max_num_batched_tokens=256)

    def run(prompt, hint):
        (result,) = engine.generate(prompt, max_tokens=6, hint=hint)
        engine.call("drain")
        assert engine.call("reset")
        return result

    retain_scan_and_release(manager, run)


def test_the_vllm_tier(site):
    """A reset would make the keys private, so a second engine restores them."""
    kv, manager = site
    engines = [
        start_with_tier(kv, manager, False, name=name, **kinds.TINY, model=tiny_model("gemma3"))
        for name in "ab"
    ]
    prompt, blocks = tokens(1, 700), manager.connect().namespace("scan", MIB)
    engines[0].generate(prompt, hint="orbitkv.retain")
    engines[0].call("drain")
    (local,) = engines[0].generate(prompt)
    for turn in range(10 * POOL_MIB):
        keys, data = hashes(1, turn), bytearray(MIB)
        assert blocks.save(keys, data) == blocks.restore(keys, data) == 1
    (restored,) = engines[1].generate(prompt)
    assert (restored["cached"], restored["tokens"]) == (672, local["tokens"])
    engines[1].generate(tokens(2, 8), hint="orbitkv.release")
    manager.wait_metric("orbitkv_retentions", 0)


@pytest.mark.alone
@pytest.mark.parametrize(
    ("kind", "path"), [("olmo3", "hicache"), ("nemotron_h", "hicache"), ("olmo3", "linker")]
)
def test_sglang(site, kind, path):
    kv, manager = site
    options = {"hicache": host_cache, "linker": linker}[path](manager)
    options["model_path"] = make_olmo3(kv.directory) if kind == "olmo3" else tiny_model(kind)
    engine = Server(launcher_of(kv), kv, options | ({} if kind == "olmo3" else MAMBA))

    def run(prompt, hint):
        result = engine.run(prompt, kv_hints=envelope(hint))
        engine.flush()
        return result

    retain_scan_and_release(manager, run)
