"""An upgrade keeps every value: from 0.9.0 node by node, and from earlier by a full stop."""

import pytest
from cluster import LONG_LEASE, all_joined, free_ports, start_together
from history import Replica, build_last_release, close_all, replicas
from netns import in_namespace, run
from released_cluster import BEFORE, MISSED, RECORDED, archives, make_nodes
from released_data import boot_id, unpack
from test_lost_writes import booted
from test_replication_operations import form
from test_replication_recovery import read, values, wait_for_copies, write


def check_start(nodes, factor, has_table):
    """At factor 1, a stand-in that returns after the owner drops what it held for that one."""
    wanted, first = BEFORE | MISSED, 2 if has_table else 3
    start_together(nodes[:first])
    start_together(nodes[first:])
    all_joined(nodes)
    for node in nodes:
        assert read(node, wanted) == wanted
    wait_for_copies(nodes, wanted, factor)
    wanted = write(nodes[0], values("upgraded"))
    assert read(nodes[2], wanted) == wanted


def recorded():
    for commit in RECORDED:
        for name, factor in archives(commit).items():
            in_ci = commit == "d9f7bfe3" and not name.endswith("killed")
            yield pytest.param(commit, name, factor, marks=[] if in_ci else [pytest.mark.long])


@pytest.mark.usefixtures("commit", "name", "factor")
@pytest.mark.parametrize(("commit", "name", "factor"), list(recorded()))
@in_namespace
def test_recorded_directories(tmp_path, commit, name, factor):
    """The directories remember ports, which other tests may have outside the namespace."""
    run("ip", "link", "set", "lo", "up")
    data = unpack(commit, name, tmp_path)
    nodes = make_nodes(data, factor)
    for node in nodes if name.endswith("killed") else ():
        booted(node, tmp_path, boot_id(data / "n0"))  # Another id means a power loss.
    try:
        check_start(nodes, factor, has_table=commit in ("abdd5f60", "d9f7bfe3"))
    finally:
        close_all(nodes)


@pytest.mark.long
@in_namespace
def test_an_empty_node_that_starts_first_costs_no_values(tmp_path):
    """It has no seeds, so it founds a cluster. The directories of 0.7.0 have no member table."""
    run("ip", "link", "set", "lo", "up")
    old = make_nodes(unpack("d0ba52f7", "cluster-2", tmp_path), 2)
    args = ("-replication-factor", "2", "-workers", "1", *LONG_LEASE)
    empty = Replica(tmp_path / "empty", "empty", free_ports(1)[0], [], *args)
    nodes, wanted = [*old, empty], BEFORE | MISSED
    try:
        empty.start()
        for node in old:
            node.args += ["-seeds", ",".join(f"127.0.0.1:{n.gossip}" for n in nodes)]
        start_together(old)
        all_joined(nodes)
        for node in nodes:
            assert read(node, wanted) == wanted
    finally:
        close_all(nodes)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("factor", [1, 2])
def test_a_rolling_upgrade_and_rollback(tmp_path, factor):
    nodes = replicas(tmp_path, 3, "-replication-factor", str(factor), "-workers", "1", *LONG_LEASE)
    old = build_last_release()
    try:
        for node in nodes:
            node.program = old
        wanted = write(form(nodes)[0], values("first"))
        for step, program in enumerate([None] * 3 + [old] * 3):
            node, other = nodes[step % 3], nodes[(step + 1) % 3]
            assert node.stop() == 0
            assert read(other, wanted) == wanted
            changed = dict(list(values(f"step {step}").items())[step::6])
            wanted |= write(other, changed)
            node.program = program
            node.start()
            all_joined(nodes)
            assert read(node, wanted) == wanted
    finally:
        close_all(nodes)
