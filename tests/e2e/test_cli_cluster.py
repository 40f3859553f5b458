"""libocache's and ocachecli's cluster mode, against nodes that are grpcio's (tests/interop/py_server.py)."""

import base64
import bisect
import contextlib
import json
import os
import random
import signal
import time

import pytest

from cli import Cli, PyServer
from libocache import library

SIMPLE = "Error: cluster commands require cluster mode. Connected in simple mode.\n"


def fnv1a32(key):
    h = 2166136261
    for b in key.encode():
        h = (h ^ b) * 16777619 & 0xFFFFFFFF
    return h


def topology(servers, epoch=(1 << 63) + 5, tokens=64, seed=1, **more):
    rng = random.Random(seed)
    nodes = [{"id": f"node{i + 1}", "address": s.address, "joined_at": 1700000000 + i,
              "tokens": sorted(rng.sample(range(1 << 32), tokens))} for i, s in enumerate(servers)]
    return {"epoch": epoch, "nodes": nodes, **more}


def owner(cluster, key):
    """The node, as the contract says: first token strictly above the hash, active nodes with an address."""
    ring = sorted((t, n["id"]) for n in cluster["nodes"]
                  if n.get("status", 0) == 0 and n["address"] for t in n["tokens"])
    at = bisect.bisect_right([t for t, _ in ring], fnv1a32(key))
    name = ring[at % len(ring)][1]
    return next(n for n in cluster["nodes"] if n["id"] == name)


@contextlib.contextmanager
def cluster_of(count, **kwargs):
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(PyServer("--control")) for _ in range(count)]
        cluster = topology(servers, **kwargs)
        for s in servers:
            s.tell(cluster)
        yield servers, cluster


def test_topology_texts_and_json():
    with cluster_of(1, tokens=2) as (servers, cluster):
        cluster["nodes"].append({"id": "a-long-node-name", "address": "h:1", "status": 1, "tokens": []})
        servers[0].tell(cluster)
        cli, address = servers[0].cli, servers[0].address
        env = {"TZ": "UTC", "PATH": os.environ["PATH"]}
        width = max(len(address), 14)
        assert cli.ok("cluster", "topology", env=env).decode() == (
            f"Cluster Topology (Epoch: {(1 << 63) + 5})\n\nRing Configuration:\n"
            "  Replication Factor: 1\n  Total Tokens: 2\n\nNodes:\n"
            f"{'NODE ID':16}  STATUS   {'LISTEN ADDRESS':{width}}  JOINED AT\n"
            f"{'-------':16}  ------   {'--------------':{width}}  ---------\n"
            f"{'node1':16}  ACTIVE   {address:{width}}  2023-11-14T22:13:20Z\n"
            f"{'a-long-node-name':16}  JOINING  {'h:1':{width}}  -\n")
        text = cli.ok("cluster", "topology", "--json").decode()
        want = {"epoch": (1 << 63) + 5,
                "nodes": [{"id": "node1", "address": address, "joined_at": 1700000000,
                           "listen_address": address},
                          {"id": "a-long-node-name", "address": "h:1", "status": 1,
                           "listen_address": "h:1"}],
                "ring_config": {"replication_factor": 1,
                                "node_tokens": [{"node_id": "node1",
                                                 "tokens": cluster["nodes"][0]["tokens"]}]}}
        assert text == json.dumps(want, indent=2) + "\n"  # the order of the fields, too
        assert cli.ok("cluster", "epoch") == b"Epoch: %d\n" % ((1 << 63) + 5)
        assert cli.ok("cluster", "epoch", "--json") == b'{\n  "epoch": %d\n}\n' % ((1 << 63) + 5)


def test_node_and_owner():
    with cluster_of(3) as (servers, cluster):
        cli = servers[0].cli
        for key in ("a", "some/key", "größe"):
            n = owner(cluster, key)
            text = f"Key: {key}\nNode: {n['id']}\nAddress: {n['address']}\n"
            assert cli.ok("cluster", "owner", key).decode() == text
            assert cli.ok("cluster", "node", key).decode() == text
            assert json.loads(cli.ok("cluster", "node", key, "--json")) == \
                {"address": n["address"], "key": key, "node_id": n["id"]}
        shown = cli.ok("cluster", "node", "node2").decode().splitlines()
        assert shown[:3] == ["Node: node2", "Status: ACTIVE", f"Listen Address: {servers[1].address}"]
        assert cli.ok("cluster", "owner", "node2").startswith(b"Key: node2\n")
        assert cli.fails("cluster", "owner", "k", "--mode", "simple") == SIMPLE


def test_the_ring_is_that_of_the_first_address_that_answers():
    """Each node has another epoch and other names for the members, as the sides of a split may."""
    with cluster_of(3) as (servers, cluster):
        for i, s in enumerate(servers):
            s.tell({"epoch": 10 + i, "nodes": [{**n, "id": f"{n['id']}-of-{i}"} for n in cluster["nodes"]]})
        cli = Cli(f"{servers[2].address},{servers[1].address}")
        for i in (2, 1):
            assert cli.ok("cluster", "epoch") == b"Epoch: %d\n" % (10 + i)
            assert json.loads(cli.ok("cluster", "topology", "--json"))["epoch"] == 10 + i
            assert b"-of-%d\n" % i in cli.ok("cluster", "owner", "k")
            assert cli.ok("cluster", "node", f"node1-of-{i}").startswith(b"Node: ")
            assert b"-of-%d\n" % i in cli("info").stdout
            servers[i].kill()


def test_watch_stays_with_its_node():
    with cluster_of(2, epoch=1) as (servers, cluster):
        servers[0].tell({**cluster, "epoch": 7})
        p = servers[1].cli.start("cluster", "watch", "--interval", "20ms", "--count", "1", stdout=-1)
        first = p.stdout.readline()
        asked = servers[1].tell(cluster)
        wait(lambda: p.poll() is not None or servers[1].tell(cluster) > asked + 3)
        servers[1].tell({**cluster, "epoch": 2})
        assert first + p.communicate(timeout=30)[0] == b"epoch 1, 2 nodes\nepoch 1 -> 2\n"


def test_drain_needs_one_node_that_supports_it():
    with cluster_of(2) as (servers, _):
        assert "cannot be drained" in servers[0].cli.fails("cluster", "drain")
        assert "exactly one address" in Cli(",".join(s.address for s in servers)).fails("cluster", "drain")


def test_no_active_node():
    with cluster_of(1) as (servers, cluster):
        cluster["nodes"][0]["status"] = 1
        servers[0].tell(cluster)
        assert servers[0].cli.fails("cluster", "owner", "k").startswith("Failed to get node for key: ")
        servers[0].cli.ok("put", "k", "v")  # by whoever was named
        assert servers[0].cli.ok("get", "k") == b"v"


def test_keys_go_to_their_owners():
    with cluster_of(3) as (servers, cluster):
        cli = servers[0].cli  # one address is enough
        keys = [f"own/{i}" for i in range(12)]
        for key in keys:
            cli.ok("put", key, key)
            assert cli.ok("get", key) == key.encode()
        seen = 0
        for s, n in zip(servers, cluster["nodes"]):
            mine = sorted(k for k in keys if owner(cluster, k)["id"] == n["id"])
            assert Cli(s.address).ok("list", "--mode", "simple").decode().splitlines() == mine
            seen += bool(mine)
        assert seen == 3


@pytest.mark.long
def test_owners_of_ten_thousand_keys():
    with cluster_of(5, tokens=512) as (servers, cluster):
        cluster["nodes"][3]["status"] = 2  # LEAVING: owns nothing
        cluster["nodes"][4]["address"] = ""
        hit = fnv1a32("exactly")  # a token that equals a hash belongs to the range before it
        cluster["nodes"][1]["tokens"].append(hit)
        servers[0].tell(cluster)
        with library(servers[0].address) as lib:
            ring = sorted((t, n["address"]) for n in cluster["nodes"][:3] for t in n["tokens"])
            tokens = [t for t, _ in ring]
            keys = ["exactly"] + [f"key-{i}" for i in range(10000)]
            for key, address in zip(keys, lib.addresses_for(keys), strict=True):
                at = bisect.bisect_right(tokens, fnv1a32(key)) % len(ring)
                assert address == ring[at][1], key


def wait(condition, seconds=60):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "it did not come"
        time.sleep(0.01)


def test_another_epoch_causes_one_refresh():
    """7.3.7: of replies with another epoch, that is; misses cause none."""
    with cluster_of(1, epoch=1) as (servers, cluster):
        with library(servers[0].address) as lib:
            # A miss costs nothing extra, for longer than refreshes are held apart.
            end = time.monotonic() + 0.3
            while time.monotonic() < end:
                assert lib.get("missing") == 5
            assert servers[0].tell(cluster) == 1
            cluster["epoch"] = 2
            cluster["nodes"][0]["tokens"] = [7]
            assert servers[0].tell(cluster) == 1
            assert lib.get("missing") == 5  # its reply tells; the refresh follows it
            wait(lambda: servers[0].tell(cluster) == 2)
            end = time.monotonic() + 0.3
            while time.monotonic() < end:
                assert lib.get("missing") == 5
            assert servers[0].tell(cluster) == 2


def test_refreshes_are_held_apart():
    """Replies that always tell of another epoch cause ten refreshes a second at most."""
    with cluster_of(1, epoch=1) as (servers, cluster):
        other = {**cluster, "header": 9}
        servers[0].tell(other)
        with library(servers[0].address) as lib:
            begin = time.monotonic()
            wait(lambda: lib.get("missing") == 5 and servers[0].tell(other) > 6)  # the first is not a refresh
            assert time.monotonic() - begin >= 0.5


def test_node_that_dies_and_one_that_comes():
    with cluster_of(2, epoch=1) as (servers, cluster), PyServer("--control") as late:
        with library(servers[0].address) as lib:
            theirs = next(f"k{i}" for i in range(1000) if owner(cluster, f"k{i}")["id"] == "node2")
            assert lib.put(theirs, b"v") == 0
            servers[1].kill()
            # The owner by all that is known: the repetition goes through another node.
            assert lib.put(theirs, b"v") == 0
            assert Cli(servers[0].address).ok("get", theirs, "--mode", "simple") == b"v"
            cluster = topology([servers[0], late], epoch=2)
            servers[0].tell(cluster)
            late.tell(cluster)
            lib.get(theirs)
            wait(lambda: lib.get("x") == 5 and lib.address_for(theirs) == late.address)
            assert lib.put(theirs, b"w") == 0
            assert Cli(late.address).ok("get", theirs, "--mode", "simple") == b"w"


def test_failover_follows_the_ring_and_repeats_only_safe_writes():
    with cluster_of(3, factor=3) as (servers, cluster):
        for i, node in enumerate(cluster["nodes"]):  # the key's ring: node1, node3, node2
            node["tokens"] = [fnv1a32("k") + (1, 3, 2)[i]]

        def unavailable(*which, **trailers):
            for i, s in enumerate(servers):
                s.tell({**cluster, "unavailable": trailers} if i in which else cluster)
        unavailable()
        for i, s in enumerate(servers):
            s.cli.ok("put", "k", f"at {i}", "--mode", "simple")
        with library(servers[0].address) as lib:
            unavailable(0)
            assert lib.values(["k"]) == [b"at 2"]
            assert lib.put("k", b"twice") == 14  # it may have begun
            unavailable(0, 2)
            assert lib.values(["k"]) == [b"at 1"]
            unavailable(0, 1, 2)
            assert lib.values(["k"]) == [14]
            unavailable(0, 2, **{"x-not-started": "true"})
            assert lib.put("k", b"once") == 0
        unavailable()
        assert [s.cli.ok("get", "k", "--mode", "simple") for s in servers] == [b"at 0", b"once", b"at 2"]


def varint(n):
    out = b""
    while n > 127:
        out += bytes([n & 127 | 128])
        n >>= 7
    return out + bytes([n])


def field(number, data):
    return varint(number << 3 | 2) + varint(len(data)) + data


@pytest.mark.parametrize("raw, text", [
    (b"\x0a\xff\xff", "malformed response from the server"),
    (field(1, field(2, b"") * 10000), "topology of more than 4096 nodes"),
    (field(1, field(2, field(1, b"a")) * 2), "two nodes have the same id"),
    (field(1, field(2, field(2, b"h:1"))), "a node has no id"),
    (field(1, field(3, field(2, b"") * 10000)), "topology of more than 4096 nodes"),
], ids=["cut", "nodes", "twice", "nameless", "owners"])
def test_bad_topologies_are_refused(raw, text):
    with PyServer("--control") as server:
        server.tell({"raw": base64.b64encode(raw).decode()})
        for mode in ("auto", "cluster"):
            error = server.cli.fails("get", "k", "--mode", mode)
            assert error.startswith("Failed to create client: ") and text in error, error


def test_bad_topology_later_changes_nothing():
    with cluster_of(1, epoch=1) as (servers, cluster):
        with library(servers[0].address) as lib:
            where = lib.address_for("k")
            servers[0].tell({"raw": "Cv//", "header": 5})
            wait(lambda: lib.get("k") == 5 and servers[0].tell({"raw": "Cv//", "header": 5}) > 1)
            assert lib.address_for("k") == where and lib.put("k", b"v") == 0


def test_watch():
    with cluster_of(2, epoch=1) as (servers, cluster):
        p = servers[0].cli.start("cluster", "watch", "--interval", "20ms", "--count", "2",
                                 stdout=-1)
        assert p.stdout.readline() == b"epoch 1, 2 nodes\n"
        cluster["epoch"] = 2
        cluster["nodes"][1]["status"] = 2
        servers[1].tell(cluster)
        servers[0].tell(cluster)
        out, err = p.communicate(timeout=30)
        assert out.startswith(b"node2: ACTIVE -> LEAVING\nepoch 1 -> 2\n") and p.returncode == 0, err
        p = servers[0].cli.start("cluster", "watch", stdout=-1)
        assert p.stdout.readline() == b"epoch 2, 2 nodes\n"
        p.send_signal(signal.SIGINT)
        assert p.communicate(timeout=30) == (b"", b"") and p.returncode == 0


def test_watch_as_json():
    with cluster_of(2, epoch=1) as (servers, cluster):
        p = servers[0].cli.start("cluster", "watch", "--interval", "20ms", "--count", "2", "--json", stdout=-1)
        assert json.loads(p.stdout.readline()) == {"epoch": 1, "nodes": 2}
        cluster["epoch"] = 2
        cluster["nodes"][1]["status"] = 2
        servers[1].tell(cluster)
        servers[0].tell(cluster)
        assert [json.loads(line) for line in p.communicate(timeout=60)[0].splitlines()] == [
            {"change": "status", "node_id": "node2", "from": "ACTIVE", "to": "LEAVING"},
            {"change": "epoch", "from": 1, "to": 2}]
