"""A value keeps its content type wherever it goes, and the other routes never see it."""

import base64
import http.client
import json

import pytest
from cluster import LONG_LEASE, LONGEST_LEASE
from harness import CHUNK, pattern, stubs, wait_for
from test_replication import objects, replicas  # noqa: F401 (replicas is a fixture)
from writes import Writer, is_steady

DOWN = 'ocache_replication_members{health="down"}'
LONGEST = "text/x; a=" + "b" * 245
# On both sides of each limit at which a value is stored or sent in another way.
SIZES = [0, 1, 2000, 12_200, 12_288, 65_536, 65_537, CHUNK - 255, CHUNK, 1 << 20, 3_000_000]
VALUES = {
    f"t/{size}/{len(kind)}": (pattern(size, seed=size), kind)
    for size in SIZES
    for kind in ("a/b", LONGEST)
}


def ask(node, method, path, body=None, headers=None):
    connection = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=90)
    try:
        connection.request(method, path, body, headers or {})
        answer = connection.getresponse()
        return answer.status, answer.headers, answer.read()
    finally:
        connection.close()


def put_all(node):
    for key, (value, kind) in VALUES.items():
        path = f"/v1/objects/{key}?ttl=9000"
        assert ask(node, "PUT", path, value, {"Content-Type": kind})[::2] == (204, b"")


def rewrite_all(node):
    """The same values again: by a conditional put of ocache.v1.Objects, then by a TTL change."""
    with Writer(node) as w:
        for key, (value, kind) in VALUES.items():
            w.put(key, value, when={"present": True}, content_type=kind)
            assert ask(node, "PATCH", f"/v1/objects/{key}?ttl=8000")[::2] == (204, b"")


def check(node):
    for key, (value, kind) in VALUES.items():
        path = f"/v1/objects/{key}"
        status, headers, _ = ask(node, "HEAD", path)
        assert (status, headers["content-type"]) == (200, kind), key
        assert int(headers["content-length"]) == len(value)
        assert 0 < int(headers["x-ttl-seconds"]) <= 9001
        for first in {1, CHUNK - 255, CHUNK - 4, len(value) - 1}:
            if 0 < first < len(value):
                part = {"Range": f"bytes={first}-{first + 9}"}
                _, headers, body = ask(node, "GET", path, headers=part)
                assert (headers["content-type"], body) == (kind, value[first : first + 10]), key
        _, headers, body = ask(node, "GET", path)
        assert headers["content-type"] == kind and body == value, key


def check_other_routes(node):
    pb = stubs().ocache_pb2
    with node.client() as c:
        got = dict.fromkeys(VALUES, b"")
        for m in objects(c).MultiGet(pb.MultiGetRequest(keys=list(VALUES)), timeout=90):
            got[list(VALUES)[m.index]] += m.chunk
        for key, (value, kind) in VALUES.items():
            assert got[key] == value and c.get(key) == value and c.get(key, 1, 5) == value[1:6]
            stat = objects(c).Stat(pb.StatRequest(key=key), timeout=90)
            assert (stat.value_length, stat.content_type) == (len(value), kind)
            old = "/v1/cache/" + key.replace("/", "%2F")
            _, headers, body = ask(node, "GET", old, headers={"Accept": "application/octet-stream"})
            assert headers["content-type"] == "application/octet-stream" and body == value
            entry = json.loads(ask(node, "GET", f"/v1/cache-entries?prefix={key}")[2])["entries"][0]
            assert int(entry["valueLength"]) == len(value)
            assert base64.b64decode(entry["value"]) == (value if len(value) <= 1 << 20 else b"")


def test_from_memory_and_disk_and_after_restarts(new_node):
    node = new_node("-memory", "256MiB")
    put_all(node)
    for _ in range(3):  # A large value enters the memory tier at its second read.
        check(node)
    assert node.metrics()["ocache_memory_values"] >= 18  # all below 1 MiB
    check_other_routes(node)
    rewrite_all(node)
    node.kill()
    node = new_node("-memory", "0")
    check(node)
    check_other_routes(node)
    assert node.stop() == 0
    check(new_node())


def test_a_put_replaces_the_type_and_the_size_limit_ignores_it(new_node):
    node = new_node("-max-value-size", "1000")
    for kind in ("text/plain", None, "image/png"):
        fields = {"Content-Type": kind} if kind else {}
        assert ask(node, "PUT", "/v1/objects/k", b"v" * 1000, fields)[::2] == (204, b"")
        _, headers, body = ask(node, "GET", "/v1/objects/k")
        assert (headers["content-type"], body) == (kind or "application/octet-stream", b"v" * 1000)
    assert ask(node, "PUT", "/v1/objects/k", b"v" * 1001, {"Content-Type": "a/b"})[0] == 413
    for bad in ("text", "text/", "/x", "a /b", "a/b/c", "a/b, c/d", "a/b; c=\xe9", LONGEST + "b"):
        status, _, body = ask(node, "PUT", "/v1/objects/k", b"", {"Content-Type": bad})
        assert status == 400 and b"content type" in body, bad


def wait_until_steady(nodes):
    wait_for(lambda: all(is_steady(n, len(nodes)) for n in nodes), 90, "all nodes to catch up")


@pytest.mark.cluster
@pytest.mark.parametrize("factor", [1, 2])
def test_forwarded_replicated_hinted_and_moved(replicas, factor):  # noqa: F811
    r = replicas(2, factor, *(LONGEST_LEASE if factor == 1 else LONG_LEASE))
    first, second = r.nodes
    wait_until_steady(r.nodes)
    r.values = {key: value for key, (value, _) in VALUES.items()}
    if factor == 2:
        second.kill()
        wait_for(lambda: first.metrics()[DOWN] == 1, 60, "the verdict")
    put_all(first)
    if factor == 2:
        second.start()
    r.wait_for_copies(r.nodes, factor)
    check(second)
    wait_until_steady(r.nodes)
    rewrite_all(second)
    check(first)
    assert first.stop() == 0
    check(second)
    if factor == 2:
        first.start()
        wait_until_steady(r.nodes)
        put_all(second)
        assert second.stop() == 0
        check(first)
