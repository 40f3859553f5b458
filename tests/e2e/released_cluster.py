"""The clusters behind released/*/cluster-*.tar.xz, whose README says how to record them."""

import pathlib
import sys
import tarfile
import tempfile

from cluster import LONG_LEASE, all_see, start_together, stop_all
from harness import drop_stubs
from history import close_all, replicas
from released_data import FOLDER
from test_replication_operations import form
from test_replication_recovery import KEYS, values, write

FACTORS = (1, 2, 3)
# By commit: the factors of its clusters that stopped cleanly, and of those that were killed.
RECORDED = {
    "1ee113f": ((1,), (1,)),
    "82e14b4": ((1, 3), (3,)),
    "e8d8fe0": ((1, 3), (3,)),
    "d0ba52f7": (FACTORS, (1, 3)),
    "abdd5f60": (FACTORS, (1, 3)),
    "d9f7bfe3": (FACTORS, (1, 3)),
}
WITHOUT_REPLICATION = "1ee113f"
BEFORE = values("old")
MISSED = values("new", KEYS[::2], deleting=True)


def make_nodes(directory, factor):
    args = ("-replication-factor", str(factor), "-workers", "1", "-tokens", "64", *LONG_LEASE)
    return replicas(directory, 3, *args, "-segment-size", "1MiB")


def archives(commit):
    """{name: factor}"""
    clean, killed = RECORDED[commit]
    return {f"cluster-{f}": f for f in clean} | {f"cluster-{f}-killed": f for f in killed}


def fill_and_stop(nodes, killed=False):
    """The last node misses writes, so the other journals have hints."""
    write(form(nodes)[0], BEFORE)
    assert nodes[2].stop() == 0
    write(nodes[0], MISSED)
    end(nodes[:2], killed)


def fill_and_stop_without_replication(nodes, killed):
    """A node that missed writes would serve stale values. That release has no leases either."""
    for node in nodes:
        at = node.args.index("-lease-duration")
        del node.args[at : at + 2]
    start_together(nodes)
    all_see(nodes, active=3)
    write(nodes[0], BEFORE)
    write(nodes[0], MISSED)
    end(nodes, killed)


def end(nodes, killed):
    if not killed:
        stop_all(nodes)
    for node in nodes if killed else ():
        node.kill()


def record(commit, name, factor):
    fill = fill_and_stop_without_replication if commit == WITHOUT_REPLICATION else fill_and_stop
    with tempfile.TemporaryDirectory() as directory:
        nodes = make_nodes(pathlib.Path(directory), factor)
        try:
            fill(nodes, name.endswith("killed"))
        finally:
            close_all(nodes)
        with tarfile.open(FOLDER / commit / f"{name}.tar.xz", "w:xz") as archive:
            archive.add(directory, "data")


if __name__ == "__main__":
    for each in archives(sys.argv[1]).items():
        if not (FOLDER / sys.argv[1] / f"{each[0]}.tar.xz").exists():
            record(sys.argv[1], *each)
    drop_stubs()
