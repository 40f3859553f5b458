"""Redis commands in a cluster that loses a node, or is half upgraded."""

import subprocess

import pytest
from cluster import LONGEST_LEASE, all_joined, free_ports
from harness import ROOT, http_get, wait_for
from history import LONG, Replica
from resp import PORT, Conn, Error, encode
from test_resp import on_clients

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    ports, nodes = free_ports(3), []

    def start(*args, programs=(None,) * 3):
        for port, program in zip(ports, programs, strict=True):
            nodes.append(Replica(tmp_path / str(port), f"n{port}", port, ports, *PORT, *args))
            nodes[-1].program = program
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


@pytest.mark.long
@pytest.mark.parametrize("factor", [1, 2, 3])
def test_a_half_upgraded_cluster_loses_no_increment(cluster, factor):
    subprocess.run([f"{ROOT}/tools/build-previous", "released"], check=True, timeout=3000)
    old = f"{ROOT}/.deps/released/build/src/apps/ocache"
    nodes = cluster("-replication-factor", str(factor), *LONGEST_LEASE, programs=(None, None, old))
    keys = [start + b"%d" % i for start in (b"n", b"\xff") for i in range(12)]
    expiry = 4 * 10**9

    def work(conn, i):
        commands = [("INCR", k) for k in keys for _ in range(3)]
        if i == 0:
            commands += [("EXPIREAT", k, expiry) for k in keys]
        assert conn("SELECT", i % 4 // 2) == "OK"
        replies = conn.pipeline(commands * 2)
        assert [r for r in replies if isinstance(r, Error)] == []
        return replies

    on_clients(nodes[:2], 16, work)
    assert nodes[2].keys() > 0
    with Conn(nodes[0].resp_port) as new, Conn(nodes[2].resp_port) as earlier:
        assert earlier("INCR", keys[0]).startswith("ERR unknown command")
        assert earlier("MGET", *keys[:12]) == [b"48"] * 12
        assert new.pipeline([("EXPIRETIME", k) for k in keys]) == [expiry] * len(keys)
        assert new("FLUSHDB") == "OK" and new("EXISTS", *keys) == 0
        assert new("SELECT", 1) == "OK" and new("MGET", *keys) == [b"48"] * len(keys)


@pytest.mark.long
def test_a_flush_reaches_the_replicas_on_an_earlier_node(cluster):
    subprocess.run([f"{ROOT}/tools/build-previous", "released"], check=True, timeout=3000)
    old = f"{ROOT}/.deps/released/build/src/apps/ocache"
    nodes = cluster("-replication-factor", "2", *LONGEST_LEASE, programs=(None, None, old))
    with Conn(nodes[0].resp_port) as c:
        assert c.pipeline([("SET", chr(0x410 + i) * 9, 1) for i in range(40)]) == ["OK"] * 40
        assert nodes[2].keys() > 0 and c("FLUSHDB") == "OK"
    wait_for(lambda: nodes[2].keys() == 0, 30, "the earlier node to be empty")


@pytest.mark.long
def test_a_node_that_missed_a_flush_brings_no_key_back_after_a_rollback(cluster):
    subprocess.run([f"{ROOT}/tools/build-previous", "released"], check=True, timeout=3000)
    nodes = cluster("-replication-factor", "2", *LONGEST_LEASE)
    keys = [f"{i}k" for i in range(90)]
    with Conn(nodes[0].resp_port) as c:
        assert c.pipeline([("SET", k, 1) for k in keys]) == ["OK"] * len(keys)
        assert nodes[2].stop() == 0
        assert c("FLUSHDB") == "OK"
        nodes[2].program = f"{ROOT}/.deps/released/build/src/apps/ocache"
        nodes[2].start()
        all_joined(nodes)
        assert c("EXISTS", *keys) == 0
