"""Only a majority serves: partitions, restores, stops of the whole cluster, and changes of size."""

import contextlib
import itertools
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from cluster import LONG_LEASE, all_joined, all_see, start_together, stop_all
from harness import error_of, wait_for
from history import close_all, seed_each_other, wait_for_verdicts
from netns import Inhabitant, Network, in_namespace
from resp import PORT, Conn
from test_replication_admin import cli_of, members, settled
from test_replication_operations import count, form, lost_writes, probe_failure, wait_to_refuse
from test_replication_recovery import (
    ARGS,
    KEYS,
    assert_nothing_older,
    cluster,  # noqa: F401 (a fixture)
    local_values,
    read,
    values,
    wait_for_copies,
    write,
)

# ruff: noqa: F811

UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


def cases(short, *choices, mark=pytest.mark.long):
    """Every combination; those that are not in `short` have the mark."""
    return [
        pytest.param(*case, marks=[] if case in short else [mark])
        for case in itertools.product(*choices)
    ]


# Each cuts the network, and returns the groups of nodes of which one must cease to serve.


def split(nodes):
    minority, majority = nodes[: len(nodes) // 2], nodes[len(nodes) // 2 :]
    for side, others in ((minority, majority), (majority, minority)):
        for node in side:
            node.place.drop(*(f"ip saddr {other.host}" for other in others))
    return [minority]


def one_link(nodes):
    a, b = nodes[:2]
    a.place.drop(f"ip saddr {b.host}")
    b.place.drop(f"ip saddr {a.host}")
    return [[a], [b]]


def one_way(nodes):
    """The first node calls the others, but their calls do not reach it."""
    a, *others = nodes
    a.place.drop(*(f"ip saddr {other.host} tcp dport {a.grpc_port}" for other in others))
    return [[a]]


def find_or_refuse(client, key):
    try:
        return client.find(key)
    except grpc.RpcError as e:
        assert e.code() == UNAVAILABLE, e
        return None


@pytest.mark.usefixtures("cut", "factor")
@pytest.mark.parametrize(
    ("cut", "factor"),
    cases(
        [(split, 1), (one_link, 2)],
        [split, one_link, one_way],
        [1, 2, 3, 5],
        mark=pytest.mark.faults,
    ),
)
@in_namespace
def test_only_a_majority_serves_in_a_partition(tmp_path, cut, factor):
    network, numbers = Network(), range(1, max(factor, 3) + 1)
    args = ("-replication-factor", str(factor), "-heartbeat-timeout", "5s", *ARGS)
    nodes = [
        Inhabitant(tmp_path / f"n{i}", f"node{i}", network[i], numbers, *args) for i in numbers
    ]
    try:
        wanted = write(form(nodes)[0], values("old"))
        losers = cut(nodes)
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(node.client()) for node in nodes]
            for key, value in values("new", KEYS[:60], deleting=True).items():
                wanted |= write(nodes[-1], {key: value})
                assert {find_or_refuse(client, key) for client in clients} <= {value, None}
        wait_for(lambda: [n for n in nodes if not n.ready()] in losers, 90, "the refusals")
        if cut is split:  # It outlasts the heartbeat timeout.
            all_see(nodes[-1:], active=len(nodes) - len(losers[0]), down=len(losers[0]))
        for node in nodes:
            if node.ready():
                wanted |= write(node, values(node.node_id, KEYS[40:80], deleting=True))
                for key, value in read(node, KEYS[:80]).items():
                    # A key's only owner can take a write just before it is put out.
                    may_miss = factor == 1 and key in KEYS[:40]
                    assert value == wanted[key] or (may_miss and value is None), key
                continue
            cause = "cannot reach a majority" if cut is split else "cut off from some of the nodes"
            assert cause in probe_failure(node, "/ready/traffic")
            with node.client() as c:
                for call, *request in ((c.get, KEYS[0]), (c.put, KEYS[0], b"x"), (c.list_all,)):
                    code, text = error_of(lambda call=call, request=request: call(*request))
                    assert (code, cause in text) == (UNAVAILABLE, True), text
        for node in nodes:
            node.place.drop()
        all_joined(nodes)
        for node in nodes:
            assert read(node, wanted) == wanted
    finally:
        close_all(nodes)
        network.close()


def test_a_removed_node_does_not_serve_alone(cluster):
    nodes = a, b, c = form(cluster(3, 2, "-join-timeout", "1s"))
    write(b, values("old"))
    a.kill()
    wait_for_verdicts([b, c], [a])
    cli_of(b).ok("cluster", "forget", a.node_id)
    settled([b, c])
    wanted = write(b, values("new", deleting=True))
    stop_all([b, c])
    wait_to_refuse(a.start(wait_ready=False))
    with a.client() as client:
        assert error_of(lambda: client.get(KEYS[1]))[0] == UNAVAILABLE
    start_together([b, c])
    all_joined(nodes)
    assert read(a, wanted) == wanted


def test_of_two_nodes_only_the_first_outlives_the_other(cluster):
    nodes = a, b = form(cluster(2, 2))
    wanted = write(a, values("kept"))
    a.kill()
    wait_to_refuse(b)
    a.start()
    all_joined(nodes)
    b.kill()
    assert read(a, wanted) == wanted


def test_a_restored_volume_serves_nothing_old_at_factor_1(cluster, tmp_path):
    nodes = a, _, c = form(cluster(3, 1))
    write(a, values("old"))
    with lost_writes(c, tmp_path, reboot=False):
        wanted = write(a, values("new", deleting=True))
        others = wanted.keys() - local_values(c).keys()
        # At factor 1 only hellos show a node's progress, and some node must have seen it further.
        hellos = count(c, "hellos_total")
        wait_for(lambda: count(c, "hellos_total") > hellos + 4, 60, "answered hellos")
    assert_nothing_older(c.start(), wanted)
    all_joined(nodes)
    assert_nothing_older(a, wanted)
    assert {k for k, v in read(a, others).items() if v != wanted[k]} == set()


@pytest.mark.parametrize(
    ("how", "factor"), cases([("stop", 1), ("kill", 2)], ["stop", "kill"], [1, 2, 3])
)
def test_a_majority_serves_its_values_after_a_stop_of_all_nodes(cluster, how, factor):
    nodes = late, *majority = form(cluster(3, factor, "-join-timeout", "1s", *LONG_LEASE))
    wanted = write(late, values("kept"))
    wait_for_copies(nodes, wanted, factor)
    theirs = local_values(majority[0]) | local_values(majority[1])
    if how == "stop":
        stop_all(nodes)
    else:
        for node in nodes:  # None may live to see another's end.
            node.pause()
        for node in nodes:
            node.kill()
    start_together(majority)
    assert read(majority[0], theirs) == theirs
    wanted |= write(majority[1], values("new", KEYS[::2], deleting=True))
    late.start()
    all_joined(nodes)
    assert read(late, wanted) == wanted


@pytest.mark.parametrize("factor", [pytest.param(1, marks=pytest.mark.long), 3])
def test_five_nodes_shrink_to_one_without_forget(cluster, factor):
    """The node that breaks ties goes first."""
    *leaving, last = form(cluster(5, factor))
    wanted = write(last, values("kept"))
    for node in leaving:
        assert node.stop() == 0
        with last.client() as client:
            assert {key: client.find(key) for key in wanted} == wanted
            client.put(node.node_id, b"gone")
        wanted[node.node_id] = b"gone"
    assert last.stop() == 0
    last.args += ["-join-timeout", "1s"]
    assert read(last.start(), wanted) == wanted


@pytest.mark.parametrize(
    ("how", "name"),
    cases([("kill", "same id")], ["stop", "kill"], ["same id", "new id"]),
)
def test_every_node_is_replaced_in_turn(cluster, how, name):
    made = cluster(3 if name == "same id" else 6, 2, "-heartbeat-timeout", "5s")
    nodes = made[:3]
    seed_each_other(*nodes)
    wanted = write(form(nodes)[0], values("kept"))
    for i, new in enumerate(made[-3:]):
        old, survivor = nodes[i], nodes[i - 1]
        getattr(old, how)()
        shutil.rmtree(old.directory)
        wanted |= write(survivor, values(f"turn {i}", KEYS[i::4], deleting=True))
        nodes[i] = new.start()
        settled(nodes)
        wait_for_copies(nodes, wanted, 2)
    assert set(members(nodes[0])) == {node.node_id for node in made[-3:]}
    assert read(nodes[0], wanted) == wanted


def count_and_delete(node, name, done):
    """Returns its rounds. Each uses other keys, which nobody else writes."""
    with Conn(node.resp_port) as conn:
        for rounds in itertools.count():
            if done.wait(0.002):
                return rounds
            counter, key = f"{rounds % 10}/{name}/counter", f"{rounds}/{name}"
            assert conn("INCR", counter) == rounds // 10 + 1
            assert conn("SET", key, 1, "NX") == "OK"
            assert conn("DEL", key) == 1


@pytest.mark.parametrize(("size", "factor"), cases([(2, 1), (3, 2)], [2, 3], [1, 2, 3]))
def test_a_rolling_restart_fails_no_increment_and_no_delete(cluster, size, factor):
    nodes = form(cluster(size, factor, *PORT, *LONG_LEASE, "-handoff-timeout", "80s"))
    for node in nodes:
        done, others = threading.Event(), [n for n in nodes if n is not node]
        with ThreadPoolExecutor(4) as pool:
            loads = [
                pool.submit(count_and_delete, others[i % len(others)], f"{node.node_id}-{i}", done)
                for i in range(4)
            ]
            try:
                assert node.stop() == 0
                node.start()
                all_joined(nodes)
            finally:
                done.set()
            assert all(load.result() > 0 for load in loads)
