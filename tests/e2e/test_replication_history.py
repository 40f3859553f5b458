"""Porcupine checks the clients of five nodes at factor 3 under kills, pauses and partitions."""

import contextlib
import os
import signal
import subprocess
import time

import grpc
import pytest
from cluster import all_joined, all_see, start_together
from golang import go_install
from harness import ROOT, pattern, wait_for
from history import LONG, Load, close_all, wait_for_verdicts
from netns import Inhabitant, Network, in_namespace

ARGS = ("-replication-factor", "3", "-workers", "2")
SMALL_DISK = ("-max-disk-usage", "16MiB", "-segment-size", "1MiB")
KEYS = 200


@pytest.fixture(scope="module")
def checker(tmp_path_factory):
    """check(file, *options) -> (exit code, output)."""
    folder = tmp_path_factory.mktemp("linearizable")
    go_install(".", folder, os.path.join(ROOT, "tests", "interop", "linearizable"))

    def check(path, *options):
        done = subprocess.run(
            [folder / "linearizable", *options, path], capture_output=True, text=True, timeout=600
        )
        return done.returncode, done.stdout

    return check


# This fetches Porcupine before a test enters its network namespace.
pytestmark = pytest.mark.usefixtures("checker")


class Faults:
    """Each fault lasts until the other nodes have noticed it and then served reads and writes."""

    def __init__(self, nodes, load):
        self.nodes, self.load = nodes, load

    def hold(self, victims):
        wait_for_verdicts([n for n in self.nodes if n not in victims], victims)
        self.load.wait_for_successes(40)

    def kill(self, *victims):
        for node in victims:
            node.kill()
        self.load.use([n for n in self.nodes if n not in victims])
        self.hold(victims)
        start_together(victims)
        self.load.use(self.nodes)

    def pause(self, victim):
        """Clients keep sending to it, so it wakes up to old requests."""
        victim.signal(signal.SIGSTOP)
        self.hold([victim])
        victim.signal(signal.SIGCONT)

    def cut(self, left, right):
        """Clients reach both sides."""
        for side, others in ((left, right), (right, left)):
            for node in side:
                node.place.drop(*(f"ip saddr {o.host}" for o in others))

    def mend(self):
        for node in self.nodes:
            node.place.drop()

    def partition(self, *minority):
        self.cut(minority, [n for n in self.nodes if n not in minority])
        self.hold(minority)
        self.mend()

    def broken_link(self, a, b):
        self.cut([a], [b])
        since = len(a.log())
        wait_for(
            lambda: "replica is down" in a.log()[since:] or self.load.wait_for_successes(40),
            60,
            "the verdict",
        )
        self.load.wait_for_successes(40)
        self.mend()

    def run(self, between):
        for turn in range(5 if LONG else 1):
            a, b, c, d, e = self.nodes[turn:] + self.nodes[:turn]
            plan = [(self.kill, a), (self.pause, b), (self.partition, c, d)]
            for fault, *victims in plan + (
                [(self.kill, d, e), (self.partition, e), (self.broken_link, a, c)] if LONG else []
            ):
                fault(*victims)
                all_joined(self.nodes)  # Faults that overlap may cause misses.
                self.load.wait_for_successes(40)
                between()


def record(tmp_path, args, between, rounds=0):
    """Returns the load, stopped. between(nodes) runs before the faults, after each, and `rounds`
    times while the clients rest."""
    network = Network()
    nodes = [
        Inhabitant(tmp_path / f"n{i}", f"node{i}", network[i], [1, 2, 3], *ARGS, *args)
        for i in range(1, 6)
    ]
    load = Load(tmp_path / "history", KEYS, deadline_s=1, threads=12, large_every=20)
    try:
        start_together(nodes)
        all_see(nodes, active=5)
        load.use(nodes)
        load.mix(0.001 if LONG else 0.01, get=50, multi=4, list=2, put=36, ttl=4, delete=4)
        load.wait_for_successes(KEYS)
        between(nodes)
        Faults(nodes, load).run(lambda: between(nodes))
        load.mix()
        for _ in range(rounds):
            between(nodes)
        load.sweep(get=1)
        load.use([])
        load.mix()
        print(f"{len(load.ops)} operations, {sum(op.code != 0 for op in load.ops)} failed")
        return load
    finally:
        load.close()
        close_all(nodes)
        network.close()


@pytest.mark.faults
@pytest.mark.timeout(900)
@in_namespace
def test_the_history_is_linearizable(tmp_path, checker):
    load = record(tmp_path, (), lambda _: None)
    assert checker(load.path) == (0, "")

    # One more read makes it wrong: that of a value which was overwritten.
    puts = [op for op in load.ops if op.kind == "put" and op.code == 0]
    old = next(a for a in puts if any(b.key == a.key and b.start > a.end for b in puts))
    with load.path.open("a") as f:
        print("get", old.key, old.value, time.monotonic_ns(), time.monotonic_ns(), 0, file=f)
    assert checker(load.path) == (1, f"not linearizable: key {old.key}\n")


@pytest.mark.faults
@pytest.mark.timeout(900)
@in_namespace
def test_the_history_is_linearizable_with_eviction(tmp_path, checker):
    began = []

    def evict(nodes):
        began.append(time.monotonic_ns())
        before = [n.metrics()["ocache_cleaner_bytes_freed_total"] for n in nodes]
        numbers = iter(range(10_000))

        def fill():
            with nodes[0].client() as c, contextlib.suppress(grpc.RpcError):
                for _ in range(20):
                    c.put(f"filler/{began[-1]}/{next(numbers)}", pattern(200_000))
            return all(
                n.metrics()["ocache_cleaner_bytes_freed_total"] > count
                for n, count in zip(nodes, before, strict=True)
            )

        wait_for(fill, 120, "evictions on all nodes")

    load = record(tmp_path, SMALL_DISK, evict, rounds=40)
    assert checker(load.path, f"-evicting-from={began[0]}") == (0, "")
    assert checker(load.path)[0] == 1, "the clients' keys were never evicted"


SECOND = 10**9


@pytest.mark.parametrize(
    ("history", "options", "code"),
    [
        ("put 1 1 2, put 2 3 6, get 1 4 5, get 2 7 8", (), 0),
        ("put 1 1 2, put 2 3 4, get 1 5 6", (), 1),
        ("put 1 1 2, put 2 3 9, get 2 4 5, get 1 6 7", (), 1),
        ("put 1 1 2, get -1 3 4", (), 1),
        ("put 1 1 2, get 0 3 4", (), 1),
        ("put 1 1 2, delete 0 3 4, get 0 5 6", (), 0),
        ("put 1 1 2, delete 0 3 4, list 1 5 6", (), 1),
        ("ttl 1 1 2, get 0 3 4", (), 1),
        (f"ttl 1 1 2, get 0 {SECOND + 1} {SECOND + 2}", (), 0),
        ("put 1 1 2, get 0 3 4", ("-evicting-from=5",), 1),
        ("put 1 1 2, get 0 6 7", ("-evicting-from=5",), 0),
        ("put 1 1 2, put 2 3 4, get 1 6 7", ("-evicting-from=5",), 1),
    ],
)
@pytest.mark.timeout(1100)  # It may wait for the Go compiler.
def test_the_model(tmp_path, checker, history, options, code):
    """Each operation is: kind, value, start, end."""
    (tmp_path / "history").write_text(
        "".join(op.replace(" ", " 7 ", 1) + " 0\n" for op in history.split(", "))
    )
    assert checker(tmp_path / "history", *options)[0] == code
