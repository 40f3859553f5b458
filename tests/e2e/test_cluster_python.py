"""The Python package ocache in a cluster: calls go to the owner, and fail over."""

import bisect
import io
import os
import sys

import pytest
from cluster import LONGEST_LEASE, seen_by_all
from harness import ROOT, wait_for
from ring import fnv1a32

sys.path.append(os.path.join(ROOT, "python"))

import ocache

VALUES = {f"{i}/key": b"%d" % i for i in range(60)}


@pytest.fixture
def cluster(tmp_path):
    yield from seen_by_all(tmp_path)


def connect(*nodes, **options):
    return ocache.Client([f"127.0.0.1:{n.grpc_port}" for n in nodes], timeout=120, **options)


def calls(node, method):
    pattern = f'ocache_rpc_requests_total{{method="{method}"'
    return sum(count for name, count in node.metrics().items() if name.startswith(pattern))


def owned(nodes):
    """How many of VALUES each node owns."""
    slots = sorted((token, i) for i, node in enumerate(nodes) for token in node.tokens())
    places = [bisect.bisect(slots, (fnv1a32(key.encode()), len(nodes))) for key in VALUES]
    owners = [slots[place % len(slots)][1] for place in places]
    return [owners.count(i) for i in range(len(nodes))]


def forwarded(nodes):
    name = 'ocache_cluster_route_requests_total{result="forwarded"}'
    return sum(node.metrics().get(name, 0) for node in nodes)


def test_calls_go_to_the_owner(cluster):
    nodes = cluster(3, *LONGEST_LEASE)
    with connect(nodes[0]) as cache:
        for key, value in VALUES.items():
            cache.put_file(key, io.BytesIO(value), if_absent=True)
            cache.set_ttl(key, 5000)
            assert cache.get(key) == value
        cache.put_many(VALUES)
        assert cache.get_many(VALUES) == VALUES
        assert [n.metrics()["ocache_keys_total"] for n in nodes] == owned(nodes)
        wait_for(lambda: [calls(n, "Get") for n in nodes] == owned(nodes))
        assert forwarded(nodes) == 0
        assert list(cache.keys()) == sorted(VALUES)
    with connect(nodes[0], route=False) as cache:
        assert {key: cache.get(key) for key in VALUES} == VALUES
        assert forwarded(nodes) == len(VALUES) - owned(nodes)[0]
        assert cache.delete_prefix("", everything=True) == len(VALUES)


def test_a_killed_node(cluster):
    nodes = cluster(3, "-replication-factor", "3")

    def works(call):
        """While the survivors take over, a call may fail, but it never gives a wrong result."""

        def attempt():
            try:
                return [call()]
            except ocache.Unavailable:
                return None
            except ocache.BatchError as error:
                assert all(isinstance(e, ocache.Unavailable) for e in error.errors.values())
                return None

        return wait_for(attempt, 120)[0]

    with connect(nodes[0]) as cache, connect(*nodes) as later:
        works(lambda: cache.put_many(VALUES))
        wait_for(lambda: all(n.metrics()["ocache_keys_total"] == len(VALUES) for n in nodes), 120)
        nodes[0].kill()
        for client in (cache, later):
            for key, value in VALUES.items():
                assert works(lambda: client.get(key)) == value  # noqa: B023
        changed = dict.fromkeys(VALUES, b"new")
        works(lambda: cache.put_many(changed))
        assert works(lambda: later.get_many(VALUES)) == changed
