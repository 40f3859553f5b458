"""Real vLLM restores through the shared tier what an engine saved on a manager that is gone."""

from engines import TOKEN_BYTES, Engine, private_network
from kvharness import Deployment
from kvshared import Node, hits, shared

PREFIX_TOKENS = 1024


def test_a_new_manager_and_a_new_engine_give_the_same_tokens(tmp_path):
    with private_network(), Deployment(tmp_path) as kv:
        flags = [*shared(Node(kv, "ocache").start()), "--pool-size=256mb"]
        old = kv.manager(*flags)
        engine = kv.own(Engine(tmp_path / "old.log", old.socket, max_num_batched_tokens=500))
        prompt = engine.call("prompt", 1, PREFIX_TOKENS)
        (cold,) = engine.generate(prompt)
        engine.call("drain")
        assert old.stop() == 0
        engine.kill()

        new = kv.manager(*flags)
        (restored,) = kv.own(Engine(tmp_path / "new.log", new.socket)).generate(prompt)
        assert (cold["cached"], restored["cached"]) == (0, PREFIX_TOKENS)
        assert restored["tokens"] == cold["tokens"]
        assert set(hits(new)) - {"miss"} == {"shared"}
        for name in ("orbitkv_shared_read_bytes_total", "orbitkv_load_bytes_total"):
            new.wait_metric(name, PREFIX_TOKENS * TOKEN_BYTES)
