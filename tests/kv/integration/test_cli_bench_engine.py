"""The verdicts of `orbitkv bench --engine` on servers that misbehave.

engine/test_one_command.py has the tests with real ones.
"""

import http.server
import json
import threading

import pytest

from orbitkv import cli

CAPACITY = 4096


class Server(http.server.HTTPServer):
    """It answers as SGLang does. A prompt stays in its own cache for `capacity` more tokens."""

    capacity, loads, error, heeds_salt = CAPACITY, True, 0.0, True
    backend, backend_class, is_slow = "dynamic", "OrbitKVStorage", False

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.paths, self.seen, self.tokens = set(), {}, 0

    def complete(self, fields):
        prompt, salt = fields["prompt"], self.heeds_salt and fields.get("cache_salt")
        key, own, loaded = (salt or None, *prompt[:16]), 0, 0
        if key in self.seen and self.tokens - self.seen[key] <= self.capacity:
            own = len(prompt) - 32
        elif key in self.seen and self.loads and ("rid" in fields or not self.is_slow):
            loaded = len(prompt) - 32
        self.seen[key] = self.tokens = self.tokens + len(prompt)
        logprobs = {"tokens": ["a"], "top_logprobs": [{"a": -1 - (self.error if loaded else 0)}]}
        details = {"cached_tokens_details": {"device": own, "host": 0, "storage": loaded}}
        details["cached_tokens_details"]["storage_backend"] = self.backend_class
        return "data: " + json.dumps({"choices": [{"logprobs": logprobs}], "sglext": details})


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        model = {"id": "model", "owned_by": "sglang", "max_model_len": 4096}
        info = {"hicache_storage_backend": self.server.backend}
        self.reply(json.dumps({"data": [model], "max_total_num_tokens": CAPACITY, **info}))

    def do_POST(self):
        fields = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.reply(self.server.complete(fields))

    def reply(self, text):
        self.server.paths.add(self.path)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *args):
        pass


@pytest.mark.parametrize(
    ("faults", "code", "sentence"),
    [
        ({"error": 0.06}, 0, "the first token comes for a conversation after"),
        ({"error": 0.5}, 1, "differ by more than rounding explains"),
        ({"is_slow": True}, 0, "slower than a prefill"),
        ({"backend": "mooncake"}, 1, "does not show a working OrbitKV adapter"),
        ({"backend_class": "OtherStorage"}, 1, "because it served nothing"),
        ({"loads": False}, 1, "because it served nothing"),
        ({"capacity": 10 * CAPACITY}, 1, "raise --cache-tokens"),
        ({"heeds_salt": False}, 1, "remove cache_salt"),
    ],
)
def test_the_last_sentence_tells_what_happened(capsys, faults, code, sentence):
    with Server() as server:
        vars(server).update(faults)
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        try:
            words = ["bench", f"--engine=127.0.0.1:{server.server_port}", "--prompts=1"]
            assert cli.main(words) == code
        finally:
            server.shutdown()
            thread.join()
    out, progress = capsys.readouterr()
    assert sentence in (out or progress).splitlines()[-1]
    assert ("2 of 2 returning prompts" in progress) == bool(out)
    assert server.paths == {"/v1/models", "/server_info", "/metrics", "/v1/completions"}
