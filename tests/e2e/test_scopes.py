"""Tokens with a scope: each scope against each gRPC method and HTTP route, and the token file."""

import http.client
import itertools
import json
import re
import signal
import urllib.parse
import urllib.request
from pathlib import Path

import grpc
import h2raw
import pytest
from cluster import LONGEST_LEASE, Member, free_ports
from harness import ROOT, Node, run, stubs, wait_for
from test_http_api import PROTOCOLS, Api

# Nodes must not show each other the first line.
TOKENS = """\
reader read
plain
admin admin
writer write
scraper metrics # a comment
viewer read metrics
a-reader read prefix=a/
a-writer write prefix=other%20one prefix=a/
"""
# What each may do: reads and writes under a/ and b/, metrics, administration.
MAY = {
    "plain": "read-a write-a read-b write-b metrics admin",
    "admin": "read-a write-a read-b write-b metrics admin",
    "reader": "read-a read-b",
    "writer": "read-a write-a read-b write-b",
    "scraper": "metrics",
    "viewer": "read-a read-b metrics",
    "a-reader": "read-a",
    "a-writer": "read-a write-a",
}
DENIED = grpc.StatusCode.PERMISSION_DENIED
OK = grpc.StatusCode.OK
CACHE, OBJECTS = "/cache.CacheService/", "/ocache.v1.Objects/"


def token_file(directory, text):
    path = directory / "tokens"
    path.write_text(text)
    path.chmod(0o600)
    return str(path)


@pytest.fixture(
    scope="module",
    params=[
        "alone",
        pytest.param("ring", marks=pytest.mark.cluster),
        pytest.param("replicas", marks=pytest.mark.cluster),
    ],
)
def server(request, tmp_path_factory):
    """A node with TOKENS: alone, or one of two."""
    tmp = tmp_path_factory.mktemp("scopes")
    args = ["-auth-token-file", token_file(tmp, TOKENS), "-workers", "1"]
    if request.param == "alone":
        nodes = [Node(tmp / "n", *args)]
    else:
        if request.param == "replicas":
            args += ["-rejoin", "sync", "-replication-factor", "2"]
        ports = free_ports(2)
        nodes = [
            Member(tmp / f"n{i}", f"n{i}", ports[i], [ports[1 - i]], *LONGEST_LEASE, *args)
            for i in (0, 1)
        ]
    try:
        for n in nodes:
            n.start(wait_ready=False)
        for n in nodes:
            wait_for(n.ready, 90, "readiness")
        if len(nodes) > 1:
            active = 'ocache_cluster_nodes{status="active"}'
            wait_for(lambda: all(metric(n, active) == 2 for n in nodes), 90, "a ring of two")
        nodes[0].kind = request.param
        yield nodes[0]
    finally:
        for n in nodes:
            n.close()


def ask(node, token, verb, path, body=None, **headers):
    connection = http.client.HTTPConnection(node.host, node.http_port, timeout=60)
    try:
        headers["Authorization"] = f"Bearer {token}"
        connection.request(verb, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def metric(node, name):
    page = ask(node, "scraper", "GET", "/metrics")[1].decode()
    return float(re.search(rf"^{re.escape(name)} (\S+)$", page, re.M)[1])


def call(client, token, path, message=None, metadata=()):
    """The status and the response messages of any kind of method."""
    data = message.SerializeToString() if message is not None else b""
    headers = [("authorization", f"Bearer {token}"), *metadata]
    try:
        replies = list(client.channel.unary_stream(path)(data, metadata=headers, timeout=60))
    except grpc.RpcError as e:
        return e.code(), []
    if path.endswith(("/MultiPut", "/MultiDelete")):  # each write has its own status
        (result,) = stubs().ocache_pb2.MultiWriteResponse.FromString(replies[0]).results
        return next(code for code in grpc.StatusCode if code.value[0] == result.code), replies
    return OK, replies


def key_calls(key):
    """{path: (the right it needs, its request)} for the methods that reach keys."""
    old, new = stubs().cache_pb2, stubs().ocache_pb2
    listing = old.ListRequest(prefix=key)
    write, delete = new.PutRequest(header={"key": key}, chunk=b"new"), new.DeleteRequest(key=key)
    return {
        CACHE + "Get": ("read", old.GetRequest(key=key)),
        CACHE + "List": ("read", listing),
        CACHE + "ListLocal": ("read", listing),
        CACHE + "ListWithValues": ("read", listing),
        CACHE + "ListLocalWithValues": ("read", listing),
        OBJECTS + "MultiGet": ("read", new.MultiGetRequest(keys=["a/first", key])),
        OBJECTS + "Stat": ("read", new.StatRequest(key=key)),
        CACHE + "Put": ("write", old.PutRequest(key=key, data=b"new")),
        CACHE + "PutObject": ("write", old.PutRequest(key=key, data=b"new")),
        CACHE + "Delete": ("write", old.DeleteRequest(key=key)),
        OBJECTS + "Put": ("write", write),
        OBJECTS + "Delete": ("write", delete),
        OBJECTS + "SetTtl": ("write", new.SetTtlRequest(key=key, expiry={"ttl_seconds": 9999})),
        OBJECTS + "MultiPut": ("write", new.MultiPutRequest(puts=[write])),
        OBJECTS + "MultiDelete": ("write", new.MultiDeleteRequest(deletes=[delete])),
        OBJECTS + "DeletePrefix": ("write", new.DeletePrefixRequest(prefix=key)),
    }


def key_routes(key):
    """(the right it needs, verb, path, body) for the routes that reach keys."""
    quoted = urllib.parse.quote(key, safe="")
    return [
        ("read", "GET", f"/v1/cache/{quoted}", None),
        ("read", "HEAD", f"/v1/cache/{quoted}", None),
        ("read", "GET", f"/v1/cache?prefix={quoted}", None),
        ("read", "GET", f"/v1/cache-entries?prefix={quoted}", None),
        ("read", "GET", f"/v1/objects/{key}", None),
        ("read", "GET", f"/v1/objects?prefix={quoted}", None),
        ("read", "POST", "/v1/batch/get", json.dumps({"keys": [key]}).encode()),
        ("write", "PUT", f"/v1/objects/{key}", b"new"),
        ("write", "PATCH", f"/v1/objects/{key}?ttl=9000", None),
        ("write", "DELETE", f"/v1/objects/{key}", None),
        ("write", "DELETE", f"/v1/objects?prefix={quoted}", None),
        ("write", "PUT", f"/v1/cache/{quoted}", b"new"),
        ("write", "POST", f"/v1/cache/{quoted}", b'{"data":"bmV3"}'),
        ("write", "DELETE", f"/v1/cache/{quoted}", None),
        ("read", "HEAD", f"/v1/objects/{key}", None),
    ]


def put(client, key):
    request = stubs().cache_pb2.PutRequest(key=key, data=b"old")
    assert call(client, "admin", CACHE + "PutObject", request)[0] == OK


def state(client, key):
    """Changes with every write of the key."""
    return call(client, "admin", OBJECTS + "Stat", stubs().ocache_pb2.StatRequest(key=key))


def keys_on_each_node(node, client, area):
    """One key that the node stores itself and, in a ring, one that it forwards."""
    if node.kind != "ring":
        return [f"{area}/key"]
    found = {}
    for key in (f"{area}/key{i:02}" for i in range(64)):
        put(client, key)
        listing = stubs().cache_pb2.ListRequest(prefix=key)
        found[any(call(client, "admin", CACHE + "ListLocal", listing)[1])] = key
        if len(found) == 2:
            return list(found.values())
    raise AssertionError("one node owns all keys")


@pytest.mark.parametrize("area", ["a", pytest.param("b", marks=pytest.mark.long)])
def test_keys(server, area):
    def check_effect(key, before, writes, what):
        """Returns the state for the next request, in which the key has a value again."""
        assert (state(c, key) != before) == writes, what
        if not writes:
            return before
        put(c, key)
        return state(c, key)

    with server.client() as c:
        for key in keys_on_each_node(server, c, area):
            put(c, key)
            now = state(c, key)
            for token, rights in MAY.items():
                for path, (right, message) in key_calls(key).items():
                    allowed = f"{right}-{area}" in rights
                    code = call(c, token, path, message)[0]
                    assert code == (OK if allowed else DENIED), (token, path)
                    now = check_effect(key, now, allowed and right == "write", (token, path))
                for right, verb, path, body in key_routes(key):
                    allowed = f"{right}-{area}" in rights
                    status = ask(server, token, verb, path, body)[0]
                    assert status < 300 if allowed else status == 403, (token, verb, path, status)
                    now = check_effect(key, now, allowed and right == "write", (token, verb, path))


@pytest.mark.parametrize("method", ["Put", "PutObject"])
def test_a_put_whose_first_message_comes_in_pieces(server, method):
    """Its key may follow the value, or occur twice."""
    own, foreign = f"a/pieces-{method}", f"b/pieces-{method}"
    a, b = (h2raw.field(1, key.encode()) for key in (own, foreign))
    value = h2raw.field(3, bytes(30_000))

    def send(token, message):
        with h2raw.Peer(server.grpc_port) as peer:
            peer.call(1, CACHE + method, message, extra=[("authorization", f"Bearer {token}")])
            return peer.answer(1, 120).status

    with server.client() as c:
        for token in ("reader", "a-writer"):
            assert [send(token, b + value), send(token, value + b)] == [DENIED.value[0]] * 2
        assert send("a-writer", a + value + b) == grpc.StatusCode.INVALID_ARGUMENT.value[0]
        assert state(c, own)[0] == state(c, foreign)[0] == grpc.StatusCode.NOT_FOUND
        for message in (a + value, value + a):
            before = state(c, own)
            assert send("a-writer", message) == 0 and state(c, own) != before


def test_all_other_methods(server):
    """They come from the .proto files, so a method that nobody classified must need admin."""
    any_token = {"GetTopology", "GetClusterState", "GetClusterTopology", "ServerReflectionInfo"}
    any_token.add("GetReplication")
    paths = []
    for name in ("cache", "cluster", "ocache", "ocache_cluster", "ocache_replica", "reflection"):
        text = Path(ROOT, "src", "proto", f"{name}.proto").read_text()
        package = re.search(r"^package ([\w.]+)", text, re.M)[1]
        for service, body in re.findall(r"^service (\w+)(.*?)^}", text, re.M | re.S):
            paths += [f"/{package}.{service}/{m}" for m in re.findall(r"^ *rpc (\w+)", body, re.M)]
    assert {"/ocache.v1.Replica/Exchange", "/ocache.v1.Scans/FindCursor"} <= set(paths)
    with server.client() as c:
        for path in sorted({*paths, OBJECTS + "NotYetWritten"} - set(key_calls("k"))):
            method = path.rpartition("/")[2]
            needs = "" if method in any_token else "metrics" if method == "Info" else "admin"
            assert call(c, "wrong", path)[0] == grpc.StatusCode.UNAUTHENTICATED
            for token, rights in MAY.items():
                if method not in ("Leave", "Drain") or needs not in rights:  # they stop the node
                    assert (call(c, token, path)[0] != DENIED) == (needs in rights), (token, path)


def test_all_other_routes(server):
    for path in ("/health", "/healthz", "/ready", "/readyz", "/ui", "/ui/page.js", "/ui/page.css"):
        assert ask(server, "wrong", "GET", path)[0] == 200
    for path, needs, status in (
        ("/v1/topology", "", 200),
        ("/metrics", "metrics", 200),
        ("/ui/data", "metrics", 200),
        ("/not-yet-written", "admin", 404),
    ):
        assert ask(server, "wrong", "GET", path)[0] == 401
        for token, rights in MAY.items():
            expected = status if needs in rights else 403
            assert ask(server, token, "GET", path)[0] == expected, (token, path)


def test_a_prefix_confines_lists_and_bulk_deletes(server):
    old, new = stubs().cache_pb2, stubs().ocache_pb2
    with server.client() as c:
        for key in ("0/before", "a", "a/listed", "a0", "b/after", "other one"):
            put(c, key)
        for prefix in ("", "a", "other"):
            assert call(c, "a-writer", CACHE + "List", old.ListRequest(prefix=prefix))[0] == DENIED
            request = new.DeletePrefixRequest(prefix=prefix, all=not prefix)
            assert call(c, "a-writer", OBJECTS + "DeletePrefix", request)[0] == DENIED
        assert call(c, "a-writer", CACHE + "Get", old.GetRequest(key="other one"))[0] == OK
        count = new.DeletePrefixRequest(prefix="a/", dry_run=True)
        assert call(c, "a-reader", OBJECTS + "DeletePrefix", count)[0] == OK
    for name in ("start_key", "continuation_token"):
        for start in ("0", "a", "a0", "b"):
            status, body = ask(server, "a-reader", "GET", f"/v1/cache?prefix=a/&{name}={start}")
            keys = json.loads(body)["keys"]
            assert status == 200 and all(key.startswith("a/") for key in keys)
            assert ("a/listed" in keys) == (start < "a/")


def test_only_admin_may_speak_as_a_node(server):
    if server.kind == "alone":
        marks, expected = [("x-forwarded", "true")], OK  # it means nothing there
    else:
        marks, expected = [("x-forwarded", "true"), ("x-hop", "1")], DENIED
    request = stubs().cache_pb2.PutRequest(key="a/marked", data=b"v")
    with server.client() as c:
        for mark in marks:
            assert call(c, "writer", CACHE + "PutObject", request, [mark])[0] == expected
        if server.kind == "replicas":
            copy = [*marks, ("x-replica", "99999999999,0,0,0,0")]
            assert call(c, "writer", CACHE + "Put", request, copy)[0] == DENIED
        assert (state(c, "a/marked")[0] == OK) == (expected == OK)


def test_a_condition_does_not_hide_that_a_token_may_not_write(server):
    with server.client() as c:
        put(c, "a/conditional")
    conditions = [
        {"If-Match": '"0000000000000001", "0000000000000002"'},
        {"If-None-Match": '"0000000000000001"', "If-Match": '"0000000000000001"'},
        {"If-Unmodified-Since": "Thu, 01 Jan 1970 00:00:00 GMT"},
    ]
    for verb, query in (("PUT", ""), ("DELETE", ""), ("PATCH", "?ttl=5")):
        for key, headers in itertools.product(("a/conditional", "a/absent"), conditions):
            assert ask(server, "reader", verb, f"/v1/objects/{key}{query}", **headers)[0] == 403


def test_denials_are_counted(server):
    before = metric(server, "ocache_auth_denied_total")
    assert ask(server, "reader", "GET", "/metrics")[0] == 403
    assert ask(server, "reader", "DELETE", "/v1/cache/k")[0] == 403
    assert metric(server, "ocache_auth_denied_total") == before + 2


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("secret1 secret2", "line 2: word 2 is not read, write, metrics, router, admin or prefix"),
        ("secret1 read,write", "word 2 is not"),
        ("secret1 # read", "before the comment"),
        ("secret1 read prefix=a write prefix=b", "all rights apply to all prefixes"),
        ("secret1 prefix=a", "a prefix needs read or write"),
        ("secret1 admin prefix=a", "excludes admin"),
        ("secret1 read prefix=", "a prefix is empty"),
        ("secret1 read prefix=a/*", "a prefix is literal"),
        ('secret1 read prefix="a"', "a prefix is literal"),
        ("secret1 read prefix=100%", "a prefix is literal"),
        ("secret1 read" + " prefix=a" * 17, "at most 16 prefixes"),
        ("secret1 read prefix=" + "a" * 256, "255 bytes"),
        ("secret0 read", "repeats a token with another scope in line 2"),
    ],
    ids=range(13),
)
def test_a_scope_that_is_not_understood_is_refused(tmp_path, line, says):
    tokens = token_file(tmp_path, f"secret0\n{line}\n")
    code, _, log = run("-disk", str(tmp_path / "data"), "-auth-token-file", tokens, "-check-config")
    assert code != 0 and says in log and "secret" not in log


@pytest.mark.parametrize("first", ["secret0", "secret0 read", "# The token's variable was unset."])
def test_a_scope_without_a_token_is_refused(tmp_path, first):
    lines = ["read", "  Write", "\tmetrics # x", "admin", "prefix=a/", "read metrics", "read,write"]
    lines += ["read prefix=a", '"read"', "read-only", "scope=read", "read#ci", "---", "\\"]
    for line in lines:
        tokens = token_file(tmp_path, f"{first}\r\n\r\n{line}\r\nsecret1\r\n")
        code, _, log = run(
            "-disk", str(tmp_path / "d"), "-auth-token-file", tokens, "-check-config"
        )
        assert code == 2 and "instead of a token in line 3" in log, line


def test_a_line_that_may_be_no_token_gets_a_warning(tmp_path):
    token = "0123456789abcdef"
    doubtful = ["[tokens", "tokens:", "metric", "<TOKEN>", f"{token},read", f"{token}:read"]
    doubtful += ["${A}secret${B}", "$OCACHE_APP_TOKEN read", "app-{{.Values.token}} write"]
    doubtful += ["[production]tokens", "Production-tokens:", "ProductionTokens2025"]
    doubtful += [f'"{token}"', f"TOKEN={token}", f"//{token}", f";{token}", f"{token},"]
    doubtful += ["PutYourSecretTokenHere", "k8s-prod-tokens-v2", "tokens-20250115"]
    for line in [*doubtful, token, f"{token}==", "short read"]:
        tokens = token_file(tmp_path, f"first-{token}\n{line}\n")
        code, out, log = run(
            "-disk", str(tmp_path / "d"), "-auth-token-file", tokens, "-check-config"
        )
        assert code == 0 and ("line 2 of the token file" in out + log) == (line in doubtful), line


def test_a_variable_or_heading_grants_nothing(new_node, tmp_path):
    forms = ["${TOKEN}", "$(TOKEN)", "{{.Values.token}}", "[tokens]", "${A:-${B}}", "${{env.A}}"]
    for line in [*forms, "${TOKEN} read"]:
        tokens = token_file(tmp_path, f"secret0\n{line}\n")
        code, _, log = run(
            "-disk", str(tmp_path / "d"), "-auth-token-file", tokens, "-check-config"
        )
        assert code == 2 and f"line 2 of the token file '{tokens}' grants nothing" in log, line
        assert "line 1 counts as a token" in log
    n = new_node("-auth-token-file", token_file(tmp_path, "\n".join(forms)))
    assert {ask(n, token, "DELETE", "/v1/cache/k")[0] for token in [*forms, "secret0"]} == {401}
    token_file(tmp_path, "\n".join(["secret0", *forms]))
    n.signal(signal.SIGHUP)
    wait_for(lambda: "line 2 of the token file" in n.log(), 60, "the reload")
    assert {ask(n, token, "DELETE", "/v1/cache/k")[0] for token in forms} == {401}
    assert ask(n, "secret0", "DELETE", "/v1/cache/k")[0] == 200


def test_a_reload_does_not_make_a_scope_a_token(new_node, tmp_path):
    n = new_node("-auth-token-file", token_file(tmp_path, "secret0 read\n"))
    token_file(tmp_path, "secret0\nread\n")
    n.signal(signal.SIGHUP)
    wait_for(lambda: "in line 2" in n.log(), 60, "the reload to fail")
    assert [ask(n, token, "DELETE", "/v1/cache/k")[0] for token in ("read", "secret0")] == [
        401,
        403,
    ]


@pytest.mark.parametrize("version", PROTOCOLS)
def test_a_token_is_accepted_as_a_basic_password(new_node, tmp_path, version):
    n = new_node("-auth-token-file", token_file(tmp_path, "se:cret write\nreader read\n"))
    api = Api(n, n.http_port, version)
    statuses = {
        "ci:se:cret": 204,
        ":se:cret": 204,
        "ci:reader": 403,
        "ci:wrong": 401,
        "reader:": 401,
    }
    for login, status in statuses.items():
        assert api("PUT", "/v1/objects/k", "-u", login, data=b"v").status == status, login
    # This client sends its password only after a challenge. A browser gets none.
    challenge = api("GET", "/v1/objects/k").headers["www-authenticate"]
    assert challenge.startswith("Basic realm=")
    assert api("GET", "/ui/data", "-A", "Mozilla/5.0").headers["www-authenticate"] == "Bearer"
    passwords = urllib.request.HTTPPasswordMgrWithDefaultRealm()
    passwords.add_password(None, n.url("/"), "ci", "reader")
    opener = urllib.request.build_opener(urllib.request.HTTPBasicAuthHandler(passwords))
    with opener.open(n.url("/v1/objects/k"), timeout=60) as response:
        assert response.read() == b"v"


def test_lines_without_a_scope_keep_full_rights(new_node, tmp_path):
    tokens = ["reader", "t:read", "t,read", "read-7", "t#read", "-+/=", "reader"]
    n = new_node("-auth-token-file", token_file(tmp_path, "\n".join(tokens)))
    assert [ask(n, token, "GET", "/not-yet-written")[0] for token in tokens] == [404] * len(tokens)


@pytest.mark.cluster
def test_a_cluster_needs_a_token_with_full_rights(tmp_path):
    says = "has no token with the scope admin"
    tokens = token_file(tmp_path, "writer write\n")
    port = free_ports(1)[0]
    n = Member(tmp_path / "n", "n", port, [port], "-auth-token-file", tokens)
    try:
        assert says in run(*n.command()[1:], "-check-config")[2]
        with pytest.raises(AssertionError, match=says):
            n.start()
        n.kill()
        token_file(tmp_path, "plain\n")
        n.start()
        token_file(tmp_path, "writer write\n")
        n.signal(signal.SIGHUP)
        wait_for(lambda: says in n.log(), 60, "the reload to fail")
        assert ask(n, "plain", "GET", "/metrics")[0] == 200
    finally:
        n.close()
