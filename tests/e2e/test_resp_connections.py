"""Redis connections: batching, backpressure, limits, deadlines, TLS, tokens, start and stop."""

import contextlib
import signal
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from certs import Certificates
from harness import Node, pattern, run, wait_for
from resp import MARK, PORT, Conn, Error, encode, valkey
from test_loading import HeldNode

MIB = 1 << 20


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    n = Node(tmp_path_factory.mktemp("data"), *PORT, "-workers", "1", "-memory", "0")
    try:
        yield n.start()
        assert n.stop() == 0
    finally:
        n.close()


@pytest.fixture
def c(node):
    with Conn(node.resp_port) as conn:
        yield conn


def closed(node, reason):
    return node.metrics().get(f'ocache_resp_closed_total{{reason="{reason}"}}', 0)


def commands(node, name):
    return node.metrics().get(f'ocache_resp_commands_total{{command="{name}"}}', 0)


# ---- pipelines ----


def test_writes_of_a_pipeline_share_a_commit(new_node):
    n = new_node(*PORT, "-sync", "always")
    with Conn(n.resp_port) as c:
        before = n.metrics()["ocache_log_syncs_total"]
        assert c.pipeline([("SET", i, i) for i in range(200)]) == ["OK"] * 200
        assert n.metrics()["ocache_log_syncs_total"] - before < 20
        assert c.pipeline([("SET", 0, i) for i in range(190, 200)]) == ["OK"] * 10
        n.kill()
    with Conn(n.start().resp_port) as c:
        assert c("MGET", 0, 1) == [b"199", b"1"]


def test_a_client_may_send_a_long_pipeline_before_it_reads(c, key):
    """Neither the requests nor the replies fit into the sockets."""
    key, value = key.ljust(4000, "k"), pattern(4000)
    assert c("SET", key, value) == "OK"
    assert c.pipeline([("GET", key)] * 8000) == [value] * 8000


def test_readers_that_wait_keep_few_buffers(node, c, key):
    value = pattern(48 * MIB)
    assert c("SET", key, value) == "OK"
    started = commands(node, "get")
    c.send(encode("GET", key) * 40)
    wait_for(lambda: commands(node, "get") > started)
    with Conn(node.resp_port) as other:
        assert other("GETRANGE", key, -4, -1) == value[-4:]
    for _ in range(2):
        held = sum(
            v for name, v in node.metrics().items() if name.startswith("ocache_buffer_used_bytes")
        )
        assert held < 32 * MIB  # of 1.9 GiB that were asked for
        assert c.read() == value


def test_many_pipelines_share_few_buffers(new_node):
    n = new_node(*PORT, "-memory", "0", "-buffer-memory", "8MiB")
    values = [pattern(size, size) for size in (100, 5000, 30_000, 100_000, 700_000)] * 3

    def work(name):
        keys = [f"{name}/{i}" for i in range(len(values))]
        sets = [("SET", k, v) for k, v in zip(keys, values, strict=True)]
        try:
            with Conn(n.resp_port) as c:
                replies = [*c.pipeline(sets), *c("MGET", *keys)]
        except (ConnectionError, AssertionError):
            if closed(n, "stalled") or closed(n, "read_failed"):  # during a long pause
                return False
            raise
        # After a long pause of the machine, a wait for a buffer may end in this error.
        if not any("no buffer is free" in r for r in replies if isinstance(r, Error)):
            assert replies == ["OK"] * len(values) + values
            return True
        return False

    with ThreadPoolExecutor(16) as pool:
        assert any(list(pool.map(work, range(32))))
    assert n.stop() == 0


def test_a_value_is_stored_while_it_arrives_and_only_if_it_is_complete(new_node, key):
    n = new_node(*PORT)
    with Conn(n.resp_port) as c:
        c.send(encode("SET", key, bytes(8 * MIB))[:-MIB])
        wait_for(lambda: n.disk_files()[1], what="the value's file")
    wait_for(
        lambda: not n.metrics().get("ocache_resp_connections") and not n.disk_files()[1],
        what="its removal",
    )
    with Conn(n.resp_port) as c:
        assert c("EXISTS", key) == 0


def test_a_client_that_has_closed_its_side_gets_its_replies(c, key):
    c.send(encode("SET", key, 1) + encode("GET", key) + encode("SET", key, 2)[:-1])
    c.socket.shutdown(1)
    assert c.rest() == b"+OK\r\n$1\r\n1\r\n"


# ---- bad input ----


@pytest.mark.parametrize(
    "start",
    [b"POST / HTTP/1.1\r\nHost: a", b"SET a HTTP/1.1", b"GET /" + b"a" * 70000 + b" HTTP/1.1"],
    ids=len,
)
def test_an_http_request_runs_no_command(node, c, key, start):
    c.send(start + b"\r\n\r\n" + encode("SET", key, 1) + f"SET {key} 1\r\n".encode())
    assert c.read().startswith("ERR Protocol error: ")
    assert c.rest() == b""
    with Conn(node.resp_port) as other:
        assert other("EXISTS", key, "a") == 0


@pytest.mark.parametrize(
    ("bad", "error"),
    [
        (b"*1\r\n+PING\r\n", "expected '$'"),
        (
            b"*2\r\n$4\r\nECHO\r\n$67108864\r\n",
            "a command is longer than 64 MiB, which only SET may be",
        ),
        (
            b"*3\r\n$3\r\nSET\r\n$3\r\nbad\r\n$400000\r\n" + bytes(400002),
            "expected CRLF after a bulk string",
        ),
    ],
    ids=["type", "length", "value"],
)
def test_a_protocol_error_follows_the_earlier_replies(node, c, key, bad, error):
    before = closed(node, "protocol")
    c.send(encode("SET", key, 1) + bad)
    assert c.rest() == f"+OK\r\n-ERR Protocol error: {error}\r\n".encode()
    assert closed(node, "protocol") == before + 1
    with Conn(node.resp_port) as other:
        assert other("EXISTS", "bad") == 0


def test_a_damaged_value_is_never_completed(new_node):
    n = new_node(*PORT, "-memory", "0")
    with Conn(n.resp_port) as c:
        assert c("SET", "k", pattern(2 * MIB)) == "OK"
        with open(f"{n.directory}/{n.disk_files()[1][0]}", "r+b") as f:
            f.seek(MIB + MIB // 2 + 5000)
            f.write(b"damage")
        c.send(encode("GET", "k") + encode("PING"))
        assert len(c.rest()) < 2 * MIB
    assert closed(n, "read_failed") == 1


# ---- limits and deadlines ----


def test_limits_of_values_memory_and_connections(new_node):
    limits = ("-max-value-size", "1KiB", "-receive-memory", "1MiB", "-max-connections", "8")
    n = new_node(*PORT, *limits, "-workers", "1")  # it frees the memory before it serves metrics
    with contextlib.ExitStack() as stack:
        c, *others = (stack.enter_context(Conn(n.resp_port)) for _ in range(8))
        assert [o("PING") for o in others] == ["PONG"] * 7
        assert stack.enter_context(Conn(n.resp_port)).rest() == b""
        for size in (1025, MIB):
            assert "larger than -max-value-size" in c("SET", "k", bytes(size))
        assert isinstance(c("MSET", "a", 1, "k", bytes(1025)), Error)
        assert c("EXISTS", "k") == 0
        assert c.pipeline([("SET", "k", 1), ("SET", "k", bytes(1025)), ("GET", "k")])[::2] == [
            "OK",
            b"1",
        ]
        with contextlib.suppress(ConnectionError):
            c.send(encode("ECHO", bytes(2 * MIB)))
        wait_for(lambda: closed(n, "memory") == 1)
        assert others[0]("ECHO", bytes(MIB // 4)) == bytes(MIB // 4)


def test_limits_of_a_transaction(new_node):
    for options, size, error in (
        ((), 25 * MIB, "at most 64 MiB"),
        (("-receive-memory", "4MiB"), MIB // 8, "-receive-memory is used up"),
    ):
        n = new_node(*PORT, *options)
        with Conn(n.resp_port) as c:
            assert c("MULTI") == "OK"
            replies = (c("SET", "k", bytes(size)) for _ in range(64))
            assert error in next(r for r in replies if r != "QUEUED")
            if not options:  # without memory for its input, a connection is closed
                assert c("EXEC").startswith("EXECABORT")
        with Conn(n.resp_port) as c:
            assert c("EXISTS", "k") == 0
        assert n.stop() == 0


def test_a_transaction_reads_a_value_that_is_too_long_to_hold(c, key):
    commands = [("MULTI",), ("GETRANGE", key, 0, 1), ("DEL", key), ("EXEC",)]
    assert c("SET", key, bytes(65 * MIB)) == "OK"
    assert c.pipeline([("WATCH", key), *commands])[-1].startswith("ERR RESOURCE_EXHAUSTED: ")
    assert all(r.startswith("ERR RESOURCE_EXHAUSTED: ") for r in c.pipeline(commands)[-1])
    assert c.pipeline([*commands[:2], ("EXEC",)])[-1] == [bytes(2)]
    assert c("DEL", key) == 1


def test_a_command_past_a_limit_fails_its_transaction(new_node):
    n, large = new_node(*PORT, "-max-value-size", "1KiB"), bytes(1025)
    with Conn(n.resp_port) as c:
        for command in (
            *((name, "k", large) for name in ("SET", "SETNX", "GETSET", "MSET")),
            ("SETEX", "k", 1, large),
            ("GET", "k" * 65535),  # too long only in database 1
            ("KEYS", "?" * 300),
            ("SCAN", 0, "MATCH", "?" * 300),
            ("CONFIG", "GET", "?" * 300),
            ("CONFIG", "GET"),
            ("CLIENT", "SETNAME", "n" * 300),
            ("CLIENT", "ID", 1),
            ("COMMAND", "COUNT", 1),
        ):
            replies = c.pipeline([("MULTI",), ("SET", "k", 1), ("SELECT", 1), command, ("EXEC",)])
            assert [r.split()[0] for r in replies[3:]] == ["ERR", "EXECABORT"], command[0]
        assert c("EXISTS", "k") == 0


@pytest.mark.parametrize("limit", ["-max-value-size", "-max-disk-usage"])
def test_a_value_that_cannot_fit_is_refused_before_it_arrives(new_node, limit):
    with Conn(new_node(*PORT, limit, "1GiB").resp_port) as c:
        c.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2000000000\r\n")
        assert c.read().startswith("ERR RESOURCE_EXHAUSTED: ")


def test_updates_of_a_busy_key_share_their_writes(new_node):
    n = new_node(*PORT, "-sync", "always", "-workers", "1")
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Conn(n.resp_port)) for _ in range(32)]
        before = n.metrics()["ocache_log_syncs_total"]
        n.signal(signal.SIGSTOP)  # so that all clients start together
        for c in clients:
            c.send(encode("INCR", "k") * 10)
        n.signal(signal.SIGCONT)
        assert sorted(c.read() for c in clients for _ in range(10)) == [*range(1, 321)]
    assert n.metrics()["ocache_log_syncs_total"] - before < 320 / 4


def leave_unread_input(gone, watcher, key):
    """The node is busy with the first increments, and has stopped reading, when the reset comes."""
    with gone:
        gone.send_and_wait(encode("INCR", key) * 20_000)
    wait_for(lambda: watcher("GET", key) == b"20000", 120, "all increments")


def test_commands_in_the_kernels_buffer_run_after_a_reset(node, c):
    leave_unread_input(Conn(node.resp_port), c, "unread")


def test_a_client_that_leaves_gives_up_its_turn_on_a_key(node, c, key):
    for _ in range(20):
        with Conn(node.resp_port) as other:
            other.send(encode("INCR", key) * 200)
            assert isinstance(other.read(), int)
    assert c("INCR", key) > 20


def test_stalled_clients_are_closed(new_node):
    n = new_node(*PORT)
    with Conn(n.resp_port) as c:
        assert c("SET", "k", bytes(MIB)) == "OK"
    assert n.stop() == 0
    n.args += ["-stall-timeout", "200ms"]
    n.start(wait_ready=False)
    with Conn(n.resp_port) as idle, Conn(n.resp_port) as sender, Conn(n.resp_port) as reader:
        wait_for(lambda: idle("PING") == sender("PING") == reader("PING") == "PONG")
        sender.send(b"*2\r\n$3\r\nGET\r\n")
        reader.send(encode("GET", "k") * 100)
        assert sender.rest() == b""
        wait_for(lambda: b"connected_clients:1\r" in idle("INFO"))


def test_idle_and_anonymous_clients_are_closed(new_node, tmp_path):
    (tmp_path / "tokens").write_text("secret\n")
    for args in (
        ("-idle-timeout", "100ms"),
        ("-handshake-timeout", "100ms", "-auth-token-file", tmp_path / "tokens"),
    ):
        n = new_node(*PORT, *map(str, args), wait_ready=False)
        with Conn(n.resp_port) as c:
            assert c.rest() == b""
        assert n.stop() == 0


# ---- tokens and TLS ----


def test_tokens(new_node, tmp_path):
    tokens = tmp_path / "tokens"
    tokens.write_text("full\nreader read\nteam write prefix=a/\n")
    n = new_node(*PORT, "-auth-token-file", str(tokens), "-handshake-timeout", "10m")

    script = "EVALSHA c3f8721cbb97f72bc19e972846bd7aaf91901658 1"  # releases a lock

    def codes(c, *lines):
        return " ".join(
            r.split()[0] if isinstance(r, Error) else "ok"
            for r in c.pipeline([x.split() for x in lines])
        )

    with (
        Conn(n.resp_port) as full,
        Conn(n.resp_port) as reader,
        Conn(n.resp_port) as team,
        Conn(n.resp_port) as nobody,
    ):
        assert (
            codes(full, "GET b", "PING", "INFO", "HELLO 3", "AUTH x", "GET b")
            == "NOAUTH " * 4 + "WRONGPASS NOAUTH"
        )
        assert codes(full, "AUTH full", "SET b 1", "AUTH x", "GET b") == "ok ok WRONGPASS ok"
        assert (
            codes(reader, "HELLO 3 AUTH u x", "HELLO 3 AUTH u reader", "GET b", "DBSIZE")
            == "WRONGPASS ok ok ok"
        )
        writes = ("SET b 2", "MSET b 2", "DEL b", "EXPIRE b 1", "EXPIRE b 0", "PERSIST b")
        writes += ("INCR b", "GETDEL x", "GETEX b", "GETSET b 2", "FLUSHDB", "FLUSHALL")
        assert codes(reader, *writes).split() == ["NOPERM"] * len(writes)
        assert reader("SET", "b", bytes(MIB)).startswith("NOPERM")
        assert b"keys=" not in reader("INFO") and b"keys=1" in full("INFO")
        assert codes(team, "AUTH user team", "SET a/1 1", "SCAN 0 MATCH a/*") == "ok ok ok"
        outside = (
            "GET b",
            "MGET a/1 b",
            "MSET a/1 2 b 2",
            "DEL a/1 b",
            "TTL b",
            "SCAN 0",
            "SCAN 0 MATCH a*",
            "DBSIZE",
            "KEYS *",
            "TOUCH a/1 b",
            "INCR b",
            "DELIFEQ b 1",
            f"{script} b 1",
            "SET b 2 KEEPTTL",
            "FLUSHDB",
            "FLUSHALL",
        )
        for db in (1, 0):
            assert codes(team, f"SELECT {db}", "SET a/1 1", "KEYS a/*") == "ok ok ok"
            assert codes(team, *outside).split() == ["NOPERM"] * len(outside)
            assert team("INCR", b"a/\xff") == 1
            for key in (b"", b"\xff", MARK + b"#01a/1"):
                assert team("GET", key).startswith("NOPERM")
                assert team("SET", key, bytes(MIB)).startswith("NOPERM")
        for refused in (
            "DEL a/1 b",
            "GETEX b",
            "FLUSHDB",
            "KEYS *",
            "SCAN 0",
            "DBSIZE",
            f"{script} b 1",
        ):
            assert codes(team, "MULTI", "SET a/1 2", refused, "EXEC") == "ok ok NOPERM EXECABORT"
        assert full("MGET", "a/1", "b") == [b"1", b"1"]
        nobody.send(b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$20000\r\n")
        assert nobody.rest() == b"-ERR Protocol error: unauthenticated bulk length\r\n"

        with Conn(n.resp_port) as late:  # the limit also holds after a value that is discarded
            late.send(b"*4\r\n$3\r\nSET\r\n$1\r\nb\r\n$9000\r\n")
            assert late.read().startswith("NOAUTH")
            late.send(bytes(9000) + b"\r\n$20000\r\n")
            assert late.read() == "ERR Protocol error: unauthenticated bulk length"

        assert codes(team, "WATCH b", "MULTI", "EXEC") == "NOPERM ok EXECABORT"
        assert codes(team, "MULTI", "SET a/1 3") == codes(full, "MULTI", "SET c 3") == "ok ok"
        tokens.write_text("full\nteam read\n")
        n.signal(signal.SIGHUP)
        wait_for(lambda: codes(reader, "GET b") == "NOAUTH", what="the reload")
        assert (codes(team, "EXEC"), codes(full, "EXEC")) == ("EXECABORT", "ok")
        assert codes(team, "GET b", "SET a/1 3") == "ok NOPERM"
        assert codes(full, "SET b 3") == "ok"
    assert n.stop() == 0


def test_tls(new_node, tmp_path):
    pki = Certificates(tmp_path).issue("node").issue("app")
    ca, cert, key = (pki.path(name) for name in ("ca.pem", "app.pem", "app.key"))
    args = (
        "-tls-cert",
        pki.path("node.pem"),
        "-tls-key",
        pki.path("node.key"),
        "-tls-client-ca",
        ca,
    )
    n = new_node(*PORT, *args, "-handshake-timeout", "10m", wait_ready=False)
    context = ssl.create_default_context(cafile=ca)

    def connect():
        return Conn(n.resp_port, lambda s: context.wrap_socket(s, server_hostname="localhost"))

    with pytest.raises((OSError, AssertionError)), connect() as without_certificate:
        without_certificate("SET", "plain", 1)
    with Conn(n.resp_port) as plain:
        plain.send(encode("SET", "plain", 1))
        assert b"+OK" not in plain.rest()
    context.load_cert_chain(cert, key)
    with connect() as c:
        wait_for(lambda: c("PING") == "PONG")
        value = pattern(6 * MIB)
        assert c.pipeline([("SET", "k", value), ("GET", "k"), ("GET", "k"), ("GET", "plain")]) == [
            "OK",
            value,
            value,
            None,
        ]
        commands = [("MULTI",), ("SELECT", 1), ("SET", "k", value), ("GETDEL", "k"), ("EXEC",)]
        assert c.pipeline(commands)[-1] == ["OK", "OK", value]
        assert c("SELECT", 0) == "OK"
        leave_unread_input(connect(), c, "unread")
    command = [
        valkey("cli"),
        "--tls",
        "--cacert",
        ca,
        "--cert",
        cert,
        "--key",
        key,
        "-h",
        "127.0.0.1",
        "-p",
        str(n.resp_port),
    ]
    assert subprocess.check_output([*command, "STRLEN", "k"], timeout=120) == b"%d\n" % len(value)
    assert n.stop() == 0


# ---- start and stop ----


def test_the_port_is_off_by_default_and_can_be_set_in_the_file(new_node, tmp_path):
    n = new_node()
    assert n.resp_port is None and n.stop() == 0
    (tmp_path / "config").write_text("listen-resp: 127.0.0.1:0\nrequest-logging: true\n")
    n = new_node("-config", str(tmp_path / "config"))
    with Conn(n.resp_port) as c:
        assert c("GET", "k") is None
    wait_for(lambda: "method=GET" in n.log())
    local = (
        "-disk",
        str(tmp_path / "other"),
        "-listen-addr",
        "127.0.0.1:0",
        "-listen-http",
        "127.0.0.1:0",
    )
    for address in ("6379", f"127.0.0.1:{n.resp_port}"):
        code, _, message = run(*local, "-listen-resp", address)
        assert code != 0 and "-listen-resp" in message


def test_while_loading(tmp_path):
    n = HeldNode(tmp_path, *PORT)
    try:
        with Conn(n.loading().resp_port) as c:
            for command in (("PING",), ("GET", "k"), ("SET", "k", bytes(MIB)), ("DBSIZE",)):
                assert c(*command).startswith("LOADING ")
            assert b"loading:1" in c("INFO")
            n.release()
            assert c("GET", "k") is None and b"loading:0" in c("INFO")
    finally:
        n.close()


def test_a_stop_completes_what_has_begun(new_node):
    n = new_node(*PORT, "-drain-timeout", "5m", "-workers", "1")
    value = pattern(16 * MIB)
    upload = encode("SET", "late", value)
    with Conn(n.resp_port) as idle, Conn(n.resp_port) as writer, Conn(n.resp_port) as reader:
        assert idle("SET", "k", value) == "OK"
        writer.send(upload[:MIB])
        reader.send(encode("GET", "k"))
        wait_for(lambda: commands(n, "set") == 2 and commands(n, "get") == 1)
        n.signal()
        assert idle.rest() == b""
        writer.send(upload[MIB:] + encode("DEL", "k"))
        assert writer.rest() == b"+OK\r\n"
        assert reader.read() == value and reader.rest() == b""
    assert n.wait() == 0
    with Conn(n.start().resp_port) as c:
        assert c("MGET", "k", "late") == [value, value]


def test_a_stop_completes_a_transaction_that_runs(new_node):
    """It cannot go on before the client has read the large reply."""
    n = new_node(*PORT, "-drain-timeout", "5m", "-workers", "1")
    value = pattern(32 * MIB)
    with Conn(n.resp_port) as idle, Conn(n.resp_port) as c:
        assert idle("SET", "k", value) == "OK"
        c.pipeline([("MULTI",), ("GET", "k"), ("INCR", "n")])
        c.send(encode("EXEC"))
        assert c.file.readline() == b"*2\r\n"
        n.signal()
        assert idle.rest() == b""
        assert [c.read(), c.read()] == [value, 1]
    assert n.wait() == 0


def test_a_flag_does_not_overtake_a_value_that_is_too_long_to_hold(c, key):
    flag = key + "flag"
    assert c("SET", key, bytes(65 * MIB)) == "OK"
    commands = [("MULTI",), ("DEL", flag), ("GET", key), ("SET", flag, 1), ("EXEC",)]
    deleted, value, stored = c.pipeline(commands)[-1]
    assert isinstance(deleted, Error) and deleted == stored
    assert (len(value), c("EXISTS", flag)) == (65 * MIB, 0)


def test_a_key_around_replies_that_exceed_the_memory_fails_and_stays(new_node):
    n = new_node(*PORT, "-receive-memory", str(32 * MIB))
    keys, value = range(48), pattern(MIB)
    counters = [("INCRBYFLOAT", f"n{i}", 1) for i in range(8000)]
    with Conn(n.resp_port) as c:
        assert all(c("SET", k, value) == "OK" for k in (*keys, "token"))
        for part, replies in ([("MGET", *keys)], [[value] * 48]), (counters, [b"1"] * 8000):
            commands = [("MULTI",), ("GET", "token"), *part, ("DEL", "token"), ("EXEC",)]
            got, *rest, deleted = c.pipeline(commands)[-1]
            assert got[:24] == deleted[:24] == "ERR RESOURCE_EXHAUSTED: "
            assert (rest == replies, c("EXISTS", "token")) == (True, 1)


def puts(node):
    series = 'ocache_storage_operations_total{operation="put"'
    return sum(count for name, count in node.metrics().items() if name.startswith(series))


@pytest.mark.parametrize("readers", [["GET", "DEL"], ["GETDEL"]], ids="-".join)
def test_a_large_earlier_reply_does_not_split_the_write_of_a_key(new_node, readers):
    n = new_node(*PORT, "-receive-memory", str(32 * MIB))
    counting = [("INCR", "count"), ("SET", "other", 1), ("INCR", "count")]
    with Conn(n.resp_port) as c:
        assert c("SET", "large", bytes(10 * MIB)) == "OK"
        before = puts(n)
        got = c.pipeline([("MULTI",), *((r, "large") for r in readers), *counting, ("EXEC",)])
        assert got[-1][-3:] == [1, "OK", 2]
    assert puts(n) - before == 2


def test_a_stop_completes_a_long_transaction_whose_client_has_gone(new_node):
    """The large reply holds it up until the node is stopping."""
    n = new_node(*PORT, "-drain-timeout", "5m", "-workers", "1")
    keys = range(1000)
    part = [x for k in keys for x in (("INCR", k), ("SET", f"once{k}", 1), ("INCR", k))]
    with Conn(n.resp_port) as idle, Conn(n.resp_port) as c:
        assert idle("SET", "k", bytes(32 * MIB)) == "OK"
        c.pipeline([("MULTI",), ("GET", "k"), *part, ("FLUSHALL",), *part])
        c.send(encode("EXEC"))
        assert c.file.readline().startswith(b"*")
        n.signal()
        assert idle.rest() == b""
    assert n.wait() == 0
    with Conn(n.start().resp_port) as c:
        assert c("MGET", *keys) == [b"2"] * len(keys) and c("DBSIZE") == 2 * len(keys)


def test_a_stop_does_not_wait_for_a_stalled_client(new_node):
    n = new_node(*PORT, "-drain-timeout", "2s", "-stall-timeout", "1h")
    with Conn(n.resp_port) as c:
        c.send(encode("SET", "k", bytes(MIB))[:100])
        wait_for(lambda: commands(n, "set") == 1)
        assert n.stop() == 0
