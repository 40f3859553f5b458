"""A cluster is upgraded by a stop and start of all its nodes, which keeps every value."""

import pytest
from history import RELEASES, build_release, close_all
from netns import in_namespace, run
from released_cluster import BEFORE, FACTORS, MISSED, fill_and_stop, make_nodes
from released_data import unpack
from test_replication_operations import form
from test_replication_recovery import read, values, wait_for_copies, write


def check_start(nodes, factor):
    wanted = BEFORE | MISSED
    for node in form(nodes):
        assert read(node, wanted) == wanted
    wait_for_copies(nodes, wanted, factor)
    wanted = write(nodes[0], values("upgraded"))
    assert read(nodes[2], wanted) == wanted


@pytest.mark.usefixtures("factor")
@pytest.mark.parametrize("factor", FACTORS)
@in_namespace
def test_recorded_directories_of_0_7_0(tmp_path, factor):
    """The directories remember ports, which other tests may have outside the namespace."""
    run("ip", "link", "set", "lo", "up")
    nodes = make_nodes(unpack("d0ba52f7", f"cluster-{factor}", tmp_path), factor)
    try:
        check_start(nodes, factor)
    finally:
        close_all(nodes)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("factor", [1, 3])
@pytest.mark.parametrize("release", RELEASES)
def test_every_release_that_replicates(tmp_path, release, factor):
    nodes = make_nodes(tmp_path, factor)
    try:
        for node in nodes:
            node.program = build_release(release)
        fill_and_stop(nodes)
        for node in nodes:
            node.program = None
        check_start(nodes, factor)
    finally:
        close_all(nodes)
