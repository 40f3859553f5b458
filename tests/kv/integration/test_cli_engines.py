"""`orbitkv doctor --engine` with bad arguments, and with replies that real servers rarely give.

engine/test_vllm_doctor.py has the tests with vLLM.
"""

import http.server
import json
import threading

import pytest

from orbitkv import cli
from orbitkv.cli import _doctor_engines

MODELS = json.dumps({"data": [{"id": "model", "max_model_len": 4096}]})


def stream(logprob=-1.0, cached=None):
    logprobs = {"tokens": ["a"], "top_logprobs": [{"a": logprob}]}
    details = None if cached is None else {"cached_tokens": cached}
    chunk = {"choices": [{"logprobs": logprobs}], "usage": {"prompt_tokens_details": details}}
    return f"data: {json.dumps(chunk)}\n\ndata: [DONE]\n\n"


@pytest.fixture
def doctor(capsys, monkeypatch):
    """Runs it on a server that gives these completions: first, cold, repeated and second."""
    monkeypatch.setattr(_doctor_engines, "_SAVE_WAIT_S", 0)
    replies = {}

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            queue = replies.get(self.path)
            self.send_response(200 if queue else 404)
            self.end_headers()
            self.wfile.write(queue.pop(0).encode() if queue else b"\x1b[2Jnothing")

        do_POST = do_GET

        def log_message(self, *args):
            pass

    def run(*completions, models=MODELS, metrics="", words=(), engines=2):
        replies["/metrics"] = [metrics] * 32 if metrics else []
        replies.update({"/v1/models": [models] * 2, "/v1/completions": list(completions)})
        code = cli.main(["doctor", *[f"--engine=127.0.0.1:{server.server_port}"] * engines, *words])
        return code, "".join(capsys.readouterr())

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        yield run
        server.shutdown()
        thread.join()


@pytest.mark.parametrize(
    ("completions", "code", "message"),
    [
        # Rounding noise counts only if the servers also show it without a restore.
        ([stream(), stream(), stream(-1.06), stream(-1.1, 64)], 0, "64 tokens hit"),
        ([stream(), stream(), stream(), stream(-1.1, 64)], 1, "blocks are probably wrong"),
        # Without a prefix cache of its own, a server also restores the repeated cold run.
        ([stream(), stream(), stream(-1.3), stream(-1.3, 64)], 1, "blocks are probably wrong"),
        ([stream(-2), stream(), stream(), stream(-2, 64)], 1, "different weights"),
        ([stream(), stream(), stream(), stream(cached=0)], 1, "no token hit"),
        ([stream(), *[stream(cached=64)] * 3], 1, "remove cache_salt"),
        ([stream()] * 4, 1, "--enable-prompt-tokens-details"),
        ([stream(float("nan"))], 1, "no usable log probabilities"),
        ([stream(None)], 1, "no usable log probabilities"),
        (['data: {"choices": 1}\n'], 1, "no usable log probabilities"),
        (["<html>"], 1, "no usable log probabilities"),
        (['data: {"error": "\\u001b[2Jfull"}\n'], 1, "failed the request: \\x1b[2Jfull"),
        ([], 1, "/v1/completions with status 404: \\x1b[2Jnothing"),
    ],
    ids=lambda value: "" if isinstance(value, list) else None,
)
def test_the_verdict(doctor, completions, code, message):
    result, text = doctor(*completions)
    assert result == code, text
    assert message in text


def test_declined_tokens_are_summed_over_a_servers_engines(doctor):
    rows = [("media", "600.0"), ("media", "4e1"), ("newer", "7"), ("role", "0.0"), ("role", "NaN")]
    metrics = "".join(
        f'vllm:orbitkv_declined_tokens_total{{engine="{n}",operation="save",reason="{why}"}} {v}\n'
        for n, (why, v) in enumerate(rows)
    )
    code, text = doctor(*[stream()] * 3, stream(cached=64), metrics=metrics)
    media, newer = (line for line in text.splitlines() if line.startswith("declined"))
    assert code == 0
    assert "did not save 640 prompt tokens" in media
    assert "orbitkv.share_multimodal is false" in media
    assert newer.endswith("7 prompt tokens, because of 'newer'")


@pytest.mark.parametrize(
    ("modes", "code", "message"),
    [
        (["full"], 0, ": full, so it caches every supported model"),
        (["full", "basic"], 0, ": basic, so it caches only text requests"),
        (["full", "off"], 1, "FAILED   OrbitKV is off in 127.0.0.1"),
    ],
)
def test_the_least_mode_of_a_servers_engines_is_shown(doctor, modes, code, message):
    metrics = "".join(
        f'vllm:orbitkv_mode{{engine="{n}",mode="{each}",model_name="m"}} {float(each == mode)}\n'
        for n, mode in enumerate(modes)
        for each in ("full", "basic", "off")
    )
    result, text = doctor(*[stream()] * 3, stream(cached=64), metrics=metrics)
    assert result == code, text
    assert message in text


def test_a_feature_that_is_off_is_named(doctor):
    metrics = 'vllm:orbitkv_feature_off{effect="loads take longer",engine="0"} 1.0\n'
    code, text = doctor(*[stream()] * 3, stream(cached=64), metrics=metrics)
    assert code == 0
    assert "a feature is off on this vLLM, so loads take longer" in text


def test_an_engine_that_cannot_be_identified_fails_with_the_reason(doctor):
    metrics = 'vllm:orbitkv_unshared{engine="0",model_name="m",reason="code"} 1.0\n'
    code, text = doctor(*[stream()] * 4, metrics=metrics)
    assert code == 1
    assert "shares no blocks, because its model's code" in text


@pytest.mark.parametrize("cached", [0, 64])
@pytest.mark.parametrize(
    ("metrics", "is_connected"),
    [
        ('vllm:orbitkv_connected{engine="0"} 1.0\n', True),
        ('vllm:orbitkv_connected{engine="0"} 1.0\nvllm:orbitkv_connected{engine="1"} 0.0\n', False),
        ("sglang:orbitkv_connected 0.0\n", False),
    ],
    ids=["connected", "vllm", "sglang"],
)
def test_an_engine_with_a_host_that_has_no_manager_fails(doctor, metrics, is_connected, cached):
    code, text = doctor(*[stream()] * 3, stream(cached=cached), metrics=metrics)
    assert code == (0 if is_connected and cached else 1), text
    assert ("has a host without a manager" in text) != is_connected
    assert ("FAILED   no token hit" in text) == (cached == 0)


@pytest.mark.parametrize(
    ("mode", "connected", "more", "code", "messages"),
    [
        ("full", 1, "", 0, [": full, so", ": connected", "ok  "]),
        ("basic", 0, "", 1, [": basic, so", ": not connected", "has a host without a manager"]),
        ("off", 0, "", 1, ["FAILED   OrbitKV is off in"]),
        ("full", 1, 'vllm:orbitkv_unshared{reason="code"} 1\n', 1, ["shares no blocks, because"]),
        (
            "full",
            1,
            'vllm:orbitkv_declined_tokens_total{operation="save",reason="media"} 7\n',
            0,
            ["did not save 7 prompt tokens"],
        ),
    ],
)
def test_one_engine_reports_its_state(doctor, mode, connected, more, code, messages):
    metrics = f'vllm:orbitkv_mode{{mode="{mode}"}} 1\nvllm:orbitkv_connected {connected}\n{more}'
    result, text = doctor("{}", metrics=metrics, engines=1)
    assert result == code, text
    assert [each for each in messages if each not in text] == []
    report = json.loads(doctor("{}", metrics=metrics, engines=1, words=["--json"])[1])
    assert [*report["modes"].values(), report["connected"]] == [mode, bool(connected)]


def test_one_engine_without_our_metrics_fails(doctor):
    code, text = doctor("{}", engines=1)
    assert code == 1
    assert "has no metrics of OrbitKV" in text and "connected" not in text


@pytest.mark.parametrize("models", ["<html>", "[]", '{"data": []}', "[" * 5000], ids=range(4))
def test_another_kind_of_server(doctor, models):
    code, text = doctor(models=models)
    assert code == 1
    assert "is not a vLLM or SGLang server" in text


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("ftp://127.0.0.1", "needs a URL"),
        ("http://", "needs a URL"),
        ("127.0.0.1:port", "needs a URL"),
        ("http://[::1", "needs a URL"),
        ("http://user:secret@127.0.0.1:{port}", "takes no password"),
        ("http://127.0.0.1:{port}", "Connection refused"),
    ],
)
def test_a_bad_url(kv, capsys, url, message):
    assert cli.main(["doctor", *["--engine", url.format(port=kv.reserve_port())] * 2]) == 1
    text = capsys.readouterr().err
    assert message in text
    assert "secret" not in text


@pytest.mark.parametrize(
    "words", [["--engine=http://"] * 2, ["--engine=http://", "--prompt-tokens=1"]]
)
def test_a_usage_error(words):
    with pytest.raises(SystemExit, match="2"):
        cli.main(["doctor", "--engine=http://", *words])
