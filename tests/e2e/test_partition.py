"""Five nodes on hosts of their own whose network is cut in two for longer than the heartbeat timeout, with clients on both sides."""

import pytest

from cluster import all_see
from harness import wait_for
from netns import Inhabitant, Network, in_namespace
from test_absence import KEYS, owners, put_all, stale_reads

ARGS = ("-heartbeat-timeout", "5s", "-tokens", "256", "-workers", "1", "-rejoin", "keep")


@pytest.fixture
def five(tmp_path):
    """five(*options) -> started nodes that see each other."""
    network, nodes = Network(), []

    def make(*args):
        nodes.extend(Inhabitant(tmp_path / f"n{i}", f"node{i}", network[i], [1, 2, 3], *ARGS, *args) for i in range(1, 6))
        for n in nodes:
            n.start()
        all_see(nodes, active=5)
        return nodes
    yield make
    for n in nodes:
        n.close()
    network.close()


def cut_and_mend(nodes):
    """Every key is overwritten on one side, by turns. Returns {key: what was acknowledged last}."""
    put_all(nodes[0], KEYS, b"old")
    left, right = nodes[:3], nodes[3:]
    for side, others in ((left, right), (right, left)):
        for n in side:
            n.place.drop(*(f"ip saddr {o.host}" for o in others))
    all_see(left, active=3, down=2)
    all_see(right, active=2, down=3)
    put_all(left[0], KEYS[0::2], b"left")
    put_all(right[0], KEYS[1::2], b"right")
    for n in nodes:
        n.place.drop()
    all_see(nodes, active=5)
    for n in nodes:
        wait_for(lambda n=n: n.metrics()["ocache_cluster_absences_total"] == 1, 60, f"{n.node_id} knows that it was away")
    return {k: b"%s %s" % (b"right" if i % 2 else b"left", k.encode()) for i, k in enumerate(KEYS)}


def read_at_owners(nodes):
    """{node: {its key: value}}"""
    owner, found = owners(nodes[0]), {}
    for n in nodes:
        with n.client() as c:
            found[n] = {k: c.find(k) for k in KEYS if owner[k] == n.node_id}
    return found


@pytest.mark.long
@in_namespace
def test_after_a_partition_every_node_counts_what_it_serves_from_before(five):
    nodes = five()
    last = cut_and_mend(nodes)
    outdated = 0  # by chance, one node may have none, or no others
    for n, values in read_at_owners(nodes).items():
        old = [k for k, v in values.items() if v != last[k]]
        assert all(values[k] == b"old %s" % k.encode() for k in old)
        outdated += len(old)
        # What the other side did not overwrite is from before as well: no node can tell them apart.
        assert stale_reads(n) == len(values)
    assert 0 < outdated < len(KEYS)
    before = [stale_reads(n) for n in nodes]
    owner = owners(nodes[0])
    for n in nodes:
        put_all(n, [k for k in KEYS if owner[k] == n.node_id], b"late")
    for values in read_at_owners(nodes).values():
        assert all(v == b"late %s" % k.encode() for k, v in values.items())
    assert [stale_reads(n) for n in nodes] == before


@in_namespace
def test_with_drop_no_node_serves_an_older_value_after_a_partition(five):
    nodes = five("-rejoin", "drop")
    cut_and_mend(nodes)
    for values in read_at_owners(nodes).values():
        assert set(values.values()) <= {None}
