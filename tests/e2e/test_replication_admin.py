"""What operators see of replication and do with it: drain, forget, the report and its metrics."""

import grpc
from harness import error_of, stubs, wait_for
from test_replication import replicas  # noqa: F401 (a fixture)

# ruff: noqa: F811


def call(node, method, **fields):
    with node.client() as c:
        request = getattr(stubs().ocache_cluster_pb2, method + "Request")(**fields)
        return getattr(stubs().ocache_cluster_pb2_grpc.ClusterStub(c.channel), method)(request, timeout=60)


def members(node):
    """{id: "role presence health wait"} as this node reports them."""
    kind = stubs().ocache_cluster_pb2.Replication
    names = [(kind.Role, "role"), (kind.Presence, "presence"), (kind.Health, "health"), (kind.Wait, "wait")]
    return {m.id: " ".join(enum.Name(getattr(m, field)).split("_", 1)[1].lower() for enum, field in names)
            for m in call(node, "GetReplication").members}


def settled(nodes):
    want = {n.node_id: "full ready up none" for n in nodes}
    for node in nodes:
        wait_for(lambda node=node: members(node) == want, 90, f"{node.node_id} to report {want}")


def shows(node, **want):
    """Waits for one metrics page with these values of ocache_replication_*."""
    wait_for(lambda: want.items() <= {k.removeprefix("ocache_replication_"): v for k, v in node.metrics().items()}.items(),
             90, f"{node.node_id} to show {want}")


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
    assert error_of(lambda: call(one, "Forget", node_id="node2"))[0] == grpc.StatusCode.FAILED_PRECONDITION
    three.stop()
    r.write(one, count=60)
    wait_for(lambda: members(one)["node2"] == "full stopped down none", 60, "the stop")
    wait_for(lambda: abs(call(one, "GetReplication").under_replicated_ppm / 1e6 - share) < 2e-6, 60, f"a share of {share}")
    report = call(one, "GetReplication")
    assert (report.node_id, report.mode, report.factor, report.next_factor) == ("node0", report.MODE_ON, 2, 2)
    assert report.members[2].hints > 0
    shows(one, factor=2, fallback=0, unavailable_ratio=0, hints=report.members[2].hints, **{'members{health="down"}': 1})

    wait_for(lambda: one.sees(active=2), 60, "the node to leave the ring")
    call(one, "Forget", node_id="node2")
    settled([one, two])
    shows(one, under_replicated_ratio=0, hints=0)
    r.wait_for_copies([one, two], 2)
    assert error_of(lambda: call(one, "Forget", node_id="node2"))[0] == grpc.StatusCode.NOT_FOUND


def test_drain_moves_every_key_and_the_last_node_refuses(replicas):
    r = replicas(2, 1)
    one, two = r.nodes
    settled(r.nodes)
    r.write(one, count=100)
    call(two, "Drain")
    assert two.wait(120) == 0, two.log()
    settled([one])
    r.check(one)
    assert error_of(lambda: call(one, "Drain")) == (grpc.StatusCode.FAILED_PRECONDITION,
                                                    "no other member is up to take this node's keys")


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
