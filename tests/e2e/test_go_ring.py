"""One ring with a node on the real dskit and memberlist (tests/interop/goring): members, states, owners, epoch, leaving and
dying, both ways. Needs Go."""

import concurrent.futures
import json
import os
import socket
import subprocess

import grpc
import pytest

from cluster import LONG_LEASE, Member, all_joined, all_see, free_ports, start_together
from gossip_keys import key, write_keys
from golang import go_install
from harness import ROOT, binary, wait_for
from libocache import library

SOURCE = os.path.join(ROOT, "tests", "interop", "goring")
KEYS = 100_000


def build():
    """The folder of the build under test."""
    return os.path.dirname(os.path.dirname(os.path.dirname(binary())))


class GoNode:
    def __init__(self, program, node_id, gossip, seeds, *args):
        self.process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", program, "-id", node_id, "-bind", f"127.0.0.1:{gossip}", "-addr",
             f"127.0.0.1:{gossip + 1}", "-seeds", ",".join(f"127.0.0.1:{p}" for p in seeds), *args],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        assert json.loads(self.process.stdout.readline()) == {"running": node_id}

    def ask(self, command):
        self.process.stdin.write(command + "\n")
        self.process.stdin.flush()
        reply = json.loads(self.process.stdout.readline())
        assert "error" not in reply, reply
        return reply

    def states(self):
        """{node id: state}; DOWN when its heartbeats do not come."""
        return {i["id"]: i["state"] if i["healthy"] else "DOWN" for i in self.ask("state")["instances"]}

    def close(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    folder = tmp_path_factory.mktemp("goring")
    go_install(".", folder, SOURCE)
    return folder / "goring"


@pytest.fixture
def go_address():
    """Like a Go node for the replication service, it answers UNIMPLEMENTED."""
    server = grpc.server(concurrent.futures.ThreadPoolExecutor(1))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"127.0.0.1:{port}"
    server.stop(0).wait()


def held(node):
    """The node, not started yet, stays JOINING until `release`: it cannot write down that it is back."""
    for name in ("presence", "presence.new"):
        os.makedirs(os.path.join(node.directory, "coordinator", name))
    return node


def release(node):
    os.rmdir(os.path.join(node.directory, "coordinator", "presence"))


def same_owners(peer, node, directory):
    """Theirs of 100,000 keys are those that our nodes route to, and those that libocache asks."""
    theirs = wait_for(lambda: (lambda got: -1 not in got["picks"] and got)(peer.ask(f"owners {KEYS} x")), 60, "owners")
    theirs = [theirs["owners"][p] for p in theirs["picks"]]
    topology = wait_for(lambda: (lambda t: len(t.ring_config.node_tokens) == 3 and t)(node.topology()), 60, "all routed")
    address = {n.id: n.listen_address for n in topology.nodes}
    with open(directory / "ring", "w") as f:
        for n in topology.ring_config.node_tokens:
            assert len(n.tokens) == 512
            print(n.node_id, address[n.node_id], "ACTIVE", *n.tokens, file=f)
    ours = subprocess.run([os.path.join(build(), "tests", "cluster", "ring_owners"), f.name, str(KEYS), "x"],
                          capture_output=True, text=True, check=True, timeout=60).stdout.split()
    assert ours == theirs and set(ours) == set(address)
    with library(f"127.0.0.1:{node.grpc_port}") as lib:
        assert lib.addresses_for([f"key-x-{i}" for i in range(KEYS)]) == [address[o] for o in ours]


def leaves_slowly(node):
    """SIGTERM; a call in progress holds LEAVING up until the function that is returned is called."""
    call = socket.create_connection(("127.0.0.1", node.http_port), timeout=60)
    call.sendall(b"PUT /v1/cache/slow HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/octet-stream\r\n"
                 b"Content-Length: 2\r\n\r\n1")
    wait_for(lambda: node.metrics()["ocache_streams_active"] > 0, 30, "the call")
    node.signal()

    def end():
        call.sendall(b"2")
        assert node.wait() == 0, node.log()
        call.close()
    return end


@pytest.mark.timeout(1100)
def test_one_ring_with_a_go_node(program, go_address, tmp_path):
    """Each sees the other's JOINING, ACTIVE, LEAVING, that it left, and that it was killed."""
    ports = free_ports(3)
    nodes = [Member(tmp_path / f"n{i}", f"node{i}", ports[i], ports[:i], "-epoch-compat",
                    "-heartbeat-timeout", "3s") for i in (0, 1)]
    peer = None

    def go_node():
        return GoNode(program, "gonode", ports[2], ports[:2], "-heartbeat-timeout", "3s", "-addr", go_address)

    def seen_there(**states):
        wait_for(lambda: peer.states() == {"gonode": "ACTIVE", **states}, 60, f"the Go node sees {states}")
    try:
        nodes[0].start()
        held(nodes[1]).start(wait_ready=False)
        peer = go_node()
        all_see(nodes, active=1, joining=2)
        peer.ask("ready")
        all_see(nodes, active=2, joining=1)
        seen_there(node0="ACTIVE", node1="JOINING")
        release(nodes[1])
        all_see(nodes, active=3)
        seen_there(node0="ACTIVE", node1="ACTIVE")
        wait_for(lambda: {str(n.topology().epoch) for n in nodes} == {peer.ask("state")["epoch"]}, 60, "one epoch")
        same_owners(peer, nodes[0], tmp_path)

        end = leaves_slowly(nodes[1])
        seen_there(node0="ACTIVE", node1="LEAVING")
        end()
        seen_there(node0="ACTIVE")
        nodes[1].start()
        seen_there(node0="ACTIVE", node1="ACTIVE")
        epoch = peer.ask("state")["epoch"]
        nodes[1].kill()
        seen_there(node0="ACTIVE")  # without an operator
        all_see(nodes[:1], active=2)
        wait_for(lambda: str(nodes[0].topology().epoch) == peer.ask("state")["epoch"] != epoch, 60, "one new epoch")

        peer.ask("leaving")
        all_see(nodes[:1], active=1, leaving=1)
        peer.ask("leave")
        all_see(nodes[:1], active=1)
        peer.close()
        peer = go_node()
        peer.ask("ready")
        all_see(nodes[:1], active=2)
        peer.close()  # by SIGKILL
        all_see(nodes[:1], active=1)
    finally:
        if peer is not None:
            peer.close()
        for n in nodes:
            n.close()


@pytest.mark.timeout(1100)
def test_our_nodes_take_over_a_ring_of_go_nodes(program, go_address, tmp_path):
    """Their only seed leaves, and they found a cluster with the values that they have."""
    seed, *ports = free_ports(3)
    nodes = [Member(tmp_path / f"n{i}", f"node{i}", port, [seed], *LONG_LEASE) for i, port in enumerate(ports)]
    peer = GoNode(program, "gonode", seed, [], "-addr", go_address)
    try:
        peer.ask("ready")
        start_together(nodes)
        all_see(nodes, active=3)
        stored = []
        with nodes[0].client() as c:
            for name in (f"{i}/key" for i in range(60)):
                try:
                    c.put(name, b"kept")
                    stored.append(name)
                except grpc.RpcError as e:
                    assert e.code() == grpc.StatusCode.UNIMPLEMENTED  # the Go node's key
        peer.ask("leave")
        all_joined(nodes)
        with nodes[1].client() as c:
            assert {c.find(name) for name in stored} == {b"kept"}
    finally:
        peer.close()
        for n in nodes:
            n.close()


# The key with which the Go node seals comes second here: each opens what the other seals with another key.
@pytest.mark.timeout(1100)
@pytest.mark.parametrize("label,ours,theirs", [("", [], []), ("cluster-a", [], []), ("cluster-a", [1, 2], [2, 1]),
                                               ("", [1], [1])])
def test_memberlist_over_udp(program, tmp_path, label, ours, theirs):
    ports = free_ports(3)
    args = ["-gossip-transport", "udp", "-gossip-label", label]
    if ours:
        args += ["-gossip-keys", write_keys(tmp_path / "keys", *map(key, ours))]
    nodes = [Member(tmp_path / f"n{i}", f"node{i}", ports[i], [p for p in ports[:2] if p != ports[i]], *args)
             for i in (0, 1)]
    peer = None
    try:
        start_together(nodes)
        plain = ["-plain", "-label", label] + (["-keys", ",".join(map(key, theirs))] if theirs else [])
        peer = GoNode(program, "gonode", ports[2], ports[:1], *plain)
        everybody = {"gonode": 0, "node0": 0, "node1": 0}
        wait_for(lambda: peer.ask("members")["members"] == everybody, 60, "the Go node sees all")
        for n in nodes:
            wait_for(lambda: n.metrics()["ocache_cluster_gossip_members"] == 3, 60, "ours see the Go node")
        # Entries of the ring, in packets both ways.
        before = peer.ask("state")["messages"]
        wait_for(lambda: peer.ask("state")["instances"] == {"node0": "ACTIVE", "node1": "ACTIVE"}, 60, "the ring there")
        wait_for(lambda: peer.ask("state")["messages"] > before, 60, "heartbeats there")
        peer.ask("publish")
        all_see(nodes, active=3)
        # It answers probes and is answered: nobody is suspected.
        probes = [n.metrics()["ocache_cluster_probes_total"] for n in nodes]
        for n, p in zip(nodes, probes):
            wait_for(lambda: n.metrics()["ocache_cluster_probes_total"] > p, 60, "a probe")
            m = n.metrics()
            assert m["ocache_cluster_deaths_total"] == 0 and m["ocache_cluster_probes_failed_total"] == 0
            assert sum(v for k, v in m.items() if "gossip_messages_refused" in k) == 0
        assert nodes[1].stop() == 0
        wait_for(lambda: "node1" not in peer.ask("members")["members"], 60, "node1 left")
        peer.ask("leave")
        wait_for(lambda: nodes[0].metrics()["ocache_cluster_gossip_members"] == 1, 60, "the Go node left")
    finally:
        if peer is not None:
            peer.close()
        for n in nodes:
            n.close()


@pytest.mark.timeout(1100)
@pytest.mark.parametrize("label,keys,reason", [("cluster-b", [1], "label"), ("cluster-a", [2], "key")])
def test_memberlist_of_another_cluster_is_kept_out(program, tmp_path, label, keys, reason):
    ports = free_ports(2)
    node = Member(tmp_path / "n", "node0", ports[0], [], "-gossip-transport", "udp", "-gossip-label", "cluster-a",
                  "-gossip-keys", write_keys(tmp_path / "keys", key(1)))
    try:
        node.start()
        done = subprocess.run([program, "-plain", "-id", "gonode", "-bind", f"127.0.0.1:{ports[1]}", "-addr", "127.0.0.1:1",
                               "-seeds", f"127.0.0.1:{ports[0]}", "-label", label, "-keys", ",".join(map(key, keys))],
                              capture_output=True, text=True, timeout=60, stdin=subprocess.DEVNULL)
        assert done.returncode == 1, done.stderr  # its join failed
        refused = f'ocache_cluster_gossip_refused_total{{reason="{reason}"}}'
        wait_for(lambda: node.metrics()[refused] > 0, 30, "the counter")
        assert node.metrics()["ocache_cluster_gossip_members"] == 1 and node.sees(active=1)
    finally:
        node.close()
