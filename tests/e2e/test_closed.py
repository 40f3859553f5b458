"""With default options a node is closed to strangers, and no slip in its settings opens it."""

import json
import os
import secrets
import socket
import subprocess

import h2raw
import pytest
from certs import Certificates
from cluster import Member, free_ports, start_together
from harness import wait_for
from history import close_all
from launch import request
from privileges import require

PROGRAM = os.path.join(os.environ.get("OCACHE_BUILD", "build"), "src", "apps", "ocache")
REFUSED = "ocache_cluster_gossip_refused_total"
CLEAN = {k: v for k, v in os.environ.items() if not k.startswith("OCACHE_")}


@pytest.fixture
def tokens(tmp_path):
    path = tmp_path / "tokens"
    # HTTP/2 does not compress these characters, so a recording would show the token.
    path.write_text("".join(secrets.choice("XZ~+^|@?") for _ in range(48)))
    path.chmod(0o600)
    return path


@pytest.mark.parametrize(
    ("args", "host"),
    [
        ((), "localhost"),
        (("-listen-addr", "127.0.0.2:9000"), "127.0.0.2"),
        (("-listen-addr", ":9000"), ""),
        (("-auth-token-file", "tokens"), ""),
        (("-cluster-enabled", "-node-id", "a", "-advertise-addr", "127.0.0.1:9000"), ""),
    ],
)
def test_the_default_addresses(tmp_path, tokens, args, host):
    require("user_mounts")
    inside = ("unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "-")
    command = [*inside, os.path.abspath(PROGRAM), "-disk", "data", *args]
    with subprocess.Popen(command, cwd=tmp_path, env=CLEAN, stderr=subprocess.PIPE, text=True) as p:
        try:
            line = next(line for line in p.stderr if " listening " in line)
        finally:
            p.kill()
    assert f" listen_addr={host}:9000 listen_http={host}:9001 " in line


@pytest.mark.parametrize(("args", "foreign"), [((), 403), (("-allowed-hosts", "*"), 404)])
def test_a_node_on_loopback_refuses_foreign_names(new_node, args, foreign):
    n = new_node(*args)
    for port in (n.http_port, n.grpc_port):
        for name, status in (("page.example", foreign), ("localhost", 404), ("127.0.0.1", 404)):
            with socket.create_connection((n.host, port), 30) as s:
                s.sendall(f"GET /v1/objects/k HTTP/1.1\r\nHost: {name}:{port}\r\n\r\n".encode())
                assert int(s.recv(100).split()[1]) == status


@pytest.mark.parametrize(
    ("variable", "value", "refused"),
    [
        ("OCACHE_AUTH_TOKEN_FILE", "", True),
        ("OCACHE_AUTH_TOKEN_FILE", " ", True),
        ("OCACHE_TLS_CLIENT_CA", "", True),
        ("OCACHE_CONFIG", "", True),
        ("OCACHE_AUTH_TOKENS_FILE", "x", True),
        ("OCACHE_TOKEN_FILE", "x", True),
        ("OCACHE_AUTH_TOKEN", "x", True),
        ("OCAHCE_AUTH_TOKEN_FILE", "x", True),
        ("ocache_auth_token_file", "x", True),
        ("OCACHE_CLIENT_CA", "x", True),
        ("OCACHE_TOKEN", "x", False),
        ("OCACHECLI_TOKEN_FILE", "x", False),
        ("OCACHECLI_TLS_CERT", "x", False),
        ("OCACHE_LISTEN_RESP", "", False),
        ("CACHE_CONFIG", "x", False),
    ],
)
def test_a_slip_in_a_variable_turns_no_protection_off(tmp_path, variable, value, refused):
    command = [PROGRAM, "-disk", tmp_path, "-print-config"]
    done = subprocess.run(command, env=CLEAN | {variable: value}, capture_output=True, text=True)
    assert done.returncode == (2 if refused else 0), done.stderr
    assert (variable in done.stderr and "unprotected" in done.stderr) == refused


def members(tmp_path, *args_of_each):
    ports = free_ports(len(args_of_each))
    common = ("-tokens", "16", "-workers", "1")
    return [
        Member(tmp_path / f"n{i}", f"node{i}", ports[i], [ports[0]], *common, *args)
        for i, args in enumerate(args_of_each)
    ]


def test_a_node_without_the_token_cannot_join(tmp_path, tokens):
    own = ("-auth-token-file", str(tokens))
    first, _, stranger = nodes = members(tmp_path, own, own, ())
    token = tokens.read_text()

    def ask(path):
        return request(first.host, first.http_port, "GET", path, None, token=token)[1]

    def refusals():
        lines = ask("/metrics").splitlines()
        return sum(int(x.split()[1]) for x in lines if x.startswith(REFUSED))

    try:
        start_together(nodes[:2])
        before = refusals()
        stranger.start(wait_ready=False)
        wait_for(lambda: refusals() > before, 60, "the stranger's gossip to be refused")
        assert "node1" in ask("/v1/topology")
        assert "node2" not in ask("/v1/topology")
    finally:
        close_all(nodes)


def test_a_proof_for_another_member_is_not_looked_at(tmp_path, tokens):
    own = ("-auth-token-file", str(tokens))
    first, _ = nodes = members(tmp_path, own, own)
    token = tokens.read_text()

    def tokens_by_node():
        _, text = request(first.host, first.http_port, "GET", "/v1/topology", None, token=token)[:2]
        owners = json.loads(text)["topology"]["ringConfig"]["nodeTokens"]
        return {each["nodeId"]: each["tokens"] for each in owners}

    def is_misdirected(node_id):
        name = 0x811C9DC5
        for byte in node_id.encode():
            name = (name ^ byte) * 0x01000193 % 2**32
        lowest = min(tokens_by_node()[node_id])
        target = ("x-ocache-target", f"{name | 1:08x}{lowest:08x}{0:08x}")
        with h2raw.Peer(first.grpc_port) as peer:
            peer.call(1, "/ocache.v1.Peer/Prove", extra=[target])
            return peer.answer(1).header("x-misdirected") is not None

    try:
        start_together(nodes)
        wait_for(lambda: len(tokens_by_node()) == 2, 60, "gossip to show both nodes as ACTIVE")
        assert not is_misdirected("node0") and is_misdirected("node1")
    finally:
        close_all(nodes)


def test_mutual_tls_alone_keeps_a_stranger_out_of_the_gossip(tmp_path):
    pki = Certificates(tmp_path).issue("server")
    own = ("-tls-cert", pki.path("server.pem"), "-tls-key", pki.path("server.key"))
    own += ("-tls-client-ca", pki.path("ca.pem"))
    first, _, stranger = nodes = members(tmp_path, own, own, ())
    try:
        for n in nodes:
            n.start(wait_ready=False)
        wait_for(lambda: "node=node1" in first.log(), 60, "the second node to join")
        wait_for(lambda: "TLS handshakes failed" in first.log(), 90, "the stranger to be refused")
        assert "node2" not in first.log()
        assert "node0" not in stranger.log()
    finally:
        close_all(nodes)
    udp = [PROGRAM, "-cluster-enabled", "-node-id", "a", "-gossip-transport", "udp", *own]
    done = subprocess.run([*udp, "-check-config"], env=CLEAN, capture_output=True, text=True)
    assert done.returncode == 2 and "add -gossip-keys" in done.stderr


def test_the_next_owner_of_an_address_gets_neither_a_token_nor_a_request(tmp_path, tokens):
    own = ("-auth-token-file", str(tokens))
    nodes = members(tmp_path, own, own, own)
    nonce = b"".join((0xF0D0 + i).to_bytes(2, "big") + bytes(4) for i in range(4))
    try:
        start_together(nodes)
        nodes[2].kill()
        with socket.create_server((nodes[2].host, nodes[2].grpc_port)) as listener:
            listener.settimeout(60)
            with listener.accept()[0] as s:
                s.settimeout(60)
                s.sendall(len(nonce).to_bytes(3, "big") + b"\4" + bytes(5) + nonce)
                data, frames = bytearray(), []
                while RESET not in frames and (more := s.recv(65536)):  # the proof times out
                    data += more
                    frames = frame_types(data)
        assert frames.count(HEADERS) == 1
        assert tokens.read_text().encode() not in data
    finally:
        close_all(nodes)


HEADERS, RESET = 1, 3


def frame_types(data):
    at, types = 24, []  # after the preface
    while at + 9 <= len(data):
        types.append(data[at + 3])
        at += 9 + int.from_bytes(data[at : at + 3], "big")
    return types
