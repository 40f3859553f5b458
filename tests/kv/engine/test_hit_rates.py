"""For known traffic through each real adapter, `orbitkv status` shows the true hit rate."""

import json

import pytest
from engines import Engine, LmcacheServer, lmcache_plugin, private_network, start_with_tier, tokens
from kvharness import Deployment, wait_for
from sglang_servers import PATHS, Server, launcher_of
from sharing import SAVED

from orbitkv import cli

# Multiples of every adapter's block. One more token follows, because engines compute the last.
FIRST, SECOND = 256, 768


def connector(kv, manager):
    return on_vllm(kv.own(Engine(kv.directory / "vllm.log", manager.socket)))


def tier(kv, manager):
    return on_vllm(start_with_tier(kv, manager, False))


def on_vllm(engine):
    def forget():
        engine.call("drain")
        wait_for(lambda: engine.call("reset", True), "vLLM to be idle")

    return lambda prompt: engine.generate(prompt, max_tokens=1)[0]["cached"], forget


def lmcache(kv, manager):
    server = LmcacheServer(kv, "lmcache", lmcache_plugin(manager.socket))
    engine = server.start_vllm(kv)

    def forget():
        assert server.request("POST", "/cache/clear")[0] == 200

    return lambda prompt: engine.generate(prompt, max_tokens=1)[0]["cached"], forget


def sglang(path):
    def start(kv, manager):
        server = Server(launcher_of(kv), kv, PATHS[path](manager))
        return lambda prompt: server.generate(prompt, max_tokens=1).loaded, server.flush

    return start


ADAPTERS = {"connector": connector, "tier": tier, "lmcache": lmcache}
ADAPTERS |= {path: sglang(path) for path in PATHS}


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_a_conversation_of_two_turns(tmp_path, capsys, adapter):
    with private_network(), Deployment(tmp_path) as kv:
        manager = kv.manager("--pool-size=256mb")
        cached, forget = ADAPTERS[adapter](kv, manager)
        history = tokens("history", SECOND + 1)
        assert cached(history[: FIRST + 1]) == 0
        wait_for(lambda: manager.metric(SAVED) > 1024, "the save")
        forget()
        assert cached(history) == FIRST

        capsys.readouterr()
        assert cli.main(["status", "--json", f"--manager={manager.host}:{manager.http_port}"]) == 0
        status = json.loads(capsys.readouterr().out)
        (member,) = status["members"]
        asked, hits = member["queried_blocks"], member["blocks_by_tier"]["ram"]
        assert hits / asked == FIRST / (FIRST + SECOND), member
        misses = {reason: count for reason, count in member["missed_blocks"].items() if count}
        assert misses == {"not_cached": asked - hits}
        assert (status["ceiling"]["blocks"], status["ceiling"]["hit_blocks"]) == (asked, hits)
