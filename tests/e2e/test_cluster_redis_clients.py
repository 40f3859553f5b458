"""Redis clients whose connections reach different nodes: clears, scans and locks."""

import contextlib
import itertools
import random
import time

import django_redis.cache
import grpc
import pytest
import redis
from cluster import LONG_LEASE, LONGEST_LEASE, all_see, free_ports, start_together
from django.conf import settings
from harness import error_of, stubs, wait_for
from history import replicas, wait_for_verdicts
from launch import ROOT, Process
from resp import PORT, Conn, encode
from writes import is_steady

KEYS = sorted(b"page/%d" % i for i in range(100))


@pytest.fixture
def stack():
    with contextlib.ExitStack() as made:
        yield made


def settle(nodes):
    wait_for(lambda: all(is_steady(n, len(nodes)) for n in nodes), 90, "all nodes to be ready")


@pytest.fixture
def cluster(tmp_path, stack):
    def start(*args):
        nodes = replicas(tmp_path, 3, *PORT, *LONGEST_LEASE, "-workers", "1", *args)
        for node in nodes:
            stack.callback(node.close)
        start_together(nodes)
        return nodes

    return start


def connect(stack, nodes):
    return [stack.enter_context(Conn(node.resp_port)) for node in nodes]


def balance(stack, tmp_path, nodes):
    """The port of an HAProxy that gives each connection to the next node."""
    (port,), config = free_ports(1), tmp_path / "haproxy.cfg"
    lines = ["global", "maxconn 100", "listen cache", f"bind 127.0.0.1:{port}"]
    lines += ["mode tcp", "balance roundrobin"]
    lines += [f"timeout {what} 120s" for what in ("connect", "client", "server")]
    lines += [f"server {n.node_id} 127.0.0.1:{n.resp_port}" for n in nodes]
    config.write_text("\n".join(lines) + "\n")
    proxy = Process(tmp_path / "haproxy.log", [ROOT / ".deps/bin/haproxy", "-db", "-f", config])
    stack.callback(proxy.kill)
    proxy.spawn()
    stack.enter_context(proxy.wait_until(lambda: Conn(port), "HAProxy"))
    return port


class BusyPool(redis.ConnectionPool):
    """As in an application with many threads, each command gets another connection."""

    def release(self, connection):
        connection.disconnect()
        super().release(connection)


def scan_in_turn(conns, *options):
    cursor, keys = b"0", []
    for conn in itertools.cycle(conns):
        reply = conn("SCAN", cursor, "COUNT", 7, *options)
        assert isinstance(reply, list), reply
        cursor, keys = reply[0], keys + reply[1]
        assert int(cursor) < 2**53
        if cursor == b"0":
            break
    return keys


def overfill(conn, keys):
    """Reads skewed keys and fills the misses, so that each node evicts other values."""
    trace = random.Random(1).choices(keys, [(i + 1) ** -0.7 for i in range(len(keys))], k=12000)
    for at in range(0, len(trace), 50):
        part = trace[at : at + 50]
        missed = {key for key, value in zip(part, conn("MGET", *part), strict=True) if not value}
        assert set(conn.pipeline([("SET", key, bytes(8000)) for key in missed])) <= {"OK"}


def stored_on(node, prefix):
    with node.client() as client:
        page = client.stub.ListLocal(stubs().cache_pb2.ListRequest(prefix=prefix), timeout=60)
    assert not page.has_more
    return set(page.keys)


@pytest.mark.long
@pytest.mark.parametrize("factor", [2, pytest.param(3, marks=pytest.mark.long)])
def test_django_redis_clears_full_nodes_behind_haproxy(cluster, stack, tmp_path, factor):
    nodes = cluster("-replication-factor", factor, "-max-disk-usage", "16MiB")
    settle(nodes)
    keys = [f":1:{'prices' if i % 4 == 0 else 'pages'}/{i}" for i in range(9000)]
    conn = connect(stack, nodes)[0]
    overfill(conn, keys)
    with nodes[0].client() as client:
        listed = client.list_all(":1:prices/", limit=100)
    copies = [stored_on(node, ":1:prices/") for node in nodes]
    assert sum(map(len, copies)) < factor * len(set().union(*copies)), "some keys lack a copy"
    assert listed == sorted(set(listed)) and set(listed) >= set().union(*copies)

    if not settings.configured:
        settings.configure()
    url = f"redis://127.0.0.1:{balance(stack, tmp_path, nodes)}"
    options = {"CONNECTION_POOL_CLASS": f"{__name__}.BusyPool", "SOCKET_TIMEOUT": 120}
    assert django_redis.cache.RedisCache(url, {"OPTIONS": options}).delete_pattern("prices/*") > 0
    assert conn("KEYS", ":1:prices/*") == []
    assert not any(conn.pipeline([("GET", key) for key in keys[::4]]))
    assert conn("KEYS", ":1:pages/*")


def test_a_list_has_no_key_that_was_deleted_before_it(cluster, stack):
    nodes = cluster("-replication-factor", 3)
    settle(nodes)
    conns = connect(stack, nodes)
    conns[0].pipeline([("SET", key, 1) for key in KEYS])
    for i, key in enumerate(KEYS):
        assert conns[i % 3].pipeline([("DEL", key), ("KEYS", "*")]) == [1, KEYS[i + 1 :]]


def test_a_replica_lists_no_key_whose_delete_it_missed(cluster, stack):
    nodes = cluster("-replication-factor", 3, *LONG_LEASE)
    settle(nodes)
    a, _, late = connect(stack, nodes)
    a.pipeline([("SET", key, 1) for key in KEYS])
    nodes[2].pause()
    wait_for_verdicts(nodes[:2], nodes[2:])
    assert a("DEL", *KEYS[50:]) == 50
    late.send(encode("KEYS", "*"))
    nodes[2].resume()
    replies = [late.read()]

    def list_until_steady():
        steady = all(is_steady(n, 3) for n in nodes)
        replies.extend(conn("KEYS", "*") for conn in (a, late))
        return steady

    wait_for(list_until_steady, 90, "the replica to catch up")
    assert replies[-1] == KEYS[:50]
    assert {key for reply in replies if isinstance(reply, list) for key in reply} == set(KEYS[:50])


@pytest.mark.parametrize("rejoin", ["sync", "keep"])
def test_a_scan_continues_on_any_node(cluster, stack, rejoin):
    nodes = cluster("-rejoin", rejoin)
    all_see(nodes, active=3)
    a, b, c = conns = connect(stack, nodes)
    a.pipeline([("SET", key, 1) for key in KEYS])
    assert scan_in_turn(conns) == KEYS
    cursor = a("SCAN", 0, "COUNT", 10)[0]
    for conn in b, c, a:  # A retry may reach yet another node.
        assert conn("SCAN", cursor, "COUNT", 10)[1] == KEYS[10:20]
    assert b("SCAN", int(cursor) + 2**14).startswith("ERR invalid cursor")


def test_a_cursor_shows_no_key_of_another_token(cluster, stack, tmp_path):
    (tmp_path / "tokens").write_text("admin-secret\nfirst write prefix=a/\nsecond write prefix=b/")
    nodes = cluster("-auth-token-file", tmp_path / "tokens")
    a, b, _ = connect(stack, nodes)
    assert a("AUTH", "first") == b("AUTH", "second") == "OK"
    assert a("MSET", "a/1", 1, "a/2", 1) == b("SET", "b/1", 1) == "OK"
    cursor = a("SCAN", 0, "MATCH", "a/*", "COUNT", 1)[0]
    assert b("SCAN", cursor, "MATCH", "b/*") == [b"0", [b"b/1"]]
    assert b("SCAN", cursor, "MATCH", "a/*").startswith("NOPERM")
    with grpc.insecure_channel(f"127.0.0.1:{nodes[0].grpc_port}") as channel:
        find = channel.unary_unary("/ocache.v1.Scans/FindCursor")
        refusal = error_of(lambda: find(b"", metadata=[("authorization", "Bearer second")]))
    assert refusal[0] == grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.long
def test_redis_py_holds_a_lock_for_three_times_its_ttl(cluster, stack, tmp_path):
    nodes, ttl_s = cluster("-replication-factor", 2), 15
    settle(nodes)
    pool = BusyPool(host="127.0.0.1", port=balance(stack, tmp_path, nodes), socket_timeout=120)
    client = redis.Redis(connection_pool=pool)
    lock, rival = client.lock("job", timeout=ttl_s), client.lock("job", timeout=1000)
    renewals = itertools.cycle(
        [lock.reacquire, lambda: lock.extend(1), lambda: lock.extend(ttl_s, replace_ttl=True)]
    )
    assert lock.acquire(blocking=False)
    end_s = time.monotonic() + 3 * ttl_s
    while time.monotonic() < end_s:
        assert not rival.acquire(blocking_timeout=0.3)
        assert next(renewals)()
    assert lock.extend(0.001, replace_ttl=True) and rival.acquire(blocking_timeout=60)
    expiry = client.pexpiretime("job")
    for renew in itertools.islice(renewals, 3):
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            renew()
    assert rival.owned() and client.pexpiretime("job") == expiry
