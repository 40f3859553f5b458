"""Nodes of a cluster as real processes on loopback addresses of their own."""

import json
import os
import random
import socket

from harness import Node, http_get, stubs, wait_for
from writes import is_steady


_claims = []

# For tests that expect no failover: a node is down after half of this, which no stall of a busy machine reaches.
LONG_LEASE = ("-lease-duration", "8s")
# For tests in which no node fails: no pause of the machine makes one count as down.
LONGEST_LEASE = ("-lease-duration", "60s")


def release_ports():
    while _claims:
        _claims.pop().close()


def free_ports(count):
    """Ports that nobody has now, and that no connection is given meanwhile: they lie in front of the range that the kernel
    takes those from. No other test gets them before release_ports(), not even while their node is down."""
    with open("/proc/sys/net/ipv4/ip_local_port_range") as f:
        first, last = map(int, f.read().split())
    choice = range(10000, first) if first > 12000 else range(last + 1, 65536) if last < 63000 else range(10000, 65536)
    ports = []
    while len(ports) < count:
        port = random.SystemRandom().choice(choice)
        claim = socket.socket(socket.AF_UNIX)
        with socket.socket() as s:
            try:
                claim.bind(f"\0ocache-test-port-{port}")
                s.bind(("127.0.0.1", port))
            except OSError:
                claim.close()
                continue
        _claims.append(claim)
        ports.append(port)
    return ports


class Member(Node):
    """One node of a cluster; `gossip` is its gossip port, which seeds need to know before it starts."""

    def __init__(self, directory, node_id, gossip, seeds, *args):
        super().__init__(directory, "-cluster-enabled", "-node-id", node_id, "-cluster-addr", f"127.0.0.1:{gossip}",
                         "-seeds", ",".join(f"127.0.0.1:{p}" for p in seeds), "-join-timeout", "3s", *args)
        self.node_id, self.gossip = node_id, gossip

    def nodes(self):
        """{status: how many} as this node sees the ring."""
        m = self.metrics()
        return {s: int(m[f'ocache_cluster_nodes{{status="{s}"}}'])
                for s in ("active", "joining", "leaving", "down", "total")}

    def sees(self, **counts):
        """The counts of the ring's nodes; those that are not named are 0."""
        want = {s: counts.get(s, 0) for s in ("active", "joining", "leaving", "down")}
        return self.nodes() == {**want, "total": sum(want.values())}

    def epoch(self):
        return int(self.metrics()["ocache_cluster_epoch"])

    def topology(self):
        """The ring as GetTopology gives it."""
        with self.client() as c:
            reply = c.stub.GetTopology(stubs().cluster_pb2.Empty(), timeout=30)
        assert reply.error == ""
        return reply.topology

    def states(self):
        """{node id: state} as GetTopology gives them."""
        names = stubs().cluster_pb2.NodeStatus
        return {n.id: names.Name(n.status).removeprefix("NODE_STATUS_") for n in self.topology().nodes}

    def tokens(self):
        """Those in its file, which is written in the background: the node may be ACTIVE before."""
        def written():
            try:
                with open(os.path.join(self.directory, "coordinator", "ring-tokens")) as f:
                    return json.load(f)
            except FileNotFoundError:
                return None
        return wait_for(written, 60, "the token file")["tokens"]

    def readiness(self):
        status, _, body = http_get(self.url("/ready"))
        return status, json.loads(body)


def all_see(members, timeout_s=60.0, **counts):
    for m in members:
        wait_for(lambda m=m: m.sees(**counts), timeout_s, f"{m.node_id} sees {counts}, not {m.nodes()}")


def all_joined(members):
    """A node is ACTIVE before it owns its keys. After this, they lie where the ring says. The factor is 0 without replication."""
    all_see(members, active=len(members))
    for m in members:
        wait_for(lambda m=m: m.ready() and (m.metrics()["ocache_replication_factor"] == 0 or is_steady(m, len(members))),
                 120, f"{m.node_id} to see the end of all joins")


def start_together(nodes):
    """A new node is not ready before its seeds answer, nor a member without a majority."""
    for node in nodes:
        node.start(wait_ready=False)
    for node in nodes:
        wait_for(node.ready, 90, f"{node.node_id} to be ready")


def stop_all(members):
    """All at once; each must end in order."""
    for m in members:
        m.signal()
    for m in members:
        assert m.wait() == 0, m.log()


def seen_by_all(tmp_path, *always):
    """The body of a fixture: make(count, *options) -> started nodes that have all joined; `always` are options too."""
    made = []

    def make(count, *args):
        ports = free_ports(count)
        nodes = [Member(tmp_path / f"n{i}", f"node{i + 1}", ports[i], [p for p in ports if p != ports[i]], *LONG_LEASE, *always, *args)
                 for i in range(count)]
        made.extend(nodes)
        start_together(nodes)
        all_joined(nodes)
        return nodes
    yield make
    for n in made:
        n.close()
