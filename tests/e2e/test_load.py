"""h2load as an independent client that sends many requests at once: every gRPC method, and every HTTP route over
HTTP/2 and HTTP/1.1 on both ports."""

import os
import re
import struct
import subprocess

import pytest

from harness import pattern, stubs, wait_for

COUNTS = re.compile(r"requests: (\d+) total, (\d+) started, (\d+) done, (\d+) succeeded, (\d+) failed, (\d+) errored")
STATUSES = re.compile(r"status codes: (\d+) 2xx, (\d+) 3xx, (\d+) 4xx, (\d+) 5xx")


def h2load(port, path, requests, clients, streams, *args, body=None):
    """Every request must come back, with a 2xx."""
    command = ["h2load", "-n", str(requests), "-c", str(clients), "-m", str(streams), *args]
    if body is not None:
        command += ["-d", str(body)]
    done = subprocess.run(command + [f"http://127.0.0.1:{port}{path}"], capture_output=True, timeout=120, text=True)
    assert done.returncode == 0, done.stderr
    counts, statuses = COUNTS.search(done.stdout), STATUSES.search(done.stdout)
    assert counts and statuses, done.stdout
    assert list(map(int, counts.groups())) == [requests] * 4 + [0, 0], done.stdout
    assert list(map(int, statuses.groups())) == [requests, 0, 0, 0], done.stdout


def succeeded(node, method):
    """As the node counts it: HTTP's status of a gRPC call is 200 whatever came of it."""
    return node.metrics()[f'ocache_rpc_requests_total{{method="{method}",status="success"}}']


def grpc(node, client, method, message, requests, clients, streams, tmp_path, service="cache.CacheService"):
    body = tmp_path / "body"
    body.write_bytes(b"\x00" + struct.pack(">I", len(message)) + message)
    # A call is counted when its answer has left: the client's are, once one more on its connection is answered.
    client.channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=30)
    before = succeeded(node, method)
    h2load(node.grpc_port, f"/{service}/{method.removeprefix('Objects.')}", requests, clients, streams,
           "-H", "content-type: application/grpc", "-H", "te: trailers", body=body)
    wait_for(lambda: succeeded(node, method) == before + requests, 60, "each call to be counted")


@pytest.mark.parametrize("clients,streams", [(1, 1), (4, 8), (20, 100)])
@pytest.mark.parametrize("size", [100, 100 << 10])
def test_put_and_get(node, client, key, tmp_path, clients, streams, size):
    value = pattern(size)
    requests = 10000 if size == 100 else 1000
    if clients == 1:
        requests //= 10
    pb = client.pb
    grpc(node, client, "PutObject", pb.PutRequest(key=key, data=value).SerializeToString(), requests, clients, streams, tmp_path)
    assert client.get(key) == value
    grpc(node, client, "Get", pb.GetRequest(key=key).SerializeToString(), requests, clients, streams, tmp_path)
    assert os.path.exists(f"/proc/{node.process.pid}")


REQUESTS = {
    "Put": lambda pb, key: pb.PutRequest(key=key, data=b"value"),
    "PutObject": lambda pb, key: pb.PutRequest(key=key, data=b"value"),
    "Get": lambda pb, key: pb.GetRequest(key=key),
    "Delete": lambda pb, key: pb.DeleteRequest(key=key),
    "List": lambda pb, key: pb.ListRequest(prefix=key),
    "ListLocal": lambda pb, key: pb.ListRequest(prefix=key),
    "ListWithValues": lambda pb, key: pb.ListRequest(prefix=key),
    "ListLocalWithValues": lambda pb, key: pb.ListRequest(prefix=key),
    "GetTopology": lambda pb, key: pb.GetTopologyRequest(),
    "MultiGet": lambda pb, key: pb.MultiGetRequest(keys=[key, "none", key]),
    "Stat": lambda pb, key: pb.StatRequest(key=key),
    "DeletePrefix": lambda pb, key: pb.DeletePrefixRequest(prefix=key),
    "Objects.Put": lambda pb, key: pb.PutRequest(header=pb.PutHeader(key=key), chunk=b"value"),
    "Objects.Delete": lambda pb, key: pb.DeleteRequest(key=key),
    "SetTtl": lambda pb, key: pb.SetTtlRequest(key=key, expiry=pb.Expiry(ttl_seconds=9000)),
    "MultiPut": lambda pb, key: pb.MultiPutRequest(puts=[REQUESTS["Objects.Put"](pb, key)]),
    "MultiDelete": lambda pb, key: pb.MultiDeleteRequest(deletes=[pb.DeleteRequest(key=key)]),
}


def services():
    return [(pb, pb.DESCRIPTOR.services_by_name[name])
            for pb, name in ((stubs().cache_pb2, "CacheService"), (stubs().ocache_pb2, "Objects"))]


def test_every_method_is_above():
    names = [name.removeprefix("Objects.") for name in REQUESTS] + ["Info"]  # which is not counted
    assert sorted(names) == sorted(m.name for _, service in services() for m in service.methods)


@pytest.mark.parametrize("method", REQUESTS)
def test_method(node, client, key, tmp_path, method):
    client.put(key, b"value")
    pb, service = next((pb, s) for pb, s in services() if method in s.methods_by_name or method.startswith(s.name + "."))
    grpc(node, client, method, REQUESTS[method](pb, key).SerializeToString(), 2000, 8, 8, tmp_path, service.full_name)
    assert client.find(key) == (None if "Delete" in method else b"value")


RAW = ["-H", "content-type: application/octet-stream"]
ROUTES = [
    ("GET", "/health", []),
    ("GET", "/healthz", []),
    ("GET", "/ready", []),
    ("GET", "/readyz", []),
    ("GET", "/metrics", []),
    ("GET", "/ui", []),
    ("GET", "/ui/page.css", []),
    ("GET", "/ui/page.js", []),
    ("GET", "/ui/data", []),
    ("GET", "/v1/cache?prefix=load", []),
    ("GET", "/v1/cache-entries?prefix=load", []),
    ("GET", "/v1/topology", []),
    ("GET", "/v1/cache/load", []),
    ("GET", "/v1/cache/load", ["-H", "accept: application/octet-stream"]),
    ("HEAD", "/v1/cache/load", []),
    ("POST", "/v1/cache/load", []),
    ("POST", "/v1/cache/load", RAW),
    ("PUT", "/v1/cache/load", RAW),
    ("DELETE", "/v1/cache/load", []),
]


@pytest.mark.parametrize("verb,path,headers", ROUTES, ids=[f"{v} {p}{' raw' * bool(h)}" for v, p, h in ROUTES])
def test_route(node, client, tmp_path, verb, path, headers):
    client.put("load", b"value")
    body = None
    if verb in ("PUT", "POST"):
        body = tmp_path / "body"
        body.write_bytes(b"fresh" if headers else b'{"data":"ZnJlc2g="}')
    for port in (node.grpc_port, node.http_port):
        # Over HTTP/1.1 h2load takes the answer to a HEAD for one with a body.
        for protocol in ([], ["--h1"])[:1 if verb == "HEAD" else 2]:
            h2load(port, path, 200, 4, 5, *protocol, "-H", f":method: {verb}", *headers, body=body)
    assert client.find("load") == {"DELETE": None, "PUT": b"fresh", "POST": b"fresh"}.get(verb, b"value")
