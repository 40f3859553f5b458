"""Members return with empty or damaged disks, or do not return."""

import pathlib
import shutil

import pytest
from cluster import LONG_LEASE, all_joined, free_ports, start_together, stop_all
from harness import wait_for
from history import Replica, close_all, replicas
from netns import in_namespace, run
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


def reason(node):
    return node.readiness()[1].get("reason", "")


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
    # The others have no majority without it, but it is back at its address.
    all_joined(nodes)
    assert any("the cluster starts again" in node.log() for node in away)
    assert read(writer) == {found}
    stop_all(nodes)


@pytest.mark.parametrize("unique", [False, True])
def test_nodes_that_have_moved_need_unique_ids(nodes, unique):
    *lost, survivor = nodes
    form(nodes)
    write(survivor, b"old")
    for node in lost:
        node.kill()
    for node in lost:
        shutil.rmtree(node.directory)
        node.args += ["-advertise-addr", f"localhost:{node.grpc_port}"]
        node.args += ["-node-id-unique"] if unique else []
        node.start(wait_ready=False)
    if not unique:
        wait_for(lambda: "-node-id-unique" in reason(survivor), 90, "why")
        assert cli_of(survivor)("cluster", "recover").returncode == 0
    all_joined(nodes)
    assert read(survivor) == {None if unique else b"old"}


def test_emptied_nodes_wait_for_all_their_seeds(nodes, tmp_path):
    """The silent one may have joined and taken over while the survivor was cut off."""
    *lost, survivor = nodes
    form(nodes)
    write(survivor, b"old")
    args = ("-replication-factor", "3", "-workers", "1", *LONG_LEASE)
    silent = Replica(tmp_path / "silent", "silent", free_ports(1)[0], [survivor.gossip], *args)
    seeds = ",".join(f"127.0.0.1:{node.gossip}" for node in [*nodes, silent])
    for node in lost:
        node.kill()
    for node in lost:
        shutil.rmtree(node.directory)
        node.args += ["-seeds", seeds]
        node.start(wait_ready=False)
    wait_for(lambda: "not all its -seeds answer" in reason(survivor), 90, "the survivor's reason")
    named = f"the seed 127.0.0.1:{silent.gossip}: it does not answer"
    wait_for(lambda: all(named in reason(node) for node in lost), 90, "the seed's name")
    assert not any(node.ready() for node in nodes)
    try:
        silent.start(wait_ready=False)
        all_joined([*nodes, silent])
        assert read(survivor) == {None}
    finally:
        close_all([silent])


@pytest.mark.long
@in_namespace
def test_a_seed_counts_if_it_answers_at_an_address_that_gossip_does_not_list(nodes):
    """As behind NAT, or for a minute after a node has moved."""
    run("ip", "link", "set", "lo", "up")
    *lost, survivor = nodes
    survivor.args += ["-cluster-addr", f"0.0.0.0:{survivor.gossip}"]
    form(nodes)
    write(survivor, b"old")
    for node in lost:
        node.kill()
    for node in lost:
        shutil.rmtree(node.directory)
        node.args += ["-seeds", f"127.0.0.2:{survivor.gossip}"]
        node.start(wait_ready=False)
    all_joined(nodes)
    assert read(survivor) == {None}


def test_recover_says_what_it_drops_and_can_keep_it(nodes):
    *away, last = nodes
    form(nodes)
    write(last, b"kept")
    for node in nodes:
        assert node.stop() == 0
    for node in away:
        node.args += ["-join-timeout", "1s"]
        node.start(wait_ready=False)
    wait_for(lambda: all("cannot reach a majority" in n.log() for n in away), 60, "the refusal")
    cli = cli_of(away[0])
    assert "has no --dry-run" in cli.fails("cluster", "leave", "--dry-run")
    removed, dropping = cli.ok("cluster", "recover", "--dry-run").decode().split(";")
    assert [node.node_id in removed for node in nodes] == [False, False, True]
    assert [node.node_id in dropping for node in nodes] == [True, True, False]
    assert not away[0].ready()
    assert cli("cluster", "recover", "--keep-values").returncode == 0
    all_joined(away)
    assert read(away[1]) == {b"kept"}


def test_recover_says_so_if_it_drops_nothing(nodes):
    survivor, *lost = nodes
    form(nodes)
    for node in lost:
        node.kill()
    wait_for(lambda: not survivor.ready(), 60, "the refusal")
    cli = cli_of(survivor)
    explain = ("cluster", "recover", "--dry-run")
    wait_for(lambda: cli(*explain).returncode == 0, 60, "that it may recover")
    assert cli.ok(*explain).decode().endswith("; the remaining nodes keep theirs.\n")


def test_a_damaged_vote_file_is_noticed(nodes):
    first, second, third = nodes
    form(nodes)
    write(first, b"kept")
    stop_all(nodes)
    files = list(pathlib.Path(first.directory).glob("coordinator/vote-*"))
    newer = max(files, key=lambda file: int.from_bytes(file.read_bytes()[8:16], "little"))
    with newer.open("r+b") as file:
        file.write(b"junk")
    for node in (first, second):
        node.start(wait_ready=False)
    wait_for(lambda: "needs every voter" in reason(first), 90, "why")
    third.start(wait_ready=False)
    all_joined(nodes)
    assert read(first) == {b"kept"}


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
