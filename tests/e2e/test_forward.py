"""Routing between nodes with a fixed ring, over the wire: any node answers for any key, and says what the owner says."""

import base64
import json
import os
import random
import signal
import subprocess
import threading
import time

import grpc
import pytest

from cli import PyServer
from h2raw import DATA, END_STREAM, Peer, field, frame, grpc_message
from harness import error_of, http_get, pattern, raw_connection, stubs, wait_for
from ring import Ring
from slow_clock import SlowClock


@pytest.fixture(scope="module")
def ring(tmp_path_factory):
    r = Ring(tmp_path_factory.mktemp("ring")).start()
    r.epoch = r.publish()
    yield r
    try:
        for n in r.nodes:
            assert n.stop() == 0, n.log()
    finally:
        r.close()


@pytest.fixture
def new_ring(tmp_path):
    r = Ring(tmp_path).start()
    yield r
    r.close()


SIZES = [0, 1, 100, 4095, 4096, 4097, 65536, (256 << 10) - 1, 256 << 10, (256 << 10) + 1, 1 << 20, 20 << 20]


@pytest.mark.parametrize("size", SIZES)
def test_every_node_puts_and_gets_every_key(ring, size):
    for owner in ring.nodes:
        key = ring.key_of(owner, f"size/{size}")
        for i, via in enumerate(ring.nodes):
            value = pattern(size, i)
            with via.client() as c:
                c.put(key, value)
            for reader in ring.nodes:
                with reader.client() as c:
                    assert c.get(key) == value
        with owner.client() as c:  # it is where the ring says it is
            assert key in c.list_all(prefix=key)
        holders = [n for n in ring.nodes if holds(n, key)]
        assert holders == [owner]


def holds(node, key):
    with node.client() as c:
        page = c.stub.ListLocal(stubs().cache_pb2.ListRequest(prefix=key))
        return key in page.keys


@pytest.mark.parametrize("piece", [1000, 65536, 300000, 1 << 20])
def test_put_streams_through_another_node(ring, piece):
    value = pattern(3_000_001, piece)
    for owner in ring.nodes:
        key = ring.key_of(owner, f"stream/{piece}")
        via = ring.nodes[(ring.nodes.index(owner) + 1) % 3]
        with via.client() as c:
            c.put_stream(key, [value[i:i + piece] for i in range(0, len(value), piece)])
            assert c.get(key) == value
        with owner.client() as c:
            assert c.get(key) == value


def test_ranges_F8(ring):
    value = pattern(2_500_000)
    for owner in ring.nodes:
        key = ring.key_of(owner, "range")
        with ring.nodes[0].client() as c:
            c.put(key, value)
        for via in ring.nodes:
            with via.client() as c:
                for start, end in [(0, 0), (1, 1), (5, 0), (2_400_000, 9_999_999), (3_000_000, 0), (7, 3), (0, 262144),
                                   (262143, 262145)]:
                    n = len(value)
                    expect = value[start:] if end <= 0 else value[start:end + 1]
                    if start >= n:
                        expect = b""
                    assert c.get(key, start, end) == expect, (start, end)


def test_misses_deletes_and_texts_are_those_of_the_owner(ring):
    """7.3.9: a miss at the owner stays a miss."""
    for owner in ring.nodes:
        key = ring.key_of(owner, "miss")
        for via in ring.nodes:
            with via.client() as c:
                code, text = error_of(lambda: c.get(key))
                assert (code, text) == (grpc.StatusCode.NOT_FOUND, "key not found")
                c.put(key, b"x")
                c.delete(key)
                c.delete(key)
                assert error_of(lambda: c.get(key))[0] == grpc.StatusCode.NOT_FOUND
                code, text = error_of(lambda: c.put("", b"x"))
                assert (code, text) == (grpc.StatusCode.INVALID_ARGUMENT, "missing key")


def varint(v):
    out = b""
    while v > 127:
        out += bytes([v & 127 | 128])
        v >>= 7
    return out + bytes([v])


def data_first(key, value, ttl=0):
    """A PutRequest whose fields come in the order that no generated encoder writes."""
    k = key.encode()
    return b"\x1a" + varint(len(value)) + value + (b"\x10" + varint(ttl) if ttl else b"") + b"\x0a" + varint(len(k)) + k


@pytest.mark.parametrize("size", [100, 70000, 256 << 10, 300000, 3 << 20])
def test_a_value_in_front_of_its_key(ring, size):
    for owner in ring.nodes:
        key = ring.key_of(owner, f"late/{size}")
        for i, via in enumerate(ring.nodes):
            value = pattern(size, i)
            with via.client() as c:
                raw = [lambda b: b, c.pb.PutResponse.FromString]
                unary = c.channel.unary_unary("/cache.CacheService/PutObject", *raw)
                before = int(time.time())
                assert unary(data_first(key, value, ttl=1000), timeout=30).success
                assert c.get(key) == value
                stat = stubs().ocache_pb2_grpc.ObjectsStub(c.channel).Stat(stubs().ocache_pb2.StatRequest(key=key))
                assert before + 999 <= stat.expires_at_seconds <= time.time() + 1001
                # More messages follow the first.
                stream = c.channel.stream_unary("/cache.CacheService/Put", *raw)
                more = c.pb.PutRequest(data=b"and more").SerializeToString()
                assert stream(iter([data_first(key, value), more, more]), timeout=30).success
                assert c.get(key) == value + b"and moreand more"
        assert [n for n in ring.nodes if holds(n, key)] == [owner]
    wait_for(lambda: all(n.metrics().get("ocache_cluster_forward_used_bytes", 0) == 0 for n in ring.nodes), 30, "nothing is held")


def test_a_value_without_a_key_or_too_much_of_it_is_refused(ring):
    via = ring.nodes[0]
    with via.client() as c:
        unary = c.channel.unary_unary("/cache.CacheService/PutObject", lambda b: b, c.pb.PutResponse.FromString)
        big = bytes(300000)
        for message, why in (
                (data_first("", big), "missing key"),
                (b"\x1a" + varint(len(big)) + big, "missing key"),
                (data_first("k" * 65536, big), "key is longer than the limit of 65535 bytes"),
                (data_first("k", bytes(33 << 20)), "it must come before the data")):
            code, text = error_of(lambda message=message: unary(message, timeout=60))
            assert code == grpc.StatusCode.INVALID_ARGUMENT and why in text, text
        twice = data_first("k", bytes(300000))[:-3] + data_first("k", bytes(300000))
        assert error_of(lambda: unary(twice, timeout=30))[0] == grpc.StatusCode.INTERNAL
        # One that is cut off in the middle leaves nothing behind.
        call = c.channel.stream_unary("/cache.CacheService/Put", lambda b: b, c.pb.PutResponse.FromString)
        never = threading.Event()

        def messages():
            yield data_first("cut", bytes(5 << 20))
            never.wait(60)
        future = call.future(messages(), timeout=60)
        wait_for(lambda: any(n.metrics()["ocache_streams_active"] > 0 for n in ring.nodes), 30, "it is under way")
        future.cancel()
        never.set()
    held = ("ocache_streams_active", "ocache_cluster_forward_used_bytes")
    wait_for(lambda: not any(map(via.metrics().get, held)), 30, "the cancelled put to end")
    # Half of -buffer-memory is for all together: a fifth that holds 31 MiB finds no room.
    with Peer(via.grpc_port) as p:
        def begin(stream):
            p.call(stream, "/cache.CacheService/PutObject", raw=b"", end=False)
            p.upload(stream, grpc_message(b"\x1a" + varint(31 << 20), length=32 << 20))
        for stream in (1, 3, 5, 7):
            begin(stream)
        for stream in (1, 3, 5, 7) * 124:  # in turns: while buffers are short, a call that is idle for 5 s is ended
            p.upload(stream, bytes(256 << 10))
        begin(9)
        p.upload(9, bytes(31 << 20))
        assert p.answer(9).status == grpc.StatusCode.RESOURCE_EXHAUSTED.value[0]
        assert "forwarding buffers are full" in p.answers[9].message
        m = via.metrics()
        assert 124 << 20 < m["ocache_cluster_forward_used_bytes"] <= 128 << 20 and m["ocache_cluster_forward_denied_total"] > 0
    wait_for(lambda: all(n.metrics().get("ocache_cluster_forward_used_bytes", 0) == 0 for n in ring.nodes), 30, "nothing is held")


@pytest.mark.parametrize("own", [False, True])
def test_a_key_cut_by_the_network_with_a_long_piece_behind_it(ring, own):
    via, owner = ring.nodes[0], ring.nodes[0 if own else 1]
    key = ring.key_of(owner, "cut")
    with Peer(via.grpc_port) as p, owner.client() as c:
        for i in range(40):  # every cut, and often enough for TCP's window to take the rest at once
            stream, cut, value = 2 * i + 1, 6 + i % (len(key) + 2), pattern(250_000, i)
            message = grpc_message(field(1, key.encode()) + field(3, value))
            p.call(stream, "/cache.CacheService/PutObject", raw=message[:cut], end=False)
            p.read(lambda: p.window >= len(message), what="window")
            p.window -= len(message)
            p.send(frame(DATA, END_STREAM, stream, message[cut:]))
            assert (p.answer(stream).status, p.answer(stream).message) == (0, "")
            assert c.get(key) == value


@pytest.mark.parametrize("key_first, size", [(True, 10), (False, 10), (False, 700_000), (True, 33 << 20)])  # 32 MiB may be kept
@pytest.mark.parametrize("unknown", [b"\x49" + bytes(8), b"\x4d" + bytes(4), field(9, bytes(100_000)), field(9, bytes(50_000)) * 8],
                         ids=["fixed64", "fixed32", "long", "many"])
def test_unknown_fields_do_not_keep_a_put_from_its_owner(ring, key, unknown, key_first, size):
    via, owner = ring.nodes[:2]
    key, value = ring.key_of(owner, key), pattern(size)
    with via.client() as c:
        head = field(1, key.encode()) + unknown if key_first else unknown + field(1, key.encode())
        c.channel.unary_unary("/cache.CacheService/PutObject")(head + field(3, value), timeout=60)
        assert c.get(key) == value
    assert not holds(via, key)


def test_ttl_through_another_node(ring):
    for i, owner in enumerate(ring.nodes):
        via = ring.nodes[(i + 1) % 3]
        key, large = ring.key_of(owner, "ttl"), ring.key_of(owner, "ttl-large")
        with via.client() as c:
            c.put(key, b"x", ttl=1)
            c.put_stream(large, [pattern(400_000)] * 2, ttl=1)
            wait_for(lambda: c.find(key) is None, 60, "its end")
            wait_for(lambda: c.find(large) is None, 60, "its end")


@pytest.mark.parametrize("size", [10, 700_000])
def test_json_put_with_its_time_behind_the_value(ring, size):
    value = pattern(size)
    keys = [f"json-{size}-{i}" for i in range(6)]
    for key in keys:
        body = json.dumps({"data": base64.b64encode(value).decode(), "ttlSeconds": 4})
        for via in ring.nodes:
            out = subprocess.run(["curl", "-sS", "-X", "POST", "--data-binary", "@-", via.url(f"/v1/cache/{key}")],
                                 input=body.encode(), capture_output=True, check=True).stdout
            assert json.loads(out) == {"success": True, "error": ""}
            with ring.owner(key).client() as c:
                assert c.get(key) == value
    for key in keys:
        with ring.owner(key).client() as c:
            wait_for(lambda: c.find(key) is None, 60, "its end")


def curl(*args, data=None):
    done = subprocess.run(["curl", "-sS", "-i", *args], input=data, capture_output=True, check=True).stdout
    head, _, body = done.partition(b"\r\n\r\n")
    if head.startswith(b"HTTP/1.1 100"):
        head, _, body = body.partition(b"\r\n\r\n")
    lines = head.decode().split("\r\n")
    fields = dict(line.lower().split(": ", 1) for line in lines[1:])
    return int(lines[0].split()[1]), fields, body


def test_http_through_every_node(ring):
    value = pattern(900_000)
    for i in range(4):
        key = f"http-{i}"
        for via in ring.nodes:
            url = via.url(f"/v1/cache/{key}")
            raw = ["-H", "Accept: application/octet-stream"]
            assert curl("-X", "PUT", "--data-binary", "@-", url, data=value)[0] == 200
            status, fields, body = curl(*raw, url)
            assert (status, body) == (200, value)
            assert fields["content-length"] == str(len(value))
            assert fields["grpc-metadata-x-ring-epoch"] == str(ring.epoch)
            tag = fields["etag"]
            assert curl("-I", url)[1]["etag"] == tag and curl("-I", url)[1]["content-length"] == str(len(value))
            assert curl(*raw, "-H", f"If-None-Match: {tag}", url)[0] == 304
            assert curl(*raw, "-H", 'If-None-Match: "x"', "-H", f"If-None-Match: {tag}", url)[0] == 304  # one list
            assert curl(*raw, "-H", "Range: bytes=0-0", "-H", "Range: bytes=1-1", url)[0] == 400
            status, fields, body = curl(*raw, "-H", "Range: bytes=-5", url)
            assert (status, body, fields["content-range"]) == (206, value[-5:], f"bytes 899995-899999/{len(value)}")
            assert curl(*raw, "-H", "Range: bytes=900000-", url)[0] == 416
            status, fields, body = curl(url + "?start=3&end=9")
            lines = [base64.b64decode(json.loads(line)["result"]["data"]) for line in body.splitlines()]
            assert b"".join(lines) == value[3:10]
            assert curl("-X", "DELETE", url)[0] == 200
            status, fields, body = curl(url)
            assert status == 404 and json.loads(body)["error"]["message"] == "key not found"
            assert fields["grpc-metadata-x-ring-epoch"] == str(ring.epoch)


def test_a_raw_put_longer_than_any_store(ring):
    """Only the owner's store is asked whether a value of the announced length could ever fit."""
    owner, via = ring.nodes[:2]
    key = ring.key_of(owner, "endless")
    path = "/v1/cache/" + key.replace("/", "%2F")
    head = f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9000000000000000000\r\n\r\n".encode()
    # Forwarding begins at the latest after a first message of 64 KiB and one chunk, however the bytes arrive.
    for node, sent in ((owner, 0), (via, (64 << 10) + (256 << 10) + 1)):
        with raw_connection(node.http_port) as s:
            s.sendall(head + bytes(sent))
            assert s.recv(4096).startswith(b"HTTP/1.1 413 ")
    wait_for(lambda: all(n.metrics()["ocache_streams_active"] == 0 for n in ring.nodes), 30, "its end")
    assert not holds(owner, key)


class OtherKind:
    """A member of the ring that is a node of another kind: cache.CacheService and no more, and no headers of ours."""

    def __init__(self, server):
        self.id, self.server, self.grpc_port = "n9", server, int(server.address.split(":")[1])


def test_raw_http_of_what_a_node_of_another_kind_owns(tmp_path):
    ring = Ring(tmp_path, 2)
    server = PyServer("--chunk", "70000")
    other = OtherKind(server)
    ring.tokens[other.id] = sorted(random.Random(3).sample(range(1 << 32), 64))
    ring.states[other.id] = "ACTIVE"
    nodes = list(ring.nodes)
    try:
        for n in nodes:
            n.start()
        ring.nodes.append(other)
        ring.publish(nodes)
        url = f"http://127.0.0.1:{nodes[0].http_port}/v1/cache/"
        raw = ("-H", "accept: application/octet-stream")
        for size in (0, 1, 1000, 300000, 5 << 20):
            key, value = ring.key_of(other, f"raw{size}"), pattern(size)
            at = url + key.replace("/", "%2F")
            status, _, _ = curl("-X", "PUT", "-H", "content-type: application/octet-stream", "--data-binary", "@-", at,
                                data=value)
            assert status == 200
            for version in ("--http1.1", "--http2-prior-knowledge"):
                # A range is answered with the whole: where it ends is not known before all has come.
                for more in ((), ("-H", "range: bytes=1-2"), ("-H", 'if-none-match: "0123456789abcdef"'),
                             ("-H", "if-none-match: *")):
                    status, fields, body = curl(version, *raw, *more, at)
                    assert (status, body) == (200, value), (size, more, fields)
                    assert fields["content-type"] == "application/octet-stream"
                    assert not {"etag", "accept-ranges", "last-modified", "content-range"} & set(fields)
                    assert fields.get("content-length") == ("0" if size == 0 else None)
                status, _, body = curl(version, "--head", *raw, at)
                assert (status, body) == (200, b"")
        at = url + ring.key_of(other, "absent").replace("/", "%2F")
        for more in ((), ("--head",)):
            assert curl(*raw, *more, at)[0] == 404
        wait_for(lambda: all(n.metrics()["ocache_streams_active"] == 0 for n in nodes), 30, "nothing is left over")
    finally:
        ring.nodes = nodes
        ring.close()
        server.close()


def initial_epoch(call):
    return dict(call.initial_metadata()).get("x-ring-epoch") or dict(call.trailing_metadata()).get("x-ring-epoch")


def test_epoch_on_every_reply(ring):
    s = stubs().cache_pb2
    for via in ring.nodes:
        with via.client() as c:
            for owner in ring.nodes:
                key = ring.key_of(owner, "epoch")
                call = c.stub.Get(s.GetRequest(key=key))
                with pytest.raises(grpc.RpcError):
                    list(call)
                assert initial_epoch(call) == str(ring.epoch)
                _, call = c.stub.PutObject.with_call(s.PutRequest(key=key, data=b""))
                assert initial_epoch(call) == str(ring.epoch)
                call = c.stub.Get(s.GetRequest(key=key))
                assert list(call) == []
                assert initial_epoch(call) == str(ring.epoch)
                _, call = c.stub.Delete.with_call(s.DeleteRequest(key=key))
                assert initial_epoch(call) == str(ring.epoch)
            for method, request in [(c.stub.List, s.ListRequest()), (c.stub.ListLocal, s.ListRequest()),
                                    (c.stub.GetTopology, s.GetTopologyRequest())]:
                _, call = method.with_call(request)
                assert initial_epoch(call) == str(ring.epoch)
            with pytest.raises(grpc.RpcError) as e:
                c.stub.PutObject(s.PutRequest(data=b"x"))
            assert initial_epoch(e.value) == str(ring.epoch)


def test_hop_limit_and_forwarded_calls_are_served_where_they_arrive(ring):
    s = stubs().cache_pb2
    owner, other = ring.nodes[0], ring.nodes[1]
    key = ring.key_of(owner, "hops")
    with other.client() as c:
        c.put(key, b"at its owner")
        with pytest.raises(grpc.RpcError) as e:
            list(c.stub.Get(s.GetRequest(key=key), metadata=[("x-hop", "4")]))
        assert e.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert e.value.details() == "max hop count exceeded (4 hops, max 3)"
        for metadata in [("x-hop", "1")], [("x-forwarded", "true")], [("x-hop", "3")]:
            with pytest.raises(grpc.RpcError) as e:
                list(c.stub.Get(s.GetRequest(key=key), metadata=metadata))
            assert e.value.code() == grpc.StatusCode.NOT_FOUND
        assert b"".join(m.data for m in c.stub.Get(s.GetRequest(key=key), metadata=[("x-hop", "junk")])) == b"at its owner"


def test_topology(ring):
    for n in ring.nodes:
        with n.client() as c:
            t = c.stub.GetTopology(stubs().cache_pb2.GetTopologyRequest())
        assert t.error == "" and t.topology.epoch == ring.epoch
        assert [x.id for x in t.topology.nodes] == ["n0", "n1", "n2"]
        assert list(t.topology.ring_config.node_tokens[1].tokens) == ring.tokens["n1"]
        doc = json.loads(http_get(n.url("/v1/topology"))[2])
        assert doc["error"] == "" and doc["topology"]["epoch"] == str(ring.epoch)
        assert [x["status"] for x in doc["topology"]["nodes"]] == ["NODE_STATUS_ACTIVE"] * 3
        assert doc["topology"]["nodes"][2]["listenAddress"] == f"127.0.0.1:{ring.nodes[2].grpc_port}"
        assert doc["topology"]["ringConfig"]["nodeTokens"][0] == {"nodeId": "n0", "tokens": ring.tokens["n0"]}


def test_lists_are_the_union_in_small_pages_F10(ring):
    """7.3.6: pages go on behind one key, whoever has the next."""
    names = [f"list/{i:04}" for i in range(300)]
    with ring.nodes[0].client() as c:
        for i, name in enumerate(names):
            c.put(name, pattern(i))
    for via in ring.nodes:
        for limit in (1, 7, 100, 0):
            if limit == 1 and via is not ring.nodes[0]:
                continue
            with via.client() as c:
                keys, token, pages = [], "", 0
                while True:
                    page = c.list_page(prefix="list/", limit=limit, token=token)
                    keys += page.keys
                    pages += 1
                    assert page.has_more == (len(keys) < len(names))
                    assert (page.continuation_token == page.keys[-1]) if page.has_more else not page.continuation_token
                    if not page.has_more:
                        break
                    token = page.continuation_token
            assert keys == names
    # Another node goes on where the first one stopped, and a token of the older kind is understood.
    with ring.nodes[1].client() as c:
        token = c.list_page(prefix="list/", limit=10).continuation_token
    with ring.nodes[2].client() as c:
        assert c.list_page(prefix="list/", limit=2, token=token).keys == names[10:12]
        old = base64.b64encode(json.dumps({"node_cursors": {"n0": names[3], "n1": names[5]}, "prefix": "list/"}).encode())
        assert c.list_page(prefix="list/", limit=1, token=old.decode()).keys == [names[6]]
        code, text = error_of(lambda: c.list_page(prefix="other/", limit=1, token=old.decode()))
        assert text.startswith("invalid continuation token: prefix mismatch")
    s = stubs().cache_pb2
    with ring.nodes[1].client() as c:
        page = c.stub.ListWithValues(s.ListRequest(prefix="list/", limit=300))
        assert [(e.key, e.value) for e in page.entries] == [(n, pattern(i)) for i, n in enumerate(names)]


@pytest.mark.parametrize("state", ["JOINING", "LEAVING"])
def test_lists_while_a_node_joins_or_leaves(new_ring, state):
    """7.3.5: they have all that the others have, from every node."""
    new_ring.publish()
    with new_ring.nodes[0].client() as c:
        for i in range(60):
            c.put(f"list/{i:02}", b"v")
    there = [f"list/{i:02}" for i in range(60) if new_ring.owner(f"list/{i:02}") is not new_ring.nodes[2]]
    assert 0 < len(there) < 60
    new_ring.states["n2"] = state
    new_ring.publish()
    for n in new_ring.nodes:
        with n.client() as c:
            assert set(there) <= set(c.list_all("list/"))
            entries = c.stub.ListWithValues(stubs().cache_pb2.ListRequest(prefix="list/", limit=100)).entries
            assert set(there) <= {e.key for e in entries}


def test_list_values_pages_end_early_F11(ring):
    value = pattern(900_000)
    names = [f"big/{i:02}" for i in range(20)]
    with ring.nodes[0].client() as c:
        for name in names:
            c.put(name, value)
        c.put("big/99", pattern(1_200_000))
        got, token, s = [], "", stubs().cache_pb2
        while True:
            page = c.stub.ListWithValues(s.ListRequest(prefix="big/", continuation_token=token))
            assert page.ByteSize() < 9 << 20
            got += [(e.key, len(e.value), e.value_omitted) for e in page.entries]
            if not page.has_more:
                break
            token = page.continuation_token
    assert got == [(n, 900_000, False) for n in names] + [("big/99", 0, True)]


def test_multi_get_prefix_deletion_and_stat(ring):
    o = stubs().ocache_pb2
    names = [f"multi/{i}" for i in range(200)]
    values = {n: pattern(i * 3000) for i, n in enumerate(names) if i % 5}
    with ring.nodes[0].client() as c:
        for n, v in values.items():
            c.put(n, v)
    for via in ring.nodes:
        with via.client() as c:
            stub = stubs().ocache_pb2_grpc.ObjectsStub(c.channel)
            got, order = {}, []
            for m in stub.MultiGet(o.MultiGetRequest(keys=names)):
                name = names[m.index]
                order.append(m.index)
                if m.found:
                    got[name] = got.get(name, b"") + m.chunk
            assert got == values and order == sorted(order) and set(order) == set(range(200))
            stat = stub.Stat(o.StatRequest(key="multi/7"))
            assert stat.value_length == len(values["multi/7"])
            assert stub.DeletePrefix(o.DeletePrefixRequest(prefix="multi/", dry_run=True)).deleted == len(values)
    with ring.nodes[2].client() as c:
        stub = stubs().ocache_pb2_grpc.ObjectsStub(c.channel)
        assert stub.DeletePrefix(o.DeletePrefixRequest(prefix="multi/")).deleted == len(values)
        assert stub.DeletePrefix(o.DeletePrefixRequest(prefix="multi/")).deleted == 0
        assert c.list_all(prefix="multi/") == []


def test_members_without_tokens_own_nothing(new_ring):
    ring = new_ring
    ring.tokens = {i: [] for i in ring.tokens}
    ring.publish()
    o = stubs().ocache_pb2
    with ring.nodes[0].client() as c:
        stub = stubs().ocache_pb2_grpc.ObjectsStub(c.channel)
        for call in (lambda: list(stub.MultiGet(o.MultiGetRequest(keys=["a", "b"]), timeout=30)),
                     lambda: stub.DeletePrefix(o.DeletePrefixRequest(prefix="a"), timeout=30),
                     lambda: c.list_page(), lambda: c.get("a", timeout=30), lambda: c.put("a", b"x")):
            code, text = error_of(call)
            assert code == grpc.StatusCode.UNAVAILABLE and "no node of the cluster is ACTIVE" in text
    assert all(n.stop() == 0 for n in ring.nodes)


def test_a_program_that_does_not_stop_on_demand_says_so(ring):
    with ring.nodes[0].client() as c:
        admin = stubs().ocache_cluster_pb2_grpc.ClusterStub(c.channel)
        pb = stubs().ocache_cluster_pb2
        code, text = error_of(lambda: admin.Leave(pb.LeaveRequest(), timeout=30))
        assert code == grpc.StatusCode.UNIMPLEMENTED and "does not support Leave" in text
        assert error_of(lambda: admin.Forget(pb.ForgetRequest(node_id="n1"), timeout=30))[0] == grpc.StatusCode.UNAVAILABLE


def test_metrics(ring):
    key = ring.key_of(ring.nodes[1], "metric")
    with ring.nodes[0].client() as c:
        c.put(key, b"x")
    m = ring.nodes[0].metrics()
    assert m['ocache_cluster_route_requests_total{result="forwarded"}'] > 0
    assert m['ocache_cluster_calls_total{node_id="n1"}'] > 0
    assert m['ocache_cluster_connections_active{node_id="n1"}'] > 0
    assert m['ocache_cluster_circuit_breaker_state{node_id="n1"}'] == 0
    assert m['ocache_cluster_local_key_checks_total{result="remote"}'] > 0


def test_killed_node_fails_only_its_keys(new_ring):
    """7.3.8: calls for others' keys do not wait for it."""
    ring = new_ring
    dead = ring.nodes[2]
    keys = {n.id: ring.key_of(n, "dead") for n in ring.nodes}
    with ring.nodes[0].client() as c:
        for key in keys.values():
            c.put(key, b"value")
        dead.kill()
        for _ in range(8):
            lost = c.stub.PutObject.future(stubs().cache_pb2.PutRequest(key=keys["n2"], data=b"other"), timeout=60)
            for healthy in keys["n0"], keys["n1"]:
                assert c.get(healthy) == b"value"
            assert lost.exception().code() == grpc.StatusCode.UNAVAILABLE
            code, text = error_of(lambda: c.get(keys["n2"]))
            assert code == grpc.StatusCode.UNAVAILABLE and "'n2'" in text
        code, text = error_of(lambda: c.list_page())
        assert code == grpc.StatusCode.UNAVAILABLE and "'n2'" in text
        page, call = c.stub.List.with_call(stubs().cache_pb2.ListRequest(), metadata=[("x-allow-partial", "true")])
        assert sorted(page.keys) == sorted([keys["n0"], keys["n1"]])
        assert dict(call.initial_metadata())["x-partial"] == "n2"
        # The breaker opens, and a ring without the node moves its keys on.
        wait_for(lambda: error_of(lambda: c.get(keys["n2"])) and
                 ring.nodes[0].metrics()['ocache_cluster_circuit_breaker_state{node_id="n2"}'] == 2, 30, "the breaker")
        assert "circuit open" in error_of(lambda: c.get(keys["n2"]))[1]
        for _ in range(6):  # by every worker: each has connections of its own
            with ring.nodes[0].client() as other:
                assert "circuit open" in error_of(lambda: other.get(keys["n2"]))[1]
    ring.states["n2"] = "LEAVING"
    ring.publish(ring.nodes[:2])
    with ring.nodes[0].client() as c:
        assert error_of(lambda: c.get(keys["n2"]))[0] == grpc.StatusCode.NOT_FOUND
        c.put(keys["n2"], b"new")
    with ring.nodes[1].client() as c:
        assert c.get(keys["n2"]) == b"new"


def test_killed_in_the_middle_of_a_stream(new_ring):
    ring = new_ring
    owner = ring.nodes[1]
    key, other = ring.key_of(owner, "middle"), ring.key_of(ring.nodes[2], "middle")
    with ring.nodes[0].client() as c:
        c.put_stream(key, [pattern(1 << 20)] * 64)
        c.put(other, b"other")
        stream = c.stub.Get(stubs().cache_pb2.GetRequest(key=key))
        next(stream)
        owner.kill()
        with pytest.raises(grpc.RpcError) as e:
            for _ in stream:
                pass
        assert e.value.code() == grpc.StatusCode.UNAVAILABLE and "'n1'" in e.value.details()
        assert c.get(other) == b"other"


def test_stopped_node_ends_in_time_and_disturbs_nobody(request, tmp_path):
    clock = SlowClock(tmp_path)
    ring = Ring(tmp_path, env=clock.env())
    request.addfinalizer(ring.close)
    ring.start()
    owner = ring.nodes[1]
    key, other = ring.key_of(owner, "stop"), ring.key_of(ring.nodes[2], "stop")
    with ring.nodes[0].client() as c:
        c.put(key, b"x")
        c.put(other, b"other")
        owner.signal(signal.SIGSTOP)
        try:
            with clock.slowed():  # a silent node is given up after 5 s
                waiting = c.stub.PutObject.future(
                    stubs().cache_pb2.PutRequest(key=key, data=b"y"), timeout=60)
                assert error_of(lambda: c.get(key, timeout=1))[0] == grpc.StatusCode.DEADLINE_EXCEEDED
                assert c.get(other) == b"other" and not waiting.done()
            while not waiting.done():  # also in the moment when the node is given up
                assert c.get(other) == b"other"
                time.sleep(0.002)
            assert waiting.exception().code() == grpc.StatusCode.UNAVAILABLE
            assert "'n1'" in waiting.exception().details()
        finally:
            owner.signal(signal.SIGCONT)
    with owner.client() as c:
        assert c.get(key) in (b"x", b"y")


def test_cancelling_frees_the_owners_work(ring):
    owner = ring.nodes[1]
    key = ring.key_of(owner, "cancel")
    with ring.nodes[0].client() as c:
        c.put_stream(key, [pattern(1 << 20)] * 48)
        stream = c.stub.Get(stubs().cache_pb2.GetRequest(key=key))
        next(stream)
        assert owner.metrics()["ocache_streams_active"] >= 1
        stream.cancel()
        wait_for(lambda: owner.metrics()["ocache_streams_active"] == 0, 60, "the end of the owner's call")
        wait_for(lambda: ring.nodes[0].metrics().get("ocache_cluster_forward_used_bytes", 0) == 0, 60, "the buffers")

        put = iter([pattern(1 << 20)] * 8)
        def messages():
            yield stubs().cache_pb2.PutRequest(key=key + "/new", data=next(put))
            for piece in put:
                yield stubs().cache_pb2.PutRequest(data=piece)
            while True:
                time.sleep(0.05)
                yield stubs().cache_pb2.PutRequest(data=b"x")
        future = c.stub.Put.future(messages())
        wait_for(lambda: future.running(), 60)
        future.cancel()
        assert error_of(lambda: c.get(key + "/new"))[0] == grpc.StatusCode.NOT_FOUND


def test_slow_readers_hold_little_F14(ring):
    owner, via = ring.nodes[1], ring.nodes[0]
    key, quick = ring.key_of(owner, "slow"), ring.key_of(owner, "quick")
    with via.client() as c:
        c.put_stream(key, [pattern(1 << 20)] * 64)
        c.put(quick, b"quick")
        before = via.rss_bytes()
        streams = [c.stub.Get(stubs().cache_pb2.GetRequest(key=key)) for _ in range(12)]
        for s in streams:
            next(s)
        for _ in range(200):
            assert c.get(quick) == b"quick"
        assert via.rss_bytes() - before < 64 << 20  # 12 values are 768 MiB
        for s in streams:
            s.cancel()


def test_single_node_has_no_cluster_service(node):
    with node.client() as c:
        for method in "GetClusterState", "GetClusterTopology":
            call = c.channel.unary_unary(f"/cache.ClusterService/{method}")
            assert error_of(lambda: call(b""))[0] == grpc.StatusCode.UNIMPLEMENTED
        _, call = c.stub.GetTopology.with_call(stubs().cache_pb2.GetTopologyRequest())
        assert "x-ring-epoch" not in dict(call.initial_metadata())


def test_cluster_service(ring):
    with ring.nodes[0].client() as c:
        topology = c.channel.unary_unary("/cache.ClusterService/GetClusterTopology")(b"")
        state = c.channel.unary_unary("/cache.ClusterService/GetClusterState")(b"")
        whole = c.stub.GetTopology(stubs().cache_pb2.GetTopologyRequest())
        assert topology == whole.topology.SerializeToString()
        assert state and os.path.exists(ring.path)
