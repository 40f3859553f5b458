"""Each operation of a replicated cluster across joins, stops and crashes, with one client."""

import os
import signal

import grpc
import pytest
from cluster import Member, all_joined, free_ports
from harness import error_of, pattern, stubs, wait_for

# Longer than any stall of a busy machine. A killed node is noticed at the next hello all the same.
LEASE = ("-lease-duration", "4s")


def objects(client):
    return stubs().ocache_pb2_grpc.ObjectsStub(client.channel)


class Replicas:
    """Nodes that seed each other, and what they must hold."""

    def __init__(self, tmp_path, factor, *args):
        self.tmp_path, self.ports = tmp_path, free_ports(5)
        self.args = ("-replication-factor", str(factor), "-workers", "2", *LEASE, *args)
        self.nodes, self.values = [], {}

    def add(self, *args):
        i = len(self.nodes)
        node = Member(
            self.tmp_path / f"n{i}", f"node{i}", self.ports[i], self.ports[:i], *self.args, *args
        )
        self.nodes.append(node)
        node.start()
        return node

    def write(self, node, count=300, generation=0):
        """Sizes on both sides of the limits for batches (64 KiB) and for records (256 KiB)."""
        sizes = {0: 0, 1: 65536, 2: 65537, 3: 700_000}
        with node.client() as c:
            for i in range(count):
                key = f"k/{i:04}"
                if i % 7 == 6 - generation:
                    c.delete(key)
                    self.values[key] = None
                else:
                    self.values[key] = pattern(
                        sizes.get(i % 50, 100 + i), seed=i + 1000 * generation
                    )
                    c.put(key, self.values[key])

    def check(self, node):
        live = sorted(k for k, v in self.values.items() if v is not None)
        with node.client() as c:
            wrong = [k for k, v in self.values.items() if c.find(k) != v]
            assert wrong == [], node.log()
            assert c.list_all("k/", limit=70) == live
            got = dict.fromkeys(self.values)
            keys = list(self.values)
            for m in objects(c).MultiGet(stubs().ocache_pb2.MultiGetRequest(keys=keys), timeout=60):
                if m.found:
                    got[keys[m.index]] = (got[keys[m.index]] or b"") + m.chunk
            assert got == self.values

    def stored(self, nodes):
        return sum(int(n.metrics()["ocache_keys_total"]) for n in nodes)

    def wait_for_copies(self, nodes, factor):
        want = factor * sum(v is not None for v in self.values.values())
        wait_for(lambda: self.stored(nodes) == want, 90, f"{want} copies")


@pytest.fixture
def replicas(tmp_path):
    made = []

    def make(count, factor, *args):
        made.append(Replicas(tmp_path, factor, *args))
        for _ in range(count):
            made[0].add()
        all_joined(made[0].nodes)
        return made[0]

    yield make
    for node in made[0].nodes if made else ():
        node.close()


def test_a_node_with_another_factor_warns(replicas):
    odd = replicas(2, 2).add("-replication-factor", "3")
    wait_for(
        lambda: "-replication-factor has no effect until all members have it" in odd.log(),
        60,
        "the warning",
    )
    assert '=""' not in odd.log()


@pytest.mark.parametrize("factor", [1, 2, pytest.param(3, marks=pytest.mark.long)])
def test_join_restart_and_leave_lose_nothing(replicas, factor):
    r = replicas(3, factor)
    r.write(r.nodes[0])
    r.check(r.nodes[1])
    r.wait_for_copies(r.nodes, factor)

    new = r.add()
    r.check(new)
    r.wait_for_copies(r.nodes, factor)
    wait_for(lambda: r.stored([new]) > 0, 60, "keys on the new node")

    r.nodes[0].stop()
    r.check(r.nodes[2])
    r.write(r.nodes[1], generation=1)
    r.nodes[0].start()
    r.check(r.nodes[0])
    r.wait_for_copies(r.nodes, factor)

    new.stop()
    r.check(r.nodes[0])


@pytest.mark.parametrize("factor", [2, pytest.param(3, marks=pytest.mark.long)])
@pytest.mark.parametrize("fault", ["kill", pytest.param("pause", marks=pytest.mark.long)])
def test_a_node_that_missed_writes_catches_up(replicas, factor, fault):
    r = replicas(3, factor)
    r.write(r.nodes[0])
    r.wait_for_copies(r.nodes, factor)
    victim = r.nodes[2]
    if fault == "kill":
        victim.kill()
    else:
        victim.signal(signal.SIGSTOP)
    for node in r.nodes[:2]:
        wait_for(lambda node=node: "replica is down" in node.log(), 60, "the verdict")
    r.check(r.nodes[0])
    r.write(r.nodes[1], generation=1)
    if fault == "kill":
        victim.start()
    else:
        victim.signal(signal.SIGCONT)
    r.check(victim)
    r.wait_for_copies(r.nodes, factor)


def test_a_prefix_deletion_reaches_a_node_that_is_down(replicas):
    r = replicas(3, 1)
    r.write(r.nodes[0])
    r.wait_for_copies(r.nodes, 1)
    r.nodes[2].kill()
    request = stubs().ocache_pb2.DeletePrefixRequest(prefix="k/00")
    with r.nodes[0].client() as c:
        objects(c).DeletePrefix(request, timeout=60)
    r.values.update({k: None for k in r.values if k.startswith("k/00")})
    r.nodes[2].start()
    r.wait_for_copies(r.nodes, 1)
    r.check(r.nodes[2])

    request.prefix = "k/01"
    live = sum(k.startswith("k/01") and v is not None for k, v in r.values.items())
    with r.nodes[1].client() as c:
        for request.dry_run in (True, False):
            assert objects(c).DeletePrefix(request, timeout=60).deleted == live
        assert c.list_all("k/01") == []


def test_a_minority_does_not_serve(replicas):
    r = replicas(3, 3)
    r.write(r.nodes[0], count=20)
    r.wait_for_copies(r.nodes, 3)
    for node in r.nodes[1:]:
        node.kill()
    wait_for(lambda: not r.nodes[0].ready(), 60, "the refusal")
    with r.nodes[0].client() as c:
        for call in (lambda: c.get("k/0004"), lambda: c.put("k/0004", b"x")):
            code, text = error_of(call)
            assert (code, "majority" in text) == (grpc.StatusCode.UNAVAILABLE, True)
    r.nodes[1].start()
    wait_for(r.nodes[0].ready, 60, "the majority")
    r.check(r.nodes[0])


def test_running_without_replication_removes_the_journal(replicas):
    node = replicas(1, 1).nodes[0]
    journal = os.path.join(node.directory, "coordinator", "replica")
    assert os.path.exists(journal)
    node.stop()
    node.args += ["-rejoin", "keep"]
    node.start()
    assert not os.path.exists(journal)
