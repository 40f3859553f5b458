"""ocachecli in cluster mode, with three real nodes."""

import json
import re

from cli import Cli
from cluster import Member, all_see, free_ports
from harness import wait_for
from ring import Ring


def test_three_nodes(tmp_path):
    gossip = free_ports(3)
    nodes = [Member(tmp_path / f"n{i + 1}", f"node{i + 1}", port, [p for p in gossip if p != port])
             for i, port in enumerate(gossip)]
    try:
        for n in nodes:
            n.start(wait_ready=False)
        for n in nodes:
            wait_for(n.ready, 60, f"{n.node_id} is ready")
        all_see(nodes, active=3)
        wait_for(lambda: len({n.epoch() for n in nodes}) == 1, 30, "one epoch")
        cli = Cli(f"127.0.0.1:{nodes[0].grpc_port}")
        seen = json.loads(cli.ok("cluster", "topology", "--json"))
        assert [n["id"] for n in seen["nodes"]] == ["node1", "node2", "node3"]
        assert sum(len(n["tokens"]) for n in seen["ring_config"]["node_tokens"]) == 3 * 512
        assert cli.ok("cluster", "epoch").decode() == f"Epoch: {seen['epoch']}\n"
        keys = sorted(f"ring/{i}" for i in range(8))
        for key in keys:
            cli.ok("put", key, key)
            assert cli.ok("get", key) == key.encode()
        assert cli.ok("list", "--prefix", "ring/").decode().splitlines() == keys
        assert cli.ok("mget", *keys).count(b"ring/") == 2 * len(keys)
        nodes_info = json.loads(cli.ok("info", "--json"))
        assert [n["id"] for n in nodes_info] == ["node1", "node2", "node3"]
        # A node that still joins may have a second copy for a moment.
        wait_for(lambda: sum(n["keys"] for n in json.loads(cli.ok("info", "--json"))) == len(keys))
        assert "cluster drain --addr HOST:PORT" in cli.fails("cluster", "drain", "node3")

        owner = cli.ok("cluster", "owner", keys[0]).decode().splitlines()[1]
        assert owner in ("Node: node1", "Node: node2", "Node: node3")
        assert cli.ok("del", "--prefix", "ring/").split()[-1] == b"8"
        assert cli.ok("list", "--prefix", "ring/") == b""
    finally:
        for n in nodes:
            n.close()


def test_list_without_some_nodes(tmp_path):
    """Two of four nodes are dead, and the ring has not noticed."""
    ring = Ring(tmp_path, 4)
    try:
        ring.start()
        cli = Cli(f"127.0.0.1:{ring.nodes[0].grpc_port}")
        with ring.nodes[0].client() as c:
            keys = [key for key in (f"{i:04}" for i in range(2500)) if ring.owner(key) in ring.nodes[:2]]
            assert len(keys) > 1000  # more than a page
            for key in keys:
                c.put(key, b"")
        for n in ring.nodes[2:]:
            n.kill()
        failure = cli.fails("list")
        dead = "|".join(["'n[23]'", *(str(n.grpc_port) for n in ring.nodes[2:])])  # by name, or by address
        assert re.match(f"List failed: rpc error: code = Unavailable desc = .*({dead})", failure), failure
        r = cli("list", "--allow-partial")
        assert r.stdout.decode().splitlines() == keys
        assert r.returncode == 0 and r.stderr == "The list is incomplete; these nodes did not answer: n2,n3\n"
        r = cli("list", "--allow-partial", "--json", "--limit", "3")
        assert json.loads(r.stdout) == keys[:3] and r.stderr.endswith(": n2,n3\n")
        # Nobody is left who could list anything.
        ring.nodes[1].kill()
        ring.nodes[0].kill()
        assert cli.fails("list", "--allow-partial").startswith("List failed: ")
    finally:
        ring.close()
