"""Three etcd members and four managers under load, each on a host of its own. One fails."""

import contextlib
import itertools
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from kvharness import Etcd, hashes, payload, wait_for
from kvhosts import bridged_hosts
from kvpeers import KIB, registration, restored, wait_idle
from kvplacement import wait_settled

pytestmark = pytest.mark.needs("network")

LENGTH, STOCK, TICK_S, SETTLED_S = 8, 600, 0.05, 0.5
RECOVERY_S = 5
FAULTS = ("kill", "stop", "cut")
NODES = ("a", "b", "c", "d")
FLAGS = ("--catalog-replicas=2", "--http-remote-admin")


class Cluster:
    """The test runs on the hub."""

    def __init__(self, kv, lease_s):
        flags = (*FLAGS, f"--membership-ttl-secs={lease_s}")
        self.hub, hosts = bridged_hosts(kv, 7)
        kv.enter_context(self.hub.entered())
        urls = {f"etcd{i}": f"http://{host.address}:2380" for i, host in enumerate(hosts[:3])}
        self.etcds, self.managers, self.hosts = [], [], {}
        for name, host in zip(urls, hosts, strict=False):
            kv.callback(shutil.rmtree, kv.directory / name, ignore_errors=True)
            self.etcds.append(kv.own(Etcd(kv.directory, name, host.address, 2379, urls)))
            self.hosts[self.etcds[-1]] = host
            with host.entered():
                self.etcds[-1].spawn()
        for etcd in self.etcds:
            etcd.wait_ready()
        for i, (node_id, host) in enumerate(zip(NODES, hosts[3:], strict=True)):
            etcds = self.etcds[i % 3 :] + self.etcds[: i % 3]  # Each member has a client.
            manager = kv.member(etcds, node_id, NODES, *flags, host=host.address, start=False)
            self.managers.append(manager)
            self.hosts[manager] = host
            self.start(manager)
        wait_settled(self.managers)

    def start(self, process):
        with self.hosts[process].entered():
            process.spawn() if process in self.etcds else process.start()

    def etcds_by_rank(self):
        """The leader first, and then the others. Each comes with its member id."""

        def ranked():
            states = [(etcd, etcd.call("maintenance/status")) for etcd in self.etcds]
            ids = [(etcd, state["header"]["member_id"]) for etcd, state in states]
            leaders = [each for each in ids if each[1] == states[0][1].get("leader")]
            return leaders and leaders + [each for each in ids if each not in leaders]

        return wait_for(ranked, "etcd to have a leader")

    def find(self, name):
        if name in NODES:
            return self.managers[NODES.index(name)]
        return self.etcds_by_rank()[["leader", "follower1", "follower2"].index(name)][0]

    def move_leader(self):
        def moved():
            (leader, _), (_, successor), _ = self.etcds_by_rank()
            with contextlib.suppress(AssertionError):  # An election came in between.
                return leader.call("maintenance/transfer-leadership", targetID=successor) or True

        wait_for(moved, "the leader to change")

    @contextlib.contextmanager
    def fault(self, kind, victim):
        wire = self.hosts[victim].wire
        if kind == "move":
            self.move_leader()
        elif kind == "cut":
            self.hub.run(f"ip link set {wire} nomaster")  # Packets vanish without an error.
        else:
            victim.kill() if kind == "kill" else victim.pause()
        try:
            yield
        finally:
            if kind == "cut":
                self.hub.run(f"ip link set {wire} master lan")
            elif kind == "stop":
                victim.resume()
        if kind == "kill" and victim in self.managers:  # Spares the wait for its lease.
            lease = registration(self.etcds[0], NODES[self.managers.index(victim)])["lease"]
            self.etcds[0].call("lease/revoke", ID=lease)
        if kind == "kill":
            self.start(victim)


def chain(name):
    return hashes(LENGTH, name), payload(LENGTH * KIB, name)


class Load:
    """An engine on each manager. It saves new chains, and restores chains that it never had: in
    turn a recent one of the next manager, and one from a stock that two other managers hold."""

    def __init__(self, managers, victim):
        self.managers, self.victim, self.done = managers, victim, threading.Event()
        self.recent = [[] for _ in managers]
        self.samples = []  # (time, whether it was a hit), without the victim's
        for i, manager in enumerate(managers):
            with manager.connect() as client:
                blocks = client.namespace("model", KIB)
                for family, n in itertools.product((i, (i - 1) % 4), range(STOCK)):
                    assert blocks.save(*chain(f"stock {family} {n}")) == LENGTH
            manager.sync()

    def _restore(self, i, blocks, name):
        (keys, data), started_s = chain(name), time.monotonic()
        got = restored(blocks, keys)
        assert got == data[: len(got)], "wrong bytes"
        if self.managers[i] is not self.victim:
            self.samples.append((started_s, got == data))

    def engine(self, i):
        """Any exception is an error that an engine would have seen."""
        with self.managers[i].connect(timeout=2) as client:
            blocks, theirs = client.namespace("model", KIB), self.recent[(i + 1) % 4]
            for n in itertools.count():
                if self.done.wait(TICK_S):
                    return
                saved = blocks.save(*chain(f"new {i} {n}")) == LENGTH
                if saved and self.managers[i] is not self.victim:
                    self.recent[i].append((time.monotonic(), f"new {i} {n}"))
                if theirs and time.monotonic() - theirs[0][0] > SETTLED_S:
                    self._restore(i, blocks, theirs.pop(0)[1])
                self._restore(i, blocks, f"stock {(i + 1 + n % 2) % 4} {n % STOCK}")

    @contextlib.contextmanager
    def running(self):
        with ThreadPoolExecutor(4) as pool:
            self.engines = [pool.submit(self.engine, i) for i in range(4)]
            try:
                yield
            finally:
                self.done.set()
                for engine in self.engines:
                    engine.result()

    def hit_ratio(self, from_s, seconds):
        """Of the restores from that time on, once it has passed and there are enough of them."""

        def taken():
            assert not any(engine.done() for engine in self.engines), "an engine has failed"
            hits = [hit for at_s, hit in self.samples if at_s >= from_s]
            return time.monotonic() > from_s + seconds and len(hits) >= 100 and hits

        time.sleep(max(from_s + seconds - time.monotonic(), 0))
        hits = wait_for(taken, "restores")
        return sum(hits) / len(hits)


@contextlib.contextmanager
def under_fault(kv, kind, name, lease_s=30):
    cluster = Cluster(kv, lease_s)
    victim = cluster.find(name)
    load = Load(cluster.managers, victim)
    with load.running():
        wait_for(lambda: load.hit_ratio(time.monotonic(), 0) >= 0.95, "hits before the fault")
        with cluster.fault(kind, victim):
            yield load
        wait_settled(cluster.managers)
        wait_for(lambda: load.hit_ratio(time.monotonic(), 0) >= 0.95, "hits after the fault")
    wait_idle(*cluster.managers)


@pytest.mark.parametrize(
    ("kind", "name", "lease_s"),
    [("stop", "b", 600), pytest.param("kill", "leader", 30, marks=pytest.mark.long)],
)
def test_a_single_fault(kv, kind, name, lease_s):
    """The hits return while the stopped manager is still a member."""
    with under_fault(kv, kind, name, lease_s) as load:
        wait_for(lambda: load.hit_ratio(time.monotonic(), 2) >= 0.9, "hits")


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize(
    ("kind", "name"),
    [*itertools.product(FAULTS, (*NODES, "leader", "follower1", "follower2")), ("move", "leader")],
)
def test_every_single_fault(kv, kind, name):
    """The fault outlasts half of the lease, so a manager that is cut off fences itself."""
    with under_fault(kv, kind, name) as load:
        recovered_s = time.monotonic() + RECOVERY_S
        ratios = load.hit_ratio(recovered_s, 2), load.hit_ratio(recovered_s, 12)
    print("hit ratios:", ratios)
    assert min(ratios) >= 0.8  # It is 1 on a quiet machine.
