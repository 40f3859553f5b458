"""What an operator says to a cluster: `ocachecli cluster forget` and `leave`, and the service behind them."""

import contextlib
import json
import signal
import socket

import grpc
import pytest

from cli import Cli
from cluster import Member, all_see, free_ports, seen_by_all, stop_all
from harness import Client, error_of, stubs, wait_for
from netns import NETWORK, in_namespace, run
from test_gossip_hostile import Peer
from test_gossip_ring_lies import LEAVING, entry, now

ARGS = ("-heartbeat-timeout", "3s", "-lease-duration", "3s", "-tokens", "32", "-workers", "1")


@pytest.fixture
def members(tmp_path):
    yield from seen_by_all(tmp_path, *ARGS)


def cli_of(*nodes):
    return Cli(",".join(f"127.0.0.1:{n.grpc_port}" for n in nodes))


def test_a_dead_node_is_forgotten_by_all(members):
    one, two, three = members(3)
    cli = cli_of(one)
    text = cli.fails("cluster", "forget", "node3")
    assert "code = FailedPrecondition" in text and "node 'node3' is alive" in text and text.startswith("Forget failed: ")
    assert "'cluster drain'" in text and "shows it as down" in text
    assert one.sees(active=3)
    assert "cannot forget itself: use 'cluster drain'" in cli.fails("cluster", "forget", "node1")
    assert "no node with this id is in the ring" in cli.fails("cluster", "forget", "node9")
    three.kill()
    all_see([one, two], active=2, down=1)
    # Any node takes it; here the client knows both.
    assert cli_of(one, two).ok("cluster", "forget", "node3") == b"OK\n"
    all_see([one, two], active=2)
    assert "forgotten at an operator's request" in one.log() + two.log()
    assert set(one.states()) == {"node1", "node2"}
    assert "code = NotFound" in cli.fails("cluster", "forget", "node3")
    # It was wrong: the node comes back as if nothing had been.
    tokens = three.tokens()
    three.start()
    all_see([one, two, three], active=3)
    assert three.tokens() == tokens
    stop_all([one, two, three])


def test_forget_goes_to_the_first_address_that_answers(members):
    one, two, three = members(3)
    for node in (one, two, three):
        assert "cannot forget itself" in cli_of(node).fails("cluster", "forget", node.node_id)
    assert "node 'node1' is alive" in cli_of(three, one).fails("cluster", "forget", "node1")
    three.kill()
    assert "cannot forget itself" in cli_of(three, two, one).fails("cluster", "forget", "node2")


def test_a_node_is_not_isolated_once_all_others_are_forgotten(members):
    one, two, three = members(3)
    isolated, ready = (200, {"status": "ready", "isolated": True}), (200, {"status": "ready"})

    def stop(node):
        assert node.stop() == 0
        wait_for(lambda: node.node_id not in one.states(), 60, "the node to leave the ring")

    def forget(node):
        wait_for(lambda: cli_of(one)("cluster", "forget", node.node_id).returncode == 0, 60, "forget")

    stop(three)
    stop(two)
    wait_for(lambda: one.readiness() == isolated, 60, "isolation")
    forget(three)
    assert one.readiness() == isolated
    with contextlib.closing(Peer("tcp", one)) as peer:  # a node that is in the ring and never was a replica
        peer.packet(entry("ghost", now(), LEAVING))
        wait_for(lambda: one.nodes()["total"] == 2, 60, "its entry")
    wait_for(lambda: cli_of(one)("cluster", "forget", "ghost").returncode == 0, 60, "forget")
    assert one.readiness() == isolated
    forget(two)
    wait_for(lambda: one.readiness() == ready, 30, "the end of the isolation")
    assert one.metrics()["ocache_cluster_isolated"] == 0
    two.start()
    all_see([one, two], active=2)
    stop(two)
    wait_for(lambda: one.readiness() == isolated, 60, "isolation again")


def test_a_node_that_still_runs_is_taken_in_again(members):
    """Forgotten while it stood still: it was heard of no more, and it is back."""
    one, two, three = members(3, "-rejoin", "keep")
    with one.client() as c:
        for i in range(90):  # some of them on node3
            c.put(f"key{i}", b"v")
    three.signal(signal.SIGSTOP)
    try:
        all_see([one, two], active=2, down=1)
        assert json.loads(cli_of(two).ok("cluster", "forget", "node3", "--json")) == {"forgotten": "node3"}
        all_see([one, two], active=2)
    finally:
        three.signal(signal.SIGCONT)
    all_see([one, two, three], active=3)
    wait_for(lambda: three.metrics()["ocache_cluster_absences_total"] == 1, 30, "it knows")


def test_leave_is_as_good_as_sigterm(members):
    one, two, three = members(3)
    assert "exactly one address" in cli_of(one, two).fails("cluster", "leave")
    # A call in progress holds LEAVING up, so that it can be seen.
    hold = socket.create_connection(("127.0.0.1", three.http_port), timeout=30)
    hold.sendall(b"PUT /v1/cache/slow HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/octet-stream\r\n"
                 b"Content-Length: 10\r\n\r\n12345")
    wait_for(lambda: three.metrics()["ocache_streams_active"] > 0, 30, "the call")
    with three.client() as c:
        grpc.channel_ready_future(c.channel).result(30)
        assert cli_of(three).ok("cluster", "leave") == b"OK\n"
        with contextlib.suppress(grpc.RpcError):  # once it takes no calls any more
            admin = stubs().ocache_cluster_pb2_grpc.ClusterStub(c.channel)
            admin.Leave(stubs().ocache_cluster_pb2.LeaveRequest(), timeout=30)  # as a client that tries again
    all_see([one, two], active=2, leaving=1)
    hold.sendall(b"67890")
    assert three.wait() == 0, three.log()
    hold.close()
    assert "request to leave the cluster" in three.log() and "stopped" in three.log()
    all_see([one, two], active=2)
    assert one.metrics()["ocache_cluster_nodes_marked_down_total"] == 0
    left = json.loads(cli_of(two).ok("cluster", "leave", "--json"))
    assert left == {"leaving": f"127.0.0.1:{two.grpc_port}"}
    assert two.wait() == 0, two.log()
    all_see([one], active=1)


def test_a_single_node_knows_nothing_of_it(new_node):
    n = new_node()
    cli = Cli(f"127.0.0.1:{n.grpc_port}")
    for args in (("forget", "x"), ("leave",)):
        assert cli.fails("cluster", *args) == "Error: cluster commands require cluster mode. Connected in simple mode.\n"
    with n.client() as c:
        admin = stubs().ocache_cluster_pb2_grpc.ClusterStub(c.channel)
        assert error_of(lambda: admin.Leave(stubs().ocache_cluster_pb2.LeaveRequest(), timeout=30))[0] == \
            grpc.StatusCode.UNIMPLEMENTED
    assert cli.fails("cluster", "forget") == "Error: accepts 1 arg(s), received 0\n"
    assert cli.fails("cluster", "leave", "x").startswith("Error: accepts 0 arg(s), received 1\nName the node by")


@in_namespace
def test_without_tokens_only_this_machine_is_listened_to(tmp_path):
    address = f"{NETWORK}1"
    run("ip", "link", "set", "lo", "up")
    run("ip", "addr", "add", f"{address}/32", "dev", "lo")
    [port] = free_ports(1)
    n = Member(tmp_path / "n", "node1", port, [], *ARGS)
    n.args = ["-listen-addr", "0.0.0.0:0"] + n.args
    try:
        n.start()
        pb = stubs().ocache_cluster_pb2
        with Client(f"{address}:{n.grpc_port}") as c:
            c.put("k", b"v")
            admin = stubs().ocache_cluster_pb2_grpc.ClusterStub(c.channel)
            for call in (lambda: admin.Leave(pb.LeaveRequest(), timeout=30),
                         lambda: admin.Forget(pb.ForgetRequest(node_id="x"), timeout=30)):
                code, text = error_of(call)
                assert code == grpc.StatusCode.PERMISSION_DENIED and "loopback only" in text
        with n.client() as c:
            admin = stubs().ocache_cluster_pb2_grpc.ClusterStub(c.channel)
            for bad in ("", "a\nb", "x" * 257):
                assert error_of(lambda bad=bad: admin.Forget(pb.ForgetRequest(node_id=bad), timeout=30))[0] == \
                    grpc.StatusCode.INVALID_ARGUMENT
            assert error_of(lambda: admin.Forget(pb.ForgetRequest(node_id="x"), timeout=30))[0] == \
                grpc.StatusCode.NOT_FOUND
            admin.Leave(pb.LeaveRequest(), timeout=30)
        assert n.wait() == 0
    finally:
        n.close()


def test_reflection_and_health_know_what_a_cluster_serves(members):
    from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
    [one] = members(1)
    with one.client() as c:
        database = ProtoReflectionDescriptorDatabase(c.channel)
        services = set(database.get_services())
        assert services == {"cache.CacheService", "cache.ClusterService", "grpc.health.v1.Health",
                            "grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection",
                            "ocache.v1.Cluster", "ocache.v1.Objects"}
        assert database.FindFileContainingSymbol("ocache.v1.Cluster.Forget").name == "ocache_cluster.proto"
        health = stubs().health_pb2_grpc.HealthStub(c.channel)
        for name in ("cache.CacheService", "cache.ClusterService", "ocache.v1.Cluster", "ocache.v1.Objects"):
            answer = health.Check(stubs().health_pb2.HealthCheckRequest(service=name), timeout=30)
            assert answer.status == stubs().health_pb2.HealthCheckResponse.SERVING


def test_help_names_them():
    text = Cli("localhost:1").ok("cluster", "--help").decode()
    assert "forget <id>|leave" in text
