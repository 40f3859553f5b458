"""Outages of several nodes that overlap."""

import concurrent.futures
import contextlib
import itertools
import os
import random
import shutil
import signal
import threading
import time

import grpc
import pytest
from cluster import all_joined, start_together
from harness import stubs, wait_for
from history import LONG, wait_for_verdicts
from test_replication import objects
from test_replication_admin import cli_of, members, settled
from test_replication_operations import count, form, in_mount_namespace, probe_failure
from test_replication_recovery import (
    KEYS,
    answer,
    cluster,  # noqa: F401 (a fixture)
    read,
    start,
    values,
    write,
)

# ruff: noqa: F811

BUSY_KEYS = [f"busy/{i}" for i in range(8)]
SHORT_SEED = 96  # two nodes stop, the third writes and is killed, and the others return first


class Versions:
    """Writes rising numbers, and checks that no read is below the last that was acknowledged."""

    def __init__(self, excuses_failed=False):
        self.excuses_failed = excuses_failed
        self.numbers = itertools.count(1)
        self.acknowledged = dict.fromkeys(KEYS + BUSY_KEYS, 0)
        self.failed = set()  # Such a write may take effect at any later time.
        self.hits = 0

    def write(self, client, key):
        number = next(self.numbers)
        self.failed.add(number)
        if number % 5 == 0:
            client.delete(key, timeout=10)
        else:
            client.put(key, b"%d" % number, timeout=10)
        self.failed.remove(number)
        self.acknowledged[key] = number

    def check(self, client, key):
        least = self.acknowledged[key]
        value = client.find(key, timeout=10)
        if value is not None:
            self.hits += 1
            if self.excuses_failed and int(value) in self.failed:
                return
            assert int(value) >= least, f"{key} is old"


def keep_writing(nodes, versions, done):
    """Requests fail while their node is off."""
    for node, key in zip(itertools.cycle(nodes), itertools.cycle(BUSY_KEYS)):
        if done.wait(0.03):
            return
        with contextlib.suppress(grpc.RpcError), node.client() as client:
            versions.check(client, key)
            versions.write(client, key)


def check_and_overwrite(node, versions, keys, may_refuse=False):
    """It ends early if the node has no majority and `may_refuse` is set."""

    def attempt(call, key):
        try:
            call(client, key)
        except grpc.RpcError as e:
            if may_refuse and "cannot reach a majority" in e.details():
                return False
            raise
        return True

    steps = [(versions.check, key) for key in KEYS] + [(versions.write, key) for key in keys]
    with node.client() as client:
        for step in steps:
            if not answer(lambda step=step: attempt(*step)):
                return


@pytest.mark.parametrize("factor", [1, 2, pytest.param(3, marks=pytest.mark.long)])
def test_no_order_of_stops_and_starts_returns_an_old_value(cluster, factor):
    seed = int(os.environ.get("OC_SEED", random.randrange(10**9) if LONG else SHORT_SEED))
    print(f"OC_SEED={seed}")
    order, choice = random.Random(seed), random.Random(seed)
    timers = ("-lease-duration", "2s", "-heartbeat-timeout", "4s", "-join-timeout", "1s")
    nodes = form(cluster(3, factor, *timers))
    versions, done = Versions(), threading.Event()
    check_and_overwrite(nodes[0], versions, KEYS)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(keep_writing, nodes, versions, done)
        try:
            for _ in range(40 if LONG else 6):
                node, kills = order.choice(nodes), order.random() < 0.3
                if node.process is None:
                    node.start(wait_ready=False)
                elif kills:
                    node.kill()
                else:
                    assert node.stop() == 0
                if running := [n for n in nodes if n.process is not None]:
                    node, keys = choice.choice(running), choice.sample(KEYS, 40)
                    check_and_overwrite(node, versions, keys, may_refuse=running != nodes)
        finally:
            done.set()
        writer.result()
    start_together([node for node in nodes if node.process is None])
    for node in nodes:
        check_and_overwrite(node, versions, [])
    assert versions.hits > len(KEYS)


def is_out(node, observer):
    return observer.ready() and " up " not in members(observer).get(node.node_id, "")


class Operator:
    """Stops, kills and pauses nodes, replaces their disks and forgets them. One node keeps running
    in each round, and takes the commands."""

    def __init__(self, nodes, seed):
        self.nodes, self.rng, self.paused = nodes, random.Random(seed), set()

    def bring_back(self, node):
        if node in self.paused:
            node.signal(signal.SIGCONT)
            self.paused.remove(node)
        elif node.process is None:
            node.start(wait_ready=False)

    def step(self, node, keeper):
        if node in self.paused:
            what = "wake"
        elif node.process is None:
            what = self.rng.choice(["start", "erase", "forget"])
        else:
            what = self.rng.choice(["stop", "kill", "pause"])
        print(what, node.node_id)
        if what == "stop":
            assert node.stop() == 0
        elif what == "kill":
            node.kill()
        elif what == "pause":
            self.paused.add(node)
            node.signal(signal.SIGSTOP)
        else:
            # The nodes that serve have a majority without it. Other disks hold needed votes.
            if what == "erase" and is_out(node, keeper):
                shutil.rmtree(node.directory)
            elif what == "forget":  # It is refused until the node counts as down.
                print(cli_of(keeper)("cluster", "forget", node.node_id))
            self.bring_back(node)

    def run_round(self):
        keeper, *others = self.rng.sample(self.nodes, len(self.nodes))
        for _ in range(10):
            self.step(self.rng.choice(others), keeper)
            time.sleep(self.rng.choice([0.3, 2, 5, 8]))  # The length of an outage is an input.
        for node in others:
            self.bring_back(node)
        settled(self.nodes)


def use_ready_nodes(operator, versions, keys, done):
    """Writes are rare, so that an old value lasts until it is read."""
    while not done.wait(0.2):
        node = random.choice(operator.nodes)
        if node.process is None or node in operator.paused:
            continue
        with contextlib.suppress(grpc.RpcError, OSError), node.client() as client:
            if probe_failure(node, "/ready/traffic") is None:
                for key in random.sample(keys, 8):
                    versions.check(client, key)
                versions.write(client, random.choice(keys))


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("factor", [1, 2, 3])
def test_new_disks_and_forgotten_members_return_no_old_value(cluster, factor):
    """A round takes about 45 s; OC_ROUNDS=14 runs for ten minutes."""
    seed = int(os.environ.get("OC_SEED", random.randrange(10**9)))
    print(f"OC_SEED={seed}")
    nodes = form(cluster(4, factor, "-lease-duration", "2s", "-join-timeout", "5m"))
    operator, versions = Operator(nodes, seed), Versions(excuses_failed=True)
    for _ in range(int(os.environ.get("OC_ROUNDS", "3"))):
        check_and_overwrite(nodes[0], versions, KEYS)
        done = threading.Event()
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            clients = [
                pool.submit(use_ready_nodes, operator, versions, keys, done)
                for keys in (KEYS[::2], KEYS[1::2])
            ]
            try:
                operator.run_round()
            finally:
                done.set()
            for client in clients:
                client.result()
    check_and_overwrite(nodes[0], versions, [])
    print(f"{versions.hits} hits")
    assert versions.hits > 0


def test_a_restart_beside_a_dead_node_keeps_the_majority_and_the_values(cluster):
    a, b, c = form(cluster(3, 3, "-heartbeat-timeout", "9m", "-join-timeout", "1s"))
    wanted = write(a, values("kept"))
    c.kill()
    wait_for_verdicts([a, b], [c])
    assert a.stop() == 0
    assert read(b, wanted) == wanted
    a.start()
    assert read(a, wanted) == wanted


@pytest.mark.parametrize("factor", [1, 2, 3])
def test_rejoin_keep_keeps_the_values_when_all_nodes_lose_power(cluster, tmp_path, factor):
    begin = start if factor == 1 else form  # at factor 1 the option turns replication off
    nodes = begin(cluster(max(factor, 2), factor, "-rejoin", "keep"))
    wanted = write(nodes[0], values("kept"))
    (tmp_path / "boot").write_text("11111111-2222-3333-4444-555555555555\n")
    for node in nodes:
        node.kill()
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id'
        in_mount_namespace(node, script, tmp_path / "boot")
    begin(nodes)
    assert read(nodes[0], wanted) == wanted
    if factor > 1:
        wait_for(lambda: "may be lost" in nodes[0].log(), 30, "the warning")


def test_a_restart_is_not_taken_for_a_restore_if_the_last_value_is_gone(cluster):
    """The other node has seen that value's sequence number, which the store no longer has."""
    a, b = form(cluster(2, 2, "-segment-size", "1MiB"))
    wanted = write(a, values("kept"))
    # Their tombstones fill a segment, so a start replays none that has a value.
    gone = write(a, {f"gone/{i:0995}": b"last" for i in range(1200)})
    with a.client() as c:
        request = stubs().ocache_pb2.DeletePrefixRequest(prefix="gone")
        assert objects(c).DeletePrefix(request, timeout=60).deleted == len(gone)
    # The second start reads what the first has saved.
    for _ in range(2):
        assert b.stop() == 0
        all_joined([a, b.start()])
        assert read(b, wanted) == wanted
        assert "may have lost writes" not in b.log()
    assert count(b, "resets_total") == 0
