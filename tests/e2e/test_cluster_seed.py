"""The guide to cluster mode, sentence by sentence, on real nodes. Each test's name
carries its row."""

import contextlib
import json
import re
import signal
import threading
import time

import grpc
import pytest

from cli import Cli
from cluster import LONG_LEASE, Member, all_joined, all_see, free_ports, stop_all
from harness import Client, error_of, http_get, run, wait_for
from libocache import library

KEYS = [f"key/{i}" for i in range(3000)]


def fnv1a32(key):
    h = 2166136261
    for b in key.encode():
        h = ((h ^ b) * 16777619) & 0xFFFFFFFF
    return h


def owners(topology):
    """{key: node id} by the guide's rules, from what a node tells of the ring."""
    active = {n.id for n in topology.nodes if n.status == 0 and n.listen_address}
    slots = sorted((t, n.node_id) for n in topology.ring_config.node_tokens if n.node_id in active for t in n.tokens)
    tokens = [t for t, _ in slots]

    def owner(h):
        low, high = 0, len(slots)
        while low < high:
            middle = (low + high) // 2
            low, high = (low, middle) if tokens[middle] > h else (middle + 1, high)
        return slots[low % len(slots)][1]
    return {k: owner(fnv1a32(k)) for k in KEYS}


class Cluster:
    def __init__(self, directory):
        self.directory, self.nodes = directory, []

    def add(self, seeds, *args, start=True):
        """The next node; `seeds` are nodes."""
        [port] = free_ports(1)
        name = f"node{len(self.nodes) + 1}"
        n = Member(self.directory / name, name, port, [s.gossip for s in seeds], "-workers", "1", *LONG_LEASE, *args)
        self.nodes.append(n)
        if start:
            n.start()
        return n

    def close(self):
        for n in self.nodes:
            n.close()


@pytest.fixture
def cluster(tmp_path):
    c = Cluster(tmp_path)
    yield c
    c.close()


@pytest.fixture
def client_of(cluster):
    """client_of(node) -> a client of libocache, told of this node alone, that lives as long as the test."""
    with contextlib.ExitStack() as stack:
        yield lambda n: stack.enter_context(library(f"127.0.0.1:{n.grpc_port}"))


def sends(lib, key, *nodes):
    """The client comes to send this key to one of these nodes, by its calls alone."""
    addresses = {f"127.0.0.1:{n.grpc_port}" for n in nodes}
    wait_for(lambda: lib.get("missing") == 5 and lib.address_for(key) in addresses, 60, f"{key} goes to {addresses}")
    assert lib.put(key, b"by the library") == 0


@pytest.fixture(scope="module")
def trio(request, tmp_path_factory):
    """Three nodes that only their neighbour was named to; shared by tests that end none."""
    c = Cluster(tmp_path_factory.mktemp("trio"))
    args = getattr(request, "param", ())
    try:
        one = c.add([], *args)
        two = c.add([one], *args)
        c.add([two], *args)
        all_joined(c.nodes)
        wait_for(lambda: len({n.epoch() for n in c.nodes}) == 1, 30, "one epoch")
        yield c.nodes
        stop_all(c.nodes)
    finally:
        c.close()


# ---- overview ----

@pytest.mark.parametrize("trio", [(), ("-rejoin", "keep")], ids=["sync", "keep"], indirect=True)
def test_C1_C8_keys_are_spread_evenly_where_their_hash_says(trio):
    owner = owners(trio[1].topology())
    share = {n.node_id: sum(o == n.node_id for o in owner.values()) for n in trio}
    assert all(1000 * 0.75 < s < 1000 * 1.25 for s in share.values()), share  # 512 tokens: a few percent
    batch = [k for k in KEYS if fnv1a32(k) % 10 == 0]
    clients = [n.client() for n in trio]
    try:
        for i, k in enumerate(batch):  # through whichever node
            clients[i % 3].put(k, k.encode())
        for n, c in zip(trio, clients):
            local = set()
            token = ""
            while True:
                page = c.stub.ListLocal(c.pb.ListRequest(prefix="key/", continuation_token=token), timeout=30)
                local |= set(page.keys)
                token = page.continuation_token
                if not page.has_more:
                    break
            assert local == {k for k in batch if owner[k] == n.node_id}
        for c in clients:  # C2: any node
            assert all(c.get(k) == k.encode() for k in batch[:30])
    finally:
        for c in clients:
            c.close()


def test_C3_nodes_find_each_other_by_gossip(trio):
    """Node 3 was told of node 2 only, node 2 of node 1 only, node 1 of nobody."""
    for n in trio:
        assert n.states() == {"node1": "ACTIVE", "node2": "ACTIVE", "node3": "ACTIVE"}
        wait_for(lambda: n.metrics()["ocache_cluster_gossip_members"] == 3, 60, "members, told of apart from the ring")


def test_C9_512_tokens_and_replication_factor_1(trio):
    t = trio[2].topology()
    assert [len(n.tokens) for n in t.ring_config.node_tokens] == [512] * 3
    assert t.ring_config.replication_factor == 1
    code, _, text = run("-cluster-enabled", "-node-id", "a", "-replication-factor", "6")
    assert code == 2 and "replication-factor" in text


def test_C6_few_connections_for_many_requests(trio):
    with trio[0].client() as c:
        owner = owners(trio[0].topology())
        theirs = [k for k in KEYS if owner[k] != "node1"][:400]
        for k in theirs:
            c.put(k, b"v")
        calls = [c.stub.Get(c.pb.GetRequest(key=k), timeout=60) for k in theirs]
        for call in calls:  # all at once
            assert b"".join(m.data for m in call) == b"v"
        m = trio[0].metrics()
        for other in ("node2", "node3"):
            assert 1 <= m[f'ocache_cluster_connections_active{{node_id="{other}"}}'] <= 5  # 2 of its worker, 3 of its replica thread
            assert m[f'ocache_cluster_circuit_breaker_state{{node_id="{other}"}}'] == 0


# ---- setting up ----

def test_C10_the_commands_of_the_guide_are_taken_as_they_are(tmp_path):
    for i in (1, 2, 3):
        seeds = ",".join(f"node{k}:7000" for k in (1, 2, 3, 4) if k != i)
        code, out, err = run("-cluster-enabled", "-node-id", f"node{i}", "-cluster-addr", ":7000", "-seeds", seeds,
                             "-listen-addr", ":9000", "-listen-http", ":9001", "-disk", f"{tmp_path}/node{i}",
                             "-check-config")
        assert (code, err) == (0, ""), err
        assert "is valid" in out


def test_C11_C19_defaults_and_what_is_required():
    code, out, _ = run("-print-config")
    assert code == 0
    for line in ("cluster-enabled: false", 'cluster-addr: ":7000"', 'listen-addr: "auto"', 'seeds: ""',
                 "heartbeat-interval: 1s", "heartbeat-timeout: 1m", "tokens: 512", "replication-factor: 1", "rejoin: sync"):
        name, value = line.split(": ", 1)
        found = re.search(rf"^#? ?{name}: *(\S+)", out, re.M)
        assert found, (name, out)
        assert found[1].strip('"') == value.strip('"') or (name.startswith("heartbeat-timeout") and found[1] in ("1m", "1m0s", "60s")), \
            (line, found[0])
    code, _, text = run("-cluster-enabled", "-disk", "/nowhere")
    assert code == 2 and "-node-id is required with -cluster-enabled" in text


def test_C12_inspection_commands(trio):
    """As the guide shows them: with the HTTP ports, which speak gRPC as well, and a node's id behind `node`."""
    cli = Cli(",".join(f"127.0.0.1:{n.http_port}" for n in trio[:2]))
    text = cli.ok("cluster", "topology").decode()
    epoch = trio[0].topology().epoch
    assert text.startswith(f"Cluster Topology (Epoch: {epoch})\n\nRing Configuration:\n  Replication Factor: 1\n"
                           "  Total Tokens: 1536\n\nNodes:\nNODE ID  STATUS  LISTEN ADDRESS")
    for n in trio:
        assert re.search(rf"^{n.node_id} +ACTIVE +127\.0\.0\.1:{n.grpc_port} +20", text, re.M)
    assert cli.ok("cluster", "epoch").decode() == f"Epoch: {epoch}\n"
    assert json.loads(cli.ok("cluster", "epoch", "--json")) == {"epoch": epoch}
    node = cli.ok("cluster", "node", "node1").decode()
    assert node.startswith(f"Node: node1\nStatus: ACTIVE\nListen Address: 127.0.0.1:{trio[0].grpc_port}\n")
    shown = json.loads(cli.ok("cluster", "node", "node1", "--json"))
    where = f"127.0.0.1:{trio[0].grpc_port}"
    assert shown.pop("replica")["address"] == where
    assert shown.pop("joined_at") > 1.7e9 and shown == {"id": "node1", "address": where, "listen_address": where}
    owner = owners(trio[0].topology())["key/1"]
    assert cli.ok("cluster", "node", "key/1").decode().startswith(f"Key: key/1\nNode: {owner}\n")
    all_of_it = json.loads(cli.ok("cluster", "topology", "--json"))
    assert [n["id"] for n in all_of_it["nodes"]] == ["node1", "node2", "node3"]
    assert all("status" not in n for n in all_of_it["nodes"])  # ACTIVE is 0, and left out


# ---- life ----

def test_C13_C14_C15_joining_until_it_can_serve(cluster):
    """JOINING: in the ring, and nobody sends it anything. Here the node waits for a seed that has not started;
    with a store that takes its time: test_cluster.py."""
    seed = cluster.add([], start=False)
    n = cluster.add([seed], start=False).start(wait_ready=False)
    wait_for(lambda: n.states() == {"node2": "JOINING"}, 60, "the topology")
    for path in ("/ready", "/readyz"):
        status, _, body = http_get(n.url(path))
        assert (status, json.loads(body)["status"]) == (503, "not_ready")
    assert http_get(n.url("/health"))[0] == http_get(n.url("/healthz"))[0] == 200
    seed.start()
    wait_for(n.ready, 60, "readiness")
    wait_for(lambda: n.states() == {"node1": "ACTIVE", "node2": "ACTIVE"}, 60, "the topology, which follows readiness")


def test_C17_a_node_that_cannot_listen_never_becomes_routable(cluster):
    one = cluster.add([])
    all_see([one], active=1)
    added = one.metrics()["ocache_cluster_nodes_added_total"]
    code, _, text = run("-cluster-enabled", "-node-id", "node2", "-cluster-addr", "127.0.0.1:0", "-seeds",
                        f"127.0.0.1:{one.gossip}", "-listen-addr", f"127.0.0.1:{one.grpc_port}", "-listen-http", "127.0.0.1:0",
                        "-disk", str(cluster.directory / "never"))
    assert code == 1 and "cannot start" in text
    assert one.metrics()["ocache_cluster_nodes_added_total"] == added
    assert one.sees(active=1)


@pytest.mark.parametrize("number", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)])
def test_C18_a_graceful_leave_disturbs_no_writer(cluster, client_of, number):
    one = cluster.add([])
    two, three = cluster.add([one]), cluster.add([one])
    all_see([one, two, three], active=3)
    lib, owner = client_of(one), owners(one.topology())
    theirs = next(k for k in KEYS[600:] if owner[k] == "node3")
    sends(lib, theirs, three)
    end = threading.Event()
    failures, written = [], [0]

    def write():
        i = 0
        with one.client() as c:
            while not end.is_set():
                i += 1
                try:
                    c.put(KEYS[i % 600], b"%d" % i)
                    written[0] = i
                except grpc.RpcError as e:
                    failures.append((e.code(), e.details()))
    writer = threading.Thread(target=write)
    writer.start()
    try:
        wait_for(lambda: written[0] > 300, 60, "writes")
        epoch = one.epoch()
        three.signal(number)
        assert three.wait() == 0, three.log()
        all_see([one, two], active=2)
        assert set(one.states()) == {"node1", "node2"} and one.epoch() != epoch
        sends(lib, theirs, one, two)
        after = written[0]
        wait_for(lambda: written[0] > after + 600, 60, "writes to the others")
    finally:
        end.set()
        writer.join()
    assert failures == []
    assert one.metrics()["ocache_cluster_nodes_marked_down_total"] == 0


def test_C19_C20_C24_a_crash(cluster, client_of):
    args = ("-heartbeat-timeout", "5s", "-rejoin", "keep")  # test_replication.py has the default
    one = cluster.add([], *args)
    two, three = cluster.add([one], *args), cluster.add([one], *args)
    all_see([one, two, three], active=3)
    owner = owners(one.topology())
    mine = [k for k in KEYS if owner[k] == "node3"][:20]
    rest = [k for k in KEYS if owner[k] != "node3"][:20]
    with one.client() as c:
        lib = client_of(two)
        sends(lib, mine[0], three)
        for k in mine + rest:
            c.put(k, b"v")
        three.kill()
        # At first its keys cannot be had, and nothing else suffers.
        if one.sees(active=3):
            code, text = error_of(lambda: c.get(mine[0]))
            assert code == grpc.StatusCode.UNAVAILABLE and "node3" in text
        assert all(c.get(k) == b"v" for k in rest)
        all_see([one, two], active=2, down=1)
        assert one.metrics()["ocache_cluster_nodes_marked_down_total"] == 1
        assert set(one.states()) == set(two.states()) == {"node1", "node2"}  # it is out of the topology
        # Then they belong to others, which do not have them: there is one copy (C25).
        assert all(o != "node3" for o in owners(one.topology()).values())
        assert all(c.find(k) is None for k in mine)
        sends(lib, mine[0], one, two)
        for k in mine:
            c.put(k, b"new")
        assert all(c.get(k) == b"new" for k in mine)
        code, text = error_of(lambda: c.list_all("key/"))
        assert code == grpc.StatusCode.UNAVAILABLE and "node3" in text
        page = c.stub.List(c.pb.ListRequest(prefix="key/"), metadata=[("x-allow-partial", "true")], timeout=30)
        assert list(page.keys) == sorted(mine + rest)
    with two.client() as c:
        assert all(c.get(k) == b"new" for k in mine)


# ---- monitoring and operations ----

def test_C21_heartbeats_every_second_at_most(cluster):
    n = cluster.add([], "-heartbeat-interval", "50ms", "-heartbeat-timeout", "1s")
    began, before = time.monotonic(), n.metrics()["ocache_cluster_heartbeats_total"]
    wait_for(lambda: n.metrics()["ocache_cluster_heartbeats_total"] >= before + 3, 30, "three heartbeats")
    told = n.metrics()["ocache_cluster_heartbeats_total"] - before
    assert told <= time.monotonic() - began + 2
    assert n.sees(active=1)


def test_C21_heartbeats_as_seldom_as_configured(cluster):
    began = time.monotonic()
    n = cluster.add([], "-heartbeat-interval", "2500ms")
    wait_for(lambda: n.metrics()["ocache_cluster_heartbeats_total"] >= 2, 30, "two heartbeats")
    told = n.metrics()["ocache_cluster_heartbeats_total"]
    assert told <= (time.monotonic() - began) / 2.5  # the first comes an interval after the start


def test_C4_C22_C23_C25_adding_a_node(cluster, client_of):
    one = cluster.add([])
    two, three = cluster.add([one]), cluster.add([one])
    old = [one, two, three]
    all_joined(old)
    wait_for(lambda: len({n.epoch() for n in old}) == 1, 30, "one epoch")
    before, epoch = owners(one.topology()), one.epoch()
    batch = KEYS[:300]
    with one.client() as c:
        for k in batch:
            c.put(k, b"v")
    lib, cli = client_of(one), Cli(f"127.0.0.1:{one.grpc_port}")
    watch = cli.start("cluster", "watch", "--interval", "50ms", stdout=-1)
    try:
        watch.stdout.readline()
        four = cluster.add(old)
        all_see(old + [four], active=4)
        wait_for(lambda: len({n.epoch() for n in old + [four]}) == 1, 30, "one epoch again")
        assert one.epoch() != epoch
        told = b""
        while b"node4 appeared" not in told:
            line = watch.stdout.readline()
            assert line, told
            told += line
    finally:
        watch.kill()
        watch.communicate()
    after = owners(four.topology())
    moved = [k for k in KEYS if after[k] != before[k]]
    assert all(after[k] == "node4" for k in moved)  # nothing moves between the others
    assert len(KEYS) * 0.25 * 0.7 < len(moved) < len(KEYS) * 0.25 * 1.3
    with two.client() as c:  # their values move with them
        assert all(c.find(k) == b"v" for k in batch)
        for k in batch:
            c.put(k, b"again")
        assert all(c.get(k) == b"again" for k in batch)
    held = four.metrics()["ocache_keys_total"]
    assert held == sum(after[k] == "node4" for k in batch)
    sends(lib, moved[0], four)


def test_C7_a_single_node_has_none_of_it(new_node):
    n = new_node()
    with Client(f"127.0.0.1:{n.grpc_port}") as c:
        reply = c.stub.GetTopology(c.pb.GetTopologyRequest(), timeout=30)
        assert reply.error == "cluster mode not enabled" and not reply.HasField("topology")
    assert http_get(n.url("/ready"))[2] == b'{"status":"ready"}'
    assert n.metrics()["ocache_cluster_nodes{status=\"total\"}"] == 0
