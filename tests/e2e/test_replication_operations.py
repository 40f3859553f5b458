"""Replicas in operators' situations: lost writes, full caches, probes, sick nodes and scaling."""

import contextlib
import json
import shutil
import signal
import socket
import socketserver
import threading
import time

import pytest
from cluster import all_joined, free_ports, start_together
from harness import http_get, pattern, stubs, wait_for
from history import seed_each_other
from privileges import require
from test_replication import objects
from test_replication_recovery import (
    KEYS,
    answer,
    assert_nothing_older,
    cluster,  # noqa: F401 (a fixture)
    local_values,
    read,
    values,
    wait_for_copies,
    write,
)
from writes import Code, Writer, code_of

# ruff: noqa: F811


def form(nodes):
    start_together(nodes)
    all_joined(nodes)
    return nodes


def count(node, name):
    return node.metrics()["ocache_replication_" + name]


def probe_failure(node, path="/ready"):
    status, _, body = http_get(node.url(path))
    return None if status == 200 else json.loads(body)["reason"]


def wait_to_refuse(node, cause="this node cannot reach a majority of the cluster"):
    wait_for(lambda: cause in (probe_failure(node) or ""), 90, f"{node.node_id} to say: {cause}")


def in_mount_namespace(node, script, argument):
    require("user_mounts")
    node.inside = ("unshare", "-rm", "sh", "-c", script + ' && exec "$@"', str(argument))


@contextlib.contextmanager
def lost_writes(node, tmp_path, reboot):
    """Afterwards the node is dead, and its directory is as it was before."""
    if reboot:
        (tmp_path / "boot").write_text("11111111-2222-3333-4444-555555555555\n")
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id'
        in_mount_namespace(node, script, tmp_path / "boot")
    node.signal(signal.SIGSTOP)
    shutil.copytree(node.directory, tmp_path / "earlier")
    node.signal(signal.SIGCONT)
    yield
    node.kill()
    shutil.rmtree(node.directory)
    shutil.move(tmp_path / "earlier", node.directory)


@contextlib.contextmanager
def link_to(node):
    """The other nodes reach this one through a relay, which can be `cut` or have a `rate`."""

    def copy(source, sink):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := source.recv(1 << 16)) and not link.cut:
                time.sleep(len(data) / link.rate)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as far:
                threading.Thread(target=copy, args=(far, self.request), daemon=True).start()
                copy(self.request, far)

    (port,) = free_ports(1)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as link:
        link.daemon_threads, link.cut, link.rate = True, False, float("inf")
        node.args += ["-listen-addr", f"127.0.0.1:{port}"]
        node.args += ["-advertise-addr", f"127.0.0.1:{link.server_address[1]}"]
        threading.Thread(target=link.serve_forever).start()
        try:
            yield link
        finally:
            link.shutdown()


@pytest.mark.parametrize(("factor", "reboot"), [(2, False), (3, True)], ids=["restore", "power"])
def test_nothing_returns_from_a_directory_that_went_back(cluster, tmp_path, factor, reboot):
    nodes = a, _, c = form(cluster(3, factor))
    wanted = write(a, values("old"))
    with lost_writes(c, tmp_path, reboot), a.client() as client:
        wanted |= write(a, values("new", KEYS[:50], deleting=True))
        request = stubs().ocache_pb2.DeletePrefixRequest(prefix="k/1")
        answer(lambda: objects(client).DeletePrefix(request, timeout=60))
        wanted |= dict.fromkeys(KEYS[100:])
    c.start()
    assert read(c, wanted) == wanted
    assert "may have lost writes" in c.log()
    wait_for_copies(nodes, wanted, factor)


def test_nothing_returns_from_a_node_whose_hints_were_lost(cluster, tmp_path):
    a, b = form(cluster(2, 2, "-join-timeout", "1s"))
    write(a, values("old"))
    assert a.stop() == 0
    with lost_writes(b, tmp_path, reboot=True):
        wanted = write(b, values("new", deleting=True))
    form([a, b])
    assert_nothing_older(a, wanted)
    assert count(a, "range_drops_total") == 1
    wait_for(lambda: "a removed or reset node may have replaced" in a.log(), 30, "the warning")


def test_a_factor_that_is_not_in_effect_costs_no_value(cluster, tmp_path):
    a, b = form(cluster(2, 1))
    wanted = write(a, values("kept"))
    with lost_writes(b, tmp_path, reboot=True):
        b.args += ["-replication-factor", "2"]
    all_joined([a, b.start()])
    assert read(a, wanted) == wanted
    assert count(b, "resets_total") == 0


def test_nothing_returns_from_a_journal_that_lost_a_rise_of_the_factor(cluster, tmp_path):
    nodes = a, b = form(cluster(2, 1))
    write(a, values("old"))
    with lost_writes(b, tmp_path, reboot=True):
        rebooted, b.inside = b.inside, a.inside
        for node in nodes:
            assert node.stop() == 0
            node.args += ["-replication-factor", "2"]
            node.start()
        wait_for(lambda: count(a, "factor") == count(b, "factor") == 2, 60, "the new factor")
        wanted = write(a, values("new", deleting=True))
    b.inside = rebooted
    assert read(b.start(), wanted) == wanted
    assert count(b, "resets_total") == 1


def test_a_directory_that_was_never_replicated_survives_a_power_loss(cluster, tmp_path):
    (a,) = cluster(1, 1)
    args, a.args = a.args, [*a.args, "-rejoin", "drop"]
    wanted = write(a.start(), values("kept"))
    with lost_writes(a, tmp_path, reboot=True):
        a.args = [*args, "-replication-factor", "2"]
    assert read(a.start(), wanted) == wanted


def test_one_power_loss_resets_a_node_once(cluster, tmp_path):
    nodes = a, b = form(cluster(2, 2))
    with lost_writes(b, tmp_path, reboot=True):
        wanted = write(a, values("kept"))
    all_joined([a, b.start()])
    assert a.stop() == b.stop() == 0
    assert read(form(nodes)[0], wanted) == wanted
    assert count(b, "resets_total") == 0


def test_a_crash_of_every_node_costs_no_value(cluster):
    nodes = form(cluster(3, 2))
    wanted = write(nodes[0], values("kept"))
    for node in nodes:
        node.kill()
    assert read(form(nodes)[0], wanted) == wanted
    assert [count(node, "resets_total") for node in nodes] == [0, 0, 0]


@pytest.mark.parametrize("size", [40_000, 300_000])
def test_a_read_is_served_by_the_copy_that_exists(cluster, size):
    large, small = nodes = cluster(2, 2)
    small.args += ["-max-disk-usage", "8MiB"]
    form(nodes)
    wanted = write(large, {f"{i}/k": pattern(size, i) for i in range(24_000_000 // size)})
    assert small.keys() < len(wanted) / 2
    with Writer(large) as w:
        for i, (key, value) in enumerate(wanted.items()):
            if i % 4 == 0:
                assert w.client.find(key) == value
            elif i % 4 == 1:
                assert w.get(key).data == value
            elif i % 4 == 2:
                assert w.stat(key).value_length == size
            else:
                assert code_of(w.put, key, b"", {"absent": True}) == Code.FAILED_PRECONDITION
    assert count(large, "values_lent_total") > len(wanted) / 8


@pytest.mark.long
def test_keys_in_use_outlive_their_primary_on_a_full_cache(cluster):
    nodes = a, b = form(cluster(2, 2, "-max-disk-usage", "8MiB"))
    hot = write(a, {f"{i}/hot": pattern(2000, i) for i in range(60)})
    for turn in range(30):
        write(a, {f"{i}/cold/{turn}": bytes(50_000) for i in range(16)})
        assert read(a, hot) == hot
    assert all(node.keys() < 240 for node in nodes)
    wait_for(lambda: read(a, hot) and hot.keys() <= local_values(a).keys(), 60, "the copies")
    b.kill()
    assert read(a, hot) == hot


def test_a_rolling_replacement_that_waits_for_ready_loses_nothing(cluster):
    nodes = form(cluster(2, 2, "-migration-bytes-per-second", "256KiB"))
    wanted = write(nodes[0], values("kept"))
    for node, other in (nodes, nodes[::-1]):
        assert node.stop() == 0
        wait_for(lambda other=other: probe_failure(other, "/ready/restart"), 60, "a failing probe")
        assert probe_failure(other) is None
        shutil.rmtree(node.directory)
        assert local_values(node.start()) == wanted
    wait_for(lambda: probe_failure(nodes[0], "/ready/restart") is None, 60, "all copies")


@pytest.mark.parametrize("heartbeat_timeout", ["5s", pytest.param("10m", marks=pytest.mark.long)])
def test_the_restart_probe_sees_a_dead_member_while_replication_is_off(cluster, heartbeat_timeout):
    """With the short timeout the ring notices first, and with the long one gossip does."""
    nodes = replicating, plain, victim = cluster(3, 1, "-heartbeat-timeout", heartbeat_timeout)
    plain.args += ["-rejoin", "keep"]
    start_together(nodes)
    wait_for(lambda: count(replicating, "fallback") == 1, 60, "the fallback")

    def seen_by(node):
        metrics = node.metrics()
        active = metrics['ocache_cluster_nodes{status="active"}']
        return min(active, metrics["ocache_cluster_gossip_members"])

    def check_probes(up, failure):
        for node in (replicating, plain):
            wait_for(lambda n=node: seen_by(n) == up, 90, f"{up} members")
            assert probe_failure(node, "/ready/restart") == failure
            assert probe_failure(node) is None

    check_probes(3, None)
    victim.kill()
    check_probes(2, "a member is down or lacks copies")
    victim.start()
    check_probes(3, None)


def test_a_node_that_is_being_filled_takes_traffic(cluster):
    a, b = cluster(2, 2, "-migration-bytes-per-second", "1KiB", "-join-timeout", "1s")
    seed_each_other(a)
    wanted = write(a.start(), values("kept"))
    b.start(wait_ready=False)
    wait_for(lambda: probe_failure(b, "/ready/traffic") is None, 60, "the traffic probe")
    assert probe_failure(b) == "receiving copies"
    assert read(b, wanted) == wanted


def test_a_node_that_is_cut_off_one_way_stops_serving(cluster):
    nodes = a, _, c = cluster(3, 2)
    with link_to(c) as link:
        write(form(nodes)[0], values("old"))
        link.cut = True
        wanted = write(a, values("new"))
        wait_to_refuse(c, "it cannot call this node")
        with c.client() as client:
            assert code_of(client.get, KEYS[0]) == Code.UNAVAILABLE
        assert probe_failure(a) is None
        link.cut = False
        all_joined(nodes)
        assert_nothing_older(c, wanted)


@pytest.mark.faults
def test_a_node_behind_a_slow_link_is_passed_over_and_catches_up(cluster):
    nodes = a, b, c = cluster(3, 3)
    wanted = {}

    def is_passed_over():
        wanted.update(write(a, {f"{len(wanted) + i}/k": pattern(50_000, i) for i in range(3)}))
        return probe_failure(c) == "this node cannot keep up with writes"

    with link_to(c) as link:
        form(nodes)
        link.rate = 100_000
        wait_for(is_passed_over, 120, "the slow node to step aside")
        wanted |= write(a, values("meanwhile"))
        assert count(a, "hints_recorded_total") > 0
        assert read(c, wanted) == wanted
        assert count(a, "passed_over_total") == count(b, "passed_over_total") == 0
        link.rate = float("inf")
        wait_for_copies(nodes, wanted, 3)


def test_a_node_that_started_alone_is_ready_only_with_the_writes_that_it_missed(cluster):
    a, b, c = form(cluster(3, 3, "-join-timeout", "1s", "-heartbeat-timeout", "10m"))
    assert a.stop() == 0
    wanted = write(b, values("missed"))
    for node in (b, c):
        assert node.stop() == 0
        node.args += ["-migration-bytes-per-second", "200000"]
    a.start(wait_ready=False)
    wait_to_refuse(a)
    for node in (b, c):
        node.start(wait_ready=False)
    wait_for(a.ready, 90, "readiness")
    assert local_values(a) == wanted


def test_a_new_node_replaces_one_that_was_stopped(cluster):
    a, b, c, new = cluster(4, 2, "-heartbeat-timeout", "5s")
    seed_each_other(a, b, c)
    wanted = write(form([a, b, c])[0], values("kept"))
    assert c.stop() == 0
    all_joined([a, b, new.start()])
    wait_for_copies([a, b, new], wanted, 2)


@pytest.mark.parametrize(("zones", "warns"), [("aab", True), ("abc", False)])
def test_a_majority_in_one_zone_is_reported(cluster, zones, warns):
    nodes = cluster(3, 3)
    for node, zone in zip(nodes, zones, strict=True):
        node.args += ["-zone", zone]
    assert count(form(nodes)[0], "depends_on_one_zone") == warns
    wait_for(lambda: ("the loss of one zone" in nodes[0].log()) == warns, 30, "the warning")
