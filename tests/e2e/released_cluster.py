"""The clusters behind released/*/cluster-*.tar.xz, whose README says how to record them."""

import pathlib
import sys
import tarfile
import tempfile

from cluster import LONG_LEASE, stop_all
from harness import drop_stubs
from history import close_all, replicas
from released_data import FOLDER
from test_replication_operations import form
from test_replication_recovery import KEYS, values, write

FACTORS = (1, 2, 3)
BEFORE = values("old")
MISSED = values("new", KEYS[::2], deleting=True)


def make_nodes(directory, factor):
    args = ("-replication-factor", str(factor), "-workers", "1", "-tokens", "64", *LONG_LEASE)
    return replicas(directory, 3, *args, "-segment-size", "1MiB")


def fill_and_stop(nodes):
    """The last node misses writes, so the other journals have hints."""
    write(form(nodes)[0], BEFORE)
    assert nodes[2].stop() == 0
    write(nodes[0], MISSED)
    stop_all(nodes[:2])


def record(commit, factor):
    with tempfile.TemporaryDirectory() as directory:
        nodes = make_nodes(pathlib.Path(directory), factor)
        try:
            fill_and_stop(nodes)
        finally:
            close_all(nodes)
        with tarfile.open(FOLDER / commit / f"cluster-{factor}.tar.xz", "w:xz") as archive:
            archive.add(directory, "data")


if __name__ == "__main__":
    for each in FACTORS:
        record(sys.argv[1], each)
    drop_stubs()
