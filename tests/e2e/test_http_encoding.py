"""/v1/objects returns the Content-Encoding that it was given, and remembers large values' types."""

import contextlib
import gzip
import http.client
import json
import re
from pathlib import Path

import pytest
from cli import Cli
from cluster import LONGEST_LEASE, start_together
from harness import CHUNK, pattern
from history import replicas

BODY = gzip.compress(b"[1]")
GZIPPED = {"Content-Type": "application/json", "Content-Encoding": "gzip"}
RAW = "application/octet-stream"


def call(node, method, key, body=None, headers=None):
    connection = http.client.HTTPConnection(node.host, node.http_port, timeout=60)
    with contextlib.closing(connection):
        connection.request(method, f"/v1/objects/{key}", body, headers or {})
        response = connection.getresponse()
        assert response.status < 300, response.read()
        return response.headers, response.read()


def read(node, key, method="GET", **headers):
    fields, body = call(node, method, key, headers=headers)
    return fields["Content-Type"], fields["Content-Encoding"], body


@pytest.mark.parametrize(
    ("given", "returned"),
    [
        (('text/html; charset="utf-8"', "deflate, br"), None),
        ((None, "gzip"), (RAW, "gzip")),
        (("a/b", "identity"), ("a/b", None)),
        (('a/b;ocache-encoding="br"', None), None),
        (("a/" + "b" * 230, "gzip"), None),
    ],
)
def test_type_and_encoding_return_as_given(node, given, returned):
    headers = {name: value for name, value in zip(GZIPPED, given, strict=True) if value}
    assert "Warning" not in call(node, "PUT", "given", BODY, headers)[0]
    assert read(node, "given") == (*(returned or given), BODY)


@pytest.mark.parametrize("given", [("a/" + "b" * 231, "gzip"), ("a/b", 'gz"ip')])
def test_an_encoding_that_cannot_be_stored_gives_a_warning(node, given):
    fields, _ = call(node, "PUT", "unfit", BODY, dict(zip(GZIPPED, given, strict=True)))
    assert "Content-Encoding" in fields["Warning"]
    assert read(node, "unfit") == (given[0], None, BODY)


@pytest.mark.cluster
def test_the_encoding_passes_through_any_owner(tmp_path):
    a, b, other = nodes = replicas(tmp_path, 3, *LONGEST_LEASE, "-replication-factor", 2)
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.callback(node.close)
        start_together(nodes)
        for i in range(16):
            key, body = f"{i}/doc", pattern([20, 2 * CHUNK][i % 2], i)
            call(a, "PUT", key, body, GZIPPED)
            call(other, "PATCH", f"{key}?ttl=1000")
            assert read(b, key) == (*GZIPPED.values(), body)
            assert read(b, key, "HEAD") == (*GZIPPED.values(), b"")
            assert read(b, key, Range="bytes=1-2") == (*GZIPPED.values(), body[1:3])
            kind, _, served = read(other, key)
            assert (kind.split(";")[0], served) == ("application/json", body)
            stat = Cli(f"{a.host}:{a.port}").ok("--mode", "simple", "stat", "--json", key)
            assert json.loads(stat)["content_type"] == "application/json"


@pytest.mark.parametrize("size", [200_000, 4 * CHUNK])
def test_a_repeated_head_reads_none_of_a_large_value(new_node, size):
    node, body = new_node("-memory", 0), pattern(size)

    def bytes_read():
        return int(re.search(r"rchar: (\d+)", Path(f"/proc/{node.pid}/io").read_text())[1])

    for kind in "video/mp4", "video/ogg":
        call(node, "PUT", "large", body, {"Content-Type": kind})
        assert read(node, "large", "HEAD") == (kind, None, b"")
        before = bytes_read()
        for _ in range(10):
            assert read(node, "large", "HEAD") == (kind, None, b"")
        assert bytes_read() - before < 100_000
        middle = size // 2
        part = read(node, "large", Range=f"bytes={middle}-{middle}")
        assert part == (kind, None, body[middle : middle + 1])
        assert 200_000 <= bytes_read() - before < 1.5 * CHUNK
