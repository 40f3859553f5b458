"""Addresses that lead to a stranger: stale names, reused addresses, and the labels that separate clusters."""

import grpc
import pytest

from cluster import Member, all_see, free_ports
from harness import Node, private_mounts, wait_for
from libocache import library

KEYS = [f"key{i}" for i in range(40)]
MISDIRECTED = "ocache_cluster_misdirected_calls_total"


@pytest.fixture
def keep():
    """keep(node) -> node, which is closed after the test."""
    nodes = []
    yield lambda node: nodes.append(node) or node
    for n in nodes:
        n.close()


def put_all(node, value):
    with node.client() as c:
        for k in KEYS:
            c.put(k, value)


def answers(node):
    """The values of all keys; None stands for UNAVAILABLE."""
    found = set()
    with node.client() as c:
        for k in KEYS:
            try:
                found.add(c.get(k))
            except grpc.RpcError as e:
                assert e.code() == grpc.StatusCode.UNAVAILABLE, e
                found.add(None)
    return found


@pytest.mark.parametrize("old_address", ["refuses", "standalone", "same id in another cluster"])
def test_a_stale_name_serves_nothing_foreign_and_is_looked_up_again(tmp_path, keep, old_address):
    unshare = private_mounts()
    if unshare is None:
        pytest.skip("no hosts file of its own: unshare is not permitted here")
    first, second, third, port = free_ports(4)
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.3 two.test\n")
    one = keep(Member(tmp_path / "one", "one", first, []))
    one.inside = [*unshare, "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts)]
    two = keep(Member(tmp_path / "two", "two", second, [first], "-listen-addr", f"127.0.0.1:{port}",
                      "-advertise-addr", f"two.test:{port}"))
    stranger = None
    if old_address != "refuses":
        there = ("-listen-addr", f"127.0.0.3:{port}", "-listen-http", "127.0.0.3:0")
        stranger = keep(Node(tmp_path / "other", *there) if old_address == "standalone" else
                        Member(tmp_path / "other", "two", third, [], *there))
        stranger.host = "127.0.0.3"
        put_all(stranger.start(), b"foreign")
    all_see([one.start(), two.start()], active=2)
    put_all(two, b"ours")

    assert answers(one) == {b"ours", None}
    if stranger is None:
        opened = 'ocache_cluster_circuit_breaker_state{node_id="two"}'
        wait_for(lambda: answers(one) and one.metrics()[opened] > 0, 60, "an open circuit")
    else:
        assert stranger.metrics()[MISDIRECTED] > 0
    hosts.write_text("127.0.0.1 two.test\n")
    wait_for(lambda: answers(one) == {b"ours"}, 25, "calls to the new address before a circuit's 30 s are over")


def test_the_client_library_does_not_read_from_a_stranger_at_a_members_address(tmp_path, keep):
    first, second, third, port = free_ports(4)
    one = keep(Member(tmp_path / "one", "one", first, [])).start()
    two = keep(Member(tmp_path / "two", "two", second, [first], "-listen-addr", f"127.0.0.1:{port}")).start()
    all_see([one, two], active=2)
    put_all(one, b"ours")
    with library(f"127.0.0.1:{one.grpc_port}") as lib:
        key = next(k for k in KEYS if lib.address_for(k) == f"127.0.0.1:{port}")
        two.kill()
        stranger = keep(Member(tmp_path / "other", "two", third, [], "-listen-addr", f"127.0.0.1:{port}")).start()
        put_all(stranger, b"foreign")
        assert lib.get(key) != 0  # the status code
        assert stranger.metrics()[MISDIRECTED] > 0
