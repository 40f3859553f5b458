"""Clusters whose names resolve late, wrongly or never, as those of new pods do."""

import ssl
from http.client import HTTPSConnection

import pytest
from certs import Certificates
from cli import Cli
from cluster import LONG_LEASE, Member, all_joined, free_ports
from harness import Node, wait_for
from privileges import private_mounts
from test_cluster_identity import KEYS, MISDIRECTED, answers, put_all

NO_DNS = (
    'mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/nss" /etc/nsswitch.conf && exec "$@"'
)


class Network:
    """Node i has the address 127.0.0.i and the name ni.test. Only `resolve` makes names exist."""

    def __init__(self, folder, unshare):
        self.folder, self.nodes = folder, []
        self.inside = [*unshare, "sh", "-c", NO_DNS, str(folder)]
        self.grpc, self.gossip = free_ports(2)
        (folder / "nss").write_text("hosts: files\n")
        self.resolve()

    def resolve(self, **names):
        lines = [f"127.0.0.{i} {name}.test\n" for name, numbers in names.items() for i in numbers]
        (self.folder / "hosts").write_text("".join(lines))

    def place(self, node, i):
        node.host, node.inside = f"127.0.0.{i}", self.inside
        node.args += ["-listen-addr", f"{node.host}:{self.grpc}", "-listen-http", f"{node.host}:0"]
        self.nodes.append(node)
        return node

    def member(self, i, *args, seeds="127.0.0.1"):
        args += ("-cluster-addr", f"127.0.0.{i}:{self.gossip}", "-seeds", f"{seeds}:{self.gossip}")
        args += ("-advertise-addr", f"n{i}.test:{self.grpc}", *LONG_LEASE)
        return self.place(Member(self.folder / f"n{i}", f"n{i}", self.gossip, [], *args), i)

    def pod(self, i):
        node = self.member(i, "-seeds-complete", "-join-timeout", "1s", seeds="all.test")
        return node.start(wait_ready=False)


@pytest.fixture
def net(tmp_path, monkeypatch):
    unshare = private_mounts()
    monkeypatch.setenv("RESOLV_MULTI", "on")
    network = Network(tmp_path, unshare)
    yield network
    for node in network.nodes:
        node.close()


def logged(node, text):
    wait_for(lambda: text in node.log(), 60, repr(text))


@pytest.mark.parametrize("leads_to", ["nothing", "a closed port", "a member", "a stranger"])
def test_a_node_joins_although_its_name_is_wrong(net, leads_to):
    wrong = {"nothing": [], "a closed port": [8], "a member": [1], "a stranger": [9]}[leads_to]
    net.resolve(n1=[1], n2=wrong)
    if leads_to == "a stranger":
        tokens = net.folder / "tokens"
        tokens.write_text("another-clusters-token\n")
        net.place(Node(net.folder / "stranger", "-auth-token-file", str(tokens)), 9).start()
    one = net.member(1).start()
    put_all(one, b"old")
    two = net.member(2).start()
    assert answers(two) == {b"old"}
    put_all(one, b"new")
    assert answers(two) == {b"new"}
    all_joined([one, two])
    put_all(two, b"newest")
    assert answers(one) == {b"newest"}
    assert (one.metrics()[MISDIRECTED] > 0) == (leads_to == "a member")


@pytest.mark.parametrize(
    "certified", ["DNS:n2.test", pytest.param("IP:127.0.0.2", marks=pytest.mark.long)]
)
def test_the_certificate_must_still_have_the_name(net, certified):
    pki = Certificates(net.folder).names("DNS:n1.test").issue("1").names(certified).issue("2")
    tls = ssl.create_default_context(cafile=pki.path("ca.pem"))
    tls.check_hostname = False
    tls.load_cert_chain(pki.path("1.pem"), pki.path("1.key"))

    def ask(node, verb, path):
        connection = HTTPSConnection(node.host, node.http_port, timeout=60, context=tls)
        try:
            connection.request(verb, path)
            reply = connection.getresponse()
            return reply.status, reply.read().decode()
        finally:
            connection.close()

    for i in (1, 2):
        files = ("-tls-cert", pki.path(f"{i}.pem"), "-tls-key", pki.path(f"{i}.key"))
        # Without replication, a request shows the error of its forwarded call.
        node = net.member(i, *files, "-tls-client-ca", pki.path("ca.pem"), "-rejoin", "keep")
        node.start(wait_ready=False)
    both = 'ocache_cluster_nodes{status="active"} 2'
    for node in net.nodes:
        wait_for(lambda n=node: both in ask(n, "GET", "/metrics")[1], 60, "a ring of two")
    replies = [ask(net.nodes[0], "PUT", f"/v1/objects/{key}") for key in KEYS]
    errors = [text for status, text in replies if status >= 300]
    if certified.startswith("DNS"):
        assert not errors
    else:
        assert "hostname mismatch" in errors[0]


def test_complete_seeds_make_one_cluster(net):
    one, two = net.pod(1), net.pod(2)
    for node in (one, two):
        logged(node, "waiting for -seeds to resolve to this node's address")
        assert not node.ready()
    net.resolve(all=[1, 2, 3, 4])
    three = net.pod(3)
    logged(three, "waiting for the other nodes in -seeds")
    assert not any(node.ready() for node in net.nodes)
    net.pod(4)
    for node in net.nodes:
        wait_for(node.ready, 60, "readiness")
    put_all(one, b"value")
    for node in net.nodes:
        assert answers(node) == {b"value"}


def test_complete_seeds_let_one_node_start_grow_and_survive(net):
    net.resolve(all=[1])
    one = net.pod(1)
    wait_for(one.ready, 60, "a cluster of one")
    two = net.pod(2)  # The cached answer does not list it.
    all_joined([one, two])
    net.resolve(all=[1, 2])
    assert two.stop() == 0
    assert one.stop() == 0
    put_all(one.start(), b"alone")
    assert answers(one) == {b"alone"}


def test_a_client_that_reaches_no_member_names_the_simple_mode(net):
    node = net.member(1)
    node.args += ["-advertise-addr", f"127.0.0.8:{net.grpc}"]
    node.start()
    cli = Cli(f"127.0.0.1:{net.grpc}")
    failed = cli("put", "key", "value")
    assert failed.returncode != 0
    assert "--mode simple" in failed.stderr
    cli.ok("--mode", "simple", "put", "key", "value")
