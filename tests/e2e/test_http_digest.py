"""A body that does not match the digest that its request gives is not stored."""

import base64
import hashlib
import json

import pytest
from harness import pattern
from test_http_api import PROTOCOLS, unary_error
from test_http_objects import Objects

FORMS = [
    ("Content-Digest", "sha256", "sha-256=:{}:"),
    ("Content-Digest", "sha512", "unixsum=:AAAA:, sha-512=:{}:;note=1"),
    ("Repr-Digest", "sha256", "sha-256=:{}:"),
    ("Digest", "sha1", "SHA={}"),
    ("Content-MD5", "md5", "{}"),
]


def b64(data):
    return base64.b64encode(data).decode()


@pytest.fixture(params=PROTOCOLS)
def api(request, node):
    return Objects(node, node.http_port, request.param)


@pytest.mark.parametrize("size", [0, 100, 700_000])
def test_only_a_matching_body_is_stored(api, size):
    value = pattern(size)
    puts = [
        ("PUT", "/v1/objects/k", value, {}),
        ("PUT", "/v1/objects/k", value, {"If-None-Match": '"0000000000000001"'}),
        ("POST", "/v1/cache/k", json.dumps({"data": b64(value)}).encode(), {}),
        (
            "POST",
            "/v1/batch/put",
            b'{"objects":[{"key":"k","value":"%b"}]}' % b64(value).encode(),
            {},
        ),
    ]
    for (name, algorithm, form), (verb, path, body, more) in zip(FORMS, puts * 2, strict=False):
        api.ask("PUT", "k", b"before")
        for hashed, stored in ((body + b"x", b"before"), (body, value)):
            digest = form.format(b64(hashlib.new(algorithm, hashed).digest()))
            answer = api(verb, path, data=body, headers={name: digest, **more})
            assert api.value("k") == stored, (name, path)
            assert answer.status < 300 or "does not match" in unary_error(answer, 400, 3)


def test_a_digest_that_cannot_be_checked_is_reported(api):
    in_hex = f"sha-256=:{hashlib.sha256(b'v').hexdigest()}:"
    assert "in base64" in unary_error(api.ask("PUT", "hex", b"v", Content_Digest=in_hex), 400, 3)
    assert api.value("hex") is None
    answer = api.ask("PUT", "other", b"v", Content_Digest="crc32c=:AAAAAA==:")
    assert answer.status == 204 and "not checked" in answer.headers["warning"]
