"""Restarts, crashes, joins and drains on a full cache. Each test counts the values that survive."""

from contextlib import suppress
from pathlib import Path

import pytest
from cluster import LONG_LEASE, all_joined
from harness import stubs, wait_for
from history import close_all, replicas, seed_each_other
from test_replication_admin import call, members, settled
from test_replication_operations import form
from test_replication_recovery import cluster, read, write  # noqa: F401 (a fixture)

# ruff: noqa: F811

LIMIT = 16 << 20
VALUE = bytes(32_000)
ARGS = ("-max-disk-usage", str(LIMIT), "-handoff-timeout", "2m", *LONG_LEASE)
# A node evicts a segment of 512 KiB at a time. It may do so whenever it opens a new one.
# This many values are three segments, or a ninth of a node.
SLACK = 48


def stored(*nodes):
    """Their keys. Unlike a get, this does not count as a read."""
    keys = set()
    for node in nodes:
        with node.client() as c:
            keys.update(
                c.stub.ListLocal(stubs().cache_pb2.ListRequest(limit=1000), timeout=60).keys
            )
    return keys


def has_next_segment(node):
    """Whether one is less than half full. If not, a timer reserves another, which may evict."""
    for path in Path(node.directory, "seg").iterdir():
        with suppress(FileNotFoundError):
            status = path.stat()
            if 2 * status.st_size < 512 * status.st_blocks:
                return True
    return False


def wait_for_eviction(node):
    """It goes on until an eighth of such a small disk is free."""
    wait_for(lambda: node.metrics()["ocache_disk_usage_ratio"] <= 7 / 8, 120, "eviction")


def fill(nodes, share=1.2, factor=1):
    count = int(share * LIMIT * len(nodes) / factor / len(VALUE))
    write(form(nodes)[0], {f"{i}/key": VALUE for i in range(count)})
    for node in nodes:
        wait_for_eviction(node)
    return stored(*nodes)


def hits(node, keys):
    return {key for key, value in read(node, keys).items() if value == VALUE}


def drain(node, rest):
    call(node, "Drain")
    assert node.wait(120) == 0
    settled(rest)


@pytest.mark.parametrize("how", ["stop", pytest.param("kill", marks=pytest.mark.long)])
def test_a_restart_keeps_the_values_of_both_nodes(cluster, how):
    nodes = a, b = cluster(2, 1, *ARGS)
    before = fill(nodes)
    hits(a, sorted(stored(b))[::2])
    getattr(b, how)()
    all_joined([a, b.start()])
    assert len(hits(a, before)) >= len(before) - 2 * SLACK


def test_a_stop_fills_the_free_room_with_read_values_first(cluster):
    nodes = a, b = cluster(2, 1, *ARGS)
    fill(nodes, share=0.55)
    own, hot = stored(a), hits(a, sorted(stored(b))[::8])
    assert b.stop() == 0
    assert hits(a, hot) == hot
    assert len(hits(a, own)) >= len(own) - SLACK


def test_a_drain_exchanges_only_unread_values_for_read_ones(cluster):
    nodes = a, b = cluster(2, 1, *ARGS)
    fill(nodes)
    for node in nodes:  # An eviction after the reads would use them up before the drain.
        wait_for(lambda n=node: has_next_segment(n), 120, "the next segment")
        wait_for_eviction(node)
    own, brought = stored(a), hits(a, sorted(stored(b))[::5])
    hot = hits(a, sorted(own)[::5]) | brought
    drain(b, [a])
    assert hits(a, hot) == hot
    assert len(hits(a, own)) >= len(own) - len(brought) - SLACK


def test_a_drain_exchanges_values_for_those_that_were_read_more_often(cluster):
    nodes = a, b = cluster(2, 1, *ARGS)
    fill(nodes)
    for node in nodes:
        wait_for(lambda n=node: has_next_segment(n), 120, "the next segment")
        wait_for_eviction(node)
    hits(a, stored(a, b))
    hot = hits(a, sorted(stored(b))[::10])
    drain(b, [a])
    assert hits(a, hot) == hot


@pytest.mark.long
def test_a_drain_displaces_no_read_values(cluster):
    nodes = a, b = cluster(2, 1, *ARGS)
    hits(a, fill(nodes))
    own = stored(a)
    drain(b, [a])
    assert len(hits(a, own)) >= len(own) - SLACK


@pytest.mark.long
@pytest.mark.parametrize("factor", [1, 2])
def test_a_join_keeps_the_values(cluster, factor):
    *old, new = nodes = cluster(3, factor, *ARGS)
    seed_each_other(*old)
    before = fill(old, factor=factor)
    new.start()
    all_joined(nodes)
    assert len(before & stored(*nodes)) >= len(before) - 2 * SLACK


@pytest.mark.long
def test_second_copies_displace_no_values_after_a_crash(cluster):
    a, b, c = nodes = cluster(3, 2, *ARGS)
    fill(nodes, factor=2)
    own = stored(a)
    c.kill()
    wait_for(lambda: " down " in members(a)[c.node_id], 120, "the verdict")
    call(a, "Forget", node_id=c.node_id)
    settled([a, b])
    assert len(own & stored(a)) >= len(own) - SLACK


def test_a_node_that_is_full_of_invalid_values_is_refilled(cluster):
    nodes = a, b = cluster(2, 2, *ARGS)
    before = fill(nodes, factor=2)
    assert b.stop() == 0
    wait_for(lambda: a.sees(active=1), 60, "the node to leave the ring")
    call(a, "Forget", node_id=b.node_id)
    all_joined([a, b.start()])
    assert a.stop() == 0
    assert len(hits(b, before)) >= len(before) - 2 * SLACK


@pytest.fixture
def default_nodes(tmp_path):
    """Six nodes, not started, with the least disk limit that protects values from garbage."""
    nodes = replicas(tmp_path, 6, "-max-disk-usage", "128MiB")
    yield nodes
    close_all(nodes)


def age(nodes, count):
    """Writes each value three times."""
    seed_each_other(*nodes)
    form(nodes)
    for _ in range(3):
        keys = write(nodes[0], {f"{i}/key": VALUE for i in range(count)})
    return set(keys)


def replace(running, new):
    """Stops the first of the list, and appends the new node once it passes /ready."""
    assert running.pop(0).stop() == 0
    new.args += ["-seeds", ",".join(f"127.0.0.1:{node.gossip}" for node in running)]
    running.append(new.start(timeout_s=180))


@pytest.mark.long
def test_replacing_aged_half_full_nodes_in_turn_keeps_every_value(default_nodes):
    running = default_nodes[:3]
    keys = age(running, 6000)
    assert hits(running[0], keys) == keys
    for new in default_nodes[3:]:
        replace(running, new)
    settled(running)
    assert hits(running[0], keys) == keys
    with running[0].client() as c:
        assert set(c.list_all()) == keys


@pytest.mark.long
def test_a_full_node_that_has_stopped_holds_up_its_replacement_for_a_minute_only(default_nodes):
    running = default_nodes[:3]
    keys = age(running, 13_000)
    replace(running, default_nodes[3])
    settled(running)
    # The other two nodes' values fill over 70 % of their disks.
    assert len(hits(running[0], keys)) * len(VALUE) > 2 * 0.7 * (128 << 20)
    with running[0].client() as c:
        assert c.list_all()


@pytest.mark.long
def test_a_node_gets_its_values_back_after_the_default_hint_memory_has_overflowed(cluster):
    a, b = nodes = form(cluster(2, 1))
    keys = [f"{i}/".ljust(30_000, "k") for i in range(6000)]  # Half of them take 86 MiB of hints.
    write(a, dict.fromkeys(keys[:500], b"old"))
    b.kill()
    wanted = write(a, dict.fromkeys(keys, b"new"))
    assert "too many hints" in a.log()
    b.start()
    settled(nodes)
    assert sum(value == b"new" for value in read(b, wanted).values()) == len(keys)
