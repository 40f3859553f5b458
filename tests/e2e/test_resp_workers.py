"""Local Redis connections leave the last worker, and return to it when the others are busy."""

import contextlib
import os
import subprocess
from pathlib import Path

import pytest
from harness import wait_for
from resp import PORT, Conn, valkey

CORES = sorted(os.sched_getaffinity(0))
pytestmark = pytest.mark.skipif(len(CORES) < 2, reason="needs two cores")


@pytest.fixture
def two_workers(new_node):
    os.sched_setaffinity(0, CORES[:2])
    try:
        return new_node(*PORT, "-workers", "2")
    finally:
        os.sched_setaffinity(0, CORES)


def watched(node):
    """The number of descriptors in each of the node's epoll sets."""
    counts = {}
    for path in Path(f"/proc/{node.pid}/fdinfo").iterdir():
        with contextlib.suppress(FileNotFoundError):
            counts[path.name] = path.read_text().count("tfd:")
    return counts


def busy_loops(node):
    return sum(count >= 20 for count in watched(node).values())


def test_a_connection_keeps_its_state_when_it_moves(two_workers):
    with contextlib.ExitStack() as stack:
        conns = [stack.enter_context(Conn(two_workers.resp_port)) for _ in range(40)]
        for i, c in enumerate(conns):
            assert c("SELECT", i % 2) == c("CLIENT", "SETNAME", i) == c("MULTI") == "OK"
            assert [c("INCR", i) for _ in range(10)] == ["QUEUED"] * 10
        assert busy_loops(two_workers) == 2
        for c in conns:
            assert c("EXEC") == list(range(1, 11))
        wait_for(
            lambda: all(c("PING") for c in conns) and busy_loops(two_workers) == 1, 30, "moves"
        )
        for i, c in enumerate(conns):
            assert c("INCR", i) == 11 and c("CLIENT", "GETNAME") == b"%d" % i
        assert two_workers.stop() == 0


@pytest.mark.long
@pytest.mark.alone
def test_connections_return_under_load(two_workers):
    with contextlib.ExitStack() as stack:
        conns = [stack.enter_context(Conn(two_workers.resp_port)) for _ in range(40)]
        counts = []

        def loops_after_commands():
            counts.extend(c("INCR", "n") for c in conns)
            return busy_loops(two_workers)

        wait_for(lambda: loops_after_commands() == 1, 30, "one worker")
        options = f"-p {two_workers.resp_port} -c 8 -P 64 -n 100000000 -r 9999 -t set".split()
        load = subprocess.Popen([valkey("benchmark"), *options], stdout=subprocess.DEVNULL)
        stack.callback(load.wait)
        stack.callback(load.kill)
        wait_for(lambda: loops_after_commands() == 2, 60, "both workers")
        load.kill()
        wait_for(lambda: loops_after_commands() == 1, 30, "one worker again")
        assert counts == list(range(1, len(counts) + 1))
