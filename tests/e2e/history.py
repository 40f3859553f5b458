"""Drives tests/cluster/history_load and judges the history that it records."""

import collections
import math
import os
import pathlib
import subprocess
import time

from cluster import Member, free_ports
from harness import ROOT, wait_for
from launch import with_parent

LONG = os.environ.get("OC_LONG") == "1"
KINDS = ("get", "multi", "list", "put", "ttl", "delete")
WRITES = ("put", "ttl", "delete")
Op = collections.namedtuple("Op", "kind key value start end code message")


def program():
    return os.path.join(
        os.environ.get("OCACHE_BUILD", os.path.join(ROOT, "build")),
        "tests",
        "cluster",
        "history_load",
    )


class Load:
    """The clients. `ops` is the history up to the last command, in time.monotonic() times."""

    def __init__(self, path, keys, deadline_s=5, threads=16, large_every=0):
        self.path, self.ops, self.rest = path, [], ""
        path.touch()
        self.file = path.open()
        command = [
            *with_parent(),
            program(),
            path,
            keys,
            threads,
            deadline_s * 1000,
            large_every,
        ]
        self.process = subprocess.Popen(
            list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def command(self, *words):
        print(*words, file=self.process.stdin, flush=True)
        assert self.process.stdout.readline() == "done\n"
        *lines, self.rest = (self.rest + self.file.read()).split("\n")
        for line in lines:
            kind, key, value, start, end, code, message = line.split(" ", 6)
            self.ops.append(
                Op(kind, int(key), int(value), int(start) / 1e9, int(end) / 1e9, int(code), message)
            )

    def use(self, nodes):
        """Returns when no other node has a request."""
        self.command("nodes", *(f"{n.host}:{n.grpc_port}" for n in nodes))

    def mix(self, pause_s=0.0, **weights):
        self.command("mix", int(pause_s * 1e6), *(weights.get(kind, 0) for kind in KINDS))

    def sweep(self, **weights):
        self.command("sweep", *(weights.get(kind, 0) for kind in KINDS))

    def wait_for_successes(self, count):
        """Until so many reads of a value, and so many writes, have begun and succeeded."""
        since, first = time.monotonic(), len(self.ops)

        def enough():
            self.command("flush")
            good = [
                op for op in self.ops[first:] if op.start > since and op.code == 0 and op.value > 0
            ]
            writes = sum(op.kind in WRITES for op in good)
            return min(writes, len(good) - writes) >= count or time.sleep(0.1)

        wait_for(enough, 120, f"{count} successful reads and writes")

    def close(self):
        self.process.kill()
        self.process.communicate()
        self.file.close()


Findings = collections.namedtuple("Findings", "reads wrong stale missed errors")


def judge(ops, since=0.0):
    """Checks the requests that ended after `since`, in a history without expiry, eviction or
    open requests. A write that failed may take effect at any later time."""
    writes = collections.defaultdict(lambda: [Op("delete", 0, 0, 0.0, 0.0, 0, "")])
    for op in ops:
        if op.kind in WRITES:
            writes[op.key].append(op if op.code == 0 else op._replace(end=math.inf))
    recent = [op for op in ops if op.end > since]
    reads = [op for op in recent if op.kind not in WRITES and op.code == 0]
    found = Findings(len(reads), [], [], [], [op for op in recent if op.code != 0])
    for read in reads:
        sources = [w for w in writes[read.key] if w.value == read.value and w.start < read.end]
        # A write that ended before this time was overwritten before the read began.
        horizon = max(w.start for w in writes[read.key] if w.end < read.start)
        if not sources:
            found.wrong.append(read)
        elif all(w.end < horizon for w in sources):
            (found.stale if read.value else found.missed).append(read)
    return found


class Replica(Member):
    """A member that keeps its gRPC port across restarts, and may run another build's program."""

    def __init__(self, directory, node_id, gossip, seeds, *args):
        super().__init__(directory, node_id, gossip, seeds, *args)
        at = self.args.index("-join-timeout")  # nodes wait for their seeds as by default
        del self.args[at : at + 2]
        self.port = free_ports(1)[0]
        pathlib.Path(self.log_path).touch()

    def keys(self):
        return int(self.metrics()["ocache_keys_total"])


def replicas(tmp_path, count, *args):
    """Nodes that seed each other; not started."""
    ports = free_ports(count)
    return [
        Replica(tmp_path / f"n{i}", f"node{i}", port, [p for p in ports if p != port], *args)
        for i, port in enumerate(ports)
    ]


def seed_each_other(*nodes):
    """Lets these nodes found the cluster without the others."""
    for node in nodes:
        node.args += ["-seeds", ",".join(f"127.0.0.1:{n.gossip}" for n in nodes if n is not node)]


def verdicts(nodes):
    """The log lines that declare a node down."""
    return [line for node in nodes for line in node.log().splitlines() if "replica is down" in line]


def wait_for_verdicts(observers, victims):
    """Until the last that each observer has logged of each victim is that it is down."""

    def is_down(victim, observer):
        news = [
            line
            for line in observer.log().splitlines()
            if "replica is" in line and victim.node_id in line
        ]
        return news and "is down" in news[-1]

    wait_for(lambda: all(is_down(v, o) for v in victims for o in observers), 60, "the verdicts")


def close_all(nodes):
    """Prints the logs, which pytest shows after a failure. A sanitizer's report is one."""
    logs = {node.node_id: node.log() for node in nodes}
    for node in nodes:
        node.close()
    for name, log in logs.items():
        print(f"---- {name}\n{log[-6000:]}")
    assert not any("Sanitizer" in log or "runtime error" in log for log in logs.values())


def build_last_release():
    tool = os.path.join(ROOT, "tools/build-previous")
    subprocess.run([tool, "object"], check=True, timeout=3000)
    return os.path.join(ROOT, ".deps/previous-object-0.9/build/src/apps/ocache")
