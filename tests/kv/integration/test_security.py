"""Wrong, expired and missing credentials on the peer, transfer and HTTP ports, and for etcd."""

import contextlib
import json
import signal
import ssl
import subprocess
import time
from pathlib import Path

import pytest
from kvharness import manager_binary, request, wait_for
from kvpeers import (
    KIB,
    LONG_LEASE,
    MIB,
    PATIENT,
    Code,
    Requester,
    connect,
    incarnation,
    new_chain,
    read_through,
    registration,
    restored,
    unary_call,
    wait_idle,
    wait_readable,
)
from kvtls import Pki, SecureEtcd, tls_1_2_in_front_of
from namespaces import private_network
from token_files import MountedSecret, check_reloads

from orbitkv import cli

EXPIRED = "20200102000000Z"
HANDSHAKES = "orbitkv_tls_handshakes_total"


@pytest.fixture
def pki(tmp_path):
    return Pki(tmp_path)


def secure_pair(kv, pki, transport="tcp"):
    kv.use(transport)
    etcd = kv.etcd()
    pki.node("a").node("b")
    return etcd, *(kv.member(etcd, n, ["a"], *PATIENT, *pki.peer_flags(n)) for n in "ab")


def orbitkv(capsys, manager, *words):
    code = cli.main([*words, f"--manager=127.0.0.1:{manager.http_port}"])
    return code, "".join(capsys.readouterr())


def logged(manager, text):
    wait_for(lambda: text in manager.log(), f"{text!r} in the log")


def refusal(port, tls):
    """The alert, which TLS 1.3 sends after the client's handshake has ended."""
    with pytest.raises(ssl.SSLError) as error, connect(port, tls) as stream:
        stream.recv(1)
    return error.value.reason


@pytest.mark.parametrize("used", ["tcp", "shm"])
def test_peers_read_from_each_other_with_mutual_tls(kv, pki, used):
    _, a, b = secure_pair(kv, pki, used)
    read_through(used, a, b, count=24, block_bytes=MIB + 13)
    read_through(used, b, a)
    wait_idle(a, b)
    assert a.metric(HANDSHAKES, port="peer", result="ok") >= 1
    assert a.metric(HANDSHAKES, port="peer", result="bad_client") == 0


def test_both_peer_ports_refuse_wrong_expired_and_missing_certificates(kv, pki):
    etcd, a, _ = secure_pair(kv, pki)
    pki.node("b", "foreign", ca="other-ca").node("b", "old", end=EXPIRED)
    ports = a.grpc_port, Requester(kv, etcd, a, pki.client("b")).window.tcp_port
    for port in ports:
        assert "CERTIFICATE_REQUIRED" in refusal(port, pki.client())
        assert "UNKNOWN_CA" in refusal(port, pki.client("foreign"))
        assert "CERTIFICATE_EXPIRED" in refusal(port, pki.client("old"))
        assert request("127.0.0.1", port, "GET", "/") == (400, "this port speaks TLS: use https\n")
    a.wait_metric(HANDSHAKES, 6, port="peer", result="bad_client")
    a.reload()  # This makes it log now.
    logged(a, "refused TLS handshakes")


def test_a_ticket_works_only_with_the_certificate_of_its_requester(kv, pki):
    etcd, a, _ = secure_pair(kv, pki)
    b, other = pki.client("b"), pki.node("c").client("c")
    keys, data = new_chain(a)
    peer = Requester(kv, etcd, a, b)
    slots = iter(range(64))

    def checked():
        peer.tls, ticket = other, peer.ticket(next(slots), 1)
        assert peer.call("OpenTransferWindow", **peer.names) == Code.PERMISSION_DENIED
        assert peer.authorize(ticket, keys, KIB) == Code.PERMISSION_DENIED
        assert peer.close(ticket) == Code.PERMISSION_DENIED
        peer.tls = b
        token = peer.authorize(ticket, keys, KIB).token  # Neither refusal has spent it.
        peer.tls = other
        assert peer.read(token, 0, 4, len(data)) == b""
        assert peer.close(ticket) == Code.PERMISSION_DENIED
        peer.tls = b
        return peer.read(token, 0, 4, len(data)) == data and peer.close(ticket) == 4

    wait_for(checked, "a round in which no stall lets the grant expire")
    logged(a, "the certificate is not valid for the ticket's node id")
    # The catalog and drops name their sender in these fields.
    for path, field in (
        ("Catalog/SyncInventory", 4),
        ("Catalog/LocateBlocks", 4),
        ("Ceiling/ReportDemand", 1),
        ("Ceiling/FindEvicted", 1),
        ("Drops/ExchangeEpochs", 2),
        ("Retentions/Notify", 1),
        ("Retentions/FindHandoff", 1),
    ):
        message = bytes([field << 3 | 2, 16]) + incarnation(etcd, "b")
        reply = unary_call(a.grpc_port, f"/orbitkv.v1.{path}", message, other)
        assert reply == Code.PERMISSION_DENIED


def test_a_requester_refuses_a_source_of_another_ca_until_both_are_reloaded(kv, pki, capsys):
    kv.use("tcp")
    etcd = kv.etcd()
    pki.node("a", ca="other-ca").node("b")
    a = kv.member(etcd, "a", ["a"], *PATIENT, *pki.peer_flags("a"))
    b = kv.member(etcd, "b", ["a"], *PATIENT, *pki.peer_flags("b"))
    keys, _ = new_chain(a)
    assert restored(b.connect().namespace("model", KIB), keys) == b""
    logged(b, "the certificate is not accepted")
    pki.node("a")
    a.reload()
    wait_readable(a, b)
    wait_readable(b, a)
    read_through("tcp", a, b)

    # A file that cannot be used changes nothing.
    for spoil, cause in (
        (lambda: pki.node("a", end=EXPIRED), "expired on 2020-01-02"),
        (lambda: pki.node("c", "a"), "is not for 'a'"),
    ):
        spoil()
        a.reload()
        assert cause in a.log()
        assert a.metric("orbitkv_credential_reload_failed") == 1
        read_through("tcp", b, a)
    assert "FAILED  security: the last reload" in orbitkv(capsys, a, "doctor")[1]


def test_a_renewed_certificate_needs_no_signal(kv, pki):
    kv.transport = "tcp"
    etcd = kv.etcd()
    pki.node("a", ca="other-ca").node("b")
    a = kv.member(etcd, "a", ["a"], *PATIENT, *pki.peer_flags("a"))
    b = kv.member(etcd, "b", ["a"], *PATIENT, *pki.peer_flags("b"))
    pki.node("c", "a")
    a.wait_metric("orbitkv_credential_reload_failed", 1)
    pki.node("a")
    a.wait_metric("orbitkv_credential_reload_failed", 0)
    wait_readable(a, b)
    wait_readable(b, a)
    read_through("tcp", a, b)


def test_open_connections_end_when_their_ca_is_removed(kv, pki):
    _, a, b = secure_pair(kv, pki)
    read_through("tcp", a, b)
    wait_idle(a, b)
    old_ca, ca = pki.read("ca.pem"), Path(pki.path("ca.pem"))
    ca.write_bytes(pki.read("other-ca.pem"))
    a.reload()
    grants = a.metric("orbitkv_transfer_grants_total")
    keys, _ = new_chain(a)
    blocks = b.connect().namespace("model", KIB)
    wait_for(lambda: restored(blocks, keys) or "unknown ca" in b.log(), "the refusal")
    assert a.metric("orbitkv_transfer_grants_total") == grants
    ca.write_bytes(old_ca)
    a.reload()
    wait_readable(a, b)
    read_through("tcp", a, b)


def test_an_open_connection_ends_when_its_certificate_expires(kv, pki):
    _, a, _ = secure_pair(kv, pki)
    lifetimes, pong = iter((2, 10, 40)), b"\0\0\10\6\1"
    preface, ping = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0", b"\0\0\10\6" + bytes(13)

    def opened():
        end_s = int(time.time()) + next(lifetimes)
        pki.node("b", "brief", end=time.strftime("%Y%m%d%H%M%SZ", time.gmtime(end_s)))
        try:
            stream = kv.enter_context(connect(a.grpc_port, pki.client("brief")))
            stream.sendall(preface + ping)
            received = b""
            while pong not in received and (more := stream.recv(KIB)):
                received += more
        except OSError:
            return None
        return more and (stream, end_s)

    stream, end_s = wait_for(opened, "a handshake before the expiry")
    wait_for(lambda: time.time() > end_s + 1, "the expiry")
    stream.sendall(ping)
    with contextlib.suppress(ConnectionResetError, ssl.SSLEOFError):
        while more := stream.recv(KIB):
            assert pong not in more


def test_http_needs_a_token_and_speaks_tls(kv, pki, capsys):
    tokens, mine, ca = kv.directory / "tokens", kv.directory / "mine", f"--ca={pki.path('ca.pem')}"
    tokens.write_text("# rotated monthly\nfirst\nsecond\nscraper metrics\nwriter write\n")
    flags = [f"--http-token-file={tokens}", *pki.node("web").pair("http-tls", "web")]
    etcd, tls = kv.etcd(), pki.client()
    a, b = (kv.member(etcd, node, ["a"], LONG_LEASE, *flags, start=False) for node in "ab")
    for manager in a, b:
        manager.credentials = {"tls": tls, "token": "second"}
        manager.start()

    def status(method, path, token):
        return request(a.host, a.http_port, method, path, tls=tls, token=token)[0]

    for path in ("/health", "/ready", "/ui", "/ui/page.js", "/ui/page.css"):
        assert status("GET", path, None) == 200
    closed = [
        ("GET", path)
        for path in ("/metrics", "/status", "/instances", "/identities", "/namespaces")
    ]
    closed += [("POST", path) for path in ("/cache/memory/cleanup", "/instances/cleanup")]
    for method, path in closed:
        assert [status(method, path, t) for t in (None, "firs", "first")] == [401, 401, 200]
        assert status(method, path, "scraper") == (200 if path == "/metrics" else 403)
        assert status(method, path, "writer") == 403
    assert a.metric("orbitkv_auth_refused_total") == 2 * len(closed)
    for path in ("/prefix", "/placement?nodes=b", "/cache/drop?namespace=all", "/cache/sync"):
        assert [status("POST", path, t) for t in (None, "firs")] == [401, 401]

    mine.write_bytes("\ufeff# mine\r\nfirst admin\r\n".encode("utf-16-le"))
    wait_for(lambda: a.metric("orbitkv_membership_members") == 2, "the second member")

    def members():
        return json.loads(orbitkv(capsys, a, "status", "--json", ca, f"--token-file={mine}")[1])[
            "members"
        ]

    wait_for(lambda: [m.get("blocks") for m in members()] == [0, 0], "both members' figures")
    assert "speaks TLS: pass --ca" in orbitkv(capsys, a, "status")[1]
    assert "needs a token (--token-file)" in orbitkv(capsys, a, "status", ca)[1]
    wrong_ca = f"--ca={pki.path('other-ca.pem')}"
    assert "certificate verify failed" in orbitkv(capsys, a, "status", wrong_ca)[1]

    tokens.write_text("second\n")
    a.reload()
    assert "refused the token" in orbitkv(capsys, a, "drop", ca, f"--token-file={mine}")[1]
    assert "ok      security" in orbitkv(capsys, a, "doctor", ca, f"--token-file={tokens}")[1]


def test_the_command_says_why_it_is_forbidden(kv, capsys):
    tokens = kv.directory / "tokens"
    tokens.write_text("scraper metrics\nfull\n")
    flags = [f"--http-token-file={tokens}", "--http-allowed-hosts=cache.example"]
    manager = kv.manager(*flags, start=False)
    manager.credentials = {"token": "full"}
    manager.start()
    code, text = orbitkv(capsys, manager, "status", f"--token-file={tokens}")
    assert code == 1 and "this token's scope does not allow" in text
    assert cli.main(["status", f"--manager=localhost:{manager.http_port}"]) == 1
    assert "--http-allowed-hosts" in capsys.readouterr().err


def etcd_error(manager, text):
    def error():
        return json.loads(manager.get("/status")[1])["security"]["etcd_error"] or ""

    wait_for(lambda: text in error(), f"the error {text!r}")
    assert not manager.is_ready()
    logged(manager, text)


def test_etcd_with_a_password(kv, pki, capsys):
    etcd = SecureEtcd(kv, pki, "--auth-token-ttl=600")
    password, ca = kv.directory / "password", f"--etcd-ca={pki.path('ca.pem')}"
    login = ["--etcd-user=manager", f"--etcd-password-file={password}"]

    def member(node, *flags):
        return kv.member(etcd, node, ["a"], *PATIENT, *flags, start=False).start(ready=False)

    password.write_text("wrong\n")
    a, missing = member("a", ca, *login), member("x", ca)
    distrustful = member("y", f"--etcd-ca={pki.path('other-ca.pem')}", *login)
    etcd_error(missing, "user name is empty")
    etcd_error(distrustful, "the certificate is not accepted")
    etcd_error(a, "invalid user ID or password")
    wait_for(lambda: "invalid user ID or password" in orbitkv(capsys, a, "doctor")[1], "the cause")

    password.write_text("\ufeffsécret 1\r\n")
    a.reload()
    b = member("b", ca, *login)
    wait_for(lambda: a.is_ready() and b.is_ready(), "both to register")
    read_through("shm", a, b)

    # Setting a password ends its user's tokens. The revocation then needs a new login.
    etcd.ctl("user", "passwd", "manager", "--interactive=false", stdin="second\n")
    password.write_text("second")
    b.reload()
    assert "members/b" in etcd.ctl("get", "--prefix", "--keys-only", "/orbitkv/")
    start_s = time.monotonic()
    assert b.stop() == 0
    if time.monotonic() - start_s < 2.5:  # After 3 s, it gives up.
        assert "members/b" not in etcd.ctl("get", "--prefix", "--keys-only", "/orbitkv/")


def test_etcd_with_client_certificates(kv, pki):
    etcd = SecureEtcd(kv, pki, "--client-cert-auth", f"--trusted-ca-file={pki.path('ca.pem')}")
    pki.node("manager", "old", end=EXPIRED).node("manager", "foreign", ca="other-ca").node(
        "stranger"
    )

    def member(node, name=None):
        flags = [f"--etcd-ca={pki.path('ca.pem')}", *(pki.pair("etcd", name) if name else ())]
        return kv.member(etcd, node, ["a"], *flags, start=False).start(ready=False)

    a = member("a", "old")
    for refused in a, member("x"), member("y", "foreign"):
        etcd_error(refused, "TLS: ")
    etcd_error(member("z", "stranger"), "permission denied")
    assert "expired on 2020-01-02" in a.log()
    pki.node("manager").copy("manager", "old")
    a.process.send_signal(signal.SIGHUP)
    wait_for(a.is_ready, "the registration")


def test_https_to_an_etcd_without_tls_names_the_cause(kv, pki):
    etcd = kv.etcd()
    etcd.endpoint = f"https://127.0.0.1:{etcd.port}"
    a = kv.member(etcd, "a", ["a"], f"--etcd-ca={pki.path('ca.pem')}", start=False)
    etcd_error(a.start(ready=False), "does not speak TLS")


def test_etcd_that_offers_only_tls_1_2(kv, pki):
    etcd = kv.etcd()
    port = kv.enter_context(tls_1_2_in_front_of(etcd.port, pki))
    etcd.endpoint = f"https://127.0.0.1:{port}"
    kv.member(etcd, "a", ["a"], f"--etcd-ca={pki.path('ca.pem')}")
    assert registration(etcd, "a")


JOIN = ["--etcd-endpoints=http://127.0.0.1:1", "--node-id=a", "--catalog-nodes=a"]
PEER = ["--peer-tls-cert=b.pem", "--peer-tls-key=b.key", "--peer-tls-ca=ca.pem"]


def test_flags_that_cannot_work_are_refused(kv, pki):
    pki.node("b")
    (kv.directory / "two").write_text("user\npassword\n")
    for flags, cause in (
        ([*JOIN, *PEER[:2]], "--peer-tls-key needs --peer-tls-ca"),
        (PEER, "--peer-tls-cert needs --etcd-endpoints"),
        ([*JOIN, *PEER], "'b.pem' is not for 'a'"),
        ([*JOIN, "--etcd-ca=ca.pem"], "with TLS, every endpoint must be https://"),
        ([*JOIN, "--etcd-user=u"], "--etcd-user needs --etcd-password-file"),
        ([*JOIN, "--etcd-user=u", "--etcd-password-file=two"], "must hold one line"),
        ([*JOIN, "--etcd-endpoints=http://u:hunter2@127.0.0.1:1"], "--etcd-password-file"),
        ([*JOIN, "--etcd-endpoints=http://u:hunter2,x@127.0.0.1:1"], "--etcd-password-file"),
        (["--http-token-file=absent"], "cannot read the token file"),
        (["--http-tls-cert=b.pem", "--http-tls-key=ca.key"], "does not match the certificate"),
        ([*JOIN, "--tenant=x:user:4242:1mb"], "--tenant needs --peer-tls-cert in a cluster"),
        (["--tenant=x:4242:1mb"], "write NAME:user:USER:QUOTA"),
        (["--tenant=default:user:4242:1mb"], "another tenant has this name"),
        (["--tenant=x:group:no-such-group:1mb"], "there is no such group"),
        (["--tenant=x:user:4242:3mb", "--tenant=y:group:4242:2mb"], "more than --pool-size"),
    ):
        where = ["--addr=127.0.0.1:0", "--http-addr=127.0.0.1:0", "--ports-file=ports"]
        command = [Path(manager_binary()).resolve(), *flags, *where, "--pool-size=4mb"]
        command.append(f"--bootstrap-socket={kv.sockets / 'm'}")
        done = subprocess.run(
            command, cwd=kv.directory, capture_output=True, text=True, timeout=60, check=False
        )
        assert done.returncode in (1, 2)
        assert cause in done.stderr
        assert "Sanitizer" not in done.stderr
        assert "hunter2" not in done.stdout + done.stderr


@pytest.mark.needs("network")
def test_an_open_port_without_tls_gets_a_warning(kv, pki):
    kv.enter_context(private_network())
    subprocess.run(["ip", "address", "add", "192.0.2.1", "dev", "lo"], check=True)

    def warnings(host, *flags):
        manager = kv.manager(*flags, host=host, start=False).start(ready=False)
        return [port for port in ("between", "on the HTTP") if f"no TLS {port}" in manager.log()]

    tls = *pki.node("a").peer_flags("a"), *pki.pair("http-tls", "a")
    assert warnings("192.0.2.1", *JOIN) == ["between", "on the HTTP"]
    assert warnings("192.0.2.1") == ["on the HTTP"]
    assert warnings("192.0.2.1", *JOIN, *tls) == []
    assert warnings("127.0.0.1", *JOIN) == []


def test_a_manager_follows_its_token_file(kv, tmp_path):
    secret = MountedSecret(tmp_path, "first\n")
    manager = kv.manager(f"--http-token-file={secret.path}")

    def status(token):
        manager.credentials = {"token": token}
        return manager.get("/status")[0]

    check_reloads(manager, secret, status)
    manager.wait_metric("orbitkv_credential_reload_failed", 0)
