"""What HTTP clients and caches rely on: preconditions, cache headers, codings, TTLs, and puts that
must not do damage. Most tests run on a single node and through a node that forwards, over
HTTP/1.1 and HTTP/2."""

import base64
import email.utils
import gzip
import json
import subprocess
import time

import grpc
import pytest
from cli import Cli
from harness import error_of, http_get, pattern, raw_connection, stubs
from ring import Ring
from test_http_api import MIB, PROTOCOLS, RAW, Api

LONG_AGO = "Sun, 06 Nov 1994 08:49:37 GMT"


@pytest.fixture(scope="module")
def ring(tmp_path_factory):
    r = Ring(tmp_path_factory.mktemp("ring"), 2, workers=1)
    try:
        yield r.start()
        assert [n.stop() for n in r.nodes] == [0, 0]
    finally:
        r.close()


@pytest.fixture(
    params=[(way, version) for way in ("local", "forwarded") for version in PROTOCOLS], ids="-".join
)
def api(request, node, ring):
    """`api.key` is a key of this test's own; `api.owner` is the node that has it."""
    way, version = request.param
    entry, owner = (node, node) if way == "local" else ring.nodes
    a = Api(entry, entry.http_port, version)
    a.owner, a.name = owner, ring.key_of(ring.nodes[1], f"{request.node.originalname}-{version}")
    a.key = a.name.replace("/", "%2F")
    a.path = f"/v1/cache/{a.key}"
    return a


def ttl_of(api):
    """In whole hours, so that a slow machine makes no difference; None if it never expires."""
    with api.owner.client() as c:
        stat = (
            stubs()
            .ocache_pb2_grpc.ObjectsStub(c.channel)
            .Stat(stubs().ocache_pb2.StatRequest(key=api.name), timeout=30)
        )
    return (
        round((stat.expires_at_seconds - time.time()) / 3600) if stat.expires_at_seconds else None
    )


def test_a_json_document_does_not_replace_the_value(api):
    api.raw(api.key, b"kept")
    for verb, body in (
        ("PUT", {"name": "Ann"}),
        ("POST", {"name": "Ann"}),
        ("POST", {"data": None, "error": "x"}),
        ("POST", {"Data": "aGk=", "ttlSeconds": 5}),
        ("POST", {"ttl": 5}),
        ("PUT", {"a": {"data": "aGk="}}),
    ):
        answer = api(verb, api.path, data=json.dumps(body).encode())
        assert answer.status == 400 and RAW in answer.json()["message"], body
    assert api.get_raw(api.key).body == b"kept"
    for body, value in (
        ({"data": "aGk=", "name": "Ann"}, b"hi"),
        ({"data": "", "name": "Ann"}, b""),
        ({}, b""),
    ):
        assert api("POST", api.path, data=json.dumps(body).encode()).status == 200
        assert api.get_raw(api.key).body == value


@pytest.mark.parametrize("size", [2, 600_000])
def test_a_ttl_is_honoured_wherever_it_is(api, size):
    data = base64.b64encode(bytes(size)).decode()
    for query, headers, fields, hours, warned in (
        ("?ttl_seconds=3600", {}, {}, 1, False),
        ("", {"X-Ttl-Seconds": "7200"}, {}, 2, False),
        ("", {}, {}, None, False),
        ("?ttl=10800", {}, {}, 3, False),
        ("", {}, {"ttl": 14400}, 4, False),
        ("?ttlSeconds=3600", {}, {"ttlSeconds": 18000}, 5, True),
        ("", {}, {"ttlSeconds": -1}, None, True),
        ("", {}, {"expires": 60}, None, True),
    ):
        answer = api(
            "POST",
            api.path + query,
            data=json.dumps({"data": data, **fields}).encode(),
            headers=headers,
        )
        assert (answer.status, ttl_of(api), "warning" in answer.headers) == (200, hours, warned), (
            query,
            headers,
            fields,
        )
    assert api.raw(api.key, bytes(size), "?ttl=3600").status == 200 and ttl_of(api) == 1
    assert api.raw(api.key, bytes(size), "?ttl=2h").status == 200 and ttl_of(api) == 2


def test_what_is_not_understood_is_refused_or_reported(api):
    misspelled = ("?TTL=60", "?ttl-seconds=60", "?expires_in=60", "?cacheTtl=60")
    for query in ("?ttl=1x", "?ttl=-1h", *misspelled):
        assert api.raw(api.key, b"x", query).status == 400, query
    assert api.get_raw(api.key).status == 404
    assert (
        api.raw(api.key, b"x", "?throttle=1").headers["warning"]
        == '299 - "query parameter throttle is ignored"'
    )
    assert (
        "Content-Encoding"
        in api.raw(api.key, b"x", **{"Content-Encoding": "gzip"}).headers["warning"]
    )
    assert "no data" in api("POST", f"/v1/cache/{api.key}", data=b'{"key":"x"}').headers["warning"]
    assert "start" in api.get_raw(api.key + "?start=1").headers["warning"]
    assert (
        api.get_raw(api.key + '?a"b\\=1').headers["warning"]
        == '299 - "query parameter a?b? is ignored"'
    )


def test_the_command_line_warns_of_a_negative_ttl(node):
    done = Cli(f"127.0.0.1:{node.grpc_port}")("put", "negative", "v", "--ttl", "-1")
    assert done.returncode == 0 and "negative --ttl" in done.stderr


@pytest.mark.parametrize("size", [0, 100, 3 * MIB])
def test_preconditions(api, size):
    api.raw(api.key, b"old")
    old = api.get_raw(api.key).headers["etag"]
    value = pattern(size)
    api.raw(api.key, value)
    tag = api.get_raw(api.key).headers["etag"]
    tomorrow = email.utils.formatdate(time.time() + 86400, usegmt=True)
    for headers, status in (
        ({"If-Match": old}, 412),
        ({"If-Match": "W/" + tag}, 412),
        ({"If-Match": f"{old}, {tag}"}, 200),
        ({"If-Match": "*"}, 200),
        ({"If-Unmodified-Since": LONG_AGO}, 412),
        ({"If-Unmodified-Since": tomorrow}, 200),
        ({"If-Match": tag, "If-Unmodified-Since": LONG_AGO}, 200),
        ({"If-Match": old, "If-None-Match": tag, "Range": "bytes=50-"}, 412),
    ):
        raw, as_json = (
            api.get_raw(api.key, **headers),
            api("GET", api.path + "?start=1", headers=headers),
        )
        assert (raw.status, as_json.status, api("HEAD", api.path, headers=headers).status) == (
            status,
        ) * 3, headers
        if status == 200:
            assert raw.body == value and as_json.value() == value[1:]
        else:
            assert raw.json()["error"]["code"] == as_json.json()["error"]["code"] == 9
    api("DELETE", api.path)
    assert api.get_raw(api.key, If_Match=tag).status == 404  # RFC 9110, 13.2.1


def test_an_empty_line_of_a_list_header_is_skipped(api):
    """Passed on with a blank at its end, it would be a protocol error at the owner."""
    api.raw(api.key, b"hello")
    tag = api.get_raw(api.key).headers["etag"]
    assert (
        api(
            "GET",
            api.path,
            "-H",
            f"If-None-Match: {tag}",
            "-H",
            "If-None-Match;",
            headers={"Accept": RAW},
        ).status
        == 304
    )


def test_caches_must_ask_again(api):
    api.raw(api.key, b"hello")
    tag = api.get_raw(api.key).headers["etag"]
    for answer in (
        api("GET", api.path),
        api("HEAD", api.path),
        api.get_raw(api.key),
        api.get_raw(api.key, Range="bytes=1-2"),
        api.get_raw(api.key, If_None_Match=tag),
        api.get_raw("absent"),
        api("GET", "/v1/cache/absent"),
    ):
        assert (answer.headers["cache-control"], answer.headers["vary"]) == ("no-cache", "accept")
    for path in ("/v1/cache?limit=1", "/v1/cache-entries?limit=1", "/v1/topology"):
        assert api("GET", path).headers["cache-control"] == "no-cache"
    for path in ("/health", "/ready", "/metrics", "/nothing"):
        assert api("GET", path).headers["cache-control"] == "no-store"


@pytest.mark.parametrize(
    "coding,status",
    [
        ("gzip, chunked", 501),
        ("gzip\r\nTransfer-Encoding: chunked", 501),
        ("gzip", 400),
        ("chunked, gzip", 400),
        ("chunked, chunked", 400),
        ("Chunked", 200),
        ("identity, chunked", 200),
    ],
)
@pytest.mark.parametrize("verb", ["PUT", "DELETE"])
def test_transfer_codings(node, client, verb, coding, status):
    client.put("coded", b"before")
    body = gzip.compress(b"hello")
    with raw_connection(node.http_port) as s:
        s.sendall(
            f"{verb} /v1/cache/coded HTTP/1.1\r\nHost: localhost\r\n".encode()
            + f"Transfer-Encoding: {coding}\r\n\r\n{len(body):x}\r\n".encode()
            + body
            + b"\r\n0\r\n\r\n"
        )
        assert int(s.makefile("rb").readline().split()[1]) == status
    assert client.find("coded") == (b"before" if status != 200 else body if verb == "PUT" else None)


def test_last_modified_is_not_after_date(new_node):
    """After a crash, versions may go on ahead of the clock."""
    n = new_node()
    for _ in range(3):
        api = Api(n, n.http_port, "1.1")
        api.raw("k", b"v")
        headers = api.get_raw("k").headers
        assert email.utils.parsedate(headers["last-modified"]) <= email.utils.parsedate(
            headers["date"]
        )
        n.kill()
        n.start()


def test_a_value_of_known_length_that_cannot_fit_evicts_nothing(new_node, tmp_path):
    n = new_node("-max-disk-usage", "32MiB")
    keys = [f"k{i:03}" for i in range(100)]
    with open(tmp_path / "large", "w+b") as large, n.client() as c:
        for k in keys:
            c.put(k, bytes(100_000))
        large.truncate(40 * MIB)
        done = subprocess.run(
            Cli(f"127.0.0.1:{n.grpc_port}").command("put", "x"),
            stdin=large,
            capture_output=True,
            timeout=120,
        )
        assert done.returncode == 1 and b"ResourceExhausted" in done.stderr
        assert c.list_all() == keys
        assert Api(n, n.http_port, "1.1").put("x", bytes(40 * MIB)).status == 413
        assert c.list_all() == keys


def test_max_value_size(new_node):
    n = new_node("-max-disk-usage", "32MiB", "-max-value-size", "1MiB")
    refusal = (
        grpc.StatusCode.RESOURCE_EXHAUSTED,
        "the value is larger than -max-value-size (1048576 bytes)",
    )
    with n.client() as c:
        c.put("k", bytes(MIB))
        c.put_stream("k", [b"a" * (MIB // 2)] * 2)
        assert error_of(lambda: c.put("k", bytes(MIB + 1))) == refusal
        assert error_of(lambda: c.put_stream("k", [bytes(MIB // 2)] * 2 + [b"x"])) == refusal
        assert error_of(lambda: c.put_stream("k", [bytes(1000)] * 40_000)) == refusal
        assert refusal[1] in Cli(f"127.0.0.1:{n.grpc_port}").fails(
            "put", "k", stdin=bytes(40 * MIB)
        )
        api = Api(n, n.http_port, "1.1")
        assert api.raw("k", bytes(MIB + 1)).status == api.put("k", bytes(MIB + 1)).status == 413
        assert c.get("k") == b"a" * MIB
        assert api.put("k", bytes(MIB)).status == 200
    assert http_get(n.url("/ready"))[0] == 200
