"""What a node answers while it loads its data: everything that needs none of it. The load is held (tests/cluster/held_load.c),
so that nothing here depends on how long it takes."""

import glob
import json
import os
import re

import grpc
import pytest

from cluster import Member, free_ports
from harness import ROOT, Node, binary, http_get, wait_for

LOADING = "this node is still loading its data: try again later"
UNAVAILABLE = (grpc.StatusCode.UNAVAILABLE, LOADING)


class Held:
    """To be put in front of Node or Member: each start waits for `release` once its records are read."""

    def command(self):
        self.gate = os.path.join(self.work, "gate")
        if not os.path.exists(self.gate):
            os.mkfifo(self.gate)
        self.env = dict(os.environ, OCACHE_HELD_LOAD=self.gate)
        program = os.path.join(os.path.dirname(binary()), "..", "..", "tests", "cluster", "ocache_held_load")
        return [program, *super().command()[1:]]

    def loading(self):
        """Started, with all records read."""
        self.start(wait_ready=False)
        wait_for(lambda: "the load is held" in self.log(), what="the records")
        return self

    def release(self):
        with open(self.gate, "wb"):
            pass
        wait_for(self.ready, what="readiness")


class HeldNode(Held, Node):
    pass


class HeldMember(Held, Member):
    pass


@pytest.fixture(params=["single", pytest.param("cluster", marks=pytest.mark.cluster)])
def node(request, tmp_path):
    """It loads a store that has one key. In a cluster another node is ACTIVE."""
    before = Node(tmp_path / "n")
    before.start()
    with before.client() as c:
        c.put("key", b"x")
    before.kill()  # the log must be read
    before.close()
    if request.param == "single":
        nodes = [HeldNode(tmp_path / "n")]
    else:
        ports = free_ports(2)
        nodes = [HeldMember(tmp_path / "n", "loads", ports[0], ports[1:]),
                 Member(tmp_path / "other", "other", ports[1], []).start()]
    nodes[0].other = nodes[1] if len(nodes) > 1 else None
    yield nodes[0].loading()
    for n in nodes:
        n.close()


def methods():
    """Every method of the object cache, from the .proto files."""
    for path in sorted(glob.glob(os.path.join(ROOT, "src", "proto", "*.proto"))):
        if os.path.basename(path).startswith(("etcd", "orbitkv_")):
            continue
        with open(path) as f:
            text = f.read()
        [package] = re.findall(r"^package (.+);", text, re.M)
        for service, body in re.findall(r"^service (\w+) \{(.*?)^\}", text, re.M | re.S):
            for name in re.findall(r"^ *rpc (\w+)", body, re.M):
                yield f"/{package}.{service}/{name}"


def answer(channel, method):
    """What it says to an empty message: the first bytes of its answer, or its error."""
    call = channel.stream_stream(method)(iter([b""]), timeout=30)
    try:
        first = next(call)
        call.cancel()  # Watch goes on for ever
        return first
    except grpc.RpcError as e:
        return e.code(), e.details()


NOT_SERVING = b"\x08\x02"
IN_CLUSTER = ("/cache.ClusterService/", "/ocache.v1.Cluster/", "/ocache.v1.Replica/", "/ocache.v1.Scans/")


@pytest.mark.parametrize("port", ["grpc_port", "http_port"])
def test_every_method(node, port):
    seen = {}
    with grpc.insecure_channel(f"127.0.0.1:{getattr(node, port)}") as channel:
        if node.other:
            wait_for(lambda: b"other" in answer(channel, "/cache.CacheService/GetTopology"), what="the other node")
        for method in methods():
            if method != "/ocache.v1.Cluster/Leave":  # that ends the node: below
                seen[method] = answer(channel, method)
    assert len(seen) > 15
    for method, said in seen.items():
        if method.startswith(IN_CLUSTER) and not node.other:
            assert said[0] == grpc.StatusCode.UNIMPLEMENTED, method
        elif method.endswith(("/Forget", "/KeepValues")):
            assert said == (grpc.StatusCode.INVALID_ARGUMENT, "node_id is empty or invalid")
        elif method.endswith("/FindCursor"):  # It needs no data.
            assert said == (grpc.StatusCode.INVALID_ARGUMENT, "the request has no cursor")
        elif method.endswith("/Hello"):
            assert said == (grpc.StatusCode.UNAVAILABLE, "replication has not started")
        elif method.endswith(("/Drain", "/Recover")):
            assert said[0] in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.FAILED_PRECONDITION), said
        elif method.endswith("/GetReplication"):
            assert b"loads" in said
        elif method.startswith("/grpc.health.v1."):
            assert said == NOT_SERVING, method
        elif "Topology" in method or "ClusterState" in method:
            assert (b"loads" in said and b"other" in said) if node.other else b"cluster mode not enabled" in said, method
        elif "ServerReflection" in method:
            assert isinstance(said, bytes), method
        else:
            assert said == UNAVAILABLE, method
    node.release()
    with node.client() as c:
        keys = list(c.stub.ListLocal(c.pb.ListRequest(), timeout=30).keys)
        assert keys == ["key"] or (node.other and keys == [])  # a joining node drops the keys of others


@pytest.mark.parametrize("port", ["grpc_port", "http_port"])
def test_every_route(node, port):
    def get(path, method="GET"):
        status, headers, body = http_get(node.url(path, getattr(node, port)), method=method)
        return status, json.loads(body) if headers.get("Content-Type") == "application/json" and body else body
    for path in ("/health", "/healthz"):
        assert get(path) == (200, {"status": "ok"})
    for path in ("/ready", "/readyz"):
        status, said = get(path)
        assert status == 503 and said["status"] == "not_ready"
        assert said["reason"] == ("coordinator not active" if node.other else "loading")
        assert node.other or said["records"] > 0
    assert b"\nocache_ready 0\n" in get("/metrics")[1]
    for path in ("/ui", "/ui/page.css", "/ui/page.js"):
        assert get(path)[0] == 200
    status, said = get("/ui/data")
    assert status == 200 and said["node"]["phase"] == "loading"
    error = {"code": 14, "message": LOADING, "details": []}
    for method, path in (("GET", "/v1/cache"), ("GET", "/v1/cache-entries"), ("PUT", "/v1/cache/key"),
                         ("POST", "/v1/cache/key"), ("DELETE", "/v1/cache/key")):
        assert get(path, method) == (503, error), (method, path)
    assert get("/v1/cache/key") == (503, {"error": error})
    assert get("/v1/cache/key", "HEAD") == (503, b"")
    assert get("/nothing")[0] == 404

    def topology():
        status, said = get("/v1/topology")
        return status == 200 and said
    if not node.other:
        assert topology() == {"topology": None, "error": "cluster mode not enabled"}
        return
    states = {"loads": "NODE_STATUS_JOINING", "other": "NODE_STATUS_ACTIVE"}
    wait_for(lambda: {n["id"]: n["status"] for n in topology()["topology"]["nodes"]} == states, what="the other node")
    # Who owns a key is found without the node that loads, so the other one serves all of them.
    with node.other.client() as c:
        for i in range(50):
            c.put(f"key/{i}", b"x")
            assert c.get(f"key/{i}") == b"x"
    node.release()
    wait_for(lambda: node.other.sees(active=2), what="both ACTIVE")


@pytest.mark.parametrize("node", ["cluster"], indirect=True)
def test_it_can_be_told_to_leave(node):
    with grpc.insecure_channel(f"127.0.0.1:{node.grpc_port}") as channel:
        assert answer(channel, "/ocache.v1.Cluster/Leave") == b""
    with open(node.gate, "wb"):
        pass
    assert node.wait() == 0, node.log()
    wait_for(lambda: node.other.sees(active=1), what="that it left")


@pytest.mark.parametrize("node", ["single"], indirect=True)
def test_a_long_load_logs_its_progress(node):
    done = json.loads(http_get(node.url("/ready"))[2])["bytes_done"]
    assert done > 0
    wait_for(lambda: f"still loading the data bytes_read={done} records=1\n" in node.log(), what="the progress")
