"""Web pages cannot use a manager's HTTP port under a name of theirs."""

import base64
import contextlib
import runpy
import socket
import subprocess
from http.client import HTTPConnection

import pytest
from kvharness import DEADLINE_S, ROOT, manager_binary

ROUTES = [("GET", "/status"), ("GET", "/namespaces"), ("POST", "/cache/memory/cleanup")]


def status_of(manager, method, path, **headers):
    connection = HTTPConnection(manager.host, manager.http_port, timeout=DEADLINE_S)
    with contextlib.closing(connection):
        connection.request(method, path, headers=headers)
        return connection.getresponse().status


def test_only_allowed_names_and_addresses_are_served(kv, manager):
    guarded = kv.manager(env={"ORBITKV_HTTP_ALLOWED_HOSTS": "localhost,kv.example"})
    for route in ROUTES:
        for host in ("localhost:9091", "kv.example", "10.0.0.1:9091", "[::1]:9091"):
            assert status_of(guarded, *route, Host=host) == 200
        for host in ("localhost:9091", socket.gethostname(), "10.0.0.1:9091", "[::1]:9091"):
            assert status_of(manager, *route, Host=host) == 200
        assert status_of(guarded, *route, Host="other.example") == 403
        assert status_of(manager, *route, Host="other.example") == 403
    for path in "/health", "/ready", "/metrics":
        assert status_of(manager, "GET", path, Host="other.example") == 200
    assert status_of(manager, "POST", "/prefix", Origin="http://other.example") == 403


def test_a_list_that_would_never_match_is_refused():
    command = [manager_binary(), "--http-allowed-hosts", "http://localhost"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 2 and "'http://localhost' is not a host name" in done.stderr


def test_a_token_is_accepted_as_a_basic_password(kv, tmp_path):
    (tmp_path / "tokens").write_text("secret metrics\n")
    manager = kv.manager("--http-token-file", tmp_path / "tokens")
    for login, status in [(b"prometheus:secret", 200), (b"secret:wrong", 401)]:
        basic = "Basic " + base64.b64encode(login).decode()
        assert status_of(manager, "GET", "/metrics", Authorization=basic) == status


@pytest.mark.browser
def test_a_rebound_name_reads_nothing(kv, manager):
    result_of = runpy.run_path(str(ROOT / "tests/e2e/browser.py"))["result_of"]
    opened = kv.manager("--http-allowed-hosts", "*")
    script = "return (await fetch('/namespaces')).status;"
    assert result_of(script, "other.example", rebind_to=opened.http_port) == "200"
    assert result_of(script, "other.example", rebind_to=manager.http_port) == "403"
