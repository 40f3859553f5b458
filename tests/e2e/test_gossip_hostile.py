"""Whoever reaches the gossip's port and means harm: fuzzed packets and streams, replays, lies about others. The nodes stay
up and together, their memory is bounded, the counters say what came."""

import hashlib
import random
import socket
import struct
import time
import zlib

import pytest

from cluster import Member, all_joined, free_ports
from harness import wait_for

VSN = bytes((1, 5, 2, 0, 0, 0))


def raw(data):
    """A msgpack string of the old kind, which memberlist uses for text and bytes."""
    data = data.encode() if isinstance(data, str) else data
    return (bytes((0xA0 | len(data),)) if len(data) < 32 else b"\xda" + struct.pack(">H", len(data))) + data


def value(v):
    if isinstance(v, int):
        return bytes((v,)) if v < 128 else b"\xce" + struct.pack(">I", v)
    return b"\xc0" if v is None else raw(v)


def message(kind, **fields):
    return bytes((kind, 0x80 | len(fields))) + b"".join(raw(k) + value(v) for k, v in sorted(fields.items()))


def alive(name, port, incarnation, host="127.0.0.1"):
    return message(4, Incarnation=incarnation, Node=name, Addr=socket.inet_aton(host), Port=port, Meta=None, Vsn=VSN)


def dead(name, by, incarnation):
    return message(5, Incarnation=incarnation, Node=name, From=by)


def suspect(name, by, incarnation):
    return message(3, Incarnation=incarnation, Node=name, From=by)


class Peer:
    """Speaks to one node over either transport, as if from a gossip port of its own."""

    def __init__(self, transport, node):
        self.udp, self.to = transport == "udp", ("127.0.0.1", node.gossip)
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 0))
        self.port = self.socket.getsockname()[1]

    def packet(self, payload):
        if self.udp:
            self.socket.sendto(payload[:65000], self.to)
            return
        head = b"127.0.0.1:%d" % self.port
        self.connection(b"\x01" + bytes((len(head),)) + head + payload + hashlib.md5(payload).digest())

    def stream(self, data):
        return self.connection(data if self.udp else b"\x02" + data)

    def connection(self, data):
        try:
            with socket.create_connection(self.to, timeout=10) as s:
                s.sendall(data)
                s.shutdown(socket.SHUT_WR)
                got = b""
                while piece := s.recv(65536):
                    got += piece
                return got
        except OSError:
            return b""  # it was refused before its end

    def close(self):
        self.socket.close()


@pytest.fixture(params=["tcp", "udp"])
def cluster(request, tmp_path):
    ports = free_ports(2)
    nodes = [Member(tmp_path / f"n{i}", f"node{i}", ports[i], [ports[1 - i]], "-gossip-transport", request.param)
             for i in (0, 1)]
    peer = Peer(request.param, nodes[0])
    try:
        for n in nodes:
            n.start(wait_ready=False)
        all_joined(nodes)
        yield nodes, peer
        for n in nodes:
            assert n.process.poll() is None, n.log()
    finally:
        peer.close()
        for n in nodes:
            n.close()


def messages_refused(node, reason):
    return node.metrics()[f'ocache_cluster_gossip_messages_refused_total{{reason="{reason}"}}']


def undisturbed(nodes):
    for n in nodes:
        assert n.sees(active=2), n.nodes()
        lost = [line for line in n.log().splitlines() if "does not answer" in line or "heartbeat timed out" in line]
        assert not any(node.node_id in line for line in lost for node in nodes), lost
    with nodes[0].client() as a, nodes[1].client() as b:
        for i in range(10):
            a.put(f"k{i}", b"v")
            assert b.get(f"k{i}") == b"v"


def test_fuzzed_packets_and_streams(cluster):
    nodes, peer = cluster
    rng = random.Random(11)
    good = [alive("ghost", 1, 0), suspect("node9", "node8", 7), dead("node9", "node8", 7),
            message(0, SeqNo=1, Node="node7"), message(2, SeqNo=9, Payload=None), b"\x08" + bytes(60),
            b"\x07\x02" + struct.pack(">HH", 5, 60000) + bytes(20), b"\x09" + bytes(30),
            b"\x06\x83" + raw("Join") + b"\xc3" + raw("Nodes") + b"\x05" + raw("UserStateLen") + b"\x00"]
    before = nodes[0].rss_bytes()
    for _ in range(150):
        data = bytearray(rng.choice(good))
        for _ in range(rng.randrange(4)):
            data[rng.randrange(len(data))] = rng.randrange(256)
        peer.packet(bytes(data))
        peer.stream(bytes(data[:rng.randrange(1, len(data) + 1)]))
    peer.packet(b"\x0c" + struct.pack(">I", 1 + zlib.crc32(good[1])) + good[1])
    peer.packet(b"\xee" + bytes(10))
    peer.packet(b"\x00\xc1")
    peer.packet(message(0, SeqNo=1, Node="node7"))
    for reason in ("crc", "unknown", "malformed", "misdirected"):
        wait_for(lambda: messages_refused(nodes[0], reason) > 0, 30, reason)
    wait_for(lambda: nodes[0].metrics()['ocache_cluster_gossip_refused_total{reason="malformed"}'] > 0, 30, "streams")
    assert nodes[0].rss_bytes() - before < 64 << 20
    undisturbed(nodes)


def test_a_flood_of_members_is_bounded(cluster):
    nodes, peer = cluster
    before = nodes[0].rss_bytes()
    number = 0
    for _ in range(40):  # 8000 names, almost twice what is kept
        parts = [alive(f"ghost{number + i}", 1 + i, 5, "127.0.0.9") for i in range(200)]
        number += 200
        peer.packet(bytes((7, 200)) + b"".join(struct.pack(">H", len(p)) for p in parts) + b"".join(parts))
        time.sleep(0)  # datagrams that the kernel drops would prove less, and harm nobody
    wait_for(lambda: nodes[0].metrics()["ocache_cluster_gossip_members"] > 1000, 60, "members")
    assert nodes[0].metrics()["ocache_cluster_gossip_members"] <= 4096
    assert nodes[0].rss_bytes() - before < 128 << 20
    undisturbed(nodes)


@pytest.fixture
def alone(tmp_path):
    """alone(number, seeds, *options) -> a node that was told of no others but these."""
    made = []

    def make(number, seeds, *args):
        made.append(Member(tmp_path / f"n{number}", f"node{number}", free_ports(1)[0], [n.gossip for n in seeds], *args))
        return made[-1].start()
    yield make
    for n in made:
        n.close()


def unpacks_to(size):
    """memberlist's compressed message as newer nodes send it (snappy): bytes of an unknown kind, a 21st of them packed."""
    length, n = b"", size
    while n > 127:
        length, n = length + bytes((n & 127 | 128,)), n >> 7
    packed = length + bytes((n,)) + b"\x00\xee" + b"\xfe\x01\x00" * (size // 64)
    return bytes((9, 0x82)) + raw("Algo") + b"\x01" + raw("Buf") + b"\xdb" + struct.pack(">I", len(packed)) + packed


def test_packets_unpack_to_40_mib_at_most(alone):
    """7.2.16"""
    node = alone(1, [])
    peer = Peer("tcp", node)
    before = node.rss_bytes()
    peer.packet(unpacks_to((40 << 20) - 63))
    wait_for(lambda: messages_refused(node, "unknown") == 1, 30, "one that is read")
    for i in range(8):
        peer.packet(unpacks_to((40 << 20) + 1))
        wait_for(lambda i=i: messages_refused(node, "malformed") == i + 1, 30, "one that is not")
    assert messages_refused(node, "unknown") == 1
    assert node.rss_bytes() - before < 96 << 20
    peer.close()


def test_the_first_incarnation_is_the_time(alone):
    """7.2.8: so a node that starts again is newer than all that was said of it."""
    began = int(time.time())
    node = alone(1, [])
    peer = Peer("tcp", node)
    told = peer.stream(b"\x06\x83" + raw("Join") + b"\xc3" + raw("Nodes") + b"\0" + raw("UserStateLen") + b"\0")
    peer.close()
    at = told.index(raw("Incarnation") + b"\xce") + 13
    assert began <= struct.unpack(">I", told[at:at + 4])[0] <= time.time()


def test_silent_in_the_ring_is_not_dead_in_the_gossip(alone):
    """7.1.11, the other way round: its heartbeats come too seldom for the other, which it answers all the while."""
    one = alone(1, [], "-heartbeat-timeout", "2s")
    alone(2, [one], "-heartbeat-interval", "40s", "-heartbeat-timeout", "80s")
    wait_for(lambda: one.sees(active=1, down=1), 60, "the ring gives it up")
    m = one.metrics()
    assert m["ocache_cluster_gossip_members"] == 2 and m["ocache_cluster_deaths_total"] == 0


def test_replays_change_nothing(cluster):
    """What was true once is said again and again; the newer truth stands."""
    nodes, peer = cluster
    [other] = free_ports(1)
    old = [alive("node1", nodes[1].gossip, 5), dead("node1", "node0", 5), suspect("node1", "x", 6),
           alive("node1", other, 7), dead("node0", "node1", 5)]
    for _ in range(60):
        for m in old:
            peer.packet(m)
    wait_for(lambda: nodes[0].metrics()['ocache_cluster_gossip_packets_total{direction="in"}'] > 200, 30, "packets")
    undisturbed(nodes)
    assert nodes[0].metrics()["ocache_cluster_gossip_members"] == 2


def test_lies_about_others_are_refuted(cluster):
    """7.1.11: A peer declares both nodes dead, with incarnations ahead of theirs, moves one elsewhere, and calls itself by the
    other's name: each says that it lives, and calls go on."""
    nodes, peer = cluster
    [elsewhere] = free_ports(1)
    ahead = int(time.time()) + 1000
    for n in (0, 1):
        peer.packet(suspect(f"node{n}", "liar", ahead))
    peer.packet(alive("node1", elsewhere, ahead + 1000))
    wait_for(lambda: all(n.metrics()["ocache_cluster_refutations_total"] > 0 for n in nodes), 60, "refutations")
    wait_for(lambda: messages_refused(nodes[0], "address") > 0, 30, "the moved address")
    assert nodes[0].metrics()["ocache_cluster_suspicions_total"] > 0
    peer.packet(alive("node0", elsewhere, ahead + 2000))
    peer.packet(alive("liar", 7, 0xFFFFFFF0))
    wait_for(lambda: messages_refused(nodes[0], "form") > 0, 30, "an incarnation that nobody has")
    undisturbed(nodes)
    # In the name of the victim: believed, until that asks. In the ring it stays all the while.
    peer.packet(dead("node1", "node1", ahead + 3000))
    wait_for(lambda: "node left" in nodes[0].log(), 30, "the belief")
    undisturbed(nodes)
    wait_for(lambda: all(n.metrics()["ocache_cluster_gossip_members"] == 2 for n in nodes), 60, "the refutation")
    undisturbed(nodes)
