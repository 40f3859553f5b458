"""A changed token file reaches the nodes of a running cluster one by one."""

import signal

import netns
import pytest
from cli import Cli
from cluster import LONGEST_LEASE, start_together
from history import close_all, replicas, verdicts, wait_for_verdicts
from launch import request

KEYS = [f"{i}/key" for i in range(24)]
REJECTED = "it rejects this node's token: use the same token file on all nodes"
NO_MAJORITY = "this node cannot reach a majority of the cluster"
# The tests of a replacement wait for leases to end.
LEASE = ("-lease-duration", "4s")


def write_tokens(node, *admins):
    node.token_file.write_text("\n".join([*admins, "app write"]))


def publish(node, *admins):
    write_tokens(node, *admins)
    reloads = node.log().count("reloaded certificates")
    node.signal(signal.SIGHUP)
    node.wait_until(lambda: node.log().count("reloaded certificates") > reloads, "the reload")


def ask(node, method, key, body=None, token="app"):
    return request(node.host, node.http_port, method, f"/v1/objects/{key}", body, token=token)


def write(node, value):
    assert {ask(node, "PUT", key, value)[0] // 100 for key in KEYS} == {2}


def read(node):
    """The values, and the statuses of the gets that fail."""
    replies = [ask(node, "GET", key) for key in KEYS]
    return {body if status == 200 else status for status, body in replies}


def settle(nodes):
    for node in nodes:
        node.wait_until(lambda n=node: n.http("GET", "/ready/restart")[0] == 200, "all members")


def replace_token(node, *others):
    publish(node, "new")
    assert ask(node, "GET", KEYS[0], token="old")[0] == 401
    wait_for_verdicts(others, [node])
    if others:
        node.wait_until(lambda: not node.ready(), "the refusal")


@pytest.fixture
def start(tmp_path):
    nodes = []

    def start_cluster(factor, flags, make=replicas):
        nodes.extend(make(tmp_path, 3, "-workers", "1", "-replication-factor", factor, *flags))
        for node in nodes:
            node.token_file = tmp_path / f"{node.node_id}.tokens"
            node.args += ["-auth-token-file", str(node.token_file)]
            write_tokens(node, "old")
        start_together(nodes)
        settle(nodes)
        write(nodes[0], "first")
        return nodes

    yield start_cluster
    close_all(nodes)


def test_files_that_share_an_admin_token_fail_no_request(start):
    nodes = start("2", (*LONGEST_LEASE, "-max-header-bytes", "2048"))
    many = [f"{i:x>512}" for i in range(20)]  # of the greatest length
    edits = [["new", "old"], ["old", "new"], ["new"], [*many, "new"], ["new", *reversed(many)]]
    for step, admins in enumerate(edits):
        for i, node in enumerate(nodes):
            publish(node, *admins)
            write(node, f"{step}.{i}")
            assert read(nodes[i - 1]) == {f"{step}.{i}"}
    assert verdicts(nodes) == []
    assert not any(REJECTED in node.log() for node in nodes)


@pytest.mark.parametrize("factor", ["2", *(pytest.param(f, marks=pytest.mark.long) for f in "13")])
def test_a_node_with_a_replaced_token_serves_nothing_until_the_others_have_it(start, factor):
    a, b, c = nodes = start(factor, LEASE)
    replace_token(a, b, c)
    publish(b, "old", "appended")
    write(b, "second")
    assert (read(a), read(c)) == ({503}, {"second"})
    assert ask(a, "PUT", KEYS[0], "refused")[0] == 503
    for path in ("/ready", "/ready/traffic"):
        status, body = a.http("GET", path)
        assert (status, REJECTED in body, b.http("GET", path)[0]) == (503, True, 200)
    a.wait_until(lambda: REJECTED in a.log(), "the warning")

    replace_token(b)
    c.wait_until(lambda: not c.ready(), "the refusal")
    a.wait_until(a.ready, "readiness")
    assert read(c) == {503}, "the other two are a majority now"
    assert read(a) | read(b) <= {"second", 404}

    publish(c, "new")
    assert read(c) <= {"second", 404, 503}
    settle(nodes)
    # Two nodes were absent at once, so each may doubt its values and send markers in their place.
    assert [read(node) - {404} for node in nodes] == [{"second"}] * 3
    write(a, "third")
    assert [read(node) for node in nodes] == [{"third"}] * 3


def test_the_rejection_of_one_node_loses_no_value(start):
    a, b, c = nodes = start("2", LEASE)
    replace_token(a, b, c)
    write(b, "second")
    publish(b, "old", "new")
    publish(c, "old", "new")
    settle(nodes)
    assert [read(node) for node in nodes] == [{"second"}] * 3


def rotate(*nodes):
    """The three steps of the manual."""
    for admins in (["old", "new"], ["new", "old"], ["new"]):
        for node in nodes:
            publish(node, *admins)


def check_that_only_the_minority_stops(majority, minority):
    minority.wait_until(lambda: REJECTED in minority.log(), "the refusal")
    wait_for_verdicts(majority, [minority])
    assert (read(minority), minority.ready()) == ({503}, False)
    assert [read(node) for node in majority] == [{"second"}] * 2
    own = Cli(f"{minority.host}:{minority.grpc_port}")
    topology = own.ok("--token-file", str(minority.token_file), "cluster", "topology")
    assert b"Unavailable: 100.0% of the ring" in topology
    # It routes to the minority, which rejects the new token.
    cli, token = Cli(f"{majority[0].host}:{majority[0].grpc_port}"), majority[0].token_file
    for key in KEYS:
        cli.ok("--token-file", str(token), "put", key, "by a client")
        assert cli.ok("--token-file", str(token), "get", key) == b"by a client"
    write(majority[1], "third")
    publish(minority, "new")
    settle([*majority, minority])
    assert read(minority) == {"third"}


@pytest.mark.parametrize("factor", ["2", pytest.param("3", marks=pytest.mark.long)])
def test_a_node_that_was_paused_during_a_rotation_stops_alone(start, factor):
    a, b, c = start(factor, LEASE)
    c.signal(signal.SIGSTOP)
    wait_for_verdicts([a, b], [c])
    rotate(a, b)
    write(a, "second")
    c.signal(signal.SIGCONT)
    assert read(c) == {503}
    check_that_only_the_minority_stops([a, b], c)


@pytest.mark.parametrize("factor", [pytest.param("2", marks=pytest.mark.long), "3"])
def test_a_node_whose_file_never_updates_stops_alone(start, factor):
    a, b, c = start(factor, LEASE)
    write(a, "second")
    for admins in (["old", "new"], ["new", "old"]):
        publish(a, *admins)
        publish(b, *admins)
    publish(a, "new")
    assert read(a) == {"second"}, "requests that the third node rejects fail over"
    publish(b, "new")
    check_that_only_the_minority_stops([a, b], c)


@pytest.mark.long
@netns.in_namespace
def test_a_node_that_was_cut_off_during_a_rotation_stops_alone(start):
    network = netns.Network()

    def on_hosts(directory, count, *args):
        numbers = range(1, count + 1)
        return [
            netns.Inhabitant(directory / f"n{i}", f"node{i}", network[i], numbers, *args)
            for i in numbers
        ]

    try:
        a, b, c = start("2", LEASE, on_hosts)
        c.place.cable(False)
        wait_for_verdicts([a, b], [c])
        rotate(a, b)
        write(a, "second")
        c.place.cable(True)
        check_that_only_the_minority_stops([a, b], c)
    finally:
        network.close()


@pytest.mark.long
def test_a_node_of_the_majority_restarts_beside_a_stopped_minority(start):
    a, b, c = start("3", LEASE)
    write(a, "second")
    rotate(a, b)
    c.wait_until(lambda: not c.ready(), "the refusal")
    assert a.stop() == 0
    a.start(wait_ready=False)
    a.wait_until(a.ready, "the admission")
    assert read(a) | read(b) <= {"second", 404}
    write(a, "second")
    check_that_only_the_minority_stops([a, b], c)


def test_a_node_that_does_not_replicate_logs_the_rejection(tmp_path):
    a, b = nodes = replicas(tmp_path, 2, "-replication-factor", "1", "-rejoin", "keep")
    try:
        for node in nodes:
            node.token_file = tmp_path / f"{node.node_id}.tokens"
            node.args += ["-auth-token-file", str(node.token_file)]
            write_tokens(node, "old")
        start_together(nodes)

        def both_route_alike():
            write(a, "first")
            return len(read(b)) == 1 and read(b) == read(a)

        a.wait_until(both_route_alike, "the ring")
        publish(a, "new")
        a.wait_until(lambda: 500 in read(a), "the rejection")
        assert len(read(a)) == 2
        a.wait_until(lambda: "authentication failed in calls to" in a.log(), "the warning")
    finally:
        close_all(nodes)


@pytest.mark.long
@pytest.mark.parametrize("factor", "23")
def test_a_rejection_outlasts_the_heartbeat_timeout_and_can_be_undone(start, factor):
    a, b, c = nodes = start(factor, (*LEASE, "-heartbeat-timeout", "20s"))
    replace_token(a, b, c)
    write(b, "second")
    a.wait_until(lambda: a.log().count(REJECTED) > 1, "the warning after a minute", 120)
    assert read(a) == {503}
    publish(a, "new", "old")
    settle(nodes)
    assert read(a) == {"second"}


@pytest.mark.long
def test_a_rejected_node_stops_and_starts_with_an_added_token(start):
    a, b, c = nodes = start("2", LEASE)
    replace_token(a, b, c)
    write(b, "second")
    assert a.stop() == 0
    write_tokens(a, "new", "old")
    a.start()
    settle(nodes)
    assert read(a) == {"second"}


@pytest.mark.long
def test_a_node_that_missed_the_rotation_does_not_stop_the_others(start):
    a, b, c = start("2", LEASE)
    c.kill()
    wait_for_verdicts([a, b], [c])
    for admins in (["new", "old"], ["new"]):
        publish(a, *admins)
        publish(b, *admins)
    write(a, "second")
    c.start(wait_ready=False)
    c.wait_until(lambda: REJECTED in c.log(), "the refusal")
    assert read(a) == {"second"}
    assert NO_MAJORITY not in a.log() + b.log()
