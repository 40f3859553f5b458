"""A request's hit as a span, from a real vLLM server to an OTLP receiver."""

import json

import pytest
from engines import SUPPORT, TOOL, Server, connector_config, private_network, tiny_model, tokens
from kvharness import Deployment, Process, wait_for

pytestmark = pytest.mark.timeout(900)
PARENT = "b7ad6b7169203331"
TOKEN_BYTES = 4 * 2 * 2 * 32 * 4  # layers, K and V, heads, their size, float32


def test_a_hit_is_a_span_in_its_requests_trace(tmp_path):
    with private_network(), Deployment(tmp_path) as kv:
        port = kv.reserve_port()
        command = [TOOL, "run", SUPPORT / "otlp_receiver.py", port]
        receiver = kv.own(Process(tmp_path / "receiver.log", command))
        receiver.spawn()
        options = {"model": tiny_model("qwen3"), "skip_tokenizer_init": True, "block_size": 32}
        options |= {"max_model_len": 512, "kv_cache_memory_bytes": 8 << 20}
        options |= {"otlp_traces_endpoint": f"127.0.0.1:{port}"}
        env = {"VLLM_SERVER_DEV_MODE": "1", "OTEL_BSP_SCHEDULE_DELAY": "100", "no_proxy": "*"}
        server = Server(kv, "vllm", connector_config(kv.manager().socket), env=env, **options)
        server.wait_ready()

        def spans():
            lines = receiver.log().split("\n")[:-1]
            return [json.loads(line) for line in lines if line.startswith("{")]

        def traced(trace, prompt):
            headers = {"traceparent": f"00-{trace}-{PARENT}-01"}
            server.post("/v1/completions", headers, prompt=prompt, max_tokens=2)
            wait_for(lambda: sum(each["trace"] == trace for each in spans()) == 2, "both spans")
            named = {each["name"]: each for each in spans() if each["trace"] == trace}
            ours, request = named["orbitkv_hit"], named["llm_request"]
            assert ours["parent"] == request["parent"] == PARENT
            assert request["began_ns"] <= ours["began_ns"] < ours["ended_ns"] <= request["ended_ns"]
            return {name.removeprefix("orbitkv."): value for name, value in ours.items()}

        prompt = tokens(1, 140)
        server.complete(tokens(2, 40), max_tokens=1)  # It has no trace, and gets no span.
        miss = traced(32 * "1", prompt)
        assert (miss["loaded"], miss["loaded_bytes"], miss["stop"]) == (0, 0, "not_cached")
        wait_for(lambda: json.loads(server.post("/reset_prefix_cache"))["success"], "the saves")
        hit = traced(32 * "2", prompt)
        expected = {"prompt_tokens": 140, "engine_hit": 0, "loaded": 128, "ram": 128, "ssd": 0}
        expected |= {"loaded_bytes": 128 * TOKEN_BYTES, "stop": "complete", "start": "at_once"}
        assert {name: hit[name] for name in expected} == expected
        assert hit["lookup_wait_ms"] > 0 == hit["load_wait_ms"]
        assert sum(each["name"] == "orbitkv_hit" for each in spans()) == 2
