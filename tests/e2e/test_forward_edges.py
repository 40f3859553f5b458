"""A cluster answers as a single node does: however a request's fields are ordered, wherever the network cuts it, and however
slow its client is. The nodes have small windows and a short stall time, and glibc overwrites what they free."""

import time

import pytest

from cluster import seen_by_all
from h2raw import DATA, END_STREAM, Peer, field, frame, grpc_message, window_update
from harness import pattern, stubs
from test_forward import holds
from test_multi import Objects

PUT = "/cache.CacheService/PutObject"
STALL_S = 4
INVALID_ARGUMENT, INTERNAL = 3, 13


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    yield from seen_by_all(tmp_path_factory.mktemp("nodes"), "-receive-memory", "16MiB", "-stall-timeout", f"{STALL_S}s")


@pytest.fixture(scope="module")
def nodes(members):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MALLOC_PERTURB_", "165")
        return members(2)


def key_of(owner, prefix):
    with owner.client() as c:
        for i in range(100):
            c.put(f"{prefix}{i:02}", b"before")
            if holds(owner, f"{prefix}{i:02}"):
                return f"{prefix}{i:02}"
    raise AssertionError("it owns no key")


def put_cut(via, message, cut):
    """The answer to a PutObject that comes in two pieces or more, the first of `cut` bytes."""
    with Peer(via.grpc_port) as p:
        p.call(1, PUT, raw=b"", end=False)
        p.upload(1, grpc_message(message[:cut], length=len(message)))
        p.upload(1, message[cut:])
        p.send(frame(DATA, END_STREAM, 1))
        return p.answer(1)


def all_at_once(via, path, begin, rest):
    """The different answers to 600 calls that are open together: more than a pool keeps, or than 256 KiB each would allow."""
    streams = range(1, 1200, 2)
    with Peer(via.grpc_port) as p:
        for stream in streams:
            p.call(stream, path, raw=begin, end=False)
        p.send(b"".join(frame(DATA, END_STREAM, stream, rest) for stream in streams))
        return {(p.answer(stream).status, p.answer(stream).message) for stream in streams}


def test_the_text_of_a_refusal_outlives_its_put(nodes):
    message = grpc_message(field(3, b"value"))
    assert all_at_once(nodes[0], PUT, message[:-1], message[-1:]) == {(INVALID_ARGUMENT, "missing key")}


def test_small_streams_take_small_buffers(nodes):
    begin = grpc_message(field(1, key_of(nodes[1], "small").encode())) + grpc_message(field(3, b"abc"))
    assert all_at_once(nodes[0], "/cache.CacheService/Put", begin, b"") == {(0, "")}


@pytest.mark.parametrize("ttl", [999, 0])
def test_a_time_to_live_behind_a_large_value(nodes, key, ttl):
    key = key_of(nodes[1], key)
    assert put_cut(nodes[0], field(1, key.encode()) + field(2, 500) + field(3, bytes(300_000)) + field(2, ttl), 100).status == 0
    with nodes[0].client() as c:
        stat = stubs().ocache_pb2_grpc.ObjectsStub(c.channel).Stat(stubs().ocache_pb2.StatRequest(key=key), timeout=30)
    assert (900 <= stat.expires_at_seconds - time.time() <= 1000) if ttl else stat.expires_at_seconds == 0


@pytest.mark.parametrize("length", [17_000, 65_535])  # the first window has 16 KiB
def test_a_key_longer_than_the_window(nodes, length):
    for i, via in enumerate(nodes):
        assert put_cut(via, field(1, b"k" * length) + field(3, pattern(300_000, i)), 100).status == 0
        with via.client() as c:
            assert c.get("k" * length) == pattern(300_000, i)


@pytest.mark.parametrize("via", [0, 1])
def test_of_two_keys_the_last_counts_or_none(nodes, via):
    first, last = (key_of(n, f"two{via}{n.node_id}") for n in nodes)
    with nodes[via].client() as c:
        for cut in range(1, 34):
            value = b"%02d" % cut
            answer = put_cut(nodes[via], field(1, first.encode()) + field(3, value) + field(1, last.encode()), cut)
            assert answer.status == 0 or (answer.status == INVALID_ARGUMENT and "two different keys" in answer.message)
            assert (c.get(last) == value) == (answer.status == 0) and c.get(first) == b"before"
        assert answer.status == 0  # it came whole


@pytest.mark.parametrize("fields, status", [
    ([(1, b"odd"), (3, b"not this"), (3, b"value")], 0),
    ([(1, b""), (3, b"value"), (1, b"odd")], 0),
    ([(3, b"value"), (1, b"\xff")], INTERNAL),
    ([(3, b"value"), (1, b"\xff"), (1, b"odd")], INTERNAL),
], ids=["data twice", "empty key first", "no UTF-8", "no UTF-8 first"])
def test_every_cut_has_the_answer_of_a_single_node(node, nodes, fields, status):
    message = b"".join(field(*f) for f in fields)
    for via in (node, *nodes):
        with via.client() as c:
            for cut in range(1, len(message) + 1):
                c.delete("odd")
                assert put_cut(via, message, cut).status == status
                assert c.find("odd") == (b"value" if status == 0 else None)


def put_byte_by_byte(node, fields):
    body = b"".join(frame(DATA, 0, 1, bytes([byte])) for byte in grpc_message(fields))
    with Peer(node.grpc_port) as p:
        p.call(1, PUT, raw=b"", end=False)
        p.send(body + frame(DATA, END_STREAM, 1))
        assert p.answer(1).status == 0


def test_many_fields_byte_by_byte(nodes):
    """bench/deadlines checks that they are not parsed again for every byte."""
    put_byte_by_byte(nodes[0], field(9, 0) * 8000 + field(1, b"many") + field(3, b"v"))
    with nodes[1].client() as c:
        assert c.get("many") == b"v"


@pytest.mark.parametrize("sizes", [(250_000, 20_000, 300_000), (262_100, 262_144)])
def test_a_multi_get_whose_message_outgrows_what_is_left_of_the_window(nodes, sizes):
    values = {key_of(nodes[1], f"window{size}/"): pattern(size, size) for size in sizes}
    with nodes[0].client() as c:
        for key, value in values.items():
            c.put(key, value)
        assert [value for value, _ in Objects(c).multi_get(list(values))] == list(values.values())


def slowly():
    """Steps of a client that keeps its pace for two stall times: far more than 16 KiB in each, less than 256 KiB in all."""
    for _ in range(8 * STALL_S):
        time.sleep(0.25)
        yield 7000


def test_a_slow_upload_that_goes_on(nodes, key):
    key, sizes = key_of(nodes[1], key), [270_000]

    def pieces():
        yield bytes(sizes[0])
        for size in slowly():
            sizes.append(size)
            yield bytes(size)
    with nodes[0].client() as c:
        c.put_stream(key, pieces())
        assert c.get(key) == bytes(sum(sizes))


def test_slow_readers_that_go_on(nodes, key):
    """Of one key, and of two, of which the second waits for its turn at its owner."""
    keys = [key_of(n, key + n.node_id) for n in nodes]
    with nodes[0].client() as c:
        for k in keys:
            c.put(k, bytes(4 << 20))
    with Peer(nodes[0].grpc_port) as p:
        p.send(window_update(0, 1 << 30))
        p.call(1, "/cache.CacheService/Get", field(1, keys[1].encode()))
        p.call(3, "/ocache.v1.Objects/MultiGet", b"".join(field(1, k.encode()) for k in keys))
        for size in slowly():
            before = {s: len(p.answers[s].data) if s in p.answers else 0 for s in (1, 3)}
            p.send(window_update(1, size) + window_update(3, size))
            p.read(lambda: all(s in p.answers and len(p.answers[s].data) > n for s, n in before.items()))
        p.send(window_update(1, 1 << 28) + window_update(3, 1 << 28))
        assert [(p.answer(s).status, len(p.answer(s).data) >> 20) for s in (1, 3)] == [(0, 4), (0, 8)]
