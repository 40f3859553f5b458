"""Dynamo's indexer dials only a real vLLM, and follows the blocks of that engine's manager."""

import contextlib
import json
import time
from http.client import HTTPConnection

import kinds
import pytest
from engines import TOOL, private_network, tokens
from kvharness import DEADLINE_S, Deployment, Process, wait_for
from kvssd import ssd, wait_idle

SIZE = kinds.TINY["block_size"]
PERIOD_S = 30


class Dynamo(Process):
    """It listens on all addresses, so it needs a private network."""

    def __init__(self, kv, endpoint):
        self.port = kv.reserve_port()
        command = [TOOL, "in", "dynamo", "python", "-m", "dynamo.indexer", f"--port={self.port}"]
        command += [f"--block-size={SIZE}", "--model-name=model", f"--workers=1={endpoint}"]
        super().__init__(kv.directory / "dynamo.log", command)

    def start(self):
        self.spawn()
        self.wait_until(lambda: self.sees([0] * SIZE), "the indexer")

    def sees(self, prompt):
        """The leading blocks on the GPU, and those on the GPU or in the manager."""
        body = json.dumps({"token_ids": prompt, "model_name": "model"})
        with contextlib.closing(HTTPConnection("127.0.0.1", self.port, DEADLINE_S)) as connection:
            connection.request("POST", "/query", body, {"Content-Type": "application/json"})
            found = json.load(connection.getresponse())["instances"].get("1", {})
        return found.get("gpu", 0) // SIZE, found.get("cpu", 0) // SIZE


class Site:
    """A manager with an SSD, an engine with room for 15 blocks, and a router."""

    def __init__(self, kv, router_class, **options):
        self.kv, self.options, self.port = kv, options, kv.reserve_port()
        self.manager = kv.manager(*ssd(kv.directory / "ssd"))
        self.router = kv.own(router_class(kv, f"tcp://127.0.0.1:{self.port}"))
        self.router.start()
        self.start_engine()

    def start_engine(self):
        events = {"enable_kv_cache_events": True, "publisher": "zmq", "topic": "kv@pod@model"}
        self.engine = kinds.start(
            self.kv,
            "dense",
            self.manager,
            asynchronous=True,
            kv_events_config={**events, "endpoint": f"tcp://*:{self.port}"},
            num_gpu_blocks_override=16,
            max_model_len=15 * SIZE,
            **{"environment": "vllm", **self.options},
        )
        self.engine.call("drain")
        self.wait_for_subscription()

    def wait_for_subscription(self):
        def probe():
            prompt = tokens(time.monotonic(), SIZE + 1)
            self.serve(prompt)
            time.sleep(0.2)
            return self.router.sees(prompt)[0]

        wait_for(probe, "the router to subscribe")

    def serve(self, prompt):
        """Returns the blocks that were cached."""
        (result,) = self.engine.generate(prompt, max_tokens=1)
        self.engine.call("drain")
        return result["cached"] // SIZE

    def crowd_out(self):
        """Replaces all blocks on the GPU, so that they cannot stand in for the manager's."""
        self.serve(tokens(time.monotonic(), 15 * SIZE - 1))

    def expect(self, prompt, on_gpu, in_all):
        """Waits only for events that the engine has already published."""
        with contextlib.suppress(AssertionError):
            wait_for(lambda: self.router.sees(prompt) == (on_gpu, in_all), "the router")
        assert self.router.sees(prompt) == (on_gpu, in_all)


@pytest.fixture
def kv(tmp_path):
    with private_network(), Deployment(tmp_path) as deployment:
        yield deployment


def follow_restarts(site):
    chat = tokens("chat", 12 * SIZE + 1)
    branch = chat[: 4 * SIZE] + tokens("branch", 4 * SIZE + 1)

    def turn(blocks, cached):
        assert site.serve(chat[: blocks * SIZE + 1]) == cached
        site.crowd_out()
        site.expect(chat, 0, blocks)

    turn(6, cached=0)

    # The engine restarts. A router forgets a pod that has gone.
    site.engine.kill()
    site.router.kill()
    site.router.start()
    site.start_engine()
    site.expect(chat, 0, 0)
    turn(8, cached=6)

    # The manager restarts.
    assert site.serve(branch) == 4
    site.expect(chat, 4, 8)
    wait_idle(site.manager)
    site.manager.stop()
    site.manager.start()
    site.serve([1, 2, 3])
    site.expect(chat, 4, 4)
    site.expect(branch, 8, 8)
    turn(9, cached=8)

    # vLLM's own reset clears every tier.
    assert site.engine.call("reset")
    turn(10, cached=9)

    # The router restarts.
    site.router.kill()
    site.router.start()
    site.wait_for_subscription()
    site.expect(chat, 0, 0)
    time.sleep(PERIOD_S)
    turn(11, cached=10)

    # A repeat removes and stores the common beginning. The other branch must survive that.
    assert site.serve(branch) == 8
    time.sleep(PERIOD_S)
    turn(12, cached=11)
    site.expect(branch, 0, 8)

    # Blocks are evicted, from a manager without an SSD.
    site.manager.stop()
    site.manager.command = [part for part in site.manager.command if "--ssd" not in str(part)]
    site.manager.start()
    turn(12, cached=0)
    assert site.serve(branch) == 4
    site.expect(chat, 4, 12)
    assert site.manager.post("/cache/memory/cleanup")[0] == 200
    site.serve([1, 2, 3])
    site.expect(chat, 4, 4)
    site.crowd_out()
    site.expect(chat, 0, 0)


def test_dynamo_follows_restarts_and_evictions(kv):
    follow_restarts(Site(kv, Dynamo))
