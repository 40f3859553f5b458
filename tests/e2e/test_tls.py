"""TLS, mutual TLS and bearer tokens, with curl, grpcio and ocachecli as clients."""

import os
import signal
import socket
import ssl
import subprocess
import threading
import time
from http.client import HTTPSConnection

import grpc
import pytest

from certs import Certificates
from cli import Cli
from harness import error_of, stubs, wait_for
from slow_clock import SlowClock

MIB = 1 << 20


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    p = Certificates(tmp_path_factory.mktemp("pki"))
    p.issue("node").issue("app").issue("stranger", "other-ca").issue("second", "other-ca")
    p.issue_expired("old")
    return p


def curl(node, path, *args, port=None, scheme="https"):
    """(curl's exit code, status, HTTP version, head, body)"""
    r = subprocess.run(
        ["curl", "-sS", "-m", "20", "-D", "-", "-w", "\n%{http_code} %{http_version}", *args,
         f"{scheme}://localhost:{port or node.http_port}{path}"], capture_output=True, timeout=30)
    text, _, last = r.stdout.decode().rpartition("\n")
    head, _, body = text.partition("\r\n\r\n")
    status, version = last.split()
    return r.returncode, int(status), version, head.lower(), body


def start(new_node, pki, *args, cert="node", ready_args=(), **kwargs):
    n = new_node("-tls-cert", pki.path(f"{cert}.pem"), "-tls-key", pki.path(f"{cert}.key"), *args,
                 wait_ready=False, **kwargs)
    wait_for(lambda: curl(n, "/ready", "-k", *ready_args)[1] == 200, 60, "readiness")
    return n


def channel(node, pki, ca="ca", client=None, name=None):
    credentials = grpc.ssl_channel_credentials(
        pki.read(f"{ca}.pem"), *((pki.read(f"{client}.key"), pki.read(f"{client}.pem")) if client else ()))
    options = [("grpc.use_local_subchannel_pool", 1)]
    if name:
        options.append(("grpc.ssl_target_name_override", name))
    return grpc.secure_channel(f"localhost:{node.grpc_port}", credentials, options)


def put_and_get(ch, key="k", value=b"v" * 100, metadata=None):
    s = stubs()
    stub = s.cache_pb2_grpc.CacheServiceStub(ch)
    assert stub.PutObject(s.cache_pb2.PutRequest(key=key, data=value), timeout=20, metadata=metadata).success
    got = b"".join(m.data for m in stub.Get(s.cache_pb2.GetRequest(key=key), timeout=20, metadata=metadata))
    assert got == value


def refused(ch):
    """The details of a call that must be UNAVAILABLE."""
    s = stubs()
    stub = s.cache_pb2_grpc.CacheServiceStub(ch)
    code, details = error_of(lambda: stub.Delete(s.cache_pb2.DeleteRequest(key="k"), timeout=20))
    assert code == grpc.StatusCode.UNAVAILABLE
    return details


def cli(node, pki, ca="ca", client=None):
    c = Cli(f"localhost:{node.grpc_port}")
    flags = ["--tls-ca", pki.path(f"{ca}.pem")]
    if client:
        flags += ["--tls-cert", pki.path(f"{client}.pem"), "--tls-key", pki.path(f"{client}.key")]
    plain = c.command
    c.command = lambda *args: plain(*args) + flags
    return c


def metric(text, name):
    return {line.rpartition(" ")[0]: float(line.rpartition(" ")[2]) for line in text.splitlines()
            if line.startswith(name)}


def handshakes(node, *args):
    text = curl(node, "/metrics", "-k", *args)[4]
    found = metric(text, "ocache_tls_handshakes_total")
    return {k.partition('"')[2].partition('"')[0]: v for k, v in found.items()}


def reload(node):
    """SIGHUP, and the line that the log has for it."""

    def outcomes():
        # Not any "reload": warnings name files, whose paths contain the test's name.
        return [line for line in node.log().splitlines() if " certificates and tokens" in line]

    before = len(outcomes())
    node.signal(signal.SIGHUP)
    wait_for(lambda: len(outcomes()) > before, 20, "the reload")
    return outcomes()[-1]


# ---- TLS ----


@pytest.mark.parametrize("which", ["grpc", "http"])
@pytest.mark.parametrize("flag,version", [("--http2", "2"), ("--http1.1", "1.1"), ("--no-alpn", "1.1")])
def test_curl_on_both_ports(new_node, pki, which, flag, version):
    n = start(new_node, pki)
    port = n.grpc_port if which == "grpc" else n.http_port
    code, status, spoken, _, body = curl(n, "/health", "--cacert", pki.path("ca.pem"), flag, port=port)
    assert (code, status, spoken, body) == (0, 200, version, '{"status":"ok"}')
    assert n.stop() == 0


def test_values_of_all_sizes(new_node, pki):
    n = start(new_node, pki)
    with channel(n, pki) as ch:
        for size in (0, 1, 16383, 16384, 100000, MIB, 3 * MIB):
            put_and_get(ch, f"size-{size}", os.urandom(size))
    c = cli(n, pki)
    value = os.urandom(20 * MIB)
    assert c.ok("put", "large", stdin=value) == b"OK\n"
    assert c.ok("get", "large") == value
    assert n.stop() == 0


def test_wrong_authority_name_and_time(new_node, pki):
    n = start(new_node, pki)
    with channel(n, pki, ca="other-ca") as ch:
        assert "CERTIFICATE_VERIFY_FAILED" in refused(ch)
    assert curl(n, "/health", "--cacert", pki.path("other-ca.pem"))[0] == 60
    err = cli(n, pki, ca="other-ca").fails("get", "k")
    assert "the certificate is not accepted: unable to get local issuer certificate" in err
    err = cli(n, pki).fails("get", "k", "--tls-server-name", "elsewhere")
    assert "hostname mismatch" in err
    # The CLI without TLS, and one that trusts what the system trusts.
    assert "Unavailable" in Cli(f"localhost:{n.grpc_port}").fails("get", "k")
    assert "not accepted" in Cli(f"localhost:{n.grpc_port}").fails("get", "k", "--tls")
    wait_for(lambda: handshakes(n)["failed"] >= 4, 60, "the node to hear that clients gave up")
    found = handshakes(n)
    assert found["ok"] >= 2 and found["client_certificate"] == 0
    assert n.stop() == 0


def test_expired_server_certificate_warns_and_is_refused(new_node, pki):
    n = start(new_node, pki, cert="old")
    assert "WARN" in n.log() and "old.pem' expired on 2020-01-02 00:00:00 UTC" in n.log()
    assert "certificate has expired" in cli(n, pki).fails("get", "k")
    assert curl(n, "/health", "--cacert", pki.path("ca.pem"))[0] == 60
    text = curl(n, "/metrics", "-k")[4]
    assert metric(text, "ocache_tls_certificate_expiry_seconds") == {
        "ocache_tls_certificate_expiry_seconds": 1577923200}
    assert n.stop() == 0


def test_only_tls_1_3(new_node, pki):
    n = start(new_node, pki)
    code, *_ = curl(n, "/health", "--cacert", pki.path("ca.pem"), "--tls-max", "1.2")
    assert code == 35
    assert n.stop() == 0


def test_no_common_protocol(new_node, pki):
    n = start(new_node, pki)
    context = ssl.create_default_context(cafile=pki.path("ca.pem"))
    context.set_alpn_protocols(["smtp"])
    with socket.create_connection(("localhost", n.http_port), 20) as s:
        with pytest.raises(ssl.SSLError, match="(?i)no.application.protocol"):
            context.wrap_socket(s, server_hostname="localhost")
    assert n.stop() == 0


# ---- mutual TLS ----


def test_clients_need_a_certificate(new_node, pki):
    mine = ("--cert", pki.path("app.pem"), "--key", pki.path("app.key"))
    n = start(new_node, pki, "-tls-client-ca", pki.path("ca.pem"), ready_args=mine)
    with channel(n, pki, client="app") as ch:
        put_and_get(ch)
    c = cli(n, pki, client="app")
    assert c.ok("get", "k") == b"v" * 100
    with channel(n, pki) as ch:
        refused(ch)
    with channel(n, pki, client="stranger") as ch:
        refused(ch)
    assert "certificate required" in cli(n, pki).fails("get", "k")
    assert "unknown ca" in cli(n, pki, client="stranger").fails("get", "k")
    assert "certificate expired" in cli(n, pki, client="old").fails("get", "k")
    assert curl(n, "/health", "-k")[0] != 0
    assert curl(n, "/health", "-k", *mine)[1] == 200
    assert handshakes(n, *mine)["client_certificate"] >= 5
    assert n.stop() == 0


# ---- peers that are none ----


def read_all(s):
    s.settimeout(20)
    got = b""
    while True:
        part = s.recv(65536)
        if not part:
            return got
        got += part


def test_plain_and_garbage_have_a_clear_end(new_node, pki):
    n = start(new_node, pki)
    code, status, _, _, body = curl(n, "/health", scheme="http")
    assert (code, status, body) == (0, 400, "this port speaks TLS: use https\n")
    for sent in (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\0" * 100, b"\x16\x03\x01\xff\xff" + b"x" * 70000,
                 os.urandom(5000)):
        with socket.create_connection(("127.0.0.1", n.http_port), 20) as s:
            try:
                s.sendall(sent)
                read_all(s)
            except ConnectionError:
                pass
    # A client that speaks no TLS is told so by the gRPC library.
    with grpc.insecure_channel(f"localhost:{n.grpc_port}") as ch:
        refused(ch)
    assert "it requires TLS" in Cli(f"localhost:{n.grpc_port}").fails("get", "k")
    assert handshakes(n)["failed"] >= 4
    assert n.stop() == 0


def test_tls_to_a_plain_port_is_said(node):
    assert "TLS: the port does not speak TLS" in Cli(f"localhost:{node.grpc_port}").fails("--tls", "get", "k")


def test_slow_handshake_is_cut(new_node, pki, tmp_path_factory):
    clock = SlowClock(tmp_path_factory.mktemp("clock"))
    with clock.slowed():
        n = start(new_node, pki, "-handshake-timeout", "500ms", env=clock.env())
    hello = ssl.create_default_context()
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = hello.wrap_bio(incoming, outgoing, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        tls.do_handshake()
    first = outgoing.read()
    for sent in (b"", first[:50], first):  # nothing, a part, and all but the client's last word
        begin = time.monotonic()
        with socket.create_connection(("127.0.0.1", n.grpc_port), 20) as s:
            s.sendall(sent)
            try:
                read_all(s)
            except ConnectionError:
                pass
        assert time.monotonic() - begin > 0.4
    with clock.slowed():  # the timeout applies to the scrape's own handshake too
        wait_for(lambda: handshakes(n)["incomplete"] >= 3, 20, "the count")
    assert n.stop() == 0


def test_handshakes_count_as_connections(new_node, pki):
    n = start(new_node, pki, "-max-connections", "3")
    idle = [socket.create_connection(("127.0.0.1", n.grpc_port), 20) for _ in range(3)]
    try:
        with socket.create_connection(("127.0.0.1", n.grpc_port), 20) as s:
            try:
                assert read_all(s) == b""
            except ConnectionError:
                pass
    finally:
        for s in idle:
            s.close()
    assert n.stop() == 0


# ---- reload ----


def test_reload_under_load(new_node, pki):
    """Certificates change twenty times under load; no call fails, and no connection is ended."""
    pki.copy("node", "live")
    n = start(new_node, pki, cert="live")
    ends, errors, done, states = threading.Event(), [], [0], []
    both = pki.path("both.pem")
    with open(both, "wb") as f:
        f.write(pki.read("ca.pem") + pki.read("other-ca.pem"))

    def work(i):
        s = stubs()
        value = os.urandom(200000)
        credentials = grpc.ssl_channel_credentials(pki.read("both.pem"))
        try:
            with grpc.secure_channel(f"localhost:{n.grpc_port}", credentials,
                                     [("grpc.use_local_subchannel_pool", 1)]) as ch:
                ch.subscribe(states.append)  # it would connect again without a word
                while not ends.is_set():
                    put_and_get(ch, f"k{i}", value)
                    done[0] += 1
        except Exception as e:  # noqa: BLE001 - whatever it is, the test fails with it
            errors.append(e)

    def connect_anew():
        while not ends.is_set():
            code, status, *_ = curl(n, "/health", "--cacert", both)
            if (code, status) != (0, 200):
                errors.append((code, status))

    held = [HTTPSConnection("localhost", port, timeout=20, context=ssl.create_default_context(cafile=both))
            for port in (n.http_port, n.grpc_port)]
    for c in held:
        c.connect()
        c.auto_open = 0  # this connection or none
    threads = [threading.Thread(target=work, args=(i,)) for i in range(3)]
    threads.append(threading.Thread(target=connect_anew))
    for t in threads:
        t.start()
    try:
        wait_for(lambda: states.count(grpc.ChannelConnectivity.READY) >= 3 or errors, 60, "the connections")
        for i in range(20):
            pki.copy("second" if i % 2 == 0 else "node", "live")
            assert "reloaded" in reload(n)
            wait_for(lambda before=done[0]: done[0] > before or errors, 60, "a call after the reload")
    finally:
        ends.set()
        for t in threads:
            t.join()
    assert errors == [] and done[0] > 10
    assert states.count(grpc.ChannelConnectivity.READY) == 3, states
    for c in held:
        c.request("GET", "/health")
        assert c.getresponse().read() == b'{"status":"ok"}'
        c.close()
    pki.copy("second", "live")
    reload(n)
    assert cli(n, pki, ca="other-ca").ok("get", "k0") != b""
    assert "not accepted" in cli(n, pki).fails("get", "k0")
    assert n.stop() == 0


def test_a_renewed_certificate_needs_no_signal(new_node, pki, tmp_path):
    """The files change as in a Kubernetes Secret: a link to their folder is replaced."""
    def publish(cert, key, token):
        folder = tmp_path / f"{cert}-{key}"
        folder.mkdir()
        (folder / "tls.pem").write_bytes(pki.read(f"{cert}.pem"))
        (folder / "tls.key").write_bytes(pki.read(f"{key}.key"))
        (folder / "tokens").write_text(token)
        (tmp_path / "next").symlink_to(folder)
        (tmp_path / "next").replace(tmp_path / "live")

    def status(ca):
        return curl(n, "/v1/cache", "--cacert", pki.path(f"{ca}.pem"), "-H", "Authorization: Bearer first")[1]

    publish("node", "node", "first")
    n = start(new_node, pki, "-auth-token-file", f"{tmp_path}/live/tokens", cert=tmp_path / "live/tls")
    publish("second", "node", "first")
    wait_for(lambda: "does not match the certificate" in n.log(), 30, "the warning")
    assert status("ca") == 200
    publish("second", "second", "first")
    wait_for(lambda: status("ca") == 0, 30, "the end of the old certificate")
    assert status("other-ca") == 200


def test_reload_of_bad_files_keeps_the_old(new_node, pki):
    pki.copy("node", "live")
    n = start(new_node, pki, cert="live")

    def replaced(pem, key, says):
        for source, end in ((pem, ".pem"), (key, ".key")):
            with open(pki.path("live" + end), "wb") as f:
                f.write(source)
        line = reload(n)
        assert "ERROR" in line and says in line
        assert curl(n, "/health", "--cacert", pki.path("ca.pem"))[1] == 200

    good, key = pki.read("node.pem"), pki.read("node.key")
    replaced(pki.read("app.pem"), key, "live.key' does not match the certificate")
    replaced(pki.read("old.pem"), pki.read("old.key"), "live.pem' expired on 2020-01-02")
    replaced(b"", key, "live.pem' is empty")
    replaced(b"nonsense", key, "live.pem' is not usable PEM")
    replaced(good, b"nonsense", "live.key' is not usable")
    os.unlink(pki.path("live.key"))
    assert "live.key': No such file or directory" in reload(n)
    pki.copy("app", "live")
    os.chmod(pki.path("live.key"), 0o644)
    assert "reloaded" in reload(n)
    assert "live.key' is world-readable" in n.log()
    os.chmod(pki.path("live.key"), 0o600)
    assert n.stop() == 0


@pytest.mark.parametrize("args,says", [
    (("-tls-cert", "node.pem"), "only the certificate is given"),
    (("-tls-key", "node.key"), "only the key is given"),
    (("-tls-client-ca", "ca.pem"), "no server certificate"),
    (("-tls-cert", "node.pem", "-tls-key", "app.key"), "app.key' does not match the certificate"),
    (("-tls-cert", "absent.pem", "-tls-key", "app.key"), "absent.pem': No such file"),
    (("-auth-token-file", "absent"), "absent': No such file"),
    (("-auth-token-file", "names"), "names' has no valid token in line 1"),
])
def test_start_with_bad_files(new_node, pki, args, says):
    n = new_node(*(a if a.startswith("-") else pki.path(a) for a in args), start=False)
    r = subprocess.run(n.command(), capture_output=True, text=True, timeout=60)
    assert r.returncode == 1 and says in r.stderr


def test_plain_ports_are_said_once(new_node):
    n = new_node()
    assert "no TLS" not in n.log()  # loopback
    assert n.stop() == 0
    n = new_node("-listen-addr", ":0", "-listen-http", ":0", directory=n.directory)
    assert n.log().count("no TLS") == 1
    assert n.stop() == 0


# ---- tokens ----


@pytest.fixture
def tokens(tmp_path):
    path = tmp_path / "tokens"
    path.write_text("# the first\nfirst-token\n\n  second-token  \n")
    path.chmod(0o600)
    return path


GOOD = ["Bearer first-token", "Bearer second-token", "bearer first-token", "BEARER  second-token"]
BAD = [None, "", "Bearer", "Bearer wrong", "Bearer first-toke", "Bearer first-token2",
       "Bearer first-token,second-token", "Basic first-token", "first-token", "Bearerfirst-token",
       "Bearer # the first", "Bearer " + "x" * 5000]


def test_token_matrix(new_node, tokens):
    n = new_node("-auth-token-file", str(tokens))
    s = stubs()
    refusals = 0
    with grpc.insecure_channel(f"localhost:{n.grpc_port}") as ch:
        for value in GOOD:
            put_and_get(ch, metadata=[("authorization", value)])
        stub = s.cache_pb2_grpc.CacheServiceStub(ch)
        for value in BAD:
            md = [("authorization", value)] if value is not None else None
            code, details = error_of(lambda: stub.Delete(s.cache_pb2.DeleteRequest(key="k"), timeout=20,
                                                         metadata=md))
            assert (code, details) == (grpc.StatusCode.UNAUTHENTICATED, "a valid bearer token is needed"), value
            refusals += 1
        # Of two it cannot be said which one counts, even where both are good.
        md = [("authorization", value) for value in (GOOD[0], GOOD[-1])]
        code, details = error_of(lambda: stub.Delete(s.cache_pb2.DeleteRequest(key="k"), timeout=20, metadata=md))
        assert (code, details) == (grpc.StatusCode.UNAUTHENTICATED, "a valid bearer token is needed")
        refusals += 1
        # Nobody learns which methods exist.
        code, _ = error_of(lambda: ch.unary_unary("/no.Such/Method")(b"", timeout=20))
        assert code == grpc.StatusCode.UNAUTHENTICATED
        refusals += 1
        health = s.health_pb2_grpc.HealthStub(ch)
        assert health.Check(s.health_pb2.HealthCheckRequest(), timeout=20).status == 1
    for version in ("--http1.1", "--http2-prior-knowledge"):
        for path in ("/health", "/healthz", "/ready", "/readyz"):
            assert curl(n, path, version, scheme="http")[1] == 200
        for value in BAD:
            header = ("-H", f"Authorization: {value}" if value else "Authorization;") if value is not None else ()
            for path in ("/metrics", "/nowhere", "/metrics?/health", "/health/../metrics"):
                code, status, _, head, body = curl(n, path, "--path-as-is", version, *header, scheme="http")
                assert (code, status, body) == (0, 401, "a valid bearer token is needed"), (value, path)
                assert "www-authenticate: bearer" in head
                refusals += 1
        two = [arg for value in (GOOD[0], GOOD[-1]) for arg in ("-H", f"Authorization: {value}")]
        assert curl(n, "/metrics", version, *two, scheme="http")[1] == 400
        assert curl(n, "/metrics", version, "-d", "x" * 100000, scheme="http")[1] == 401
        refusals += 1
        for value in GOOD:
            code, status, _, _, body = curl(n, "/metrics", version, "-H", f"Authorization: {value}",
                                            scheme="http")
            assert status == 200
            assert curl(n, "/nowhere", version, "-H", f"Authorization: {value}", scheme="http")[1] == 404
    assert metric(body, "ocache_auth_refused_total") == {"ocache_auth_refused_total": refusals}
    c = Cli(f"localhost:{n.grpc_port}")
    assert "Unauthenticated" in c.fails("get", "k")
    assert "Unauthenticated" in c.fails("cluster", "epoch")
    assert c.ok("get", "k", "--token-file", str(tokens)) == b"v" * 100
    long = tokens.with_name("long")  # the end of a long comment is no token
    long.write_text("# " + "word " * 1000 + "\n" + tokens.read_text())
    assert c.ok("get", "k", "--token-file", str(long)) == b"v" * 100
    assert c.ok("get", "k", env={**os.environ, "OCACHECLI_TOKEN_FILE": str(tokens)}) == b"v" * 100
    assert n.stop() == 0


def test_refusals_keep_the_connection(new_node, tokens):
    n = new_node("-auth-token-file", str(tokens))
    url = f"http://localhost:{n.http_port}/metrics"
    r = subprocess.run(["curl", "-sS", "-m", "20", "-w", " %{num_connects}\n", url, url], capture_output=True,
                       text=True, timeout=30)
    assert r.stdout == "a valid bearer token is needed 1\na valid bearer token is needed 0\n"
    assert n.stop() == 0


def test_tokens_are_reloaded(new_node, tokens):
    n = new_node("-auth-token-file", str(tokens))
    s = stubs()

    def code(ch, token):
        stub = s.cache_pb2_grpc.CacheServiceStub(ch)
        try:
            stub.Delete(s.cache_pb2.DeleteRequest(key="k"), timeout=20,
                        metadata=[("authorization", f"Bearer {token}")])
            return grpc.StatusCode.OK
        except grpc.RpcError as e:
            return e.code()

    with grpc.insecure_channel(f"localhost:{n.grpc_port}") as ch:
        assert code(ch, "first-token") == grpc.StatusCode.OK
        tokens.write_text("third-token\n")
        assert code(ch, "third-token") == grpc.StatusCode.UNAUTHENTICATED
        assert "reloaded" in reload(n)
        assert code(ch, "third-token") == grpc.StatusCode.OK
        assert code(ch, "first-token") == grpc.StatusCode.UNAUTHENTICATED
        for text, says in (("", "holds no token"), ("a b\n", "no valid token in line 1"),
                           ("x\n" * 1025, "more than 1024 tokens"), ("x" * 300000, "is larger than")):
            tokens.write_text(text)
            line = reload(n)
            assert "ERROR" in line and says in line
            assert code(ch, "third-token") == grpc.StatusCode.OK
        tokens.write_text("third-token\n")
        tokens.chmod(0o644)
        assert "reloaded" in reload(n) and "token file is world-readable" in n.log()
    assert n.stop() == 0


@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
def test_http_api_needs_a_token(new_node, tokens, version):
    n = new_node("-auth-token-file", str(tokens))
    token = ("-H", "Authorization: Bearer second-token")
    raw = ("-H", "Accept: application/octet-stream")
    put = ("-X", "PUT", "-H", "Content-Type: application/octet-stream", "--data-binary")

    def ask(*args):
        return curl(n, "/v1/cache/k", version, *args, scheme="http")[1::3]

    assert ask(*put, "stolen") == (401, "a valid bearer token is needed")
    assert ask(*token, *raw)[0] == 404  # nothing was stored
    assert ask(*token, *put, "value")[0] == 200
    assert ask(*raw) == (401, "a valid bearer token is needed")
    assert ask("-X", "DELETE")[0] == 401
    assert ask(*token, *raw) == (200, "value")
    assert n.stop() == 0
