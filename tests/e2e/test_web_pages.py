"""Web pages cannot use a node: neither from another origin, nor under a name of theirs."""

import browser
import pytest
from harness import Node, run
from test_http_api import PROTOCOLS, unary_error
from test_http_objects import Objects

WRITES = [
    ("/v1/cache/k", "text/plain", b'{"data":"YmFk"}'),
    ("/v1/cache/k", "application/x-www-form-urlencoded", b""),
    ("/v1/cache/k", "application/octet-stream", b"bad"),
    ("/v1/batch/put", "text/plain", b'{"objects":[{"key":"k","value":"YmFk"}]}'),
    ("/v1/batch/delete", "text/plain", b'{"keys":["k"]}'),
]
HOSTS = {
    "localhost": True,
    "LocalHost.:9001": True,
    "cache.example:8080": True,
    "a.b.internal": True,
    "10.1.2.3:9001": True,
    "[::1]:9001": True,
    "[fe80::1%25eth0]": True,
    "other.example:9001": False,
    "localhost.other.example": False,
    "other-localhost": False,
    "127.0.0.1.other.example": False,
    "127.0.0.1:9001.other.example": False,
    "localhost:80@other.example": False,
    "[::1].other.example": False,
    "abc.de:9001": False,
    "internal": False,
    "notinternal": False,
}


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    names = "localhost, Cache.Example,*.internal,app"
    n = Node(tmp_path_factory.mktemp("guarded"), "-allowed-hosts", names)
    try:
        yield n.start()
    finally:
        n.close()


@pytest.mark.parametrize("version", PROTOCOLS)
@pytest.mark.parametrize(
    ("headers", "refused"),
    [
        ({"Origin": "https://other.example", "Sec-Fetch-Site": "cross-site"}, True),
        ({"Origin": "http://127.0.0.1:1", "Sec-Fetch-Site": "same-site"}, True),
        ({"Origin": "http://app:81", "Host": "app:80"}, True),
        ({"Origin": "null"}, True),
        ({}, False),
        ({"Origin": "https://app", "Sec-Fetch-Site": "same-origin"}, False),
        # Over plain HTTP, browsers send no Sec-Fetch-Site.
        ({"Origin": "http://app:81", "Host": "app:81"}, False),
        ({"Origin": "http://app", "X-Forwarded-Host": "app, proxy"}, False),
    ],
)
def test_a_post_from_another_origin_changes_nothing(guarded, version, headers, refused):
    api = Objects(guarded, guarded.http_port, version)
    for path, kind, body in WRITES:
        api.ask("PUT", "k", b"good")
        answer = api("POST", path, data=body, headers={"Content-Type": kind, **headers})
        assert (api.value("k") == b"good") == refused, path
        if refused:
            assert "another origin" in unary_error(answer, 403, 7)


def test_no_preflight_is_granted(node):
    api = Objects(node, node.http_port, "1.1")
    asking = {"Origin": "https://other.example", "Access-Control-Request-Method": "PUT"}
    for path in ("/v1/cache/k", "/v1/objects/k", "/v1/objects", "/v1/batch/put"):
        assert "access-control-allow-origin" not in api("OPTIONS", path, headers=asking).headers


@pytest.mark.parametrize("version", PROTOCOLS)
def test_only_allowed_names_and_addresses_are_served(guarded, node, version):
    api = Objects(guarded, guarded.http_port, version)
    served = {host: api("GET", "/v1/objects", headers={"Host": host}).status for host in HOSTS}
    assert served == {host: 200 if passes else 403 for host, passes in HOSTS.items()}
    unset = Objects(node, node.http_port, version)
    assert unset("GET", "/v1/objects", headers={"Host": "other.example"}).status == 403


@pytest.mark.parametrize("version", PROTOCOLS)
@pytest.mark.parametrize("port", ["http_port", "grpc_port"])
def test_a_foreign_name_reaches_no_route(guarded, version, port):
    api = Objects(guarded, getattr(guarded, port), version)
    api.ask("PUT", "k", b"good")
    for verb, path, body in [
        ("GET", "/v1/cache-entries", None),
        ("GET", "/metrics", None),
        ("GET", "/ui/data", None),
        ("PUT", "/v1/objects/k", b"bad"),
        ("DELETE", "/v1/objects?all=true", None),
    ]:
        answer = api(verb, path, data=body, headers={"Host": "other.example"})
        assert answer.status == 403 and b"-allowed-hosts" in answer.body
    assert api.value("k") == b"good"


def test_the_host_of_an_absolute_target_counts(guarded):
    api = Objects(guarded, guarded.http_port, "1.1")
    assert api("GET", "/", "--request-target", "http://other.example/health").status == 403
    assert api("GET", "/", "--request-target", "http://localhost/health").status == 200


def test_grpc_clients_may_use_any_name(guarded):
    with guarded.client(options=[("grpc.default_authority", "other.example")]) as c:
        c.put("by-grpc", b"v")


@pytest.mark.parametrize("names", ["http://localhost", "a b", "a;b", ".example", "a.*", "*a"])
def test_a_list_that_would_never_match_is_refused(names):
    code, _, log = run("-allowed-hosts", names, "-check-config")
    assert code == 2 and f"-allowed-hosts: '{names}' is not a host name" in log


@pytest.mark.browser
def test_a_browser_cannot_write_from_another_origin(node, client):
    client.put("browser", b"good")
    target = node.url("/v1/cache/browser")
    script = f"""
        const body = '{{"data":"YmFk"}}', target = '{target}';
        const requests = [{{method: 'POST', mode: 'no-cors', body}}, {{method: 'POST', body}},
                          {{method: 'POST', body: new URLSearchParams()}},
                          {{method: 'PUT', body}}, {{method: 'DELETE'}}];
        navigator.sendBeacon(target, body);
        await Promise.allSettled(requests.map(request => fetch(target, request)));
        return 'sent';"""
    for name in ("127.0.0.1", "other.example"):
        assert browser.result_of(script, name) == "sent"
        assert client.get("browser") == b"good"


@pytest.mark.browser
def test_a_rebound_name_reads_and_deletes_nothing(guarded, node):
    script = """
        const read = await fetch('/v1/cache-entries');
        const wipe = await fetch('/v1/objects?prefix=rebound', {method: 'DELETE'});
        return `${read.status} ${wipe.status}`;"""
    for server, name, statuses in [
        (node, "other.example", "403 403"),
        (guarded, "cache.example", "200 200"),
        (guarded, "other.example", "403 403"),
    ]:
        assert browser.result_of(script, name, rebind_to=server.http_port) == statuses
