"""Nodes on hosts of their own (netns.py), with names: the commands of the guide as they are printed there, and which addresses
others are told."""

import json
import re
import subprocess

import pytest

from cli import clean_env, tool
from cluster import Member, all_see
from dns_server import A, SRV, NameServer
from harness import Client, Node, binary, http_get, stubs, wait_for
from netns import GOSSIP, NETWORK, Network, in_namespace, run

# "Basic 3-Node Cluster Setup" and "Adding Nodes" of the guide to cluster mode.
COMMANDS = r"""
./ocache \
  -cluster-enabled \
  -node-id node1 \
  -cluster-addr :7000 \
  -seeds "node2:7000,node3:7000" \
  -listen-addr :9000 \
  -listen-http :9001 \
  -disk /var/cache/ocache/node1

./ocache \
  -cluster-enabled \
  -node-id node2 \
  -cluster-addr :7000 \
  -seeds "node1:7000,node3:7000" \
  -listen-addr :9000 \
  -listen-http :9001 \
  -disk /var/cache/ocache/node2

./ocache \
  -cluster-enabled \
  -node-id node3 \
  -cluster-addr :7000 \
  -seeds "node1:7000,node2:7000" \
  -listen-addr :9000 \
  -listen-http :9001 \
  -disk /var/cache/ocache/node3

./ocache \
  -cluster-enabled \
  -node-id node4 \
  -cluster-addr :7000 \
  -seeds "node1:7000,node2:7000,node3:7000" \
  -listen-addr :9000 \
  -listen-http :9001 \
  -disk /var/cache/ocache/node4
""".strip().split("\n\n")

# "Cluster Inspection Commands".
INSPECTION = """
./ocachecli --addr "localhost:9001,localhost:9002" cluster topology
./ocachecli cluster node node1
./ocachecli cluster epoch
./ocachecli cluster topology --json
""".strip().splitlines()


@pytest.fixture
def network():
    n = Network()
    yield n
    n.close()


class Guest(Member):
    """A node that listens on every address of its host, unless options say otherwise."""

    def __init__(self, directory, place, seeds, *args):
        Node.__init__(self, directory / f"node{place.number}", "-cluster-enabled", "-node-id", f"node{place.number}",
                      "-seeds", seeds, "-workers", "1", "-join-timeout", "3s", *args)
        self.node_id, self.host, self.inside = f"node{place.number}", place.address, place.inside

    def command(self):
        return [{"-listen-addr": ":9000", "-listen-http": ":0"}.get(before, a)
                for before, a in zip([None] + super().command(), super().command())]

    def told(self):
        """{node: its address} as this node tells clients."""
        return {n.id: n.listen_address for n in self.topology().nodes}


@pytest.fixture
def guests(network, tmp_path):
    """guests(number of a host, seeds, *options) -> a node that is to be started."""
    made = []

    def make(number, seeds, *args):
        made.append(Guest(tmp_path, network[number], seeds, *args))
        return made[-1]
    yield make
    for n in made:
        n.close()


def instead(path, text, tmp_path):
    """The file at `path` has this text, in the test's own view of the file system."""
    file = tmp_path / re.sub(r"\W", "-", path)
    file.write_text(text)
    run("mount", "--bind", str(file), path)


def inspect(host, tmp_path):
    """What the guide's commands print there: nobody listens on port 9002."""
    shown = []
    for line in INSPECTION:
        done = subprocess.run([*host.inside, "sh", "-c", line], cwd=tmp_path, env=clean_env(), capture_output=True, timeout=60,
                              check=False)
        assert (done.returncode, done.stderr) == (0, b""), (line, done)
        shown.append(done.stdout.decode())
    topology, node, epoch, as_json = shown
    ring = json.loads(as_json)
    assert {n["id"]: n["listen_address"] for n in ring["nodes"]} == {f"node{i}": f"{NETWORK}{i}:9000" for i in (1, 2, 3)}
    assert topology.startswith(f"Cluster Topology (Epoch: {ring['epoch']})\n")
    assert all(re.search(rf"^node{i} +ACTIVE +{NETWORK}{i}:9000 ", topology, re.M) for i in (1, 2, 3))
    assert node.startswith(f"Node: node1\nStatus: ACTIVE\nListen Address: {NETWORK}1:9000\n")
    assert epoch == f"Epoch: {ring['epoch']}\n"


@in_namespace
def test_C10_the_commands_of_the_guide_work_as_printed(network, tmp_path):
    instead("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{NETWORK}{i} node{i}\n" for i in range(1, 5)), tmp_path)
    run("mount", "-t", "tmpfs", "oc-test", "/var/cache")
    (tmp_path / "ocache").symlink_to(binary())
    (tmp_path / "ocachecli").symlink_to(tool("ocachecli"))
    nodes = []

    def start(i):
        with open(tmp_path / f"log{i}", "wb") as log:
            nodes.append(subprocess.Popen([*network[i].inside, "sh", "-c", "exec " + COMMANDS[i - 1]], cwd=tmp_path,
                                          stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def ring(i):
        with Client(f"{NETWORK}{i}:9000") as c:
            t = c.stub.GetTopology(stubs().cluster_pb2.Empty(), timeout=30).topology
        return {n.id: n.listen_address for n in t.nodes if n.status == 0}

    def ready(i):
        assert nodes[i - 1].poll() is None, (tmp_path / f"log{i}").read_text()
        try:
            return http_get(f"http://{NETWORK}{i}:9001/ready", timeout_s=2)[0] == 200
        except OSError:
            return False

    def one_ring(count):
        want = {f"node{i}": f"{NETWORK}{i}:9000" for i in range(1, count + 1)}
        for i in range(1, count + 1):
            wait_for(lambda i=i: ready(i) and ring(i) == want, 60, f"node{i} sees {want}")

    try:
        for i in (1, 2, 3):
            start(i)
        one_ring(3)
        with Client(f"{NETWORK}1:9000") as one, Client(f"{NETWORK}2:9000") as two:
            for i in range(50):  # keys of each node
                one.put(f"key{i}", b"value %d" % i)
            assert [two.get(f"key{i}") for i in range(50)] == [b"value %d" % i for i in range(50)]
        inspect(network[1], tmp_path)
        start(4)
        one_ring(4)
    finally:
        for n in nodes:
            n.kill()
            n.wait()


# ---- what others are told ----

def elsewhere(host):
    """Its default route leads to a network that no other host is in."""
    host.run("ip", "addr", "add", f"10.78.0.{host.number}/24", "dev", "oc-eth")
    host.run("ip", "route", "add", "default", "via", "10.78.0.254")


@pytest.mark.long
@in_namespace
def test_the_first_node_learns_from_the_second_where_it_is_reached(network, guests):
    elsewhere(network[1])
    one, two = guests(1, ""), guests(2, f"{NETWORK}1:{GOSSIP}")
    one.start()
    all_see([one], active=1)
    assert one.told() == {"node1": "10.78.0.1:9000"}
    two.start()
    for n in (one, two):
        wait_for(lambda n=n: n.told() == {"node1": f"{NETWORK}1:9000", "node2": f"{NETWORK}2:9000"}, 60, "both addresses")
    assert f"{NETWORK}1:{GOSSIP}" in one.log()
    all_see([one, two], active=2)
    assert two.metrics()["ocache_cluster_gossip_members"] == 2


@in_namespace
def test_seeds_whose_names_come_later_decide(network, guests, tmp_path):
    instead("/etc/hosts", "127.0.0.1 localhost\n", tmp_path)
    elsewhere(network[1])
    one, two = guests(1, f"later:{GOSSIP}").start(wait_ready=False), guests(2, "").start()
    wait_for(lambda: one.told(), 60, "its own entry")
    assert one.told() == {"node1": "10.78.0.1:9000"}
    assert one.metrics()['ocache_cluster_seed_lookups_total{result="failed"}'] > 0
    with open("/etc/hosts", "a") as f:
        f.write(f"{NETWORK}2 later\n")
    wait_for(lambda: two.told() == {"node1": f"{NETWORK}1:9000", "node2": f"{NETWORK}2:9000"}, 60, "both addresses")
    assert "10.78.0.1" not in two.log()


@pytest.mark.long
@in_namespace
def test_a_node_that_starts_before_its_network(network, guests):
    network[1].run("ip", "addr", "flush", "dev", "oc-eth")
    one, two = guests(1, f"{NETWORK}2:{GOSSIP}"), guests(2, "").start()
    one.start(wait_ready=False)
    wait_for(lambda: "registered in the ring" in one.log(), 60, "it goes on alone")
    network[1].run("ip", "addr", "add", f"{one.host}/24", "dev", "oc-eth")
    wait_for(lambda: two.told() == {"node1": f"{NETWORK}1:9000", "node2": f"{NETWORK}2:9000"}, 60, "both addresses")
    assert "127.0.0.1" not in two.log()


@pytest.mark.long
@in_namespace
def test_addresses_that_are_written_down_are_told(network, guests, tmp_path):
    """7.3.13: of a host name, or of a router in front."""
    instead("/etc/hosts", f"127.0.0.1 localhost\n{NETWORK}102 two\n", tmp_path)
    for i in (2, 3):
        network[i].run("ip", "addr", "add", f"{NETWORK}10{i}/24", "dev", "oc-eth")
    one = guests(1, "").start()
    two = guests(2, f"{NETWORK}1:{GOSSIP}", "-cluster-addr", f"two:{GOSSIP}").start()
    three = guests(3, f"{NETWORK}1:{GOSSIP}", "-advertise-addr", f"{NETWORK}103:9000").start()
    all_see([one, two, three], active=3)
    assert one.told() == {"node1": f"{NETWORK}1:9000", "node2": f"{NETWORK}102:9000", "node3": f"{NETWORK}103:9000"}
    for i in (2, 3):
        assert re.search(rf"node found.*{NETWORK}10{i}:{GOSSIP}", one.log()), one.log()


# ---- services ----

@pytest.mark.long
@in_namespace
def test_seeds_behind_srv_records_that_change(network, guests, tmp_path):
    service = "_gossip._tcp.ocache.test"
    records = {("one.test", A): [f"{NETWORK}1"], ("two.test", A): [f"{NETWORK}2"], (service, SRV): [("one.test", GOSSIP)]}
    server = NameServer(f"{NETWORK}254", records)
    instead("/etc/resolv.conf", f"nameserver {NETWORK}254\nsearch test\noptions timeout:1\n", tmp_path)
    # The first finds but itself, until the second is there.
    one = guests(1, service).start()
    all_see([one], active=1)
    assert one.metrics()["ocache_cluster_isolated"] == 0
    two = guests(2, "").start()
    records[(service, SRV)].append(("two.test", GOSSIP))
    wait_for(lambda: one.sees(active=2), 90, "the second by its new record")
    # All ways to write it, each on its own; a port in the option counts.
    records[("_wrong._tcp.ocache.test", SRV)] = [("gone.test", 1), ("two.test", 1)]
    seeds = ["dnssrv+_gossip._tcp.ocache", f"dnssrvnoa+_wrong._tcp.ocache.test:{GOSSIP}", f"dns+one.test:{GOSSIP}"]
    more = [guests(i, text).start() for i, text in enumerate(seeds, 3)]
    all_see([one, two, *more], active=5)
    server.close()
