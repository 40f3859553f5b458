"""A member returns with an empty disk."""

import shutil

import pytest
from cluster import LONG_LEASE, all_joined, start_together, stop_all
from harness import wait_for
from history import close_all, replicas
from test_replication_admin import cli_of

KEYS = [f"{i}/key" for i in range(60)]
NO_SEEDS = "-seeds names no other node"


@pytest.fixture
def nodes(tmp_path):
    """Three nodes at factor 3 that seed each other; not started."""
    made = replicas(tmp_path, 3, "-replication-factor", "3", "-workers", "1", *LONG_LEASE)
    for node in made:
        node.args += ["-join-timeout", "60s"]
    yield made
    close_all(made)


def form(nodes):
    start_together(nodes)
    all_joined(nodes)


def write(node, value):
    with node.client() as client:
        for key in KEYS:
            client.put(key, value)


def read(node):
    with node.client() as client:
        return {client.find(key) for key in KEYS}


@pytest.mark.parametrize(("rejoin", "found"), [("sync", None), ("keep", b"old")])
def test_the_last_writer_loses_its_disk(nodes, rejoin, found):
    *away, writer = nodes
    form(nodes)
    write(writer, b"old")
    for node in away:
        assert node.stop() == 0
    write(writer, b"new")
    writer.kill()
    shutil.rmtree(writer.directory)
    for node in nodes:
        node.args += ["-rejoin", rejoin]
        node.start(wait_ready=False)
    # It had the only vote.
    wait_for(lambda: all("cannot reach a majority" in n.log() for n in away), 60, "the refusal")
    assert not any(node.ready() for node in nodes)
    assert cli_of(away[0])("cluster", "recover").returncode == 0
    all_joined(nodes)
    assert read(writer) == {found}
    stop_all(nodes)


def test_a_member_warns_until_it_has_seeds(nodes):
    first, second, _ = nodes
    first.args += ["-seeds", ""]
    form(nodes)
    write(first, b"kept")
    wait_for(lambda: NO_SEEDS in first.log(), 60, "the warning")
    assert first.stop() == 0
    first.args += ["-seeds", f"127.0.0.1:{second.gossip}"]
    first.start()
    all_joined(nodes)
    assert read(first) == {b"kept"}
    stop_all(nodes)
    assert [node.log().count(NO_SEEDS) for node in nodes] == [1, 0, 0]


def test_a_node_that_is_its_own_seed_warns_once_it_has_members(nodes):
    first = nodes[0]
    first.args += ["-seeds", f"127.0.0.1:{first.gossip}"]
    assert first.start().stop() == 0
    assert NO_SEEDS not in first.log()
    form(nodes)
    assert first.stop() == 0
    first.start()  # It looks up its seeds now, instead of within a minute.
    wait_for(lambda: NO_SEEDS in first.log(), 120, "the warning")
