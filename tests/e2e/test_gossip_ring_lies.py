"""A member that lies in the ring: what can be refused is, and what cannot heals once the victim hears of it."""

import time

import pytest

from cli import Cli
from cluster import all_see, seen_by_all
from harness import wait_for
from test_gossip_hostile import Peer

ACTIVE, LEAVING, LEFT = 0, 1, 4


def varint(n):
    out = b""
    while n > 127:
        out += bytes((n & 127 | 128,))
        n >>= 7
    return out + bytes((n,))


def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    value = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(value)) + value


def entry(node_id, second, state=ACTIVE, address="127.0.0.1:1", tokens=()):
    """The user message that tells of one entry of the ring."""
    body = (field(1, address) + field(2, second) + field(3, state) + field(6, b"".join(map(varint, tokens))) +
            field(9, node_id))
    ring = field(1, field(1, node_id) + field(2, body))
    block = varint(len(ring)) + bytes((61 << 2,)) + (len(ring) - 1).to_bytes(2, "little") + ring  # snappy, one literal
    return b"\x08" + field(1, "ring") + field(2, block) + field(3, "ringDesc")


@pytest.fixture
def members(tmp_path):
    yield from seen_by_all(tmp_path, "-heartbeat-timeout", "4s")


def now():
    return int(time.time())


def refused(node, reason):
    return node.metrics()[f'ocache_cluster_ring_refused_total{{reason="{reason}"}}']


def test_a_clock_ahead_is_reported(members):
    """7.2.11: its entry is refused, counted and told of."""
    [one] = members(1)
    peer = Peer("tcp", one)
    try:
        peer.packet(entry("ghost", now() + 100, tokens=range(100)))
        wait_for(lambda: refused(one, "future") == 1, 30, "the counter")
        wait_for(lambda: "a heartbeat from the future" in one.log(), 30, "the warning")
        assert one.sees(active=1)
    finally:
        peer.close()


def test_lies_about_a_member_heal(members):
    nodes = members(3)
    victim = nodes[1]
    peer = Peer("tcp", nodes[0])
    truth = {n.node_id: f"127.0.0.1:{n.grpc_port}" for n in nodes}
    tokens = victim.tokens()

    def healed():
        return all({n.id: n.listen_address for n in m.topology().nodes} == truth and m.sees(active=3) and
                   {len(t.tokens) for t in m.topology().ring_config.node_tokens} == {512} for m in nodes)
    try:
        # Old entries, and the same second again.
        for age in (3000, 30, 1):
            peer.packet(entry("node2", now() - age, LEFT))
            peer.packet(entry("gone", now() - age - 700, tokens=range(100)))
        wait_for(lambda: refused(nodes[0], "old") == 3, 30, "the counter")
        conflicts = victim.metrics()["ocache_cluster_id_conflicts_total"]
        # Newer ones than its own are believed until it hears of them.
        for ahead, lie in ((19, {"state": LEFT}), (39, {"state": LEAVING, "tokens": tokens}),
                           (59, {"tokens": tokens, "address": "127.0.0.1:2"})):
            peer.packet(entry("node2", now() + ahead, **lie))
            wait_for(lambda: victim.metrics()["ocache_cluster_id_conflicts_total"] > conflicts, 30, "the victim hears of it")
            wait_for(healed, 20, f"all believe the victim, not {lie}")
            conflicts = victim.metrics()["ocache_cluster_id_conflicts_total"]
    finally:
        peer.close()


def test_claimed_tokens_are_back_when_the_claimant_is_forgotten(members):
    nodes = members(2, "-rejoin", "keep")
    victim = nodes[1]
    tokens = victim.tokens()
    peer = Peer("tcp", nodes[0])
    try:
        with nodes[0].client() as c:
            for i in range(50):
                c.put(f"k{i}", b"v")
            assert 0 < victim.metrics()["ocache_keys_total"] < 50
            peer.packet(entry("!", now(), tokens=tokens))
            wait_for(lambda: not set(victim.tokens()) & set(tokens), 30, "the loss")
            assert len(victim.tokens()) == 512
            assert nodes[0].metrics()["ocache_cluster_token_conflicts_total"] == 512
            all_see(nodes, active=2, down=1)  # it was never there, and gives no heartbeat
            assert Cli(f"127.0.0.1:{nodes[0].grpc_port}").ok("cluster", "forget", "!") == b"OK\n"
            wait_for(lambda: victim.tokens() == tokens, 30, "the file")
            wait_for(lambda: all(c.find(f"k{i}") == b"v" for i in range(50)), 30, "the values")
    finally:
        peer.close()
