"""Conditional writes and TTL changes while nodes stop, crash, pause and join."""

import concurrent.futures
import resource
import signal
import threading
import time

import pytest
from cluster import LONG_LEASE
from harness import pattern, wait_for
from test_absence import owners
from test_replication import replicas  # noqa: F401 (a fixture)
from writes import Code, Counters, Writer, code_of, is_steady


def down(node):
    return node.metrics()['ocache_replication_members{health="down"}']


def settle(nodes):
    for n in nodes:
        wait_for(lambda n=n: is_steady(n, len(nodes)), 120, "a steady cluster")


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "factor",
    [pytest.param(1, marks=pytest.mark.long), pytest.param(2, marks=pytest.mark.faults), 3],
)
def test_counters_across_a_restart_a_crash_a_pause_and_a_join(replicas, factor):  # noqa: F811
    r = replicas(3, factor)
    settle(r.nodes)
    counters = Counters(r.nodes[0], [f"counter/{i}" for i in range(12)])
    victim, over, away = r.nodes[2], threading.Event(), threading.Event()

    def work(node, at):
        while not over.wait(0.05):
            if node is victim and away.is_set():
                continue
            with Writer(node) as w:  # a node that restarts has another port
                code = Code.OK
                while code != Code.UNAVAILABLE and not over.wait(0.01):
                    at += 1
                    code = counters.step(w, counters.keys[at % len(counters.keys)])

    def progress():
        before = counters.total()
        wait_for(lambda: counters.total() >= before + 40, 120, "increments")

    pool = concurrent.futures.ThreadPoolExecutor(6)
    workers = [pool.submit(work, r.nodes[i % 3], i) for i in range(6)]
    try:
        for end in (victim.stop, victim.kill):
            progress()
            away.set()
            end()
            progress()
            victim.start()
            away.clear()
            settle(r.nodes)
        progress()
        victim.signal(signal.SIGSTOP)
        wait_for(lambda: down(r.nodes[0]) > 0 and down(r.nodes[1]) > 0, 60, "the failover")
        progress()
        victim.signal(signal.SIGCONT)
        settle(r.nodes)
        r.add()
        settle(r.nodes)
        progress()
    finally:
        over.set()
        if victim.process is not None:
            victim.signal(signal.SIGCONT)
        pool.shutdown()
    assert [w.exception() for w in workers] == [None] * 6
    counters.check(r.nodes[0], may_miss=factor == 1)


def test_a_delete_if_present_reaches_an_owner_that_is_down(replicas):  # noqa: F811
    a, b = replicas(2, 1, *LONG_LEASE).nodes
    settle([a, b])
    keys = [f"k{i}" for i in range(60)]
    with Writer(a) as w:
        for key in keys:
            w.put(key, b"old")
        b.kill()
        wait_for(lambda: down(a) == 1, 60, "the failover")
        codes = {code_of(w.delete, key, {"present": True}) for key in keys}
        assert codes == {Code.OK, Code.FAILED_PRECONDITION}
        b.start()
        settle([a, b])
        assert [w.get(key) for key in keys] == [None] * len(keys)


def test_a_ttl_change_reaches_every_replica(replicas):  # noqa: F811
    b, a = replicas(2, 2, *LONG_LEASE).nodes  # The first node outlives the other.
    settle([a, b])
    at = int(time.time()) + 9999
    values = {f"k{i}": pattern((10, 100_000, 600_000)[i % 3], i) for i in range(24)}
    with Writer(a) as w:
        for key, data in values.items():
            w.put(key, data, content_type="a/b")
        versions = {key: w.set_ttl(key, {"at_seconds": at}) for key in values}
    settle([a, b])
    wait_for(lambda: a.metrics()["ocache_replication_hints"] == 0, 60, "no hints")
    a.kill()
    wait_for(lambda: down(b) == 1, 60, "the failover")
    with Writer(b) as w:
        for key, data in values.items():
            assert w.get(key) == (data, versions[key])
            assert (w.stat(key).expires_at_seconds, w.stat(key).content_type) == (at, "a/b")


def test_a_conditional_put_that_the_store_refuses_does_not_block_lists(replicas):  # noqa: F811
    """The stored values are of another primary, which is down."""
    a, b = replicas(2, 2, *LONG_LEASE).nodes
    settle([a, b])
    key = next(k for k, owner in owners(a).items() if owner == b.node_id)
    with Writer(a) as w:
        version = w.put(key, b"old")
        wait_for(lambda: a.metrics()["ocache_replication_pending_writes"] == 0, 60, "the commit")
        b.kill()
        wait_for(lambda: down(a) == 1, 60, "the failover")
        wait_for(lambda: code_of(w.put, "other", b"x") == Code.OK, 60, "writes")
        limits = resource.prlimit(a.process.pid, resource.RLIMIT_FSIZE)
        resource.prlimit(a.process.pid, resource.RLIMIT_FSIZE, (1, limits[1]))
        assert code_of(w.put, key, b"new" * 5000, {"version": version}) == Code.RESOURCE_EXHAUSTED
        resource.prlimit(a.process.pid, resource.RLIMIT_FSIZE, limits)
        wait_for(lambda: a.metrics()["ocache_replication_pending_writes"] == 0, 60, "its end")
        assert w.get(key) == (b"old", version)
        assert key in w.client.list_all()
