"""Values that are hidden because a member is absent, and what `cluster forget` does with them."""

import json
import re

import grpc
import pytest
from cluster import LONG_LEASE
from harness import error_of, wait_for
from history import wait_for_verdicts
from test_replication_admin import call, cli_of, members, settled
from test_replication_operations import form
from test_replication_recovery import cluster, local_values, read, values, write  # noqa: F401 (a fixture)

# ruff: noqa: F811

ARGS = (*LONG_LEASE, "-heartbeat-timeout", "10s", "-join-timeout", "3s")
KEEP = ("cluster", "forget", "--keep-values")


def restart_during_a_crash(node, rest, gone):
    """Returns the values that it hides, because only the crashed nodes stood in for it."""
    wanted = write(form([*rest, node, *gone])[0], values("kept", [f"{i}/key" for i in range(300)]))
    own = local_values(node)
    assert node.stop() == 0
    for other in gone:
        other.kill()
    node.start()  # the majority needs its vote
    wait_for_verdicts([*rest, node], gone)
    hidden = {key: wanted[key] for key, value in read(node, own).items() if value is None}
    assert 0 < len(hidden) < len(own)
    return hidden


def test_hidden_values_are_reported_and_forget_drops_them(cluster):
    a, b, c = cluster(3, 1, *ARGS)
    hidden = restart_during_a_crash(b, [a], [c])
    wait_for(lambda: re.search(r"hiding values .*node2", b.log()), 60, "the warning")
    text = cli_of(b).ok("cluster", "topology").decode()
    left = re.search(r"Hidden: values that node2 .* on 1 node.* dropped in (\d+) s", text)
    assert 600 < int(left[1]) <= 86400
    done = cli_of(b)("cluster", "forget", "node2")
    assert (done.returncode, done.stdout) == (0, b"OK\n")
    assert "Warning: this removal drops the values that node2 may have replaced" in done.stderr
    settled([a, b])
    assert read(a, hidden) == dict.fromkeys(hidden)
    wait_for(lambda: "dropping the values that a removed" in b.log(), 60, "the log line")


def test_an_operator_keeps_the_values(cluster):
    a, b, c, *gone = cluster(5, 1, *ARGS)
    hidden = restart_during_a_crash(b, [a, c], gone)
    cli = cli_of(a)
    assert "node4 cannot be reached" in cli.fails(*KEEP, "node3")
    assert "node1 is alive" in cli.fails(*KEEP, "node1,node3,node4")
    assert "node5 is not a member" in cli.fails(*KEEP, "node3,node4,node5")
    assert "nod4 is not a member" in cli.fails(*KEEP, "node3,nod4")
    refusal = error_of(lambda: call(a, "KeepValues", node_id="node1"))
    assert refusal[0] == grpc.StatusCode.FAILED_PRECONDITION
    # Accepting the loss of one member's hints does not cover the other's.
    call(b, "KeepValues", node_id="node3")
    assert (len(members(a)), None in read(a, hidden).values()) == (5, True)
    done = cli(*KEEP, "node3,node4")
    assert (done.returncode, done.stdout) == (0, b"OK\n")
    assert "node1 no longer hides values because of node4" in done.stderr
    settled([a, b, c])
    assert read(a, hidden) == hidden


def test_topology_shows_the_share_that_misses_after_a_crash(cluster):
    a, b = form(cluster(2, 1, *LONG_LEASE))
    ring = sorted((t, n.node_id) for n in a.topology().ring_config.node_tokens for t in n.tokens)
    hashes = sum((t - ring[i - 1][0]) % 2**32 for i, (t, n) in enumerate(ring) if n == "node1")
    b.kill()
    wait_for(lambda: " down " in members(a)["node1"], 60, "the verdict")
    text = cli_of(a).ok("cluster", "topology").decode()
    assert re.search(r"^  node1 +- +down +full +unknown ", text, re.M)
    percent = float(re.search(r"No owner up: ([\d.]+)%", text)[1])
    assert percent == pytest.approx(100 * hashes / 2**32, abs=0.11)
    seen = json.loads(cli_of(a).ok("cluster", "topology", "--json"))["replication"]
    assert seen["ownerless"] == pytest.approx(hashes / 2**32, abs=2e-6)
