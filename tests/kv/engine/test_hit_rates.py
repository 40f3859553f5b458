"""For known traffic through each real adapter, `orbitkv status` shows the true hit rate."""

import json
from collections import Counter

import pytest
from engines import (
    Engine,
    LmcacheServer,
    Vllm,
    connector_config,
    lmcache_plugin,
    private_network,
    start_with_tier,
    tokens,
)
from kvharness import Deployment, wait_for
from sglang_servers import PATHS, Server, launcher_of
from sharing import SAVED

from orbitkv import cli

# Multiples of every adapter's block. One more token follows, because engines compute the last.
FIRST, SECOND = 256, 768
EVERY_HIT = {"orbitkv.recompute_slow_hits": False}


def connector(kv, manager):
    engine = kv.own(Engine(kv.directory / "vllm.log", manager.socket, extra=EVERY_HIT))
    return on_vllm(engine, has_offload=False)


def tier(kv, manager):
    engine = start_with_tier(kv, manager, False, extra={"orbitkv.drop_on_reset": False})
    return on_vllm(engine, has_offload=True)


def on_vllm(engine, has_offload):
    def cached(prompt):
        (result,) = engine.generate(prompt, max_tokens=2)
        engine.call("drain")
        return result["cached"]

    return cached, lambda: wait_for(lambda: engine.call("reset", has_offload), "vLLM to be idle")


def lmcache(kv, manager):
    server = LmcacheServer(kv, "lmcache", lmcache_plugin(manager.socket))
    engine = server.start_vllm(kv)

    def forget():
        assert engine.call("reset") and server.request("POST", "/cache/clear")[0] == 200

    return lambda prompt: engine.generate(prompt, max_tokens=1)[0]["cached"], forget


def sglang(path):
    def start(kv, manager):
        server = Server(launcher_of(kv), kv, PATHS[path](manager))
        return lambda prompt: server.generate(prompt, max_tokens=1).loaded, server.flush

    return start


ADAPTERS = {"connector": connector, "tier": tier, "lmcache": lmcache}
ADAPTERS |= {path: sglang(path) for path in PATHS}


def figures(manager, capsys):
    capsys.readouterr()
    assert cli.main(["status", "--json", f"--manager={manager.host}:{manager.http_port}"]) == 0
    status = json.loads(capsys.readouterr().out)
    (member,), ceiling = status["members"], status["ceiling"]
    asked, tiers = member["queried_blocks"], member["blocks_by_tier"]
    assert (ceiling["blocks"], ceiling["hit_blocks"]) == (asked, tiers["ram"])
    return Counter(asked=asked, **tiers, **member["missed_blocks"])


def test_an_engine_that_only_loads_counts_each_repeated_prompt(tmp_path, capsys):
    with private_network(), Deployment(tmp_path) as kv:
        manager, known = kv.manager("--pool-size=256mb"), tokens("known", FIRST + 1)
        cached, _ = connector(kv, manager)
        assert cached(known) == 0
        transfer = connector_config(manager.socket, "kv_consumer", **EVERY_HIT)
        reader = kv.own(Vllm(kv.directory / "reader.log", transfer, False))
        cached, forget = on_vllm(reader, has_offload=False)
        before = figures(manager, capsys)
        for prompt, hit in [(known, FIRST), (tokens("unknown", FIRST + 1), 0)] * 3:
            assert cached(prompt) == hit
            forget()
        added = figures(manager, capsys) - before
        assert added["ram"] == added["miss"] == added["asked"] / 2 > 0


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_a_conversation_of_two_turns(tmp_path, capsys, adapter):
    with private_network(), Deployment(tmp_path) as kv:
        manager = kv.manager("--pool-size=256mb")
        cached, forget = ADAPTERS[adapter](kv, manager)

        def save(prompt):
            saved = manager.metric(SAVED)
            assert cached(prompt) == 0
            wait_for(lambda: manager.metric(SAVED) > saved + 1024, "the save")
            forget()

        # LMCache looks nothing up until the size of its chunks is known.
        save(tokens("other", FIRST + 1))
        before, history = figures(manager, capsys), tokens("history", SECOND + 1)
        save(history[: FIRST + 1])
        assert cached(history) == FIRST

        added = figures(manager, capsys) - before
        block = (FIRST + SECOND) / added["asked"]
        assert block in (16, 32, 64, 128, 256), added
        hits, misses = FIRST / block, SECOND / block
        assert added == {"asked": hits + misses, "ram": hits, "miss": misses, "not_cached": misses}
