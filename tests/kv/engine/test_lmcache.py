"""Two LMCache servers, each with a real vLLM, share a prefix through two managers."""

from engines import LmcacheServer, lmcache_plugin
from sharing import PREFIX_BYTES, PREFIX_TOKENS, SAVED, saving, share_through_a_peer, two_managers

# The plug-in also stores the size of the model's chunks, once.
SIZE_BYTES = 8


def test_a_second_server_restores_through_a_peer_and_outlives_its_manager(tmp_path):
    with two_managers(tmp_path) as (kv, a, b):
        servers = [LmcacheServer(kv, f"lmcache-{m.name}", lmcache_plugin(m.socket)) for m in (a, b)]
        engine_a, engine_b = (server.start_vllm(kv) for server in servers)

        def compute_on_a(seed):
            prompt = engine_a.call("prompt", seed, PREFIX_TOKENS)
            with saving(a, PREFIX_BYTES + (0 if a.metric(SAVED) else SIZE_BYTES)):
                (cold,) = engine_a.generate(prompt)
            assert cold["cached"] == 0
            return prompt, cold["tokens"]

        share_through_a_peer(b, compute_on_a, lambda p: engine_b.generate(p)[0], SIZE_BYTES)

        other = engine_a.call("prompt", 1, PREFIX_TOKENS)
        b.kill()
        (expected,), (computed,) = engine_a.generate(other), engine_b.generate(other)
        assert (computed["cached"], computed["tokens"]) == (0, expected["tokens"])
