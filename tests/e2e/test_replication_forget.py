"""Values that are hidden because a member is absent, and what `cluster forget` does with them."""

import json
import re

import grpc
import pytest
from cluster import LONG_LEASE, stop_all
from harness import error_of, wait_for
from history import build_release, start_together
from test_replication_admin import call, cli_of, members, settled
from test_replication_operations import form
from test_replication_recovery import cluster, read, values, write  # noqa: F401 (a fixture)

# ruff: noqa: F811

ARGS = (*LONG_LEASE, "-heartbeat-timeout", "10s", "-join-timeout", "3s")
KEEP = ("cluster", "forget", "--keep-values")


def restart_without(rest, gone):
    """Returns the values, which are hidden now."""
    wanted = write(form(rest + gone)[0], values("kept"))
    for node in gone:
        assert node.stop() == 0
    stop_all(rest)
    start_together(rest)
    for node in rest:
        wait_for(
            lambda n=node: all("ready up" in members(n)[other.node_id] for other in rest),
            90,
            "the nodes to meet",
        )
    assert read(rest[0], wanted) == dict.fromkeys(wanted)
    return wanted


def test_hidden_values_are_reported_and_forget_drops_them(cluster):
    a, b = cluster(2, 1, *ARGS)
    wanted = restart_without([a], [b])
    warning = r"hiding values .* dropped in \d+ s.*node1"
    wait_for(lambda: re.search(warning, a.log()), 60, "the warning")
    text = cli_of(a).ok("cluster", "topology").decode()
    left = re.search(r"Hidden: values that node1 .* on 1 node.* dropped in (\d+) s", text)
    assert 0 < int(left[1]) <= 600
    done = cli_of(a)("cluster", "forget", "node1")
    assert (done.returncode, done.stdout) == (0, b"OK\n")
    assert "Warning: this removal drops the values that node1 may have replaced" in done.stderr
    settled([a])
    assert read(a, wanted) == dict.fromkeys(wanted)
    wait_for(lambda: "a removal drops the values" in a.log(), 60, "the log line")


@pytest.mark.parametrize("factor", [1, *(pytest.param(f, marks=pytest.mark.long) for f in (2, 3))])
def test_an_operator_keeps_the_values(cluster, factor):
    a, b, *gone = cluster(4, factor, *ARGS)
    wanted = restart_without([a, b], gone)
    cli = cli_of(a)
    assert "node3 cannot be reached" in cli.fails(*KEEP, "node2")
    assert "node1 is alive" in cli.fails(*KEEP, "node1,node2,node3")
    assert "node4 is not a member" in cli.fails(*KEEP, "node2,node3,node4")
    assert "nod3 is not a member" in cli.fails(*KEEP, "node2,nod3")
    refusal = error_of(lambda: call(a, "KeepValues", node_id="node1"))
    assert refusal[0] == grpc.StatusCode.FAILED_PRECONDITION
    # One member's word does not stand for the other's.
    call(a, "KeepValues", node_id="node2")
    assert (len(members(a)), read(a, wanted)) == (4, dict.fromkeys(wanted))
    done = cli(*KEEP, "node2,node3")
    assert (done.returncode, done.stdout) == (0, b"OK\n")
    assert "node1 no longer hides values because of node3" in done.stderr
    settled([a, b])
    assert read(b, wanted) == wanted


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_nothing_is_removed_beside_an_earlier_release(cluster):
    a, b, c = nodes = cluster(3, 2)
    b.program = build_release("released")
    form(nodes)
    assert c.stop() == 0
    wait_for(lambda: all(" down " in members(n)["node2"] for n in (a, b)), 60, "the stop")
    assert "node1 runs a release without --keep-values" in cli_of(a).fails(*KEEP, "node2")
    assert len(members(a)) == 3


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
