"""Redis commands in a cluster that loses a node."""

import random
import socket

import pytest
from cluster import LONGEST_LEASE, all_joined, free_ports
from harness import http_get, wait_for
from history import LONG, Replica
from resp import PORT, Conn, Error, encode
from test_resp import on_clients

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    nodes = []

    def start(*args, size=3):
        ports = free_ports(size)
        for port in ports:
            nodes.append(Replica(tmp_path / str(port), f"n{port}", port, ports, *PORT, *args))
            nodes[-1].start(wait_ready=False)
        for n in nodes:
            wait_for(n.ready, 90, "readiness")
        all_joined(nodes)
        return nodes

    yield start
    for n in nodes:
        n.close()


@pytest.mark.parametrize("factor", [1, 2] if LONG else [1])
def test_a_node_that_missed_a_flush_brings_no_key_back(cluster, factor):
    nodes = cluster("-replication-factor", str(factor), "-lease-duration", "4s", "-workers", "1")
    starts = (b"a", b"\0", b"\xff", b"a\xff")
    keys = [chr(0x410 + i).encode() for i in range(30)]
    keys += [start + b"%d" % i for start in starts for i in range(10)]
    fill = ("MSET", *(x for k in keys for x in (k, 1)))

    def answered(c, *command):
        return wait_for(lambda: [r for r in [c(*command)] if not isinstance(r, Error)], 90)[0]

    with Conn(nodes[0].resp_port) as c:
        for db in (0, 1, 2):
            assert c("SELECT", db) == answered(c, *fill) == "OK"
        nodes[2].kill()
        for db in (0, 1):
            assert c("SELECT", db) == answered(c, "FLUSHDB") == "OK"
    nodes[2].start()
    all_joined(nodes)
    with Conn(nodes[2].resp_port) as c:
        for db, count in enumerate((0, 0, len(keys))):
            assert c("SELECT", db) == "OK"
            assert answered(c, "EXISTS", *keys) == answered(c, "DBSIZE") == count


@pytest.mark.long
def test_an_abandoned_flush_spares_overwrites_while_replication_is_off(cluster):
    node = cluster("-replication-factor", "1", "-rejoin", "keep", size=1)[0]
    keys = [f"k{i:06}" for i in range(200_000)]
    later = random.Random(0).sample(keys, 60_000)

    def fill(c, names):
        for i in range(0, len(names), 500):
            assert c("MSET", *(x for k in names[i : i + 500] for x in (k, 1))) == "OK"

    with Conn(node.resp_port) as c:
        fill(c, keys)
        with socket.create_connection((node.host, node.http_port), timeout=60) as s:
            s.sendall(b"DELETE /v1/objects?all=true HTTP/1.0\r\nGrpc-Timeout: 20m\r\n\r\n")
            assert s.recv(4096).startswith(b"HTTP/1.1 504 ")
        fill(c, later)
        wait_for(lambda: c("DBSIZE") <= len(later), 60, "the end of the flush")
        assert c("EXISTS", *later) == len(later)


@pytest.mark.long
def test_ping_and_watch_fail_on_a_node_without_a_majority(cluster):
    first, *others = cluster("-replication-factor", "3")
    with Conn(first.resp_port) as c:
        assert c("PING") == "PONG"
        for n in others:
            n.kill()
        wait_for(lambda: http_get(first.url("/ready/traffic"))[0] == 503, 90, "the probe to fail")
        replies = c.pipeline([("PING",), ("PING", "x"), ("WATCH", "k"), ("MULTI",), ("EXEC",)])
        assert [r.split()[0] for r in replies] == [
            "LOADING",
            "LOADING",
            "NOWATCH",
            "OK",
            "EXECABORT",
        ]


def test_a_stopping_node_still_reaches_the_others_for_a_transaction(cluster):
    """The large reply holds it up until the node is stopping."""
    first, second, _ = cluster("-replication-factor", "2", "-drain-timeout", "5m", *LONGEST_LEASE)
    keys = range(300)
    with Conn(first.resp_port) as idle, Conn(first.resp_port) as c:
        c.pipeline([("MULTI",), ("ECHO", bytes(32 << 20)), *[("INCR", k) for k in keys] * 2])
        c.send(encode("EXEC"))
        assert c.file.readline() == b"*601\r\n"
        first.signal()
        assert idle.rest() == b""
        assert [c.read() for _ in range(601)][1:] == [1] * 300 + [2] * 300
    assert first.wait() == 0
    with Conn(second.resp_port) as c:
        assert c("MGET", *keys) == [b"2"] * 300


def test_large_values_with_options_need_no_room_in_memory(cluster):
    nodes, size = cluster("-receive-memory", "16MiB", *LONGEST_LEASE), 20 << 20

    def work(conn, i):
        assert conn("SET", i, bytes(size), "EX", 100) == "OK"
        assert conn("STRLEN", i) == size and conn("TTL", i) > 0
        return []

    on_clients(nodes[:1], 3, work)
