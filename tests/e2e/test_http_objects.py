"""/v1/objects with curl, over both HTTP versions."""

import subprocess
import time

import browser
import pytest
from cluster import LONGEST_LEASE
from harness import CHUNK, pattern
from test_http_api import PROTOCOLS, Api, unary_error
from test_replication import replicas  # noqa: F401 (a fixture)


class Objects(Api):
    """Requests with no header but those that a test names."""

    def ask(self, method, key, data=None, **headers):
        headers = {field.replace("_", "-"): value for field, value in headers.items()}
        no_type = () if "Content-Type" in headers else ("-H", "Content-Type:")
        return self(
            method,
            f"/v1/objects/{key}",
            "-H",
            "Expect:",
            *no_type,
            data=data,
            headers=headers,
            form=True,
        )

    def value(self, key):
        answer = self.ask("GET", key)
        assert answer.status in (200, 404), answer.body
        return answer.body if answer.status == 200 else None


@pytest.fixture
def name(request):
    """A key that no other test uses."""
    return request.node.name.replace("[", "-").replace("]", "")


@pytest.fixture(params=PROTOCOLS)
def api(request, node):
    return Objects(node, node.http_port, request.param)


@pytest.mark.parametrize("size", [0, 1, CHUNK, 3_000_001])
def test_curl_uploads_a_file_and_gets_it_back(api, name, tmp_path, client, size):
    value = pattern(size)
    (tmp_path / "f.bin").write_bytes(value)
    curl = ["curl", "-sSf", PROTOCOLS[api.version]]
    url = api.node.url(f"/v1/objects/{name}/a/")
    subprocess.run([*curl, "-T", tmp_path / "f.bin", url], check=True, timeout=90)
    subprocess.run([*curl, "-T", "-", url + "piped"], input=value, check=True, timeout=90)
    for last in ("f.bin", "piped"):
        assert subprocess.check_output([*curl, url + last], timeout=90) == value
        assert client.get(f"{name}/a/{last}") == value


def test_put_head_range_and_delete(api, name):
    put = api.ask("PUT", name, b"0123456789")
    assert (put.status, put.body) == (204, b"")
    tag = put.headers["etag"]
    head = api.ask("HEAD", name)
    assert (head.status, head.headers["etag"], head.headers["content-length"]) == (200, tag, "10")
    assert head.headers["content-type"] == "application/octet-stream"
    assert "x-ttl-seconds" not in head.headers
    part = api.ask("GET", name, Range="bytes=2-4")
    assert (part.status, part.body, part.headers["content-range"]) == (206, b"234", "bytes 2-4/10")
    assert api.ask("GET", name, Range="bytes=10-").status == 416
    assert api.ask("GET", name, If_None_Match=tag).status == 304
    assert api.ask("GET", name, If_Match='"other"').status == 412
    for _ in range(2):
        assert api.ask("DELETE", name).status == 204
    assert unary_error(api.ask("GET", name), 404, 5) == "key not found"


def test_a_key_is_the_decoded_rest_of_the_path(api, name, client):
    assert api.ask("PUT", f"{name}//a%2Fb/../%C3%A9%20+%3F/", b"v").status == 204
    assert client.get(f"{name}//a/b/../é +?/") == b"v"
    for bad in ("", "%zz", "%ff"):
        for method in ("GET", "PUT", "DELETE"):
            assert "key" in unary_error(api.ask(method, bad), 400, 3)
    wrong = api.ask("POST", name, b"v")
    assert (wrong.status, wrong.headers["allow"]) == (405, "GET, HEAD, PUT, PATCH, DELETE")
    assert api.ask("PUT", name, b"v", Content_Range="bytes 0-0/2").status == 400
    assert api.value(name) is None


def expiry(api, key):
    """The unix time at which the key expires, or None."""
    headers = api.ask("HEAD", key).headers
    assert ("x-expires-at" in headers) == ("x-ttl-seconds" in headers)
    if "x-expires-at" not in headers:
        return None
    at = int(headers["x-expires-at"])
    assert at - time.time() - 1 <= int(headers["x-ttl-seconds"])
    return at


def expires_in(api, key, seconds, write):
    before = int(time.time())
    assert write().status == 204
    assert before + seconds - 1 <= expiry(api, key) <= time.time() + seconds + 1


def test_ttl_is_set_and_shown(api, name):
    expires_in(api, name, 5000, lambda: api.ask("PUT", name + "?ttl=5000", b"v"))
    expires_in(api, name, 5400, lambda: api.ask("PUT", name + "?ttl=1h30m", b"v"))
    expires_in(api, name, 604800, lambda: api.ask("PATCH", name + "?ttl=7d"))
    expires_in(api, name, 7000, lambda: api.ask("PUT", name, b"v", X_Ttl_Seconds="7000"))
    assert int(api.ask("GET", name).headers["x-ttl-seconds"]) <= 7000
    bad = ("ttl=0", "ttl=-1", "ttl=1x", "ttl=0s", "ttl=-1h", "ttl=1M", "ttl=")
    for query in (*bad, "expires_in=5", "ttl=1&ttl=2"):
        unary_error(api.ask("PUT", f"{name}?{query}", b"other"), 400, 3)
    unary_error(api.ask("PUT", name + "?ttl=5", b"other", X_Ttl_Seconds="6"), 400, 3)
    assert api.value(name) == b"v"


def test_list_and_delete_by_prefix(new_node):
    node = new_node()
    api = Objects(node, node.http_port, "1.1")
    for key in ("a/1", "a/2", "a/3", "b"):
        api.ask("PUT", key, b"v")
    page = api("GET", "/v1/objects?prefix=a/&limit=2").json()
    assert page == {"keys": ["a/1", "a/2"], "continuationToken": "a/2", "hasMore": True}
    assert api("GET", "/v1/objects?prefix=a/&continuation_token=a/2").json()["keys"] == ["a/3"]
    accidents = ("", "/", "/?all=true", "?prefix=", "?all=1", "?all=false", "?prefix=&all=true")
    for rest in (*accidents, "?prefix=a&dryrun=true", "?prefix=a&dry_run", "/b?dry_run=true"):
        unary_error(api("DELETE", "/v1/objects" + rest), 400, 3)
    assert api("DELETE", "/v1/objects?all=true&dry_run=true").json() == {"deleted": 4}
    assert api("DELETE", "/v1/objects?prefix=a/").json() == {"deleted": 3}
    assert api("GET", "/v1/objects").json()["keys"] == ["b"]
    assert api("DELETE", "/v1/objects?all=true").json() == {"deleted": 1}


def test_ttl_is_changed(api, name):
    unary_error(api.ask("PATCH", name + "?ttl=50"), 404, 5)
    tag = api.ask("PUT", name, b"v").headers["etag"]
    unary_error(api.ask("PATCH", name), 400, 3)
    expires_in(api, name, 6000, lambda: api.ask("PATCH", name + "?ttl=6000", If_Match=tag))
    assert api.ask("PATCH", name + "?ttl=never", If_Match=tag).status == 412
    tag = api.ask("PATCH", name + "?ttl=never").headers["etag"]
    assert (expiry(api, name), api.ask("GET", name, If_Match=tag).body) == (None, b"v")


def test_never_overrides_the_default_ttl(new_node):
    node = new_node("-ttl", "4000")
    api = Objects(node, node.http_port, "1.1")
    expires_in(api, "k", 4000, lambda: api.ask("PUT", "k", b"v"))
    api.ask("PUT", "k?ttl=never", b"v")
    assert expiry(api, "k") is None


OTHER = '"0000000000000001"'
# The fields, with the key's current tag for {}; whether they hold if it is present, and if absent.
CONDITIONS = [
    ({"If_None_Match": "*"}, False, True),
    ({"If_None_Match": "W/{}"}, False, True),
    ({"If_None_Match": OTHER}, True, True),
    ({"If_Match": "*"}, True, False),
    ({"If_Match": "{}"}, True, False),
    ({"If_Match": OTHER + ", {}"}, True, False),
    ({"If_Match": OTHER}, False, False),
    ({"If_Match": "W/{}"}, False, False),
    ({"If_Match": "unquoted"}, False, False),
    ({"If_Match": "*", "If_None_Match": "*"}, False, False),
    ({"If_Match": "*", "If_None_Match": OTHER}, True, False),
    ({"If_Unmodified_Since": "Sat, 01 Jan 2000 00:00:00 GMT"}, False, True),
]


def check_conditions(api, key, value):
    for fields, if_present, if_absent in CONDITIONS:
        for method, after in (("PUT", value), ("DELETE", None)):
            body = value if method == "PUT" else None
            tag = api.ask("PUT", key, b"old").headers["etag"]
            headers = {field: text.format(tag) for field, text in fields.items()}
            got = api.ask(method, key, body, **headers).status, api.value(key)
            assert got == ((204, after) if if_present else (412, b"old")), (method, fields)
            api.ask("DELETE", key)
            got = api.ask(method, key, body, **headers).status, api.value(key)
            assert got == ((201 if body else 204, after) if if_absent else (412, None)), fields


def test_conditional_writes(api, name):
    check_conditions(api, name, b"new")
    unary_error(api.ask("PUT", name, b"v", If_None_Match=", ".join([OTHER] * 8)), 400, 3)
    unary_error(api("PUT", f"/v1/objects/{name}", "-H", "If-Match;", data=b"v"), 400, 3)
    unary_error(api("DELETE", f"/v1/objects?prefix={name}", headers={"If-Match": OTHER}), 400, 3)


@pytest.mark.parametrize("version", PROTOCOLS)
@pytest.mark.cluster
def test_a_body_waits_while_another_node_is_asked_about_its_condition(replicas, version):  # noqa: F811
    nodes = replicas(2, 1, *LONGEST_LEASE).nodes
    for node in nodes:  # one of them does not own the key
        api = Objects(node, node.http_port, version)
        for value in (b"", b"small", pattern(3_000_000)):
            tag = api.ask("PUT", "k", b"old").headers["etag"]
            fields = {"If_Match": f"{OTHER}, {tag}", "Content_Type": "a/b"}
            assert api.ask("PUT", "k", value, **fields).status == 204
            assert api.ask("PUT", "k", b"late", **fields).status == 412
            got = api.ask("GET", "k")
            assert got.body == value and got.headers["content-type"] == "a/b"


def test_a_stored_page_is_sandboxed_and_stored_code_is_not_served_to_our_pages(api, name):
    api.ask("PUT", name, b"alert(1)", Content_Type="text/javascript")
    for fields in ({}, {"Range": "bytes=0-1"}, {"If_None_Match": "*"}):
        headers = api.ask("GET", name, **fields).headers
        assert headers["x-content-type-options"] == "nosniff"
        assert headers["content-security-policy"].startswith("sandbox; default-src 'none'")
    for site, use, status in [
        ("same-origin", "script", 403),
        ("same-origin", "serviceworker", 403),
        ("same-origin", "image", 200),
        ("cross-site", "script", 200),
    ]:
        assert api.ask("GET", name, Sec_Fetch_Site=site, Sec_Fetch_Dest=use).status == status


@pytest.mark.browser
def test_a_browser_runs_no_stored_script(node, tmp_path):
    if browser.program() is None:
        pytest.fail("no browser is installed: tools/deps browser")
    api = Objects(node, node.http_port, "1.1")
    script = "<script>document.documentElement.setAttribute('id', 'has' + 'run')</script>"
    pages = {
        "p.html": ("text/html", f"<p>shown</p>{script}"),
        "p.svg": ("image/svg+xml", f'<svg xmlns="http://www.w3.org/2000/svg">shown{script}</svg>'),
    }
    for key, (kind, page) in pages.items():
        (tmp_path / key).write_text(page)
        assert "hasrun" in browser.text_of((tmp_path / key).as_uri())
        api.ask("PUT", key, page.encode(), Content_Type=kind)
        shown = browser.text_of(node.url(f"/v1/objects/{key}"))
        assert "shown" in shown and "hasrun" not in shown


def test_turborepo_may_name_its_team(api, name):
    key = f"{name}/v8/artifacts/0123"
    assert api.ask("PUT", f"{key}?teamId=team_a&slug=a", b"built").status == 204
    assert api.value(f"{key}?teamId=team_a&slug=a") == b"built"
    assert api.ask("PUT", f"{key}?slug=a&tll=1", b"other").status == 400
    assert api.ask("PUT", f"{name}?slug=a", b"other").status == 400


def test_nx_may_have_a_key_prefix(api, name):
    key = f"{name}/v1/cache/0123"
    raw = dict.fromkeys(("Content-Type", "Accept"), "application/octet-stream")
    assert api("GET", f"/v1/cache/{key}", headers=raw).status == 404
    assert api("PUT", f"/v1/cache/{key}", data=b"built", headers=raw).status == 200
    assert api("GET", f"/v1/cache/{key}", headers=raw).body == api.value(key) == b"built"
    assert api("PUT", f"/v1/cache/{name}/0123", data=b"built", headers=raw).status == 404
