"""Lists and calls on many keys in a ring: after keys have moved, with a node that has only the
calls of a Go node, and many at once."""

import base64
import json
import random

import grpc
import pytest
from cli import Cli, PyServer
from cluster import seen_by_all
from harness import Client, error_of, http_get, pattern, stubs, wait_for
from resp import Conn
from ring import Ring
from writes import Code, Writer

MIB = 1 << 20


class GoLike:
    """A member of the ring with cache.CacheService alone, which ignores our headers."""

    def __init__(self, server):
        self.id, self.grpc_port = "n9", int(server.address.split(":")[1])

    def client(self):
        return Client(f"127.0.0.1:{self.grpc_port}")


@pytest.fixture
def ring(tmp_path):
    r = Ring(tmp_path, 2, workers=1)
    ours = r.ours = list(r.nodes)
    try:
        yield r.start()
        assert [n.stop() for n in ours] == [0, 0]
    finally:
        r.nodes = ours
        r.close()


@pytest.fixture
def go(ring):
    with PyServer() as server:
        other = GoLike(server)
        ring.tokens[other.id] = sorted(random.Random(3).sample(range(1 << 32), 64))
        ring.states[other.id] = "ACTIVE"
        ring.nodes.append(other)
        ring.publish(ring.ours)
        yield other


def objects(client):
    return stubs().ocache_pb2_grpc.ObjectsStub(client.channel)


def delete_prefix(client, **fields):
    return (
        objects(client)
        .DeletePrefix(stubs().ocache_pb2.DeletePrefixRequest(**fields), timeout=120)
        .deleted
    )


def multi_get(client, keys):
    values = [None] * len(keys)
    for m in objects(client).MultiGet(stubs().ocache_pb2.MultiGetRequest(keys=keys), timeout=120):
        if m.found:
            values[m.index] = (values[m.index] or b"") + m.chunk
            assert len(m.chunk) <= 256 << 10 and len(values[m.index]) <= m.value_length
    return values


def pages(client, limit):
    """Of a list with values that goes on from each page's last key."""
    found, more = [], True
    while more:
        page = client.stub.ListWithValues(
            client.pb.ListRequest(limit=limit, start_key=found[-1][-1][0] if found else ""),
            timeout=60,
        )
        found.append([(e.key, e.value) for e in page.entries])
        more = page.has_more
    return found


def test_values_that_a_join_left_behind_are_not_listed(ring):
    ring.states["n1"] = "JOINING"
    ring.publish()
    keys = [f"k{random.Random(i).random()}" for i in range(300)]
    with ring.nodes[0].client() as c:
        for k in keys:
            c.put(k, b"old")
        ring.states["n1"] = "ACTIVE"
        epoch = ring.publish()
        # A worker may read a request from an open connection before it takes the new ring.
        request = c.pb.GetTopologyRequest()
        wait_for(lambda: c.stub.GetTopology(request).topology.epoch == epoch, 60, "the new ring")
        keys.sort()
        moved = [k for k in keys if ring.owner(k) is ring.nodes[1]]
        for k in moved[:40]:
            c.put(k, b"new")
        for k in moved[40:60] + keys[-20:]:
            c.delete(k)
        truth = [(k, v) for k in keys if (v := c.find(k)) is not None]
        assert len(truth) < 240 and sum(v == b"new" for _, v in truth) == 40
    for n in ring.nodes:
        with n.client() as c:
            for limit in (1, 7, 1000):  # full pages, and no empty one at the end
                assert pages(c, limit) == [
                    truth[i : i + limit] for i in range(0, len(truth), limit)
                ]
            assert c.list_all(limit=7) == [k for k, _ in truth]
            assert [(k, v) for k, v in zip(keys, multi_get(c, keys), strict=True) if v] == truth
            assert delete_prefix(c, prefix="k", dry_run=True) == len(truth)
        entries = json.loads(http_get(n.url("/v1/cache-entries"))[2])["entries"]
        assert [(e["key"], base64.b64decode(e["value"])) for e in entries] == truth
    with ring.nodes[0].client() as c:
        assert delete_prefix(c, prefix="k") == len(truth)
        assert not c.stub.ListLocal(
            c.pb.ListRequest(), timeout=30
        ).keys  # what was left behind is gone too


def test_values_left_on_a_go_node_are_not_listed(ring, go):
    keys = sorted(f"k{random.Random(i).random()}" for i in range(120))
    with go.client() as there, ring.ours[0].client() as c:
        for k in keys:
            there.put(k, b"old")
        for k in keys[60:70]:
            c.put(k, b"new")
        truth = [(k, v) for k in keys if (v := c.find(k)) is not None]
        for limit in (1, 1000):
            assert [entry for page in pages(c, limit) for entry in page] == truth
        assert delete_prefix(c, all=True, dry_run=True) == len(truth)


def test_calls_that_a_go_node_does_not_have(ring, go):
    values = {
        ring.key_of(n, f"p/{size}"): pattern(size)
        for n in ring.nodes
        for size in (0, 10, 300_000, 3 * MIB)
    }
    values |= {
        f"p/{random.Random(i).random()}": b"v" for i in range(600)
    }  # several pages of the Go node's
    kept, absent = ring.key_of(go, "q"), ring.key_of(go, "p/1")[:-1]
    with ring.ours[0].client() as c:
        for k, v in {**values, kept: b"kept"}.items():
            c.put(k, v)
        keys = [ring.key_of(go, "absent"), *values, absent]
        assert multi_get(c, keys) == [values.get(k) for k in keys]
        for k in keys[1:13]:
            assert objects(c).Stat(
                stubs().ocache_pb2.StatRequest(key=k), timeout=30
            ).value_length == len(values[k])
        assert error_of(
            lambda: objects(c).Stat(stubs().ocache_pb2.StatRequest(key=keys[0]), timeout=30)
        ) == (grpc.StatusCode.NOT_FOUND, "key not found")
        assert (
            delete_prefix(c, prefix="p/", dry_run=True)
            == delete_prefix(c, prefix="p/")
            == len(values)
        )
        assert c.list_all() == [kept]
    assert http_get(ring.ours[0].url("/v1/cache/" + kept.replace("/", "%2F")))[0] == 200
    # A cluster client sends these to the key's owner, or to any node.
    cli = Cli(f"127.0.0.1:{ring.ours[0].grpc_port}")
    assert cli.ok("stat", kept) == b"size     4\nversion  0\nexpires  unknown\n"
    assert cli.ok("mget", kept) == f"{kept} 4\nkept\n".encode()
    assert cli.ok("del", "--prefix", "q") == b"1\n"


def at_once(client, count, method, **fields):
    calls = [
        getattr(client.stub, method).future(client.pb.ListRequest(**fields), timeout=120)
        for _ in range(count)
    ]
    return [call.result() for call in calls]


def test_lists_wait_for_buffers(new_node):
    """The node has six buffers for lists, and a value of 1 MiB needs them all."""
    n = new_node("-buffer-memory", "8MiB", "-memory", "0", "-workers", "1")
    with n.client() as c:
        for i in range(20):
            c.put(f"k{i}", b"v")
        c.put("large", pattern(MIB))
        assert {len(page.keys) for page in at_once(c, 100, "List")} == {21}
        assert {len(page.entries) for page in at_once(c, 100, "ListWithValues", prefix="k")} == {20}
        assert {
            page.entries[0].value for page in at_once(c, 3, "ListWithValues", prefix="large")
        } == {pattern(MIB)}
    assert n.stop() == 0


@pytest.fixture
def members(tmp_path):
    yield from seen_by_all(tmp_path, "-buffer-memory", "8MiB", "-workers", "1")


def test_lists_of_a_cluster_wait_for_forwarding_buffers(members):
    """Together the pages are several times the 4 MiB of forwarding buffers."""
    with members(2)[0].client() as c:
        for i in range(10):
            c.put(f"k{i}", bytes(10_000))
        for page in at_once(c, 100, "ListWithValues"):
            entries = list(page.entries)
            while page.has_more:  # pages are shorter while buffers are scarce
                request = c.pb.ListRequest(continuation_token=page.continuation_token)
                page = c.stub.ListWithValues(request, timeout=30)
                entries += page.entries
                assert page.entries or not page.has_more
            assert [e.key for e in entries] == [f"k{i}" for i in range(10)]
            assert {e.value for e in entries} == {bytes(10_000)}


@pytest.mark.parametrize("size", [10, MIB])
def test_a_go_node_is_never_sent_a_conditional_write_as_a_plain_one(ring, go, size):
    key = ring.key_of(go)
    with Writer(ring.ours[0]) as w:
        w.put(key, b"plain", expiry={"ttl_seconds": 1000})
        for call in (
            lambda: w.put(key, bytes(size), {"absent": True}),
            lambda: w.put(key, bytes(size), expiry={"never": True}),
            lambda: w.delete(key, {"version": 1}),
            lambda: w.set_ttl(key, {"ttl_seconds": 5}),
        ):
            code, message = error_of(call)
            assert code == Code.UNIMPLEMENTED and "Go node" in message
        assert w.client.get(key) == b"plain"
        w.delete(key)
        assert w.client.find(key) is None


def test_redis_commands_on_a_go_nodes_key(ring, go):
    """It does not report a value's length before the value."""
    key, ours = ring.key_of(go), ring.key_of(ring.ours[0])
    with Conn(ring.ours[0].resp_port) as c:
        for value in (b"", b"short", pattern(MIB)):
            assert c.pipeline([("SET", key, value, "EX", 1000), ("SET", ours, 1)]) == ["OK", "OK"]
            assert c("MGET", ours, key, key, ours) == [b"1", value, value, b"1"]
            for start, end in ((0, 0), (1, 3), (2, -1)):
                assert c("GETRANGE", key, start, end) == value[start : end + 1 or None]
        assert c.pipeline([("STRLEN", key), ("TTL", key)]) == [MIB, -1]
        for command in (("GETRANGE", key, -2, -1), ("SET", key, 1, "XX"), ("EXPIRE", key, 5)):
            assert "Go node" in c(*command)
        assert c.pipeline([("DEL", key), ("GET", key)]) == [1, None]
