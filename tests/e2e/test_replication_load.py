"""Joins, leaves, a rolling restart and a crash under load, at factors 1 to 3.

./check --long runs the scenario as documented, at default settings, and prints the figures. The
short run has fewer keys, a long deadline and a long lease. Stale reads, wrong bytes, misses
and errors fail it, and so does a running node that is declared down."""

import contextlib
import math
import time

import pytest
from cluster import all_see, start_together
from harness import wait_for
from history import (
    LONG,
    Load,
    Op,
    close_all,
    judge,
    replicas,
    seed_each_other,
    verdicts,
    wait_for_verdicts,
)

KEYS = 30_000 if LONG else 2_000
ARGS = () if LONG else ("-lease-duration", "8s", "-handoff-timeout", "80s", "-workers", "2")
MIX = {"get": 80, "multi": 2, "list": 2, "put": 14, "delete": 2}
PAUSE_S = 0.004 if LONG else 0.03
DOWN_S, BETWEEN_S = (2, 3) if LONG else (0, 0)


class Scenario:
    def __init__(self, tmp_path, factor):
        self.factor, self.rows, self.failures = factor, [], []
        self.nodes = replicas(tmp_path, 4, "-replication-factor", str(factor), *ARGS)
        seed_each_other(*self.nodes[:3])
        self.load = Load(tmp_path / "history", KEYS, deadline_s=5 if LONG else 60)
        self.up, self.since, self.killed = [], 0.0, None
        self.deserved = set()  # verdicts on the killed node

    def start(self, node):
        node.start()
        self.up.append(node)
        self.load.use(self.up)

    def stop(self, node):
        self.up.remove(node)
        self.load.use(self.up)
        assert node.stop() == 0

    def run_for(self, seconds):
        end = time.monotonic() + seconds
        self.load.wait_for_successes(10)
        time.sleep(max(end - time.monotonic(), 0))

    def begin(self):
        self.since = time.monotonic()
        self.load.use(self.up)
        self.load.mix(PAUSE_S, **MIX)
        self.run_for(0)

    def end(self, event, errors_until=0.0, misses_until=0.0):
        """Reads every key, and judges the requests since `begin`."""
        self.load.sweep(multi=1)
        self.load.use([])
        self.load.mix()
        found = judge(self.load.ops, self.since)
        missed = len({op.key for op in found.missed})
        late = [op for op in found.errors if op.end > errors_until]
        if self.factor == 1 and self.killed:  # Lists lack its keys until it has caught up.
            late = [op for op in late if not op.message.startswith("keys are missing until")]
        if not LONG:
            late = [op for op in late if op.start > errors_until]
        self.rows.append(
            f"factor {self.factor}, {event}: {found.reads} reads, {len(found.stale)} stale, "
            f"{missed} keys missed, {len(found.errors)} errors"
        )
        self.failures += [(event, "wrong", op) for op in found.wrong[:3]]
        self.failures += [(event, "stale", op) for op in found.stale[:3]]
        self.deserved |= {
            line for line in verdicts(self.nodes) if self.killed and self.killed.node_id in line
        }
        self.failures += [(event, "verdict", v) for v in set(verdicts(self.nodes)) - self.deserved]
        self.failures += [(event, "error", op) for op in late[:3]]
        self.failures += [(event, "miss", op) for op in found.missed if op.start > misses_until][:3]
        return found

    def fill(self):
        self.up = self.nodes[:3]
        start_together(self.up)
        self.load.use(self.up)
        self.load.sweep(put=1)
        all_see(self.up, active=3)
        self.end("three nodes start together")

    def join(self):
        new = self.nodes[3]
        self.start(new)
        wait_for(lambda: new.keys() > KEYS * self.factor // 8, 120, "keys on the new node")
        self.run_for(BETWEEN_S)

    def join_overwrite_leave(self):
        self.begin()
        self.join()
        self.end("a fourth node joins")
        self.begin()
        self.load.sweep(put=9, delete=1)
        self.stop(self.nodes[3])
        self.run_for(BETWEEN_S)
        self.end("overwrite everything, the fourth node leaves")

    def leave(self):
        self.begin()
        self.stop(self.nodes[0])
        self.run_for(BETWEEN_S)
        self.end("one of three nodes leaves")
        self.start(self.nodes[0])

    def rolling_restart(self, change=lambda node: None):
        self.begin()
        for node in self.nodes[:3]:
            self.stop(node)
            change(node)
            self.run_for(DOWN_S)
            self.start(node)
            self.run_for(BETWEEN_S)

    def crash(self):
        self.begin()
        victim = self.killed = self.nodes[1]
        killed_at = time.monotonic()
        victim.kill()
        self.up.remove(victim)
        self.load.use(self.up)
        wait_for_verdicts(self.up, [victim])
        self.run_for(2 * BETWEEN_S)
        limit = killed_at + (2 if self.factor > 1 else 15) if LONG else time.monotonic()
        found = self.end(
            "kill -9", errors_until=limit, misses_until=math.inf if self.factor == 1 else 0
        )
        last_s = max((op.end - killed_at for op in found.errors), default=0)
        self.rows[-1] += f", the last {last_s:.2f} s after it"
        self.begin()
        self.start(victim)
        returned_at = time.monotonic()
        self.run_for(BETWEEN_S)
        self.end("the killed node returns", misses_until=returned_at if self.factor == 1 else 0)
        self.killed = None


@contextlib.contextmanager
def scenario(tmp_path, capsys, factor):
    s = Scenario(tmp_path, factor)
    try:
        yield s
        for node in s.up:
            assert node.stop() == 0
    finally:
        s.load.close()
        with capsys.disabled() if LONG else contextlib.nullcontext():
            print("", *s.rows, sep="\n")
        print(*s.failures, sep="\n")
        close_all(s.nodes)
    assert s.failures == []


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "factor", [pytest.param(f, marks=pytest.mark.alone) for f in (1, 2, 3)] if LONG else [2]
)
def test_changes_under_load(tmp_path, capsys, factor):
    with scenario(tmp_path, capsys, factor) as s:
        s.fill()
        s.leave()
        s.rolling_restart()
        s.end("rolling restart")
        s.crash()
        s.join_overwrite_leave()


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(3600)
def test_a_higher_factor_under_load(tmp_path, capsys):
    with scenario(tmp_path, capsys, 1) as s:
        s.fill()
        s.factor = 3
        s.rolling_restart(lambda node: node.args.extend(["-replication-factor", "3"]))
        wait_for(
            lambda: all(node.metrics()["ocache_replication_factor"] == 3 for node in s.up),
            120,
            "the new factor",
        )
        s.end("rolling restart from factor 1")
        s.crash()


def test_keys_that_are_written_all_the_time_can_be_read(tmp_path):
    """The newest write of such a key is mostly pending, so reads must keep their result."""
    nodes = replicas(tmp_path, 2, "-replication-factor", "2", *ARGS)
    load = Load(tmp_path / "history", 10, deadline_s=60, threads=128)
    try:
        start_together(nodes)
        load.use(nodes)
        load.mix(put=1)
        for kind in ("get", "multi", "list") * 3:
            load.sweep(**{kind: 1})
        load.use([])
        found = judge(load.ops)
        assert found.wrong == found.stale == []
        assert found.errors == found.missed == []
    finally:
        load.close()
        close_all(nodes)


def test_nodes_that_start_together_are_ready_only_as_one_cluster(tmp_path):
    for attempt in range(5):
        nodes = replicas(tmp_path / str(attempt), 2, "-replication-factor", "2", *ARGS)
        try:
            start_together(nodes)
            with nodes[0].client() as a, nodes[1].client() as b:
                a.put("key", b"old")
                b.put("key", b"new")
                assert a.find("key") == b"new"
        finally:
            close_all(nodes)


def test_the_judge_finds_stale_reads_misses_and_wrong_values():
    def op(kind, value, start, end, code=0):
        return Op(kind, 1, value, start, end, code, "")

    writes = [
        op("put", 1, 1, 2),
        op("put", 2, 3, 6),
        op("delete", 0, 9, 10),
        op("put", 3, 13, 14, code=14),
    ]
    right = [
        op("get", 0, 0.5, 1.5),
        op("get", 1, 4, 5),
        op("list", 2, 7, 8),
        op("get", 0, 15, 16),
        op("get", 3, 17, 18),
    ]
    wrong = [op("get", -1, 7, 8), op("get", 3, 7, 8)]
    stale = [op("get", 1, 7, 8), op("multi", 2, 11, 12)]
    missed = [op("get", 0, 7, 8)]
    assert judge(writes + right + wrong + stale + missed) == (10, wrong, stale, missed, writes[3:])
