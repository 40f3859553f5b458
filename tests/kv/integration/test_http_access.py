"""Who may change the cache over HTTP, or ask whether a prompt is cached."""

import json
import os
import socket

import pytest
from kvharness import DEADLINE_S, hashes, request
from kvhosts import private_network, two_hosts

NOBODY = 65534
QUESTION = json.dumps({"namespace": "0" * 64, "hashes": [hashes(1)[0].hex()]})
GUARDED = [
    *("/prefix", "/cache/retain?name=a", "/cache/prefetch", "/cache/release?name=a"),
    *("/cache/drop?namespace=all", "/cache/drop?model=m", "/cache/memory/cleanup", "/cache/sync"),
    *("/cache/probe?node=a", "/instances/cleanup", "/placement?nodes=a", "/drain", "/drain/cancel"),
]


def socket_of(uid, family=socket.AF_INET):
    os.seteuid(uid)
    try:
        return socket.socket(family)
    finally:
        os.seteuid(0)


def message(path):
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(QUESTION)}\r\n\r\n"
    return (head + QUESTION).encode()


def status_for(uid, address, path):
    with socket_of(uid, socket.AF_INET6 if ":" in address[0] else socket.AF_INET) as stream:
        stream.settimeout(DEADLINE_S)
        stream.connect(address)
        stream.sendall(message(path))
        return int(stream.recv(4096).split()[1])


@pytest.mark.needs("users")
@pytest.mark.needs("network")
@pytest.mark.parametrize(
    ("listens", "called"), [("127.0.0.1", "127.0.0.1"), ("", "127.0.0.1"), ("", "::1")]
)
def test_another_user_changes_nothing(kv, listens, called):
    kv.enter_context(private_network())
    manager = kv.manager(f"--http-addr={listens}:0")
    blocks, address = manager.connect().namespace("model", 4), (called, manager.http_port)
    assert blocks.save([b"key"], b"data") == 1
    assert {status_for(NOBODY, address, path) for path in GUARDED} == {403}
    assert blocks.lookup([b"key"]) == 1
    assert status_for(0, address, "/prefix") == 200
    assert status_for(0, address, "/cache/drop?namespace=all") == 200
    assert blocks.lookup([b"key"]) == 0


@pytest.mark.needs("users")
def test_a_closed_socket_does_not_pass_as_roots(manager):
    """The kernel reports the uid 0 for a socket that no process has any more."""
    blocks = manager.connect().namespace("model", 4)
    assert blocks.save([b"key"], b"data") == 1
    manager.pause()
    with socket_of(NOBODY) as stream:
        stream.connect((manager.host, manager.http_port))
        stream.sendall(message("/cache/drop?namespace=all"))
    manager.resume()
    assert manager.get("/health")[0] == 200
    assert blocks.lookup([b"key"]) == 1


@pytest.mark.needs("users")
def test_remote_admin_opens_the_port_and_says_so(kv, manager):
    opened = kv.manager("--http-remote-admin")
    assert status_for(NOBODY, (opened.host, opened.http_port), "/prefix") == 200
    assert "--http-remote-admin" in opened.log()
    assert "--http-remote-admin" not in manager.log()


@pytest.mark.needs("network")
def test_another_host_needs_a_token_even_from_a_port_on_which_root_listens(kv):
    here, there = two_hosts(kv)
    (kv.directory / "tokens").write_text("secret\n")
    with here.entered():
        plain = kv.manager(host="10.0.0.1")
        with_tokens = kv.manager("--http-token-file", kv.directory / "tokens", host="10.0.0.1")
        port = kv.enter_context(socket.create_server(("", 0))).getsockname()[1]
        assert plain.post("/prefix", QUESTION)[0] == 200
    with there.entered():
        assert {plain.post(path, QUESTION)[0] for path in GUARDED} == {403}
        with socket.create_connection((plain.host, plain.http_port), DEADLINE_S, ("", port)) as s:
            s.sendall(message("/prefix"))
            assert s.recv(4096).startswith(b"HTTP/1.1 403")
        assert with_tokens.post("/cache/sync")[0] == 401
        with_tokens.credentials = {"token": "secret"}
        assert with_tokens.post("/cache/sync")[0] == 200


def test_a_router_may_only_ask(kv, tmp_path):
    (tmp_path / "tokens").write_text("for-routers router\nfor-scrapers metrics\n")
    manager = kv.manager("--http-token-file", tmp_path / "tokens")

    def status(method, path, token="for-routers"):
        return request(manager.host, manager.http_port, method, path, QUESTION, token=token)[0]

    assert [status("POST", "/prefix"), status("GET", "/namespaces")] == [200, 200]
    assert {status("POST", path) for path in GUARDED[1:]} == {status("GET", "/metrics")} == {403}
    assert [status("POST", "/prefix", token) for token in (None, "for-scrapers")] == [401, 403]
