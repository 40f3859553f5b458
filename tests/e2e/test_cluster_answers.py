"""One node and a cluster give the same answer to the same request, also at the limits."""

import base64
import http.client
import json
import urllib.parse

import grpc
import pytest
from cluster import LONGEST_LEASE, Member, all_joined, free_ports
from h2raw import field
from harness import Node, pattern, stubs
from resp import PORT, Conn

MIB, KEY_MAX = 1 << 20, 65535
OPTIONS = (*PORT, "-workers", "1")
# Keys that have the form of a Go node's continuation token.
LIKE_TOKENS = [
    base64.b64encode(json.dumps(token).encode()).decode()
    for token in (
        {"node_cursors": {"a": ""}},
        {"node_cursors": {"a": "~"}, "prefix": "eyJ"},
        {"node_cursors": {}, "prefix": "other"},
    )
]


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    n = Node(tmp_path_factory.mktemp("alone"), *OPTIONS)
    try:
        yield n.start()
    finally:
        n.close()


@pytest.fixture(
    scope="module",
    params=[("-rejoin", "keep"), ("-replication-factor", "2")],
    ids=["ring", "replicas"],
)
def member(request, tmp_path_factory):
    ports, args = free_ports(2), (*OPTIONS, *LONGEST_LEASE, *request.param)
    nodes = [
        Member(tmp_path_factory.mktemp("member"), f"n{port}", port, ports[:1], *args)
        for port in ports
    ]
    try:
        all_joined([n.start() for n in nodes])
        yield nodes[0]
    finally:
        for n in nodes:
            n.close()


def ask(node, verb, path, body=None, **headers):
    """The status, and the body without versions, which differ."""
    connection = http.client.HTTPConnection(node.host, node.http_port, timeout=120)
    try:
        connection.request(verb, path, body, headers)
        response = connection.getresponse()
        data = response.read()
    finally:
        connection.close()
    if response.headers["content-type"] == "application/json":
        data = json.loads(data, object_hook=lambda o: {k: o[k] for k in o if k != "etag"})
    return response.status, data


def batch(node, action, **body):
    return ask(node, "POST", f"/v1/batch/{action}", json.dumps(body))


def call(node, path, body):
    with node.client() as c:
        try:
            return list(c.channel.unary_stream(path)(body, timeout=120))
        except grpc.RpcError as e:
            return e.code()


def batches_of_long_keys(node):
    for keys in (
        [f"{i:04}" + "k" * 4000 for i in range(1000)],
        [f"{i:02}".ljust(KEY_MAX, "k") for i in range(63)],
        ["same" * 1000] * 1000,
    ):
        yield batch(node, "put", objects=[{"key": key, "value": "dg=="} for key in keys[::2]])
        status, got = batch(node, "get", keys=keys)
        assert status == 200 and [o["value"] for o in got["objects"][::2]] == ["dg=="] * len(
            keys[::2]
        )
        yield got
        yield batch(node, "delete", keys=keys)


def long_keys_with_large_values(node):
    """The later calls to an owner have replies ready while the first is still being read."""
    keys = [f"{i:02}".ljust(KEY_MAX, "k") for i in range(63)]
    with node.client() as c:
        for i, key in enumerate(keys):
            c.put(key, pattern(400_000, i))
    yield batch(node, "get", keys=keys)


def keys_that_cannot_exist(node):
    ask(node, "PUT", "/v1/objects/there", b"v")
    for key in ("", "k" * (KEY_MAX + 1), "k" * 3 * MIB):
        yield batch(node, "get", keys=[key])
        yield batch(node, "get", keys=["there", key, "there"])
        yield batch(node, "delete", keys=[key])
        yield batch(node, "put", objects=[{"key": key, "value": ""}])
    for key in (b"", b"k" * (KEY_MAX + 1), b"k" * (MIB - 4)):
        for method in (
            "cache.CacheService/Get",
            "cache.CacheService/Delete",
            "ocache.v1.Objects/Stat",
        ):
            yield call(node, f"/{method}", field(1, key))
        yield call(node, "/ocache.v1.Objects/MultiGet", field(1, key))
    ask(node, "DELETE", "/v1/objects/there")


def bytes_that_are_no_text(node):
    for verb in ("GET", "PUT", "DELETE"):
        for i in range(4):
            yield ask(node, verb, f"/v1/objects/{i}%ff")
    for query in ("prefix=%c3", "start_key=%ff", "continuation_token=%ff"):
        yield ask(node, "GET", f"/v1/objects?{query}")
    yield ask(node, "DELETE", "/v1/objects?prefix=%c3")


def lists_with_long_arguments(node):
    request, longest = stubs().cache_pb2.ListRequest, "é" * (KEY_MAX // 2)
    with node.client() as c:
        for key in (longest, longest + "z", "ü"):
            c.put(key, b"v")
    for text in (longest, longest + "é", "é" * (MIB // 2 - 2)):
        for name in ("prefix", "start_key", "continuation_token"):
            yield call(
                node, "/cache.CacheService/List", request(**{name: text}).SerializeToString()
            )
        count = field(1, text[:-1].encode()) + field(3, 1)
        yield call(node, "/ocache.v1.Objects/DeletePrefix", count)
    yield ask(node, "DELETE", "/v1/objects?all=true")


def keys_that_look_like_tokens(node):
    keys = sorted(["a", *LIKE_TOKENS, "z"])
    with Conn(node.resp_port) as c:
        c.pipeline([("SET", key, "v") for key in keys])
        cursor, scanned = b"0", []
        for _ in keys:
            cursor, page = c("SCAN", cursor, "COUNT", 1)
            scanned += [key.decode() for key in page]
        assert (cursor, scanned) == (b"0", keys)
    for prefix, wanted in (("", keys), ("eyJ", sorted(LIKE_TOKENS))):
        token = ""
        for key in wanted:
            query = {"limit": 1, "prefix": prefix, "continuation_token": token}
            _, page = ask(node, "GET", f"/v1/objects?{urllib.parse.urlencode(query)}")
            assert page["keys"] == [key]
            token = page["continuationToken"]
        assert token == ""
    yield ask(node, "DELETE", "/v1/objects?all=true")


def large_redis_commands(node):
    keys, value = [f"{i:02}".ljust(KEY_MAX, "k") for i in range(40)], pattern(3 * MIB)
    with Conn(node.resp_port) as c:
        yield c("MSET", *(word for key in keys for word in (key, "v")))
        yield c("MGET", *keys), c("EXISTS", *keys), c.scan(), c("DEL", *keys)
        for key in "abcd":
            yield c("SET", key, value, "NX", "EX", 10**10), c("SET", key, value, "NX")
            yield c("GETRANGE", key, -5, 1 << 62), c("PERSIST", key), c("TTL", key), c("DEL", key)


@pytest.mark.parametrize(
    "requests",
    [
        batches_of_long_keys,
        long_keys_with_large_values,
        keys_that_cannot_exist,
        bytes_that_are_no_text,
        lists_with_long_arguments,
        keys_that_look_like_tokens,
        large_redis_commands,
    ],
)
def test_same_answers(alone, member, requests):
    for node in (alone, member):
        ask(node, "DELETE", "/v1/objects?all=true")
    answers = enumerate(zip(requests(alone), requests(member), strict=True))
    assert [(i, str(a)[:200], str(b)[:200]) for i, (a, b) in answers if a != b] == []
