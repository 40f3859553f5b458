"""Conversations with hybrid models go on after a drain, on a full cluster with SSDs."""

import subprocess
import sys
from types import SimpleNamespace

import kinds
import pytest
from engines import private_network, tokens
from kvharness import DEADLINE_S, Deployment, hashes, payload
from kvpeers import wait_members
from kvssd import ssd, tiers, wait_idle
from sharing import compute, restore

FILLER_BLOCK, CONVERSATIONS, TURNS = 16 << 10, 8, (300, 500, 700)


@pytest.fixture(params=["gemma3", "mamba"])
def sides(request, tmp_path):
    with private_network(), Deployment(tmp_path) as kv:
        etcd, sides = kv.etcd(), []
        for name in "ab":
            flags = ["--pool-size=4mb", "--catalog-placement=auto"]
            manager = kv.member(etcd, name, "a", *flags, *ssd(tmp_path / name, capacity="16mb"))
            engine = kinds.start(kv, request.param, manager, name)
            sides.append(SimpleNamespace(kind=request.param, manager=manager, engine=engine))
        wait_members(*(side.manager for side in sides))
        yield sides


def fill(managers):
    spaces = [manager.connect().namespace("filler", FILLER_BLOCK) for manager in managers]
    for seed in range(96):
        assert spaces[seed % 2].save(hashes(32, seed), payload(32 * FILLER_BLOCK, seed)) == 32
        wait_idle(*managers)
    assert all(manager.metric("orbitkv_ssd_evictions_total") > 0 for manager in managers)


def test_the_other_host_gives_the_tokens_of_a_local_hit(sides):
    a, b = sides
    fill([a.manager, b.manager])
    prompts = [tokens(seed, TURNS[-1]) for seed in range(CONVERSATIONS)]
    for length in TURNS[:-1]:
        for prompt in prompts:
            restore(a, prompt[:length], max_tokens=1)
    expected = [compute(a, prompt) for prompt in prompts]

    address = f"{a.manager.host}:{a.manager.http_port}"
    drain = [sys.executable, "-m", "orbitkv", "drain", "--manager", address]
    done = subprocess.run(drain, capture_output=True, text=True, timeout=DEADLINE_S)
    # The peer is full, so it refuses the coldest filler blocks.
    assert done.returncode == 1 and "orbitkv: the peers have no room" in done.stderr, done.stderr
    a.manager.kill()

    for prompt, local in zip(prompts, expected, strict=True):
        restored = restore(b, prompt)
        assert restored["tokens"] == local["tokens"]
        assert restored["cached"] == local["cached"] > TURNS[-2]
        assert restored["loaded"] > restored["fetched"] == 0
    assert tiers(b.manager)["ssd"] > 0
