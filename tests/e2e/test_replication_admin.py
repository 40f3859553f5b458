"""What operators see of replication and do with it: drain, forget, the report and its metrics."""

import contextlib
import json
import os
import pty
import re
import shutil
import signal
import subprocess

import grpc
import pytest
from cli import Cli
from cluster import all_see
from harness import error_of, stubs, wait_for
from libocache import library
from test_replication import replicas  # noqa: F401 (a fixture)

# ruff: noqa: F811


def call(node, method, **fields):
    with node.client() as c:
        request = getattr(stubs().ocache_cluster_pb2, method + "Request")(**fields)
        return getattr(stubs().ocache_cluster_pb2_grpc.ClusterStub(c.channel), method)(
            request, timeout=60
        )


def cli_of(node):
    return Cli(f"127.0.0.1:{node.grpc_port}")


@contextlib.contextmanager
def draining(node, *args, stdout=subprocess.PIPE):
    with cli_of(node).start(
        "cluster", "drain", "--interval", "50ms", *args, stdout=stdout
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def members(node):
    """{id: "role presence health wait"} as this node reports them."""
    kind = stubs().ocache_cluster_pb2.Replication
    names = [
        (kind.Role, "role"),
        (kind.Presence, "presence"),
        (kind.Health, "health"),
        (kind.Wait, "wait"),
    ]
    return {
        m.id: " ".join(
            enum.Name(getattr(m, field)).split("_", 1)[1].lower() for enum, field in names
        )
        for m in call(node, "GetReplication").members
    }


def settled(nodes):
    want = {n.node_id: "full ready up none" for n in nodes}
    for node in nodes:
        wait_for(lambda node=node: members(node) == want, 90, f"{node.node_id} to report {want}")


def shows(node, **want):
    """Waits for one metrics page with these values of ocache_replication_*."""
    wait_for(
        lambda: (
            want.items()
            <= {k.removeprefix("ocache_replication_"): v for k, v in node.metrics().items()}.items()
        ),
        90,
        f"{node.node_id} to show {want}",
    )


def share_with(node, node_id):
    """The part of the ring in which this node is one of the first two clockwise."""
    ring = sorted((t, n.node_id) for n in node.topology().ring_config.node_tokens for t in n.tokens)
    total = 0
    for i, (token, first) in enumerate(ring):
        second = next(n for _, n in ring[i:] + ring[:i] if n != first)
        total += (token - ring[i - 1][0]) % 2**32 * (node_id in (first, second))
    return total / 2**32


def test_a_stopped_node_is_reported_and_can_be_forgotten(replicas):
    r = replicas(3, 2)
    one, two, three = r.nodes
    settled(r.nodes)
    share = share_with(one, "node2")
    assert (
        error_of(lambda: call(one, "Forget", node_id="node2"))[0]
        == grpc.StatusCode.FAILED_PRECONDITION
    )
    three.stop()
    r.write(one, count=60)
    wait_for(lambda: members(one)["node2"] == "full stopped down none", 60, "the stop")
    wait_for(
        lambda: abs(call(one, "GetReplication").under_replicated_ppm / 1e6 - share) < 2e-6,
        60,
        f"a share of {share}",
    )
    report = call(one, "GetReplication")
    assert (report.node_id, report.mode, report.factor, report.next_factor) == (
        "node0",
        report.MODE_ON,
        2,
        2,
    )
    assert report.members[2].hints > 0
    shows(
        one,
        factor=2,
        fallback=0,
        unavailable_ratio=0,
        hints=report.members[2].hints,
        **{'members{health="down"}': 1},
    )

    wait_for(lambda: one.sees(active=2), 60, "the node to leave the ring")
    cli = cli_of(one)

    def shown():
        hints = sum(call(n, "GetReplication").members[2].hints for n in (one, two))
        text = cli.ok("cluster", "topology").decode()
        seen = json.loads(cli.ok("cluster", "topology", "--json"))["replication"]
        return (
            re.search(rf"^  node2 +- +down +full +stopped +{hints} +-$", text, re.M)
            and f"Under-replicated: {-(-report.under_replicated_ppm // 1000) / 10}% of the ring"
            in text
            and (seen["under_replicated"], seen["members"][2]["hints"])
            == (report.under_replicated_ppm / 1e6, hints)
            and "Health: down\nRole: full\nPresence: stopped\n"
            in cli.ok("cluster", "node", "node2").decode()
            and json.loads(cli.ok("cluster", "node", "node2", "--json"))["replica"]["health"]
            == "down"
        )

    wait_for(shown, 60, "the command line to show it")
    call(one, "Forget", node_id="node2")
    settled([one, two])
    shows(one, under_replicated_ratio=0, hints=0)
    r.wait_for_copies([one, two], 2)
    assert error_of(lambda: call(one, "Forget", node_id="node2"))[0] == grpc.StatusCode.NOT_FOUND


def test_a_killed_node_can_be_forgotten_as_soon_as_it_is_shown_as_down(replicas):
    r = replicas(3, 2)
    one, two, three = r.nodes
    settled(r.nodes)
    r.write(one, count=60)
    three.kill()
    wait_for(lambda: " down " in members(one)["node2"], 60, "the verdict")
    call(one, "Forget", node_id="node2")
    all_see([one, two], active=2)
    settled([one, two])
    r.wait_for_copies([one, two], 2)
    r.write(one, count=60, generation=1)
    three.start()
    settled(r.nodes)
    r.check(three)


@pytest.mark.long
def test_the_under_replicated_share_is_an_upper_bound_while_members_fill(replicas):
    """At four values a second, the members are filling for minutes."""
    r = replicas(3, 2, "-migration-bytes-per-second", "16KiB")
    one, _, three = r.nodes
    settled(r.nodes)
    with one.client() as c:
        for i in range(2000):
            c.put(f"{i}/key", b"v")
    three.kill()
    wait_for(lambda: " down " in members(one)["node2"], 60, "the verdict")
    assert re.search(rb"Under-replicated: [\d.]+% of", cli_of(one).ok("cluster", "topology"))
    call(one, "Forget", node_id="node2")
    wait_for(lambda: " filling " in members(one)["node0"], 60, "the refill")
    assert re.search(
        rb"Under-replicated: at most [\d.]+% of the ring, while members are filling\n",
        cli_of(one).ok("cluster", "topology"),
    )


def test_a_new_node_takes_the_place_of_a_crashed_one(replicas):
    r = replicas(3, 2)
    one, two, three = r.nodes
    settled(r.nodes)
    r.write(one, count=60)
    three.kill()
    wait_for(lambda: all(" down " in members(n)["node2"] for n in (one, two)), 60, "the verdict")
    four = r.add()
    wait_for(four.ready, 60, "the copies")
    assert {i: state.split()[0] for i, state in members(four).items()} == dict.fromkeys(
        ("node0", "node1", "node3"), "full"
    )
    two.kill()
    wait_for(lambda: all(" down " in members(n)["node1"] for n in (one, four)), 60, "the verdict")
    r.check(four)


def test_a_join_names_only_the_member_that_is_down(replicas):
    r = replicas(3, 1)
    one, two, three = r.nodes
    settled(r.nodes)
    three.kill()
    wait_for(lambda: all(" down " in members(n)["node2"] for n in (one, two)), 60, "the verdict")
    r.write(one, count=60)
    r.add()
    wait_for(lambda: members(one).get("node3", "").startswith("joining"), 60, "the join")
    assert re.findall(rb"Waiting for (\w+)", cli_of(one).ok("cluster", "topology")) == [b"node2"]


def test_a_paused_node_that_was_forgotten_at_once_joins_again(replicas):
    """Gossip has not declared it dead, and it does not notice a downtime by itself."""
    r = replicas(3, 2)
    one, two, three = r.nodes
    settled(r.nodes)
    r.write(one, count=60)
    three.signal(signal.SIGSTOP)
    wait_for(lambda: " down " in members(one)["node2"], 60, "the verdict")
    call(one, "Forget", node_id="node2")
    settled([one, two])
    r.write(one, count=60, generation=1)
    three.signal(signal.SIGCONT)
    all_see(r.nodes, active=3)
    settled(r.nodes)
    r.check(three)


def test_drain_moves_every_key_and_the_last_node_refuses(replicas):
    r = replicas(2, 1)
    one, two = r.nodes
    settled(r.nodes)
    r.write(one, count=100)
    lines = (
        cli_of(two).ok("cluster", "drain", "--json", "--interval", "50ms", timeout=120).splitlines()
    )
    assert json.loads(lines[-1]) == {"drained": "node1"}
    assert all(json.loads(line)["draining"] == "node1" for line in lines[:-1])
    assert two.wait(120) == 0, two.log()
    settled([one])
    r.check(one)
    assert error_of(lambda: call(one, "Drain")) == (
        grpc.StatusCode.FAILED_PRECONDITION,
        "no other member is up to take this node's keys",
    )


def test_a_node_without_replication_turns_it_off_for_all(replicas):
    r = replicas(1, 1)
    one, plain = r.nodes[0], r.add("-rejoin", "keep")
    shows(one, fallback=1, factor=1)
    shows(plain, fallback=0, factor=0)
    for node, mode in ((one, "MODE_FALLBACK"), (plain, "MODE_OFF")):
        report = call(node, "GetReplication")
        assert report.Mode.Name(report.mode) == mode
        code, text = error_of(lambda node=node: call(node, "Drain"))
        assert (code, "-rejoin sync" in text) == (grpc.StatusCode.FAILED_PRECONDITION, True)
    plain.stop()
    shows(one, fallback=0)


def test_a_stopped_member_gives_way_to_a_drain(replicas):
    """At four values a second, node0 becomes an owner before it has received its copies."""
    r = replicas(3, 2, "-migration-bytes-per-second", "16KiB")
    one, two, three = r.nodes
    settled(r.nodes)
    r.values = {f"k/{i}/key": b"v" for i in range(60)}
    with one.client() as c:
        for key, value in r.values.items():
            c.put(key, value)
    two.stop()
    assert b"node2 has left the cluster\n" in cli_of(three).ok("cluster", "drain", timeout=120)
    assert three.wait() == 0
    r.check(one)


def test_drain_names_the_member_that_is_down(replicas):
    """That member has the only copies of its keys."""
    r = replicas(3, 1)
    one, two, three = r.nodes
    settled(r.nodes)
    two.kill()
    wait_for(lambda: all(" down " in members(n)["node1"] for n in (one, three)), 60, "the verdict")
    r.write(one, count=60)
    with draining(three) as process:
        assert (
            b"Waiting for node1, which is down: start it, check the network, or 'cluster forget'\n"
            in process.stdout
        ), process.stderr.read()
        shows(one, **{'awaited_members{reason="down"}': 1, 'member_roles{role="draining"}': 1})
        wait_for(
            lambda: b"Waiting for node1, which is down" in cli_of(one).ok("cluster", "topology"),
            60,
            "the reason",
        )
        assert cli_of(one).ok("cluster", "forget", "node1") == b"OK\n"
        assert (
            process.stdout.read().endswith(b"node2 has left the cluster\n")
            and process.wait(60) == 0
        )
    assert three.wait() == 0
    r.check(one)


@pytest.mark.long
def test_a_drain_has_a_bar_and_survives_a_crash(replicas):
    """At four values a second the drain cannot end before the crash."""
    r = replicas(2, 1, "-migration-bytes-per-second", "16KiB")
    one, two = r.nodes
    settled(r.nodes)
    with one.client() as c:
        for i in range(1000):
            r.values[f"k/{i}"] = b"v"
            c.put(f"k/{i}", b"v")
    screen, terminal = pty.openpty()
    with open(screen, "rb", buffering=0) as output, draining(two, stdout=terminal) as process:
        os.close(terminal)
        seen = b""
        # Each value is one byte long.
        bar = rb"\r\x1b\[K\[[#.]{20}\] \d\d?% of the keys copied, ([2-9]\d*) values \(\1 B\) sent"
        while not re.search(bar, seen):
            assert b"MiB" not in seen
            seen += output.read(4096)
        wait_for(
            lambda: two.metrics()["ocache_replication_copy_remaining_entries"] > 0, 60, "progress"
        )
        wait_for(lambda: members(one)["node1"].startswith("draining"), 60, "the other node to know")
        two.kill()
        assert (
            process.stderr.read()
            == b"Error: node1 stopped before it was drained. Start it to continue.\n"
        )
        assert process.wait(60) == 1
    two.args += ["-migration-bytes-per-second", "0"]
    two.start(wait_ready=False)
    assert two.wait(120) == 0, two.log()
    r.check(one)


def test_raising_the_factor_and_replacing_a_disk(replicas):
    """The procedures of docs/how-to/object."""
    r = replicas(2, 1)
    settled(r.nodes)
    r.write(r.nodes[0], count=60)
    for node in r.nodes:
        shows(node, factor=1)
        node.stop()
        node.args += ["-replication-factor", "2"]
        node.start()
    shows(r.nodes[0], factor=2, next_factor=2, under_replicated_ratio=0)
    r.wait_for_copies(r.nodes, 2)
    r.nodes[1].kill()
    shutil.rmtree(r.nodes[1].directory)
    r.nodes[1].start()
    settled(r.nodes)
    r.wait_for_copies(r.nodes, 2)
    r.check(r.nodes[1])


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["kill", "pause"])
def test_libocache_fails_over(replicas, fault):
    """The ring lists the node as ACTIVE throughout, so only the client's own failover can help."""
    r = replicas(3, 2, "-heartbeat-timeout", "10m")
    one, _, victim = r.nodes
    address = f"127.0.0.1:{victim.grpc_port}"
    settled(r.nodes)
    with library(f"127.0.0.1:{one.grpc_port}") as lib:
        keys = [f"k{i}" for i in range(200)]
        keys = [
            key
            for key, owner in zip(keys, lib.addresses_for(keys), strict=True)
            if owner == address
        ][:20]
        with one.client() as c:
            for key in keys:
                c.put(key, b"old")
        assert lib.values(keys) == [b"old"] * 20
        victim.signal(fault)
        wait_for(
            lambda: all(" down " in members(n)["node2"] for n in r.nodes[:2]), 60, "the verdict"
        )
        assert lib.values(keys) == [b"old"] * 20
        assert [lib.put(key, b"new") for key in keys] == [0] * 20
        assert lib.values(keys) == [b"new"] * 20
        assert lib.address_for(keys[0]) == address
        if fault == signal.SIGKILL:
            return
        victim.signal(signal.SIGCONT)
        settled(r.nodes)

        def goes_there_again():
            forwarded = 'ocache_cluster_route_requests_total{result="forwarded"}'
            before = [n.metrics().get(forwarded) for n in r.nodes]
            assert lib.values(keys) == [b"new"] * 20
            return [n.metrics().get(forwarded) for n in r.nodes] == before

        wait_for(goes_there_again, 60, "reads to go to the node directly")
