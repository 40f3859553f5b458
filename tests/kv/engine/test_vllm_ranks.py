"""Real vLLM engines with two ranks, on one host or with a manager beside each rank."""

import kinds
import pytest
from engines import Server, connector_config, private_network, tiny_model, tokens
from kvharness import Deployment, wait_for
from sharing import FETCHED, LOADED, SAVED, two_managers

# 4 layers, with a latent vector of 512 + 64 numbers in float32.
MLA_TOKEN_BYTES = 4 * 576 * 4


def run(engine, prompt, **options):
    """Afterwards only the managers have the prompt's blocks."""
    (result,) = engine.generate(prompt, **options)
    wait_for(lambda: engine.call("reset"), "the saves to end")
    return result


def test_mla_is_stored_and_sent_once_for_all_tensor_ranks(tmp_path):
    with two_managers(tmp_path) as (kv, a, b):
        options = {"processes": True, "tensor_parallel_size": 2}
        first, second = (kinds.start(kv, "mla", m, m.name, **options) for m in (a, b))
        prompt = tokens(1, 320 + 2)
        cold = run(first, prompt)
        a.sync()
        restored = run(second, prompt)
        assert (restored["cached"], restored["tokens"]) == (320, cold["tokens"])
        assert a.metric(SAVED) == b.metric(FETCHED) == 320 * MLA_TOKEN_BYTES
        assert b.metric(LOADED) == 2 * 320 * MLA_TOKEN_BYTES


@pytest.mark.parametrize(
    ("load_format", "extra"),
    [("auto", {}), ("auto", {"orbitkv.model_fingerprint": "f"}), ("dummy", {})],
    ids=["files", "fingerprint", "memory"],
)
def test_data_parallel_ranks_with_their_own_experts_share(tmp_path, load_format, extra):
    """While one rank loads or computes, the other runs passes without a request."""
    with private_network(), Deployment(tmp_path) as kv:
        manager = kv.manager()
        options = {**kinds.TINY, "model": tiny_model("glm4_mtp"), "api_server_count": 1}
        options |= {"data_parallel_size": 2, "enable_expert_parallel": True}
        options |= {"distributed_executor_backend": "uni", "load_format": load_format}
        env = {"CPU_EXPERT_PARALLEL": "1", "VLLM_SERVER_DEV_MODE": "1"}
        env |= {"VLLM_CPU_SIM_MULTI_NUMA": "1", "VLLM_ENABLE_V1_MULTIPROCESSING": "0"}
        server = Server(kv, "engine", connector_config(manager.socket, **extra), env=env, **options)
        server.wait_ready()
        for rank in (0, 1):
            prompt = tokens(rank, 320 + 2)
            cold = server.complete(prompt, rank)
            manager.wait_metric("orbitkv_cache_resident_blocks", 10 * (rank + 1))
            restored = server.complete(prompt, 1 - rank)
            assert (restored["cached"], restored["tokens"]) == (320, cold["tokens"])

        server.post("/reset_prefix_cache")
        assert server.complete(prompt, 0)["cached"] == 320
        # Its own weights are the same, but a rank cannot tell whether the other's experts are.
        for method in ["check_health", "reload_weights"][: 1 if load_format == "dummy" else 2]:
            server.post("/collective_rpc", method=method)
            server.post("/reset_prefix_cache")
            assert server.complete(prompt, 0)["cached"] == 0

        # A version has the checksums of both ranks, so they share again.
        server.post("/reset_prefix_cache")
        server.post("/update_weight_version", new_version="2")
        blocks, prompt = manager.metric("orbitkv_cache_resident_blocks"), tokens("named", 322)
        cold = server.complete(prompt, 0)
        manager.wait_metric("orbitkv_cache_resident_blocks", blocks + 10)
        restored = server.complete(prompt, 1)
        assert (restored["cached"], restored["tokens"]) == (320, cold["tokens"])


# The second stage of the Mamba model has no attention layer.
@pytest.mark.parametrize(
    ("kind", "division"), [("gemma3", "tensor"), ("mla", "tensor"), ("mamba", "pipeline")]
)
def test_a_hit_is_what_all_hosts_have(tmp_path, kind, division):
    with private_network(), Deployment(tmp_path) as kv:
        a, b = kv.manager(), kv.manager()
        nodes = {f"{division}_parallel_size": 2, "nnodes": 2, "master_port": kv.reserve_port()}
        nodes["distributed_executor_backend"] = "mp"
        engine = kinds.start(kv, kind, a, processes=True, **nodes)
        options = {**kinds.options_of(kind), **nodes, "node_rank": 1, "headless": True}
        Server(kv, "second-host", connector_config(b.socket), **options)

        def cached(prompt, expected):
            before = [manager.metric(LOADED) for manager in (a, b)]
            result = run(engine, prompt)
            assert result["tokens"] == expected["tokens"]
            for manager, loaded in zip((a, b), before, strict=True):
                assert (manager.metric(LOADED) > loaded) == (result["cached"] > 0)
                manager.wait_metric("orbitkv_query_reserved_bytes", 0)
            return result["cached"]

        long = tokens(1, 700)
        short = long[:330]
        cold = run(engine, long)
        assert cached(long, cold) >= 640
        # One host loses everything, and then gets only the beginning again.
        for manager in (a, b):
            assert manager.post("/cache/memory/cleanup")[0] == 200
            assert run(engine, short, max_tokens=1)["cached"] == 0
            assert cached(long, cold) == 320
            assert cached(long, cold) >= 640

        assert engine.call("reset", connector=True)
        for manager in (a, b):
            manager.wait_metric("orbitkv_cache_resident_blocks", 0)
        run(engine, long)
        b.kill()
        without = run(engine, long)
        assert (without["cached"], without["tokens"]) == (0, cold["tokens"])
        a.wait_metric("orbitkv_query_reserved_bytes", 0)
