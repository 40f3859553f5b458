"""The HTTP API under /v1, on both ports, over both versions of the protocol: every shape that clients of the
gateway know, and the raw bytes that are ours."""

import base64
import http.client
import json
import os
import re
import socket
import subprocess
import time
import urllib.parse
import zlib

import grpc
import pytest

from harness import CHUNK, http_get, pattern, raw_connection, run, wait_for

MIB = 1 << 20
RAW = "application/octet-stream"
DONE = {"success": True, "error": ""}
PORTS = ("grpc", "http")
LONG = os.environ.get("OC_LONG") == "1"
PROTOCOLS = {"1.1": "--http1.1", "2": "--http2-prior-knowledge"}


class Answer:
    def __init__(self, status, headers, body):
        self.status, self.headers, self.body = status, headers, body

    def json(self):
        assert self.headers["content-type"] == "application/json"
        return json.loads(self.body)

    def value(self):
        """What the lines of a get say, and how many there are."""
        lines = self.body.split(b"\n")
        assert lines.pop() == b""
        parts = [json.loads(line) for line in lines]
        assert all(list(p) == ["result"] and list(p["result"]) == ["data"] for p in parts)
        return b"".join(base64.b64decode(p["result"]["data"], validate=True) for p in parts)


class Api:
    """curl over one port and one protocol."""

    def __init__(self, node, port, version):
        self.node, self.port, self.version = node, port, version

    def __call__(self, method, path, *args, data=None, headers=None, form=False):
        command = ["curl", "-sS", "-m", "60", "-X", method, PROTOCOLS[self.version], "--path-as-is",
                   self.node.url(path, self.port), *args]
        command += ["-I"] if method == "HEAD" else ["-i"]
        headers = dict(headers or {})
        if data is not None:
            command += ["--data-binary", "@-"]
            if not form:
                headers.setdefault("Content-Type", "application/json")
        for name, value in headers.items():
            command += ["-H", f"{name}: {value}" if value else f"{name};"]
        done = subprocess.run(command, input=data, capture_output=True, timeout=90)
        assert done.returncode == 0, done.stderr
        rest = done.stdout
        while True:
            head, _, rest = rest.partition(b"\r\n\r\n")
            lines = head.decode().split("\r\n")
            assert lines[0].startswith(f"HTTP/{self.version} ")
            status = int(lines[0].split()[1])
            if status >= 200:
                break
        fields = {}
        for line in lines[1:]:
            name, _, value = line.partition(":")
            fields[name.lower()] = value.strip()
        return Answer(status, fields, rest)

    def put(self, key, value, **members):
        body = {"data": base64.b64encode(value).decode(), **members}
        return self("POST", f"/v1/cache/{key}", data=json.dumps(body).encode())

    def raw(self, key, value, path="", **headers):
        return self("PUT", f"/v1/cache/{key}{path}", data=value, headers={"Content-Type": RAW, **headers})

    def get_raw(self, key, **headers):
        headers = {name.replace("_", "-"): v for name, v in headers.items()}
        return self("GET", f"/v1/cache/{key}", headers={"Accept": RAW, **headers})


@pytest.fixture(params=[(port, version) for port in (PORTS if LONG else ["either"]) for version in PROTOCOLS],
                ids=lambda p: f"{p[0]}-{p[1]}")
def api(request, node):
    """Both ports are one server. In the short checks a test has each with one version; its name chooses which."""
    port, version = request.param
    if port == "either":
        port = PORTS[(zlib.crc32(request.node.originalname.encode()) + list(PROTOCOLS).index(version)) % 2]
    return Api(node, node.grpc_port if port == "grpc" else node.http_port, version)


@pytest.fixture
def name(request):
    """A key of this test's own that is the same in a path."""
    return re.sub(r"[^a-zA-Z0-9]", "-", request.node.name)


def unary_error(answer, status, code):
    assert answer.status == status
    body = answer.json()
    assert list(body) == ["code", "message", "details"] and body["code"] == code and body["details"] == []
    return body["message"]


def stream_error(answer, status, code):
    assert answer.status == status and answer.body.endswith(b"}\n")
    body = answer.json()
    assert list(body) == ["error"]
    error = body["error"]
    assert list(error) == ["code", "message", "details"] and error["code"] == code and error["details"] == []
    return error["message"]


# ---- JSON ----

@pytest.mark.parametrize("size", [1, 2, 3, 100, CHUNK - 1, CHUNK, CHUNK + 1, 3 * MIB + 5])
def test_F1_round_trip(api, name, size):
    value = pattern(size, size)
    done = api.put(name, value)
    assert done.status == 200 and done.json() == DONE
    assert int(done.headers["content-length"]) == len(done.body)
    assert done.headers["grpc-metadata-content-type"] == "application/grpc"
    got = api("GET", f"/v1/cache/{name}")
    assert got.status == 200 and got.headers["content-type"] == "application/json"
    assert "content-length" not in got.headers
    assert got.headers["grpc-metadata-content-type"] == "application/grpc"
    assert got.value() == value
    with api.node.client() as c:
        assert c.get(name) == value
    assert api("DELETE", f"/v1/cache/{name}").json() == DONE
    assert api("DELETE", f"/v1/cache/{name}").json() == DONE  # F9: as good when it is not there
    assert stream_error(api("GET", f"/v1/cache/{name}"), 404, 5) == "key not found"


@pytest.mark.parametrize("body", [b"", b" \n\t ", b"{}", b'{"data":""}', b'{"data":null,"ttlSeconds":null}'])
def test_F2_empty_value(api, name, body):
    assert api("POST", f"/v1/cache/{name}", data=body).json() == DONE
    got = api("GET", f"/v1/cache/{name}")
    assert (got.status, got.body) == (200, b"")
    got = api.get_raw(name)
    assert (got.status, got.body, got.headers["content-length"]) == (200, b"", "0")
    assert stream_error(api("GET", f"/v1/cache/{name}-not"), 404, 5)


def test_range_parameters_F8(api, name):
    value = pattern(CHUNK + 100)
    assert api.raw(name, value).status == 200
    n = len(value)
    for query, expected in (("start=5", value[5:]), ("start=5&end=9", value[5:10]), ("end=9", value[:10]),
                            ("start=-3&end=-1", value), (f"start={n}", b""), ("start=9&end=5", b""),
                            ("end=9223372036854775807", value), ("start=0x10&end=17", value[16:18]),
                            ("other=1&start=1&end=1", value[1:2]), ("start=%31&end=1", value[1:2])):
        got = api("GET", f"/v1/cache/{name}?{query}")
        assert got.status == 200 and got.value() == expected, query
    for query in ("start=a", "start=", "start=1&start=1", "end=9223372036854775808", "start=1.5", "start=%zz",
                  "start=1;end=2"):
        assert unary_error(api("GET", f"/v1/cache/{name}?{query}"), 400, 3), query


@pytest.mark.parametrize("text,ttl", [('"ttlSeconds":60', 60), ('"ttl_seconds":60', 60), ('"ttlSeconds":"60"', 60),
                                      ('"ttl_seconds":"60"', 60), ('"ttlSeconds":6e1', 60), ('"ttlSeconds":60.0', 60),
                                      ('"ttlSeconds":-5', 0), ('"ttlSeconds":0', 0), ('"ttlSeconds":null', 0)])
@pytest.mark.parametrize("first", ["ttl", "data"])
def test_T_time_to_live_spellings(api, name, text, ttl, first):
    parts = [text, '"data":"aGVsbG8="']
    body = "{" + ",".join(parts if first == "ttl" else parts[::-1]) + "}"
    assert api("POST", f"/v1/cache/{name}", data=body.encode()).json() == DONE
    assert api("GET", f"/v1/cache/{name}").value() == b"hello"


GOOD_BODIES = {
    "unknown members": b'{"x":[1,{"y":[{},[]]},"z",true,false,null,-0.5e-3],"data":"aGVsbG8=","":{}}',
    "the key in the body": b'{"key":"somebody-else","data":"aGVsbG8="}',
    "no padding": b'{"data":"aGVsbG8"}', "escapes": b'{"d\\u0061ta":"\\u0061GVsbG8="}',
    "only the first value": b'{"data":"aGVsbG8="} {"data":"!!"} what',
    "blanks": b' {\r\n "data" \t:\n "aGVsbG8=" } ',
    "unknown member twice": b'{"a":1,"a":2,"data":"aGVsbG8="}',
    "unicode": '{"ü":"\\ud83d\\ude00 ü😀","data":"aGVsbG8="}'.encode(),
}


@pytest.mark.parametrize("kind", GOOD_BODIES)
def test_json_that_is_good(api, name, kind):
    assert api("POST", f"/v1/cache/{name}", data=GOOD_BODIES[kind]).json() == DONE
    assert api("GET", f"/v1/cache/{name}").value() == b"hello"


@pytest.mark.parametrize("alphabet", ["+/", "-_"])
@pytest.mark.parametrize("padded", [True, False])
def test_base64_alphabets(api, name, alphabet, padded):
    value = bytes(range(256)) + b"\xfb\xff\xfe" * 10 + b"x"
    text = base64.b64encode(value, alphabet.encode()).decode()
    text = text if padded else text.rstrip("=")
    body = json.dumps({"data": text}).replace("/", "\\/").encode()  # as some writers have it
    assert api("POST", f"/v1/cache/{name}", data=body).json() == DONE
    assert api("GET", f"/v1/cache/{name}").value() == value


BAD_BODIES = {
    "no JSON": b"hello", "an array": b"[]", "a string": b'"x"', "null": b"null", "a number": b"1",
    "cut": b'{"data":"aGVs', "cut behind": b'{"data":"aGVs"', "cut literal": b'{"x":tru', "no colon": b'{"data" "x"}',
    "a comma too much": b'{"data":"",}', "a comma in front": b'{,"data":""}', "no comma": b'{"a":1 "b":2}',
    "single quotes": b"{'data':''}", "a bad literal": b'{"x":nul}', "a bad number": b'{"x":01}',
    "a bad number too": b'{"x":1.}', "plus": b'{"x":+1}', "hex": b'{"x":0x1}', "a wrong end": b'{"x":[1}',
    "data twice": b'{"data":"","data":""}', "ttl twice": b'{"ttlSeconds":1,"ttl_seconds":1}',
    "key twice": b'{"key":"a","key":"a"}',
    "data is a number": b'{"data":1}', "data is an object": b'{"data":{}}', "key is a number": b'{"key":1}',
    "ttl is true": b'{"ttlSeconds":true}', "ttl is an object": b'{"ttlSeconds":{}}', "ttl is no number": b'{"ttlSeconds":"x"}',
    "ttl is empty": b'{"ttlSeconds":""}', "ttl has blanks": b'{"ttlSeconds":" 1"}', "ttl has a fraction": b'{"ttlSeconds":1.5}',
    "ttl is too large": b'{"ttlSeconds":9223372036854775808}', "ttl is far too large": b'{"ttlSeconds":1e400}',
    "ttl is too small": b'{"ttlSeconds":"-9223372036854775809"}',
    "bad base64": b'{"data":"a!=="}', "base64 of one": b'{"data":"aGVsb"}', "base64 with blanks": b'{"data":"aG Vs"}',
    "pads too soon": b'{"data":"aG==Vs=="}', "pads too many": b'{"data":"aGV==="}', "both alphabets": b'{"data":"+/-_"}',
    "a control character": b'{"x":"a\nb"}', "a bad escape": b'{"x":"\\q"}', "half a pair": b'{"x":"\\ud800"}',
    "the wrong half": b'{"x":"\\udc00"}', "bad UTF-8": b'{"x":"\xff"}', "overlong UTF-8": b'{"x":"\xc0\xaf"}',
    "a surrogate in UTF-8": b'{"x":"\xed\xa0\x80"}', "cut UTF-8": b'{"x":"\xe2\x82"}', "bad UTF-8 in a name": b'{"\xff":1}',
    "too deep": b'{"x":' + b"[" * 10000 + b"]" * 10000 + b"}",
}


@pytest.mark.parametrize("kind", BAD_BODIES)
def test_json_that_is_bad(api, name, kind):
    assert api.put(name, b"before").status == 200
    assert unary_error(api("POST", f"/v1/cache/{name}", data=BAD_BODIES[kind]), 400, 3)
    assert api("GET", f"/v1/cache/{name}").value() == b"before"  # F7


def test_json_as_deep_as_may_be(api, name):
    body = b'{"x":' + b"[" * 9999 + b"]" * 9999 + b',"data":"aGVsbG8="}'
    assert api("POST", f"/v1/cache/{name}", data=body).json() == DONE
    assert api("GET", f"/v1/cache/{name}").value() == b"hello"


@pytest.mark.parametrize("kind", ["application/x-www-form-urlencoded", "text/plain", "application/json; charset=utf-8", ""])
def test_content_type_of_a_post_is_irrelevant(api, name, kind):
    body = b'{"data":"aGVsbG8="}'
    assert api("POST", f"/v1/cache/{name}", data=body, headers={"Content-Type": kind}).json() == DONE
    assert api("GET", f"/v1/cache/{name}").value() == b"hello"
    # curl -d says it is a form
    assert api("POST", f"/v1/cache/{name}", data=body, form=True).json() == DONE


@pytest.mark.parametrize("method,path,expected", [
    ("PATCH", "/v1/cache/k", 501), ("OPTIONS", "/v1/cache/k", 501), ("POST", "/v1/cache", 501),
    ("DELETE", "/v1/cache", 501), ("POST", "/v1/cache-entries", 501), ("PUT", "/v1/topology", 501),
    ("GET", "/v1/cache/a/b", 404), ("POST", "/v1/cache/a/b", 404), ("GET", "/v1/cachex", 404), ("GET", "/v2/cache/k", 404),
    ("GET", "/v1/topology/", 404), ("GET", "//v1/cache/k", 404)])
def test_wrong_methods_and_paths(api, method, path, expected):
    got = api(method, path)
    if expected == 501:
        assert unary_error(got, 501, 12) == "Method Not Allowed"
    else:
        assert unary_error(got, 404, 5) == "Not Found"


@pytest.mark.parametrize("path, expected", [("/nowhere", 404), ("/v1/cachex/k", 404), ("/v1/cache/a/b", 404), ("/v1/topology", 501),
                                            ("/health", 413)])
def test_large_bodies_where_none_belongs(api, path, expected):
    """That nothing is there, or takes one, is said before its size."""
    assert api("PUT", path, data=bytes(3 * MIB)).status == expected


def test_head_of_a_list(api):
    got = api("HEAD", "/v1/cache")
    assert (got.status, got.body) == (501, b"")


@pytest.mark.parametrize("key", ["a b", "ü", "x:y|z", "a+b", "plus%2B", "sl/ash", "//", "..", "100%", "q?a#b", "zero\0byte",
                                 "!meta", "\"quote\\", "tab\tline\n", "😀"])
def test_F3_odd_keys(api, name, key):
    full = f"{name}:{key}"
    path = "/v1/cache/" + urllib.parse.quote(full, safe="")
    assert api("POST", path, data=b'{"data":"aGVsbG8="}').json() == DONE
    assert api("GET", path).value() == b"hello"
    with api.node.client() as c:
        assert c.get(full) == b"hello"
    page = api("GET", "/v1/cache?prefix=" + urllib.parse.quote_plus(full)).json()
    assert page == {"keys": [full], "continuationToken": "", "hasMore": False}
    page = api("GET", "/v1/cache-entries?prefix=" + urllib.parse.quote(full, safe="")).json()
    assert page["entries"] == [{"key": full, "value": "aGVsbG8=", "valueLength": "5", "valueOmitted": False}]
    assert api("DELETE", path).json() == DONE


def test_F4_keys_that_are_none(api):
    assert unary_error(api("POST", "/v1/cache/", data=b"{}"), 400, 3) == "missing key"
    assert unary_error(api("DELETE", "/v1/cache/"), 400, 3) == "missing key"
    assert stream_error(api("GET", "/v1/cache/"), 404, 5) == "key not found"
    assert "UTF-8" in unary_error(api("GET", "/v1/cache/%ff"), 400, 3)
    assert "UTF-8" in unary_error(api("POST", "/v1/cache/%ed%a0%80", data=b"{}"), 400, 3)
    assert unary_error(api("GET", "/v1/cache/%4"), 400, 3)
    assert unary_error(api("GET", "/v1/cache?prefix=%ff"), 400, 3)


def test_F10_list(api, name):
    keys = [f"{name}/{i:03}" for i in range(25)]
    with api.node.client() as c:
        for k in keys:
            c.put(k, k.encode())
    prefix = urllib.parse.quote(f"{name}/", safe="")
    assert api("GET", f"/v1/cache?prefix={prefix}").json() == {
        "keys": keys, "continuationToken": "", "hasMore": False}
    seen, token = [], ""
    while True:
        token_name = "continuation_token" if len(seen) % 20 == 0 else "continuationToken"
        page = api("GET", f"/v1/cache?prefix={prefix}&limit=10&{token_name}={urllib.parse.quote(token, safe='')}").json()
        seen += page["keys"]
        if not page["hasMore"]:
            break
        token = page["continuationToken"]
        assert token == page["keys"][-1]
    assert seen == keys
    for start in ("start_key", "startKey"):
        page = api("GET", f"/v1/cache?prefix={prefix}&{start}={prefix}023").json()
        assert page["keys"] == keys[24:]
    page = api("GET", f"/v1/cache?prefix={prefix}none").json()
    assert page == {"keys": [], "continuationToken": "", "hasMore": False}
    page = api("GET", f"/v1/cache-entries?prefix={prefix}none").json()
    assert page == {"entries": [], "continuationToken": "", "hasMore": False}
    for query in ("limit=x", "limit=", "limit=2147483648", "limit=1&limit=1", "prefix=a&prefix=a",
                  "start_key=a&startKey=a", "limit=-9999999999"):
        assert unary_error(api("GET", f"/v1/cache?{query}"), 400, 3), query
    assert api("GET", f"/v1/cache?prefix={prefix}&limit=-1&what=ever&").json()["keys"] == keys


def test_F11_entries(api, name):
    sizes = [0, 1, 2, 3, 1000, CHUNK, CHUNK + 1, MIB - 2, MIB - 1, MIB, MIB + 1]
    with api.node.client() as c:
        for i, size in enumerate(sizes):
            c.put_stream(f"{name}/{i:02}", [pattern(size, i)])
    got = api("GET", f"/v1/cache-entries?prefix={name}/")
    assert int(got.headers["content-length"]) == len(got.body)
    assert len(got.body) > 4 * MIB  # what the gateway's own client cannot take
    page = got.json()
    assert not page["hasMore"]
    for i, (entry, size) in enumerate(zip(page["entries"], sizes, strict=True)):
        assert list(entry) == ["key", "value", "valueLength", "valueOmitted"]
        assert entry["key"] == f"{name}/{i:02}" and entry["valueLength"] == str(size)
        assert entry["valueOmitted"] == (size > MIB)
        assert base64.b64decode(entry["value"], validate=True) == (b"" if size > MIB else pattern(size, i))


def test_F11_page_ends_early(api, name):
    with api.node.client() as c:
        for i in range(20):
            c.put(f"{name}/{i:02}", pattern(MIB, i))
    seen, token, pages = [], "", 0
    while True:
        page = api("GET", f"/v1/cache-entries?prefix={name}/&continuation_token={urllib.parse.quote(token, safe='')}").json()
        pages += 1
        seen += [(e["key"], len(base64.b64decode(e["value"]))) for e in page["entries"]]
        if not page["hasMore"]:
            break
        token = page["continuationToken"]
    assert seen == [(f"{name}/{i:02}", MIB) for i in range(20)] and pages > 2


def test_F12_topology(api):
    got = api("GET", "/v1/topology")
    assert got.status == 200 and got.json() == {"topology": None, "error": "cluster mode not enabled"}


def test_deadlines(api, name):
    assert api.put(name, b"x").status == 200
    assert api("GET", f"/v1/cache/{name}", headers={"Grpc-Timeout": "10S", "Grpc-Metadata-X": "y", "TE": "trailers"}).value() == b"x"
    assert unary_error(api("GET", "/v1/cache", headers={"Grpc-Timeout": "soon"}), 400, 3) == "invalid grpc-timeout"


def test_deadline_while_the_body_is_awaited(node):
    c = raw_connection(node.http_port)
    c.sendall(b"POST /v1/cache/late HTTP/1.1\r\nHost: localhost\r\nGrpc-Timeout: 200m\r\nContent-Length: 100\r\n\r\n{")
    answer = c.recv(4096)
    assert answer.startswith(b"HTTP/1.1 504 ") and b'"code":4' in answer
    c.close()


def test_calls_are_counted_as_grpc_calls_are(api, name):
    def calls():
        m = api.node.metrics()
        return [m[f'ocache_rpc_requests_total{{method="{method}",status="{status}"}}'] for method, status in (
            ("PutObject", "success"), ("Get", "success"), ("Get", "not_found"), ("Put", "success"),
            ("PutObject", "invalid"), ("List", "success"))]
    before = calls()
    assert api.put(name, b"x").status == 200
    assert api("GET", f"/v1/cache/{name}").status == 200
    assert api.get_raw(f"{name}-not").status == 404
    assert api.raw(name, b"x").status == 200
    assert api("POST", f"/v1/cache/{name}", data=b"{").status == 400
    assert api("GET", "/v1/cache?limit=1").status == 200
    wait_for(lambda: calls() == [n + 1 for n in before], 60, "one more of each")


# ---- raw bytes ----

@pytest.mark.parametrize("size", [0, 1, 4096, CHUNK, CHUNK + 1, 10 * MIB + 3])
def test_F1_raw_round_trip(api, name, size):
    value = pattern(size, 7)
    assert api.raw(name, value).json() == DONE
    got = api.get_raw(name)
    assert got.status == 200 and got.body == value
    assert got.headers["content-length"] == str(size) and got.headers["content-type"] == RAW
    assert got.headers["accept-ranges"] == "bytes" and re.fullmatch(r'"[0-9a-f]{16}"', got.headers["etag"])
    assert abs(time.time() - time.mktime(time.strptime(got.headers["last-modified"], "%a, %d %b %Y %H:%M:%S %Z"))
               + time.timezone) < 90
    assert "grpc-metadata-content-type" not in got.headers
    head = api("HEAD", f"/v1/cache/{name}")
    assert head.status == 200 and head.body == b""
    for field in ("etag", "content-length", "last-modified", "content-type"):
        assert head.headers[field] == got.headers[field]
    assert api("GET", f"/v1/cache/{name}").value() == value


def test_types_that_are_raw(api, name):
    for method, kind in (("PUT", RAW), ("PUT", "text/plain"), ("PUT", ""), ("PUT", "application/jsonx"), ("POST", RAW),
                         ("POST", "APPLICATION/octet-stream ; x=y")):
        value = f'{{"data":"{method}{kind}"}}'.encode()
        assert api(method, f"/v1/cache/{name}", data=value, headers={"Content-Type": kind}).json() == DONE
        assert api.get_raw(name).body == value, (method, kind)
    assert api("PUT", f"/v1/cache/{name}", data=b'{"data":"aGVsbG8="}').json() == DONE
    assert api.get_raw(name).body == b"hello"


def test_accept(api, name):
    assert api.raw(name, b"hello").status == 200
    for accept, raw in ((RAW, True), ("*/*", False), ("", False), ("text/html, application/octet-stream;q=0.5", True),
                        ("application/octet-stream;q=0", False), ("application/json, application/octet-stream", False),
                        ("application/*", False), ("APPLICATION/OCTET-STREAM", True)):
        got = api("GET", f"/v1/cache/{name}", headers={"Accept": accept})
        assert (got.body == b"hello") == raw, accept
        assert raw or got.value() == b"hello"


@pytest.mark.parametrize("size", [10, CHUNK + 1000, 3 * MIB])
def test_F8_ranges(api, name, size):
    value = pattern(size, 3)
    assert api.raw(name, value).status == 200
    for field, first, last in (("bytes=0-0", 0, 0), ("bytes=3-5", 3, 5), ("bytes=4-", 4, size - 1),
                               ("bytes=-4", size - 4, size - 1), (f"bytes=-{size + 5}", 0, size - 1),
                               (f"bytes=1-{size + 5}", 1, size - 1), (f"bytes={size - 1}-", size - 1, size - 1)):
        got = api.get_raw(name, Range=field)
        assert got.status == 206 and got.body == value[first:last + 1], field
        assert got.headers["content-range"] == f"bytes {first}-{last}/{size}"
        assert got.headers["content-length"] == str(last - first + 1)
    for field in (f"bytes={size}-", "bytes=-0", f"bytes={size + 1}-{size + 5}"):
        got = api.get_raw(name, Range=field)
        assert (got.status, got.body, got.headers["content-range"]) == (416, b"", f"bytes */{size}"), field
    for field in ("bytes=0-1,3-4", "bytes=5-3", "lines=1-2", "bytes=x"):
        got = api.get_raw(name, Range=field)
        assert got.status == 200 and got.body == value, field
    got = api("HEAD", f"/v1/cache/{name}", headers={"Range": "bytes=0-1"})
    assert got.status == 200 and got.headers["content-length"] == str(size)


def test_conditions(api, name):
    assert api.raw(name, b"one").status == 200
    tag = api.get_raw(name).headers["etag"]
    for field in (tag, "W/" + tag, f'"x", {tag}', "*"):
        got = api.get_raw(name, If_None_Match=field)
        assert (got.status, got.body, got.headers["etag"]) == (304, b"", tag), field
        assert api("HEAD", f"/v1/cache/{name}", headers={"If-None-Match": field}).status == 304
    assert api.get_raw(name, Range="bytes=1-1", If_Range=tag).body == b"n"
    assert api.raw(name, b"two").status == 200
    got = api.get_raw(name, If_None_Match=tag)
    assert got.status == 200 and got.body == b"two" and got.headers["etag"] != tag
    got = api.get_raw(name, Range="bytes=1-1", If_Range=tag)
    assert got.status == 200 and got.body == b"two"
    # a tag names one writing: the same bytes again are another
    again = api.get_raw(name).headers["etag"]
    assert api.raw(name, b"two").status == 200 and api.get_raw(name).headers["etag"] != again


def lines(name, *values):
    """Arguments that send the field once for each value."""
    return [arg for v in values for arg in ("-H", f"{name}: {v}" if v else f"{name};")]


def test_lists_in_several_lines_are_one_list(api, name):
    """RFC 9110, 5.3."""
    assert api.raw(name, b"hello").status == 200
    path, raw = f"/v1/cache/{name}", lines("Accept", RAW)
    tag = api.get_raw(name).headers["etag"]
    others = [f'"{i:016x}"' for i in range(1, 4)]
    for tags in ([others[0], tag], [others[0], f"{others[1]}, W/{tag}", others[2]], ["", tag], [*others, tag]):
        assert api("GET", path, *raw, *lines("If-None-Match", *tags)).status == 304, tags
        assert api("HEAD", path, *lines("If-None-Match", *tags)).status == 304, tags
    assert api("GET", path, *raw, *lines("If-None-Match", *others)).body == b"hello"
    # The first sixteen lines count; a tag that is not seen costs the value once more.
    assert api("GET", path, *raw, *lines("If-None-Match", *["x"] * 15, tag)).status == 304
    assert api("GET", path, *raw, *lines("If-None-Match", *["x"] * 16, tag)).status == 200
    for accepts, wanted in ((["text/html", RAW], True), ([RAW, "application/json"], False),
                            (["text/html", f"image/png, {RAW};q=0.5"], True)):
        assert (api("GET", path, *lines("Accept", *accepts)).body == b"hello") == wanted, accepts


@pytest.mark.parametrize("field,values", [
    ("Range", ("bytes=0-0", "bytes=1-1")), ("Range", ("bytes=0-0", "bytes=0-0")), ("Range", ("", "bytes=0-0")),
    ("If-Range", ('"a"', '"b"')), ("Authorization", ("Bearer a", "Bearer b")),
    ("Authorization", ("", "Bearer b")), ("X-Ttl-Seconds", ("1", "2")), ("Content-Range", ("a", "b"))])
def test_fields_that_must_not_come_twice(api, name, field, values):
    assert api.raw(name, b"hello").status == 200
    for method in ("GET", "PUT"):
        got = api(method, f"/v1/cache/{name}", *lines("Accept", RAW), *lines(field, *values),
                  data=b"world" if method == "PUT" else None, headers={"Content-Type": RAW} if method == "PUT" else {})
        assert got.status == 400 and f"duplicate header {field.lower()}".encode() in got.body, (method, got.body)
    assert api("GET", "/health", *lines("Authorization", "Bearer a", "Bearer b")).status == 400
    assert api.get_raw(name).body == b"hello"


@pytest.mark.parametrize("field", ["If-Match", "If-None-Match", "If-Unmodified-Since"])
def test_writes_with_conditions_are_refused(api, name, field):
    """They would overwrite or delete what the client means to keep."""
    assert api.raw(name, b"first").status == 200
    value = {"If-Match": '"0000000000000001"', "If-None-Match": "*"}.get(field, "Sat, 01 Jan 2000 00:00:00 GMT")
    for method, headers in (("PUT", {}), ("POST", {"Content-Type": RAW}), ("POST", {}), ("DELETE", {})):
        body = None if method == "DELETE" else b"{}"
        got = api(method, f"/v1/cache/{name}", data=body, headers={field: value, **headers})
        assert unary_error(got, 501, 12) == "conditional writes are not supported"
    assert api.get_raw(name).body == b"first"


def test_part_of_a_value_is_not_taken_for_the_whole(api, name):
    """What `curl -C 5 -T` sends, for example."""
    assert api.raw(name, b"whole value").status == 200
    for method, type_of in (("PUT", RAW), ("PUT", "application/json"), ("POST", RAW)):
        got = api(method, f"/v1/cache/{name}", data=b"{}",
                  headers={"Content-Range": "bytes 5-6/11", "Content-Type": type_of})
        assert unary_error(got, 400, 3) == "partial writes (Content-Range) are not supported"
    assert api.get_raw(name).body == b"whole value"


def test_raw_misses(api, name):
    assert stream_error(api.get_raw(name), 404, 5) == "key not found"
    head = api("HEAD", f"/v1/cache/{name}")
    assert head.status == 404 and head.body == b""


def test_T1_raw_time_to_live(api, name):
    began = time.monotonic()
    for i, (path, headers) in enumerate([("?ttl_seconds=2", {}), ("?ttlSeconds=2", {}), ("", {"X-Ttl-Seconds": "2"}),
                                         ("?ttl_seconds=2", {"X-Ttl-Seconds": "99"})]):
        assert api.raw(f"{name}-{i}", b"x", path, **headers).status == 200
    assert api.put(f"{name}-4", b"x", ttlSeconds=2).status == 200
    assert api.put(f"{name}-5", b"x", ttl_seconds="2").status == 200
    with api.node.client() as c:
        wait_for(lambda: api.get_raw(f"{name}-3").status == 404, 60, "expiry")
        assert time.monotonic() - began > 1
        for i in range(6):
            wait_for(lambda: c.find(f"{name}-{i}") is None, 60, "expiry")
            assert api.get_raw(f"{name}-{i}").status == 404
    for path, headers in (("?ttl_seconds=x", {}), ("?ttl_seconds=1&ttlSeconds=1", {}), ("", {"X-Ttl-Seconds": "soon"})):
        assert unary_error(api.raw(name, b"x", path, **headers), 400, 3)


# ---- large, slow, broken ----

@pytest.mark.parametrize("version", PROTOCOLS)
def test_F14_large_upload_in_little_memory(new_node, version, tmp_path):
    n = new_node("-buffer-memory", "32MiB", *no_tier())
    size = 300 * MIB
    path = tmp_path / "large"
    with open(path, "wb") as f:
        for i in range(0, size, MIB):
            f.write(pattern(MIB, i // MIB))
    before = n.rss_bytes()
    peak = 0
    up = subprocess.Popen(["curl", "-sS", PROTOCOLS[version], "-T", str(path), n.url("/v1/cache/large")],
                          stdout=subprocess.PIPE)
    while up.poll() is None:
        peak = max(peak, n.rss_bytes())
        time.sleep(0.01)
    assert json.loads(up.stdout.read()) == DONE and up.returncode == 0
    up.stdout.close()
    down = subprocess.Popen(f"curl -sS {PROTOCOLS[version]} -H 'Accept: {RAW}' {n.url('/v1/cache/large')} | cmp - {path}",
                            shell=True)
    while down.poll() is None:
        peak = max(peak, n.rss_bytes())
        time.sleep(0.01)
    assert down.returncode == 0
    assert peak - before < 80 * MIB, (peak - before) // MIB
    os.unlink(path)


def no_tier():
    """The memory that values are kept in on purpose is not what these tests are about."""
    return ["-memory", "0"] if re.search(r"(?<![-a-z])-memory\b", run("-help")[1]) else []


def test_json_upload_in_little_memory(new_node):
    """The value is decoded as it arrives: a body of 100 MiB is nowhere whole."""
    n = new_node("-buffer-memory", "32MiB", *no_tier())
    before, peak = n.rss_bytes(), 0
    line = b"A" * MIB
    c = raw_connection(n.http_port)
    c.sendall(b'POST /v1/cache/j HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n{"data":"' % (100 * MIB + 11))
    for _ in range(100):
        c.sendall(line)
        peak = max(peak, n.rss_bytes())
    c.sendall(b'"}')
    assert c.recv(4096).startswith(b"HTTP/1.1 200 ")
    c.close()
    assert int(http_get(n.url("/v1/cache/j"), method="HEAD")[1]["Content-Length"]) == 75 * MIB
    assert peak - before < 64 * MIB, (peak - before) // MIB


def test_json_beyond_the_limit_of_a_message(node):
    c = raw_connection(node.http_port)
    c.sendall(b'POST /v1/cache/j HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n{"data":"' % (200 * MIB))
    line, answer = b"A" * MIB, b""
    try:
        for _ in range(200):
            c.sendall(line)
    except OSError:
        pass
    try:
        answer = c.recv(4096)
    except OSError:
        pass
    assert answer == b"" or answer.startswith(b"HTTP/1.1 413 ")
    c.close()
    assert http_get(node.url("/v1/cache/j"), method="HEAD")[0] == 404


@pytest.mark.parametrize("size", [3, 2 * MIB])
@pytest.mark.parametrize("how", ["end", "reset"])
def test_F7_upload_cut_off_keeps_the_old_value(node, name, size, how):
    with node.client() as c:
        c.put(name, b"before")

        def on_disk():
            """Bytes of value files; emptied ones may stay for the next upload."""
            total = 0
            for path in node.disk_files()[1]:
                try:
                    total += os.stat(os.path.join(node.directory, path)).st_size
                except FileNotFoundError:
                    pass
            return total
        before = on_disk()
        s = raw_connection(node.http_port)
        s.sendall(f"PUT /v1/cache/{name} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size + 10}\r\n\r\n".encode() + bytes(size))
        if how == "reset":
            s.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        s.close()
        wait_for(lambda: node.metrics()["ocache_streams_active"] == 0, 60, "the call's end")
        assert c.get(name) == b"before"
        wait_for(lambda: on_disk() <= before, 30, "the upload's bytes to go")


def test_F7_chunks_that_break_off(node, name):
    with node.client() as c:
        c.put(name, b"before")
        s = raw_connection(node.http_port)
        s.sendall(f"PUT /v1/cache/{name} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nabcdeX".encode())
        assert s.recv(4096).startswith(b"HTTP/1.1 400 ")
        s.close()
        assert c.get(name) == b"before"


def test_slow_writer(node, name):
    """Byte by byte, through every state of both parsers."""
    value = pattern(200, 9)
    body = json.dumps({"x": [1.5e3, None, "\u00fc\ud83d\ude00"], "data": base64.b64encode(value).decode(), "ttlSeconds": "77"}).encode()
    text = (f"POST /v1/cache/{name} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n".encode()
            + b"".join(b"1;e=1\r\n" + body[i:i + 1] + b"\r\n" for i in range(len(body))) + b"0\r\nT: x\r\n\r\n")
    s = raw_connection(node.http_port)
    for i in range(len(text)):
        s.sendall(text[i:i + 1])
    assert s.recv(4096).startswith(b"HTTP/1.1 200 ")
    s.close()
    with node.client() as c:
        assert c.get(name) == value


def test_slow_reader(node, name):
    """A reader that takes little by little gets every byte, and the node reads no further ahead than its buffers."""
    value = pattern(24 * MIB, 4)
    with node.client() as c:
        c.put_stream(name, [value[i:i + MIB] for i in range(0, len(value), MIB)])
    for accept in (RAW, "*/*"):
        s = socket.socket()
        s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        s.connect(("127.0.0.1", node.http_port))
        s.sendall(f"GET /v1/cache/{name} HTTP/1.1\r\nHost: localhost\r\nAccept: {accept}\r\nConnection: close\r\n\r\n".encode())
        for _ in range(20):  # nothing is taken for a while; what the node has ready meanwhile is bounded
            assert node.metrics()["ocache_rpc_send_used_bytes"] < 4 * MIB
        response = http.client.HTTPResponse(s)
        response.begin()
        body = response.read()
        got = body if accept == RAW else Answer(200, {}, body).value()
        assert got == value
        s.close()


def test_pipelined_calls(node, name):
    """Answers come in the order of the requests, whatever each of them takes."""
    big = pattern(2 * MIB, 5)
    with node.client() as c:
        c.put_stream(f"{name}-big", [big])
    requests = b""
    for i in range(50):
        requests += f"PUT /v1/cache/{name}-{i} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\n{i:03}".encode()
        requests += f"GET /v1/cache/{name}-{i} HTTP/1.1\r\nHost: localhost\r\nAccept: {RAW}\r\n\r\n".encode()
    requests += f"GET /v1/cache/{name}-big HTTP/1.1\r\nHost: localhost\r\nAccept: {RAW}\r\n\r\n".encode()
    requests += b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"
    s = raw_connection(node.http_port)
    s.sendall(requests)
    s.shutdown(socket.SHUT_WR)
    f = s.makefile("rb")

    def answer():
        status = int(f.readline().split()[1])
        length = 0
        while True:
            line = f.readline().strip().lower()
            if not line:
                return status, f.read(length)
            if line.startswith(b"content-length:"):
                length = int(line.split(b":")[1])
    for i in range(50):
        assert json.loads(answer()[1]) == DONE
        assert answer() == (200, f"{i:03}".encode())
    assert answer() == (200, big)
    assert answer() == (200, b'{"status":"ok"}')
    assert f.read() == b""
    s.close()


def test_pipelined_writes_do_not_wait(node, name):
    """A write that follows another's answer is done in the same moment, not when the node next has something to do
    (once a second: what takes a few milliseconds took as many seconds as there are pairs)."""
    s = raw_connection(node.http_port)
    f = s.makefile("rb")
    begun = time.monotonic()
    for _ in range(20):
        s.sendall(f"DELETE /v1/cache/{name} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() * 2)
        for _ in range(2):
            while (line := f.readline()) != b"\r\n":
                assert line
            assert json.loads(f.read(len(b'{"success":true,"error":""}'))) == DONE
    assert time.monotonic() - begun < 15
    s.close()


@pytest.mark.parametrize("expect", [False, True])
def test_answered_before_the_body(node, expect):
    """A refused upload says so at once; a short rest is read over, a long one ends the connection."""
    for length, keeps in ((100, not expect), (50 * MIB, False)):
        s = raw_connection(node.http_port)
        head = f"PUT /v1/cache/ HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n"
        s.sendall((head + ("Expect: 100-continue\r\n" if expect else "") + "\r\n").encode())
        answer = s.recv(4096)
        assert answer.startswith(b"HTTP/1.1 400 ") and b"missing key" in answer
        assert (b"Connection: close" not in answer) == keeps
        if keeps:
            s.sendall(bytes(length) + b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert s.recv(4096).endswith(b'{"status":"ok"}')
        else:
            assert s.recv(4096) == b""
        s.close()


def test_absolute_form(node, name):
    s = raw_connection(node.http_port)
    s.sendall(f"PUT http://a.localhost:1/v1/cache/{name}?ttl_seconds=60 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nhi"
              f"HEAD HTTP://localhost/v1/cache/{name} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
    got = b""
    while part := s.recv(65536):
        got += part
    s.close()
    assert got.count(b"HTTP/1.1 200 ") == 2 and got.endswith(b"\r\n\r\n")


def test_mid_stream_error(new_node, name):
    """What fails behind the first line says so in one more line (JSON), or breaks the response off (raw)."""
    n = new_node()
    with n.client() as c:
        c.put_stream("broken", [pattern(MIB, i) for i in range(8)])
    assert n.stop() == 0
    [file] = n.disk_files()[1]
    path = os.path.join(n.directory, file)
    with open(path, "r+b") as f:
        f.seek(7 * MIB)
        byte = f.read(1)
        f.seek(7 * MIB)
        f.write(bytes([byte[0] ^ 1]))
    n.start()
    for version in PROTOCOLS.values():
        done = subprocess.run(["curl", "-sS", version, n.url("/v1/cache/broken")], capture_output=True, timeout=30)
        if b"result" not in done.stdout:
            break  # it is known to be broken by now
        lines = [json.loads(line) for line in done.stdout.splitlines()]
        assert done.returncode == 0
        assert all("result" in line for line in lines[:-1]) and len(lines) > 2
        assert list(lines[-1]) == ["error"] and lines[-1]["error"]["code"] == 15
        break
    n.stop()


def test_mid_stream_error_raw(new_node):
    n = new_node()
    with n.client() as c:
        c.put_stream("broken", [pattern(MIB, i) for i in range(8)])
    assert n.stop() == 0
    [file] = n.disk_files()[1]
    with open(os.path.join(n.directory, file), "r+b") as f:
        f.seek(7 * MIB)
        byte = f.read(1)
        f.seek(7 * MIB)
        f.write(bytes([byte[0] ^ 1]))
    n.start()
    done = subprocess.run(["curl", "-sS", "--http1.1", "-H", f"Accept: {RAW}", n.url("/v1/cache/broken")],
                          capture_output=True, timeout=30)
    assert done.returncode != 0 and 0 < len(done.stdout) < 8 * MIB
    n.stop()


def test_token_is_asked_for(new_node, tmp_path):
    """Without it nothing of a request is looked at, whatever the protocol."""
    tokens = tmp_path / "tokens"
    tokens.write_text("secret\n")
    tokens.chmod(0o600)
    n = new_node("-auth-token-file", str(tokens))
    for port in (n.grpc_port, n.http_port):
        for version in PROTOCOLS:
            api = Api(n, port, version)
            good = {"Authorization": "Bearer secret"}
            for headers in ({}, {"Authorization": "Bearer wrong"}):
                for method, path, data in (("GET", "/v1/cache/k", None), ("HEAD", "/v1/cache/k", None), ("GET", "/v1/cache", None),
                                           ("PUT", "/v1/cache/k", b"x"), ("POST", "/v1/cache/k", b"{}"), ("DELETE", "/v1/cache/k", None)):
                    assert api(method, path, data=data, headers=headers).status == 401, (method, path)
            assert api("GET", "/v1/cache/k", headers=good).status == 404
            assert api("POST", "/v1/cache/k", data=b'{"data":"aGVsbG8="}', headers=good).json() == DONE
            assert api("GET", "/v1/cache/k", headers=good).value() == b"hello"
            assert api("DELETE", "/v1/cache/k", headers=good).json() == DONE


@pytest.mark.long
def test_F14_many_slow_peers(new_node):
    """More uploads and downloads that stand still than there are buffers: memory stays bounded and small values get
    through. Those that stand still are given up, as over gRPC."""
    n = new_node("-buffer-memory", "16MiB", "-stall-timeout", "3s", *no_tier())
    with n.client() as c:
        c.put_stream("big", [pattern(MIB, i) for i in range(16)])
    before = n.rss_bytes()
    peers = []
    for i in range(60):
        s = raw_connection(n.http_port)
        if i % 2:
            s.sendall(f"PUT /v1/cache/up{i} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {64 * MIB}\r\n\r\n".encode() + bytes(700 << 10))
        else:
            s.sendall(f"GET /v1/cache/big HTTP/1.1\r\nHost: localhost\r\nAccept: {RAW if i % 4 else '*/*'}\r\n\r\n".encode())
        peers.append(s)
    api = Api(n, n.http_port, "1.1")
    for i in range(20):
        assert api.raw(f"small{i}", b"x" * 1000).status == 200
        assert api.get_raw(f"small{i}").body == b"x" * 1000
    assert n.rss_bytes() - before < 150 * MIB, (n.rss_bytes() - before) // MIB
    wait_for(lambda: n.metrics()["ocache_streams_active"] == 0, 60, "the peers to be given up")
    for s in peers:
        s.close()
    assert http_get(n.url("/v1/cache/up1"), method="HEAD")[0] == 404
