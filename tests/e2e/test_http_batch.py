"""/v1/batch, on one node and through a cluster."""

import base64
import json

import pytest
from cluster import LONGEST_LEASE
from harness import CHUNK, pattern
from test_http_api import PROTOCOLS, unary_error
from test_http_objects import Objects
from test_replication import replicas  # noqa: F401 (a fixture)
from test_scopes import token_file


def batch(api, action, body):
    return api("POST", f"/v1/batch/{action}", data=json.dumps(body).encode())


def put(key, value, **members):
    return {"key": key, "value": base64.b64encode(value).decode(), **members}


def statuses(answer):
    return [result["status"] for result in answer.json()["results"]]


def get(api, keys):
    objects = batch(api, "get", {"keys": keys}).json()["objects"]
    assert [o["key"] for o in objects] == keys
    return [
        o["value"] if o["value"] is None else base64.b64decode(o["value"], validate=True)
        for o in objects
    ]


def check_round_trip(api):
    values = {f"k/{i}": pattern(i % 7, seed=i) for i in range(995)}
    values |= {'"\\\0\né,[{': bytes(range(256)), "chunk": pattern(CHUNK + 1), "x" * 5000: b"long"}
    answer = batch(api, "put", {"objects": [put(k, v) for k, v in values.items()]})
    assert statuses(answer) == [204] * len(values)
    values["large"] = pattern(5_000_002)
    api.ask("PUT", "large", values["large"], Content_Type="text/plain")
    assert get(api, ["none", *values]) == [None, *values.values()]
    assert get(api, ["chunk", "chunk", ""]) == [values["chunk"], values["chunk"], None]
    tag = batch(api, "get", {"keys": ["k/3"]}).json()["objects"][0]["etag"]
    assert tag == answer.json()["results"][3]["etag"] == api.ask("HEAD", "k/3").headers["etag"]

    puts = [
        put("k/3", b"a", ifNoneMatch="*"),
        put("k/3", b"b", ifMatch=tag, ttl=9000, contentType="text/plain"),
        put("k/3", b"c", ifMatch=tag),
        put("new", b"d", ifMatch="*"),
        put("new", b"e", ifNoneMatch="*"),
        put("", b"f"),
        put("new", b"g", contentType="x\r\ny"),
    ]
    answer = batch(api, "put", {"objects": puts})
    assert statuses(answer) == [412, 204, 412, 412, 201, 400, 400]
    assert answer.json()["results"][5]["message"] == "missing key"
    assert get(api, ["k/3", "new"]) == [b"b", b"e"]
    headers = api.ask("HEAD", "k/3").headers
    assert headers["content-type"] == "text/plain" and "x-ttl-seconds" in headers

    assert statuses(batch(api, "delete", {"keys": ["none", *values]})) == [204] * 1000
    assert api("GET", "/v1/objects").json()["keys"] == ["new"]


@pytest.mark.parametrize("version", PROTOCOLS)
def test_on_one_node(new_node, version):
    node = new_node()
    check_round_trip(Objects(node, node.http_port, version))


@pytest.mark.cluster
def test_through_a_cluster(replicas):  # noqa: F811
    nodes = replicas(3, 2, *LONGEST_LEASE).nodes
    check_round_trip(Objects(nodes[0], nodes[0].http_port, "1.1"))


def test_a_bad_request_writes_nothing_and_names_its_fault(new_node):
    node = new_node("-buffer-memory", "16MiB")  # so that a leak of the budget would show
    api = Objects(node, node.http_port, "2")
    bad = {
        "JSON at byte": b'{"objects": [',
        "must be {": b'{"keys": []}',
        "duplicate": b'{"objects": [], "objects": []}',
        "at most 1000": b"[" * 100_000,
    }
    for text, element in {
        "base64": {"key": "k", "value": "?"},
        "value": {"key": "k"},
        '"key" must': {"key": 1, "value": ""},
        "expires": put("k", b"", expires=5),
        "ttl": put("k", b"", ttl=0),
        "ifMatch": put("k", b"", ifMatch="0000000000000001"),
        "ifNoneMatch": put("k", b"", ifNoneMatch='"0000000000000001"'),
    }.items():
        bad[text] = json.dumps({"objects": [put("first", b"v"), element]}).encode()
    for text, body in bad.items():
        assert text in unary_error(api("POST", "/v1/batch/put", data=body), 400, 3)
    assert "at most 1000" in unary_error(batch(api, "delete", {"keys": ["k"] * 1001}), 400, 3)
    unary_error(batch(api, "put?ttl=5", {"objects": [put("k", b"v")]}), 400, 3)
    body = json.dumps({"objects": [put("k", b"v")]}).encode()
    unary_error(api("POST", "/v1/batch/put", data=body, headers={"Origin": "null"}), 403, 7)
    for _ in range(3):
        unary_error(api("POST", "/v1/batch/get", data=b" " * ((4 << 20) + 1)), 413, 8)
    assert api("GET", "/v1/objects").json()["keys"] == []
    assert get(api, []) == [] and statuses(batch(api, "put", {"objects": []})) == []


def test_a_token_limits_each_key_of_a_batch(new_node, tmp_path):
    node = new_node("-auth-token-file", token_file(tmp_path, "all\na-writer write prefix=a/\n"))
    api = Objects(node, node.http_port, "1.1")

    def send(token, action, body):
        fields = {"Authorization": f"Bearer {token}"}
        return api("POST", f"/v1/batch/{action}", data=json.dumps(body).encode(), headers=fields)

    puts = {"objects": [put("a/1", b"v"), put("b/1", b"v")]}
    assert statuses(send("all", "put", puts)) == [204, 204]
    assert statuses(send("a-writer", "put", puts)) == [204, 403]
    assert send("a-writer", "get", {"keys": ["a/1"]}).status == 200
    assert send("a-writer", "get", {"keys": ["a/1", "b/1"]}).status == 403
    assert statuses(send("a-writer", "delete", {"keys": ["a/1", "b/1"]})) == [204, 403]
