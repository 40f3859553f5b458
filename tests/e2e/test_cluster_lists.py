"""A list that lacks keys which can return names the node that is missing."""

import json

import pytest
from cli import Cli
from cluster import LONG_LEASE, all_see, start_together
from harness import http_get, wait_for
from history import replicas
from resp import PORT, Conn
from test_cluster_python import ocache
from writes import is_steady

KEYS = sorted(b"page/%d/html" % i for i in range(30))
REFUSAL = "ERR UNAVAILABLE: keys are missing until these nodes return (see 'cluster topology'): "


@pytest.fixture
def cluster(tmp_path):
    nodes = []

    def start(count, *args, second=()):
        nodes.extend(replicas(tmp_path, count, *PORT, *LONG_LEASE, "-workers", "1", *args))
        nodes[1].args += second
        start_together(nodes)
        return nodes

    yield start
    for n in nodes:
        n.close()


def settle(nodes):
    wait_for(lambda: all(is_steady(n, len(nodes)) for n in nodes), 90, "all nodes to be ready")


def fill(nodes):
    settle(nodes)
    with Conn(nodes[0].resp_port) as c:
        assert c.pipeline([("SET", key, 1) for key in KEYS]) == ["OK"] * len(KEYS)
    # A list waits for open commits, which a crash would delay by a whole lease.
    pending = "ocache_replication_pending_writes"
    wait_for(lambda: not any(n.metrics().get(pending) for n in nodes), 90, "the commits")


def only_up(*nodes):
    series = 'ocache_replication_members{health="up"}'
    wait_for(lambda: all(n.metrics().get(series) == len(nodes) for n in nodes), 90, "the failover")


def missing(node):
    status, _, body = http_get(node.url("/v1/objects?prefix=page/"))
    assert status == 200 or (status == 503 and b"keys are missing" in body), body
    return None if status == 200 else json.loads(body)["message"].rpartition(" ")[2]


def keys(node):
    with Conn(node.resp_port) as c:
        return c("KEYS", "page/*")


def test_every_kind_of_list_names_a_crashed_owner(cluster, tmp_path):
    a, b, crashed = nodes = cluster(3)
    fill(nodes)
    crashed.kill()
    only_up(a, b)
    assert missing(a) == "node2"
    with Conn(a.resp_port) as c:
        assert c("SCAN", 0) == c("KEYS", "*") == c("DBSIZE") == REFUSAL + "node2"
    cli = Cli(f"{a.host}:{a.port}")
    for command in (["ls"], ["del", "--prefix", "page/", "--dry-run"]):
        assert "node2" in cli.fails(*command)
    assert "node2" in cli.fails("cp", "-r", "ocache:page/", str(tmp_path / "copy"))
    listed = cli("ls", "--allow-partial")
    assert listed.returncode == 0
    assert listed.stderr == "The list is incomplete; these nodes did not answer: node2\n"
    with ocache.Client(cli.address) as cache:
        with pytest.raises(ocache.Unavailable, match="node2"):
            list(cache.keys())
        with pytest.warns(RuntimeWarning, match="node2"):
            assert list(cache.keys(allow_partial=True)) == listed.stdout.decode().split()
    crashed.start()
    settle(nodes)
    assert (missing(a), keys(a)) == (None, KEYS)


def test_a_handover_keeps_a_list_complete_while_the_others_stay(cluster):
    a, b, stopped = nodes = cluster(3)
    fill(nodes)
    assert stopped.stop() == 0
    only_up(a, b)
    assert keys(a) == keys(b) == KEYS
    stopped.start(wait_ready=False)
    wait_for(lambda: keys(a) != KEYS or is_steady(a, 3), 90, "its return")
    assert is_steady(a, 3)
    settle(nodes)
    assert b.stop() == stopped.stop() == 0
    b.start()  # It stands in for keys that it was never given.
    only_up(a, b)
    wait_for(lambda: missing(a) == "node2", 60, "the other node to catch up")


def test_a_stopped_owner_is_named_if_its_stand_in_is_full(cluster):
    a, stopped = nodes = cluster(2, "-max-disk-usage", "64MiB")
    settle(nodes)
    with Conn(a.resp_port) as c:
        for i in range(200):
            assert c("SET", f"page/{i}", bytes(500_000)) == "OK"
    assert stopped.stop() == 0
    only_up(a)
    assert keys(a) == REFUSAL + "node1"


def stop_with_values_that_only_it_takes(stopped, other, size):
    settle([stopped, other])
    with Conn(stopped.resp_port) as c:
        assert "OK" in [c("SET", key, bytes(size)) for key in KEYS[:8]]
    assert stopped.stop() == 0
    only_up(other)


def test_a_stopped_owner_is_named_if_its_stand_in_refuses_a_value(cluster):
    stopped, b = cluster(2, second=["-max-value-size", "80KiB"])
    stop_with_values_that_only_it_takes(stopped, b, 100_000)
    assert keys(b) == REFUSAL + "node0"


@pytest.mark.long
def test_a_stopped_owner_is_named_after_a_stand_in_that_declined_restarts(cluster):
    stopped, b = cluster(2, second=["-max-disk-usage", "16MiB"])
    stop_with_values_that_only_it_takes(stopped, b, 17 << 20)
    assert b.stop() == 0
    b.args += ["-join-timeout", "1s"]
    b.start()
    assert keys(b) == REFUSAL + "node0"


@pytest.mark.long
def test_a_stopped_owner_is_named_after_its_stand_in_is_forgotten(cluster):
    a, b, stopped = nodes = cluster(3, second=["-handoff-timeout", "0s"])
    fill(nodes)
    assert stopped.stop() == b.stop() == 0
    only_up(a)
    wait_for(lambda: a.sees(active=1), 60, "the nodes to leave the ring")
    assert Cli(f"{a.host}:{a.port}")("cluster", "forget", "node1").returncode == 0
    wait_for(lambda: "a replica was removed" in a.log(), 60, "the removal")
    assert keys(a) == REFUSAL + "node2"


def test_an_owner_without_a_handover_is_named_until_it_is_forgotten(cluster):
    a, stopped = nodes = cluster(2, "-handoff-timeout", "0s")
    fill(nodes)
    stopped.signal()
    assert stopped.wait() == 0
    only_up(a)
    assert keys(a) == REFUSAL + "node1"
    with Conn(a.resp_port) as c:
        assert c("DBSIZE") == REFUSAL + "node1"
    wait_for(lambda: a.sees(active=1), 60, "the node to leave the ring")
    assert Cli(f"{a.host}:{a.port}")("cluster", "forget", "node1").returncode == 0
    settle([a])
    assert missing(a) is None


def test_a_second_copy_keeps_a_list_complete_unless_it_is_hidden(cluster):
    a, b, crashed = nodes = cluster(3, "-replication-factor", "2")
    fill(nodes)
    crashed.kill()
    only_up(a, b)
    assert (missing(a), keys(a)) == (None, KEYS)
    a.kill()
    b.kill()
    start_together([a, b])  # no write can have skipped both
    only_up(a, b)
    assert keys(a) == keys(b) == KEYS
    crashed.start()
    settle(nodes)
    assert b.stop() == 0
    crashed.kill()  # it may have hints for b
    only_up(a)
    b.start()
    only_up(a, b)
    assert keys(a) == keys(b) == REFUSAL + "node2"


@pytest.mark.parametrize(("rejoin", "named"), [("keep", "node1"), ("drop", None)])
def test_without_replication_a_dead_node_is_named_if_it_keeps_values(cluster, rejoin, named):
    timers = ("-heartbeat-timeout", "3s")
    a, crashed = nodes = cluster(2, "-rejoin", rejoin, *timers)
    all_see(nodes, active=2)
    crashed.kill()
    all_see([a], active=1, down=1)
    assert missing(a) == named
