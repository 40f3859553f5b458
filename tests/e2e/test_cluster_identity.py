"""Stale names, reused addresses, labels, restarts without seeds, clock steps, copied and failing
disks. tests/sim/test_identity.c has more cases, in virtual time."""

import pathlib
import resource
import shutil
import signal

import grpc
import pytest
from cluster import Member, all_joined, all_see, free_ports
from gossip_keys import key as gossip_key
from gossip_keys import write_keys
from harness import Node, error_of, http_get, stubs, wait_for
from libocache import library
from privileges import private_mounts
from test_ttl import SteppedClock

KEYS = [f"key{i}" for i in range(40)]
MISDIRECTED = "ocache_cluster_misdirected_calls_total"


@pytest.fixture
def keep():
    """keep(node) -> node, which is closed after the test."""
    nodes = []
    yield lambda node: nodes.append(node) or node
    for n in nodes:
        n.close()


def put_all(node, value):
    with node.client() as c:
        for k in KEYS:
            c.put(k, value)


def answers(node):
    """The values of all keys; None stands for UNAVAILABLE."""
    found = set()
    with node.client() as c:
        for k in KEYS:
            try:
                found.add(c.get(k))
            except grpc.RpcError as e:
                assert e.code() == grpc.StatusCode.UNAVAILABLE, e
                found.add(None)
    return found


@pytest.mark.parametrize("old_address", ["refuses", "standalone", "same id in another cluster"])
def test_a_stale_name_serves_nothing_foreign_and_is_looked_up_again(tmp_path, keep, old_address):
    unshare = private_mounts()
    first, second, third, port = free_ports(4)
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.3 two.test\n")
    one = keep(Member(tmp_path / "one", "one", first, [], "-rejoin", "keep"))
    one.inside = [*unshare, "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts)]
    two = keep(
        Member(
            tmp_path / "two",
            "two",
            second,
            [first],
            "-listen-addr",
            f"127.0.0.2:{port}",  # not its gossip address, so only the name leads to it
            "-listen-http",
            "127.0.0.2:0",
            "-advertise-addr",
            f"two.test:{port}",
            "-rejoin",
            "keep",
        )
    )
    two.host = "127.0.0.2"
    stranger = None
    if old_address != "refuses":
        there = ("-listen-addr", f"127.0.0.3:{port}", "-listen-http", "127.0.0.3:0")
        stranger = keep(
            Node(tmp_path / "other", *there)
            if old_address == "standalone"
            else Member(tmp_path / "other", "two", third, [], *there)
        )
        stranger.host = "127.0.0.3"
        put_all(stranger.start(), b"foreign")
    all_see([one.start(), two.start()], active=2)
    put_all(two, b"ours")

    assert answers(one) == {b"ours", None}
    if stranger is None:
        opened = 'ocache_cluster_circuit_breaker_state{node_id="two"}'
        wait_for(lambda: answers(one) and one.metrics()[opened] > 0, 60, "an open circuit")
    else:
        assert stranger.metrics()[MISDIRECTED] > 0
    hosts.write_text("127.0.0.2 two.test\n")
    wait_for(
        lambda: answers(one) == {b"ours"},
        25,
        "calls to the new address before a circuit's 30 s are over",
    )


def test_the_client_library_does_not_read_from_a_stranger_at_a_members_address(tmp_path, keep):
    first, second, third, port = free_ports(4)
    one = keep(Member(tmp_path / "one", "one", first, [])).start()
    two = keep(
        Member(tmp_path / "two", "two", second, [first], "-listen-addr", f"127.0.0.1:{port}")
    ).start()
    all_joined([one, two])
    put_all(one, b"ours")
    with library(f"127.0.0.1:{one.grpc_port}") as lib:
        key = next(k for k in KEYS if lib.address_for(k) == f"127.0.0.1:{port}")
        two.kill()
        stranger = keep(
            Member(tmp_path / "other", "two", third, [], "-listen-addr", f"127.0.0.1:{port}")
        ).start()
        put_all(stranger, b"foreign")
        assert lib.get(key) != 0  # the status code
        assert stranger.metrics()[MISDIRECTED] > 0


def started(tmp_path, keep, count, *args):
    """A cluster whose first node has no seeds, and is the seed of the others."""
    ports = free_ports(count)
    nodes = [
        keep(Member(tmp_path / f"n{i}", f"node{i}", port, ports[:1] if i else [], *args)).start()
        for i, port in enumerate(ports)
    ]
    all_joined(nodes)
    return nodes


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_a_dead_nodes_address_joins_no_clusters(tmp_path, keep, transport):
    args = ("-gossip-transport", transport, "-heartbeat-timeout", "1h")
    one, two = started(tmp_path / "ours", keep, 2, *args)
    other = keep(Member(tmp_path / "other", "other", free_ports(1)[0], [], *args)).start()
    two.kill()
    stranger = keep(
        Member(tmp_path / "stranger", two.node_id, two.gossip, [other.gossip], *args)
    ).start()
    wait_for(
        lambda: stranger.metrics()["ocache_cluster_gossip_foreign_total"] > 0,
        60,
        "gossip for the dead node",
    )
    all_see([other, stranger], active=2)
    assert set(stranger.states()) == {"other", "node1"} and set(one.states()) == {"node0", "node1"}


@pytest.mark.parametrize("transport,encrypted", [("tcp", False), ("udp", True)])
def test_neighbouring_label_modes_form_one_cluster(tmp_path, keep, transport, encrypted):
    """Each pair is a state of a rolling restart."""
    args = ["-gossip-transport", transport]
    args += ["-gossip-keys", write_keys(tmp_path / "keys", gossip_key(1))] if encrypted else []
    steps = [
        [],
        *(
            ["-gossip-label", "ours", "-gossip-label-mode", mode]
            for mode in ("accept", "send", "strict")
        ),
    ]
    pairs = []
    for i in range(3):
        a, b = free_ports(2)
        pairs.append(
            [
                keep(Member(tmp_path / f"a{i}", "a", a, [b], *args, *steps[i])).start(
                    wait_ready=False
                ),
                keep(Member(tmp_path / f"b{i}", "b", b, [a], *args, *steps[i + 1])).start(
                    wait_ready=False
                ),
            ]
        )
    for pair in pairs:
        all_joined(pair)
        put_all(pair[0], b"ours")
        assert answers(pair[1]) == {b"ours"}
        assert all(
            n.metrics()['ocache_cluster_gossip_refused_total{reason="label"}'] == 0 for n in pair
        )


def test_labels_separate_clusters_in_accept_mode(tmp_path, keep):
    a, b = free_ports(2)
    args = ("-gossip-label-mode", "accept", "-gossip-label")
    ours = keep(Member(tmp_path / "a", "a", a, [], *args, "ours")).start()
    keep(Member(tmp_path / "b", "b", b, [a], *args, "theirs")).start(wait_ready=False)
    wait_for(lambda: ours.metrics()["ocache_cluster_gossip_foreign_total"] > 0, 60, "the refusal")
    assert ours.states() == {"a": "ACTIVE"}


def health(node):
    s = stubs()
    with node.client() as c:
        status = (
            s.health_pb2_grpc.HealthStub(c.channel)
            .Check(s.health_pb2.HealthCheckRequest(), timeout=30)
            .status
        )
    return s.health_pb2.HealthCheckResponse.ServingStatus.Name(status)


def identity(node):
    path = pathlib.Path(node.directory, "coordinator", "identity")
    return path.read_text() if path.exists() else ""


def test_the_first_node_waits_for_the_members_it_remembers(tmp_path, keep):
    one, two = started(tmp_path, keep, 2, "-join-timeout", "1h")
    wait_for(lambda: f"member 127.0.0.1:{two.gossip} node1\n" in identity(one), 60, "the file")
    assert one.stop() == 0
    two.signal(signal.SIGSTOP)
    one.start(wait_ready=False)
    wait_for(
        lambda: one.sees(joining=1) and one.metrics()["ocache_recovery_runs_total"] == 1,
        60,
        "JOINING",
    )
    assert one.readiness()[0] == 503 and health(one) == "NOT_SERVING"
    with one.client() as c:
        assert error_of(lambda: c.put("key", b"value"))[0] == grpc.StatusCode.UNAVAILABLE
    two.signal(signal.SIGCONT)
    wait_for(one.ready, 60, "readiness")
    assert "node1" in one.states()

    # The first id breaks the tie between two voters, so that node serves alone.
    all_joined([one, two])
    two.kill()
    one.kill()
    one.args += ["-join-timeout", "0"]
    put_all(one.start(), b"alone")
    assert "not found within -join-timeout" in one.log()


def test_a_clock_step_is_reported_and_moves_no_keys(tmp_path, keep):
    clock = SteppedClock(tmp_path)
    [one] = started(tmp_path, keep, 1)
    two = keep(Member(tmp_path / "two", "two", free_ports(1)[0], [one.gossip]))
    two.env = clock.env
    all_joined([one, two.start()])
    for step, words in ((900, "ahead of"), (-900, "")):
        clock.step(step)
        wait_for(
            lambda step=step: abs(two.metrics()["ocache_cluster_clock_offset_seconds"] - step) < 60,
            60,
            "the gauge",
        )
        assert two.sees(active=2) and f"{words} the cluster's time" in two.log()
        put_all(two, b"%d" % step)
        assert answers(one) == {b"%d" % step}


@pytest.mark.parametrize("recorded", [True, False], ids=["this release", "no recorded id"])
def test_a_copied_directory_takes_no_tokens_and_serves_no_old_values(tmp_path, keep, recorded):
    [one] = started(tmp_path, keep, 1)
    put_all(one, b"old")
    tokens = one.tokens()
    assert one.stop() == 0
    shutil.copytree(one.directory, tmp_path / "copy")
    if not recorded:
        (tmp_path / "copy" / "coordinator" / "identity").unlink()
    put_all(one.start(), b"new")
    copy = keep(
        Member(tmp_path / "copy", "a-copy", free_ports(1)[0], [one.gossip], "-join-timeout", "1h")
    )
    for _ in range(2):
        all_see([copy.start()], active=2)
        with copy.client() as c:
            assert {c.find(k) for k in KEYS} <= {b"new", None}
        copy.kill()
    assert "is a copy of another node's" in copy.log()
    assert one.tokens() == tokens and not set(copy.tokens()) & set(tokens)


def test_a_renamed_node_keeps_its_tokens_and_values(tmp_path, keep):
    [one] = started(tmp_path, keep, 1)
    put_all(one, b"old")
    tokens = one.tokens()
    assert one.stop() == 0
    renamed = keep(Member(one.directory, "renamed", one.gossip, [])).start()
    all_see([renamed], active=1)
    assert answers(renamed) == {b"old"} and renamed.tokens() == tokens
    assert "was used with another -node-id" in renamed.log()


@pytest.mark.parametrize("clustered", [True, False])
def test_a_node_that_cannot_write_is_not_ready_until_it_can(tmp_path, keep, clustered):
    """A file size limit makes the store's writes fail. That alone counts as a full disk, so
    the test write is blocked too."""
    *others, node = (
        started(tmp_path, keep, 2) if clustered else [keep(Node(tmp_path / "n")).start()]
    )
    blocker = pathlib.Path(node.directory, "write-test")
    blocker.mkdir()
    limits = resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (0, limits[1]))
    error_of(lambda: put_all(node, b"lost"))
    wait_for(lambda: b"disk not writable" in http_get(node.url("/ready"))[2], 60, "the reason")
    assert (
        not node.ready() and health(node) == "NOT_SERVING" and node.metrics()["ocache_ready"] == 0
    )
    for other in others:
        all_see([other, node], active=1, joining=1)
        put_all(other, b"new")
        assert answers(node) == {b"new"}
    resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, limits)
    blocker.rmdir()
    wait_for(node.ready, 60, "readiness")
    put_all(node, b"again")
