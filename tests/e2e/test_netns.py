"""Three nodes on hosts of their own, one of which gets into trouble while all are under load; what the load's own model
(faultload.py) says must come true. `./check faults` and `./check --long` run these tests; without the right to make network
namespaces they are skipped."""

import os
import shutil
import signal
import subprocess
import time

import grpc
import pytest

from cluster import all_joined, all_see, start_together
from faultload import Load, busy, stale_reads
from harness import wait_for
from netns import Inhabitant, Network, in_namespace, known_to_all

pytestmark = pytest.mark.faults

# Long enough for a busy machine not to give up nodes that are well.
ARGS = ("-heartbeat-timeout", "12s", "-tokens", "256", "-workers", "1", "-rejoin", "keep")


class Trio:
    """Nodes 1 to 3 on hosts 1 to 3; host 4 is free."""

    def __init__(self, tmp_path):
        self.network, self.tmp_path, self.nodes = Network(), tmp_path, []

    def add(self, number, node_id, directory, *args):
        n = Inhabitant(directory, node_id, self.network[number], [1, 2, 3], *ARGS, *args)
        self.nodes.append(n)
        return n

    def start(self, directory=None, *args):
        for i in (1, 2, 3):
            self.add(i, f"node{i}", directory if i == 3 and directory else self.tmp_path / f"n{i}", *args)
        start_together(self.nodes)
        all_see(self.nodes, active=3)
        return list(self.nodes)

    def close(self):
        for n in self.nodes:
            n.close()
        self.network.close()


@pytest.fixture
def trio(tmp_path):
    t = Trio(tmp_path)
    try:
        yield t
    finally:
        t.close()


def others_take_over(load, one, two):
    """The third is silent, and its keys are written elsewhere."""
    load.until(lambda: one.sees(active=2, down=1) and two.sees(active=2, down=1), 60, "node3 is silent")
    written = load.counts["ill_written"]
    load.until(lambda: load.counts["ill_written"] >= written + 40, 60, "writes to the keys of node3")


def judge_absence(load, nodes, three, absences):
    """Node 3 was away `absences` times: it counts each read of what it has from before, and nothing else."""
    wait_for(lambda: three.metrics()["ocache_cluster_absences_total"] == absences, 90, "node3 knows that it was away")
    load.goes_on()
    load.stop()
    old, surely = load.verdict(nodes)
    assert old & surely, "nothing was overwritten meanwhile"
    counted = stale_reads(three)
    given = load.read_all(nodes, surely)
    assert given == len(nodes) * len(surely) and stale_reads(three) - counted == given
    assert all(stale_reads(n) == 0 for n in nodes if n is not three)


@in_namespace
def test_link_down(trio):
    one, two, three = nodes = trio.start()
    load = Load([one, two], "node3").start()
    load.mark()
    three.place.cable(False)
    others_take_over(load, one, two)
    assert load.errors, "a cable that is out was not noticed by any call"
    load.hold_ill_writes()
    three.place.cable(True)
    load.until(lambda: all(n.sees(active=3) for n in nodes), 90, "they see each other again")
    judge_absence(load, nodes, three, 1)


def one_way(trio, match):
    one, two, three = nodes = trio.start()
    load = Load([one, two], "node3").start()
    load.mark()
    for n in (one, two):
        n.place.drop(match)
    busy(load, 16)
    with three.client() as c:  # it answers for its own keys whatever the others do
        for key in load.ill[:3]:
            assert load.seen(key, c.find(key.name, timeout=10)) != -1
    load.hold_ill_writes()
    for n in (one, two):
        n.place.drop()
    load.until(lambda: all(n.sees(active=3) for n in nodes), 90, "they see each other again")
    load.goes_on()
    load.stop()
    load.verdict(nodes)


@in_namespace
def test_one_way_partition_of_packets(trio):
    """Whatever node 3 sends to the others gets lost, while it hears all that they send."""
    one_way(trio, "ip saddr 10.77.0.3")


@in_namespace
def test_one_way_partition_of_connections(trio):
    """Node 3 can be reached and reaches nobody, as behind a firewall."""
    one_way(trio, "ip saddr 10.77.0.3 tcp flags & (syn | ack) == syn")


@in_namespace
def test_replicas_serve_while_one_node_cannot_open_connections_to_another(trio):
    """Node 1 reaches node 3, which cannot reach node 1 . One of the two is put out."""
    one, two, three = trio.start(None, "-rejoin", "sync", "-replication-factor", "3")
    keys = [f"key/{i}" for i in range(30)]
    with two.client() as c:
        for key in keys:
            c.put(key, b"before")
        no_connect = "ip saddr 10.77.0.3 tcp flags & (syn | ack) == syn"
        one.place.drop("ip saddr 10.77.0.3")
        busy_until = time.monotonic() + 3  # a hello times out, and its connection is given up
        wait_for(lambda: time.monotonic() > busy_until, 10, "the hello's deadline")
        one.place.drop(no_connect)
        assert [c.get(key, timeout=20) for key in keys] == [b"before"] * len(keys)
        busy_until = time.monotonic() + 10  # well past node 1's next connection to node 3
        while time.monotonic() < busy_until:
            for key in keys:
                c.put(key, b"after", timeout=15)
        one.place.drop()
    all_joined([one, two, three])
    with three.client() as c:
        assert [c.get(key, timeout=20) for key in keys] == [b"after"] * len(keys)


@in_namespace
def test_loss(trio):
    one, two, three = nodes = trio.start()
    load = Load([one, two], "node3").start()
    load.mark()
    three.place.drop("numgen random mod 100 < 30")
    busy(load, 5)
    load.hold_ill_writes()
    three.place.drop()
    load.until(lambda: all(n.sees(active=3) for n in nodes), 90, "they see each other again")
    load.goes_on()
    load.stop()
    load.verdict(nodes)


@in_namespace
def test_delay(trio):
    """150 ms each way to and from node 3: slow, and nothing else."""
    one, two, three = nodes = trio.start()
    for n, others in ((one, [three]), (two, [three]), (three, [one, two])):
        n.place.slow_to([o.place for o in others], 0.15)
    load = Load([one, two], "node3", codes=(), count=40).start()
    with one.client() as c:
        for key in load.ill[:3]:
            began = time.monotonic()
            assert load.seen(key, c.find(key.name)) != -1
            assert time.monotonic() - began >= 0.3
        for key in load.well[:3]:
            c.find(key.name)
    busy(load, 4)
    load.until(lambda: min(load.counts["ill_written"], load.counts["ill_read"]) > 5, 60, "calls through node3")
    load.stop()
    assert load.errors == []
    assert all(n.sees(active=3) for n in nodes)
    assert all(n.metrics()["ocache_cluster_nodes_marked_down_total"] == 0 for n in nodes)
    old, _ = load.verdict([one])  # through node 3 all would be slow
    assert not old and stale_reads(three) == 0


@in_namespace
def test_killed_and_started_again_on_another_address(trio):
    """First at once, with nobody in between; then after others were given its keys."""
    one, two, three = nodes = trio.start()
    load = Load([one, two], "node3").start()
    load.mark()
    three.kill()
    three.move(trio.network[4])
    three.start()
    known_to_all(three, [one, two])
    busy(load, 1)
    three.kill()
    others_take_over(load, one, two)
    load.hold_ill_writes()
    three.move(trio.network[3])
    three.start()
    known_to_all(three, [one, two])
    load.until(lambda: all(n.sees(active=3) for n in nodes), 90, "they see each other again")
    judge_absence(load, nodes, three, 1)


@in_namespace
def test_two_processes_with_one_id(trio):
    """A copy of node 3 with its tokens, on host 4, as of a machine that was cloned."""
    one, two, three = nodes = trio.start()
    load = Load([one, two], "node3").start()
    load.mark()
    clone = trio.add(4, "node3", trio.tmp_path / "clone")
    os.makedirs(trio.tmp_path / "clone" / "coordinator")
    shutil.copy(trio.tmp_path / "n3" / "coordinator" / "ring-tokens", trio.tmp_path / "clone" / "coordinator")
    clone.start(wait_ready=False)
    load.until(lambda: three.metrics()["ocache_cluster_id_conflicts_total"] > 0, 60, "node3 notices the other")
    load.goes_on()
    load.hold_ill_writes()
    clone.kill()
    known_to_all(three, [one, two])
    load.until(lambda: all(n.sees(active=3) for n in nodes), 90, "they are three")
    load.goes_on()
    load.stop()
    wait_for(lambda: all(three.is_known_to(n) for n in nodes), 60, "the one that is left")
    load.verdict(nodes)


@in_namespace
def test_full_disk_on_one(trio):
    volume = trio.tmp_path / "volume"
    volume.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=32m", "oc-test", str(volume)], check=True)
    one, two, three = nodes = trio.start(volume / "data")
    load = Load([one, two], "node3", codes=(grpc.StatusCode.RESOURCE_EXHAUSTED,)).start()
    load.mark()
    with open(volume / "ballast", "wb", buffering=0) as f:
        try:
            while True:
                f.write(bytes(64 << 10))
        except OSError:
            pass  # full
    load.until(lambda: load.errors or three.metrics()['ocache_cleaner_keys_deleted_total{reason="disk_limit"}'] > 0, 60, "node3 to feel it")
    busy(load, 2)
    assert all("storage capacity exceeded" in e for e in load.errors), load.errors[:5]
    assert all(n.sees(active=3) for n in nodes)
    (volume / "ballast").unlink()
    with one.client() as c:
        load.hold_ill_writes()
        wait_for(lambda: load.write(c, one, load.ill[0]), 60, "a put to succeed again")
    load.stop()
    load.verdict(nodes, lost=True)


@in_namespace
def test_stopped_for_90_s(trio):
    """SIGSTOP: its connections stay, and nobody answers."""
    one, two, three = nodes = trio.start()
    load = Load([one, two], "node3").start()
    load.mark()
    began = time.monotonic()
    three.signal(signal.SIGSTOP)
    try:
        others_take_over(load, one, two)
        busy(load, 90 - (time.monotonic() - began))
        load.hold_ill_writes()
    finally:
        three.signal(signal.SIGCONT)
    load.until(lambda: all(n.sees(active=3) for n in nodes), 90, "they see each other again")
    judge_absence(load, nodes, three, 1)


@in_namespace
def test_twenty_rolling_restarts(trio):
    """Nodes 2 and 3 in turn, in order, ten times each, every second time on another host."""
    one, two, three = nodes = trio.start()
    load = Load([one], ("node2", "node3")).start()
    for i in range(20):
        n, number = ((two, (2, 5)), (three, (3, 4)))[i % 2]
        assert n.stop() == 0, n.log()
        load.until(lambda: one.sees(active=2), 60, "one has left")
        n.move(trio.network[number[i // 2 % 2]])
        n.start()
        known_to_all(n, [m for m in nodes if m is not n])
        load.until(lambda: all(m.sees(active=3) for m in nodes), 60, "it is back")
        load.goes_on()
    load.hold_ill_writes()
    load.stop()
    load.verdict(nodes)
    assert load.counts["ill_written"] > 100
    assert one.metrics()["ocache_cluster_nodes_marked_down_total"] == 0


@in_namespace
def test_loss_for_a_minute(trio):
    """A tenth of all packets from and to node 3."""
    one, two, three = nodes = trio.start()
    load = Load([one, two], "node3").start()
    load.mark()
    for n in nodes:
        n.place.drop("numgen random mod 100 < 10" if n is three else "ip saddr 10.77.0.3 numgen random mod 100 < 10")
    busy(load, 60)
    load.hold_ill_writes()
    for n in nodes:
        n.place.drop()
    load.until(lambda: all(n.sees(active=3) for n in nodes), 90, "they see each other again")
    load.goes_on()
    load.stop()
    load.verdict(nodes)
