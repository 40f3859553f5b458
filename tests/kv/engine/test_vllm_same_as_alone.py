"""A request means the same with the connector as without it, also in disaggregated prefill."""

import contextlib
import http.client
import itertools
import json
import subprocess

import kinds
import pytest
from engines import (
    DEADLINE_S,
    TOOL,
    Server,
    connector_config,
    model,
    private_network,
    tiny_model,
    tokens,
)
from forked import applying, asking, passed
from kvharness import Deployment
from sharing import two_managers

pytestmark = pytest.mark.timeout(1200)

REAL = {"max_model_len": 512, "block_size": 32, "kv_cache_memory_bytes": 64 << 20}


def text(seed):
    return " ".join(map(str, tokens(seed, 30)))


def post(server, path, **fields):
    """The status, and the reply or the list of its chunks."""
    connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=DEADLINE_S)
    with contextlib.closing(connection):
        body = json.dumps({"model": "model", "temperature": 0, **fields})
        connection.request("POST", path, body, {"Content-Type": "application/json"})
        reply = connection.getresponse()
        lines = reply.read().decode().splitlines()
    chunks = [json.loads(line[6:]) for line in lines if line.startswith("data: {")]
    return reply.status, chunks or json.loads("".join(lines))


def on_route(path, prompt, max_tokens=4):
    messages = [{"role": "user", "content": prompt}]
    return {
        "/v1/completions": {"prompt": prompt, "max_tokens": max_tokens},
        "/v1/chat/completions": {"messages": messages, "max_tokens": max_tokens},
        "/v1/responses": {"input": prompt, "max_output_tokens": max_tokens},
        "/v1/messages": {"messages": messages, "max_tokens": max_tokens},
    }[path]


ROUTES = ["/v1/completions", "/v1/chat/completions", "/v1/responses", "/v1/messages"]
STREAM = {"stream": True, "stream_options": {"include_usage": True}}
MIXED = [
    *((path, on_route(path, text(path))) for path in ROUTES),
    *(
        ("/v1/completions", {"prompt": text(n), "max_tokens": 4, **fields})
        for n, fields in enumerate(
            [
                STREAM,
                {"cache_salt": "a"},
                {"max_tokens": 1},
                {"stop": [" "]},
                {"prompt": "short"},
                {"prompt": [text("first"), text("second")]},
                {"prompt": tokens("whole blocks", 64)},
                {"truncate_prompt_tokens": 70},
                {"kv_transfer_params": {"max_load_tokens": 0, "max_offload_tokens": 40}},
                {"kv_transfer_params": {"max_load_tokens": "all", "orbitkv": {"tokens": "x"}}},
                {"prompt": tokens("too long", 600)},
                {"max_tokens": 0},
                {"prompt": ""},
                {"model": "another"},
            ]
        )
    ),
]


def meaning(value):
    """A reply without what differs from request to request."""
    if isinstance(value, list):
        return [meaning(each) for each in value]
    if not isinstance(value, dict):
        return value
    varying = ("id", "created", "created_at", "system_fingerprint", "kv_transfer_params")
    return {name: meaning(each) for name, each in value.items() if name not in varying}


def joined(reply):
    """A stream may divide its text anywhere."""
    if isinstance(reply, dict):
        return meaning(reply)
    choices = [choice for chunk in reply for choice in chunk["choices"]]
    return (
        "".join(each["text"] for each in choices),
        choices[-1]["finish_reason"],
        reply[-1]["usage"],
    )


def cached_tokens(reply):
    usage = reply["usage"]
    details = usage.get("prompt_tokens_details") or usage.get("input_tokens_details") or {}
    return details.get("cached_tokens", usage.get("cache_read_input_tokens")) or 0


def answers(server, requests):
    replies = (post(server, path, **fields) for path, fields in requests)
    return [(status, joined(reply)) for status, reply in replies]


def test_statuses_outputs_and_usage_are_those_of_vllm_alone(tmp_path):
    """An engine that restores a prompt answers as one that has it in its own prefix cache."""
    with two_managers(tmp_path, "--pool-size=256mb") as (kv, a, b):
        options = {**REAL, "model": model(), "kv_cache_memory_bytes": 256 << 20}
        transfers = {
            "alone": None,
            "a": connector_config(a.socket),
            "b": connector_config(b.socket),
        }
        alone, first, second = (Server(kv, *each, **options) for each in transfers.items())
        for server in alone, first, second:
            server.wait_ready()
        cold, warm = answers(alone, MIXED), answers(alone, MIXED)
        assert {status for status, _ in cold} == {200, 400, 404} and cold != warm
        assert answers(first, MIXED) == cold
        assert answers(first, MIXED) == warm
        a.sync()
        for request, restored, if_cold, if_warm in zip(
            MIXED, answers(second, MIXED), cold, warm, strict=True
        ):
            limits = request[1].get("kv_transfer_params", {})
            assert restored == (if_cold if limits.get("max_load_tokens") == 0 else if_warm), request
        assert b.metric("orbitkv_remote_fetch_bytes_total") > 0


def beside_offloading(transfer):
    children = {"connectors": [transfer, kinds.OFFLOADING]}
    return {
        "kv_connector": "MultiConnector",
        "kv_role": "kv_both",
        "kv_connector_extra_config": children,
    }


@pytest.mark.parametrize("wrap", [dict, beside_offloading], ids=["alone", "MultiConnector"])
def test_a_decode_engine_reports_the_hit_of_the_prefill_engine(tmp_path, wrap):
    with two_managers(tmp_path, "--pool-size=256mb") as (kv, a, b):
        options = {**REAL, "model": model()}
        prefill = Server(kv, "prefill", wrap(connector_config(a.socket)), **options)
        decode = Server(kv, "decode", wrap(connector_config(b.socket)), **options)
        prefill.wait_ready()
        decode.wait_ready()
        for number, path in enumerate(ROUTES):
            hits = []
            for prompt in text(path), text(path) + text(number):
                fields = {**on_route(path, prompt, 1), "cache_salt": str(number)}
                loaded = decode.metric("external_prefix_cache_hits_total")
                _, first = post(
                    prefill, path, **fields, kv_transfer_params={"do_remote_decode": True}
                )
                _, second = post(
                    decode, path, **fields, kv_transfer_params=first["kv_transfer_params"]
                )
                assert decode.metric("external_prefix_cache_hits_total") >= loaded + 96
                assert cached_tokens(second) == cached_tokens(first), path
                hits.append(cached_tokens(first))
            assert hits[0] == 0 and hits[1] >= 96, path


@pytest.mark.parametrize("mode", ["orbitkv.vllm", "later_release"], ids=["full", "off"])
def test_nixl_does_not_take_a_handoff_for_its_own(in_turn, mode):
    """It would fail on the missing fields. Its scheduler side runs without the library."""
    engine = applying("request_cases:hand_off_beside_nixl")
    before = {} if mode == "orbitkv.vllm" else {"before_start": "later_release:called_0_23"}
    assert in_turn("dense", engine, **before) == [[{"unchanged": [256], "arrived": [0]}]]


def test_a_client_cannot_fill_the_pool_with_handoffs(tmp_path):
    """It asks for handoffs of four times the pool, and reads none."""
    with private_network(), Deployment(tmp_path) as kv:
        engine = kinds.start(kv, "dense", kv.manager("--pool-size=8mb"))
        for seed in range(64):
            engine.generate(tokens(seed, 260), max_tokens=1, handoff={"do_remote_decode": True})
        hits = []
        for _ in range(2):
            hits += engine.generate(tokens("another client", 260), max_tokens=1)
            engine.call("drain")
            assert engine.call("reset")
        assert [each["cached"] for each in hits] == [0, 256]


def trusted_inputs():
    """Requests with what vLLM accepts only from a trusted proxy, and then an ordinary one."""
    script = "import base64, io, torch\n"
    script += "for each in torch.ones(16, 64), torch.tensor([1, 8, 8]):\n"  # of the wrong width
    script += "    torch.save(each, file := io.BytesIO())\n"
    script += "    print(base64.b64encode(file.getvalue()).decode())"
    embeds, grid = subprocess.check_output([TOOL, "run", "-c", script], text=True).split()
    image = {
        "type": "image_embeds",
        "image_embeds": {"image_embeds": embeds, "image_grid_thw": grid},
    }
    ids, shift = {"prompt_token_ids": [5, 6, 7]}, {"mrope_position_delta": 10**9}
    return [
        *((path, {**on_route(path, text(path)), "kv_transfer_params": ids}) for path in ROUTES),
        ("/v1/chat/completions", on_route("/v1/chat/completions", [image])),
        ("/v1/completions", {"prompt": text(1), "max_tokens": 4, "kv_transfer_params": shift}),
        ("/v1/completions", {"prompt": text(1), "max_tokens": 4}),
    ]


@pytest.fixture(scope="module")
def vision(tmp_path_factory):
    """Starts a Qwen-VL server, and gives its answers to trusted_inputs()."""
    with private_network(), Deployment(tmp_path_factory.mktemp("vision")) as kv:
        requests, manager, names = trusted_inputs(), kv.manager(), itertools.count()

        def ask(wrap):
            options = {
                **REAL,
                "model": tiny_model("qwen_vl"),
                "distributed_executor_backend": "uni",
            }
            options["chat_template"] = "{% for m in messages %}{{m.content}}{% endfor %}"
            server = Server(kv, str(next(names)), wrap(connector_config(manager.socket)), **options)
            server.wait_ready()
            salted = [(path, {**body, "cache_salt": str(server.port)}) for path, body in requests]
            found = answers(server, salted)
            server.kill()
            return found, server.log()

        yield ask(lambda _: None)[0], ask


def later_release(transfer):
    return {**transfer, "kv_connector_module_path": "later_release"}


def in_multi(transfer):
    children = {"kv_connector_extra_config": {"connectors": [transfer]}}
    return {"kv_connector": "MultiConnector", "kv_role": "kv_both", **children}


@pytest.mark.parametrize(
    ("wrap", "mode"),
    [(dict, "full"), (later_release, "off"), (in_multi, "full")],
    ids=["full", "off", "MultiConnector"],
)
def test_a_client_can_do_only_what_it_can_without_the_connector(vision, wrap, mode):
    alone, ask = vision
    found, log = ask(wrap)
    assert found == alone
    assert [status for status, _ in found] == [200, 200, 200, 200, 400, 200, 200]
    assert ("in off mode" in log) == (mode == "off")


def test_a_client_cannot_replace_a_chat_in_basic_mode(tmp_path):
    forged = {"kv_transfer_params": {"prompt_token_ids": [5, 6, 7]}}
    requests = [(path, {**on_route(path, text(path)), **forged}) for path in ROUTES]
    with private_network(), Deployment(tmp_path) as kv:
        transfers = {"alone": None, "basic": later_release(connector_config(kv.manager().socket))}
        alone, basic = (Server(kv, *each, **REAL, model=model()) for each in transfers.items())
        alone.wait_ready()
        basic.wait_ready()
        assert answers(basic, requests) == answers(alone, requests)
        assert "in basic mode" in basic.log()


@pytest.mark.ci
def test_only_the_operator_or_another_connector_opens_vllms_inputs(call):
    passed(call("input_checks", "images", {}))


@pytest.mark.parametrize(
    "kind", ["dense", "gemma3", pytest.param("mamba", marks=pytest.mark.ci), "delta_net"]
)
def test_a_request_limits_its_loads_and_saves(in_turn, kind):
    """The hit of a hybrid model ends where a request has kept its windows and states."""
    prompt, other = tokens(1, 700), tokens(2, 700)

    def request(prompt, **limits):
        return {"prompt": prompt, "handoff": limits}

    requests = [
        (request(prompt, max_offload_tokens=0), 0),
        (request(prompt, max_offload_tokens=270), 0),
        (request(prompt), 256),
        (request(prompt, max_load_tokens=0), 0),
        (request(prompt, max_load_tokens=270), 256),
        (request(other, max_offload_tokens=650), 0),
        (request(other, max_load_tokens=700), 640),
    ]
    (replies,) = in_turn(kind, asking(*(each for each, _ in requests)))
    assert [hit for hit, _ in replies] == [hit for _, hit in requests]
    assert len({tuple(reply) for _, reply in replies[:5]}) == 1 and replies[5][1] == replies[6][1]
