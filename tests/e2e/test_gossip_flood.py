"""Whoever reaches the gossip's port tries to wear a node down: with connections, bytes that trickle, messages that never end
and ones that unpack to very much. It stays in the ring, hears the others, and its memory is bounded."""

import itertools
import random
import select
import socket
import struct
import threading
import time

import pytest

from cluster import seen_by_all
from harness import wait_for
from siege import sanitized
from test_gossip_hostile import Peer, alive, message, messages_refused, raw

MIB = 1 << 20


def bomb():
    """memberlist's compressed message (LZW, least bit first): 8 KiB that unpack to almost 10 MiB of one letter."""
    bits = count = 0
    width, top, size = 9, 257, 0
    for code in [256, 97, *range(258, 4096), *[4095] * 700]:
        bits |= code << count
        count += width
        size += 0 if code == 256 else 1 if code == 97 else code - 256
        top += code != 256
        width = min(12, max(width, top.bit_length()))
    packed = bits.to_bytes(count // 8 + 1, "little")
    assert size > 9 * MIB and len(packed) < 8192
    return bytes((9, 0x82)) + raw("Algo") + b"\0" + raw("Buf") + raw(packed)


class Attack(threading.Thread):
    """Holds `count` connections that begin with `first`, each told one byte more now and then; one that the node ends is made
    anew at once."""

    def __init__(self, node, count, first, more=b""):
        super().__init__(daemon=True)
        self.to, self.count, self.first, self.more = ("127.0.0.1", node.gossip), count, first, more
        self.made, self.over = 0, False
        self.start()

    def open(self, poll, held):
        s = socket.socket()
        s.setblocking(False)
        s.connect_ex(self.to)
        held[s.fileno()] = [s, memoryview(self.first)]
        poll.register(s, select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP)
        self.made += 1

    def run(self):
        held, tell = {}, time.monotonic()
        with select.epoll() as poll:
            while not self.over:
                while len(held) < self.count:
                    self.open(poll, held)
                for fd, event in poll.poll(0.05):
                    s, rest = held[fd]
                    try:
                        if event & ~select.EPOLLOUT:
                            raise ConnectionError
                        held[fd][1] = rest[s.send(rest):]
                        if not held[fd][1]:
                            poll.modify(fd, select.EPOLLIN | select.EPOLLRDHUP)
                    except OSError:
                        held.pop(fd)[0].close()
                if self.more and time.monotonic() > tell:
                    tell = time.monotonic() + 0.5
                    for s, rest in held.values():
                        try:
                            s.send(self.more if not rest else b"")
                        except OSError:
                            pass  # the poll tells
            for s, _ in held.values():
                s.close()

    def end(self):
        self.over = True
        self.join()


class Datagrams(threading.Thread):
    """Sends these again and again, as fast as the node reads them. A fixed rate would overflow the socket of a node that
    gets little CPU time, and the kernel would drop the heartbeats too."""

    def __init__(self, node, packets):
        super().__init__(daemon=True)
        self.to, self.packets, self.over = ("127.0.0.1", node.gossip), itertools.cycle(packets), False
        self.start()

    def unread(self):
        with open("/proc/net/udp") as table:
            rows = [line.split() for line in table]
        return sum(int(row[4].split(":")[1], 16) for row in rows if row[1].endswith(f":{self.to[1]:04X}"))

    def run(self):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as s:
            while not self.over:
                if self.unread() == 0:
                    for packet in itertools.islice(self.packets, 20):
                        s.sendto(packet, self.to)
                time.sleep(0.004)  # at most 5,000 a second

    def end(self):
        self.over = True
        self.join()


@pytest.fixture
def nodes(tmp_path, request):
    for made in seen_by_all(tmp_path, *getattr(request, "param", ("-heartbeat-timeout", "8s"))):
        yield made(3)


PACKET = b"\x01\x0e127.0.0.1:7000"
PUSH_PULL = b"\x02\x06\x83" + raw("Join") + b"\xc3" + raw("Nodes") + b"\xce\x00\x00\xff\xff" + raw("UserStateLen") + b"\0"


def undisturbed(nodes, seconds, meanwhile=lambda: time.sleep(0.1)):
    """For longer than the heartbeat timeout every node hears every other, and calls go through. `meanwhile` sets the
    pace of the looks."""
    end = time.monotonic() + seconds
    with nodes[1].client() as c:
        while time.monotonic() < end:
            meanwhile()
            for n in nodes:
                assert n.process.poll() is None, n.log()
                assert n.sees(active=3), (n.node_id, n.nodes())
                assert n.metrics()["ocache_cluster_isolated"] == 0
            for i in range(10):
                c.put(f"k{i}", b"v")
                assert c.get(f"k{i}") == b"v"


def refused(node, reason):
    return node.metrics()[f'ocache_cluster_gossip_refused_total{{reason="{reason}"}}']


@pytest.mark.long
def test_connections_that_say_little_keep_nobody_out(nodes):
    attacks = [Attack(nodes[0], 350, b""), Attack(nodes[0], 350, PACKET, b"x")]
    try:
        undisturbed(nodes, 14)
        assert refused(nodes[0], "busy") > 100
    finally:
        for a in attacks:
            a.end()


def test_answers_that_nobody_takes_are_dropped(nodes):
    """Pings in the name of an address that accepts nothing: what is more than may wait for it goes."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as hole, socket.create_connection(hole.getsockname()):
        port = hole.getsockname()[1]
        peer = Peer("tcp", nodes[0])
        peer.port = port
        number = 0
        def dropped():
            nonlocal number
            parts = [message(0, SeqNo=number + i, Node="node1") for i in range(250)]
            number += 250
            peer.packet(bytes((7, 250)) + b"".join(struct.pack(">H", len(p)) for p in parts) + b"".join(parts))
            return nodes[0].metrics()["ocache_cluster_gossip_dropped_total"] > 0
        wait_for(dropped, 30, "packets to be dropped")
        peer.close()
    undisturbed(nodes, 1)


@pytest.mark.parametrize("nodes", [("-gossip-transport", "udp", "-heartbeat-timeout", "8s")], indirect=True)
def test_datagrams_are_survived(nodes):
    victim = nodes[0]
    before = victim.rss_bytes()
    heard = victim.metrics()['ocache_cluster_gossip_packets_total{direction="in"}']
    rng = random.Random(3)
    good = [alive("node2", nodes[1].gossip, 5), message(0, SeqNo=1, Node="node1"), message(2, SeqNo=9, Payload=None)] * 100
    bad = [bomb(), rng.randbytes(1400), rng.randbytes(60000), b"", b"\x07\xff" + bytes(600), b"\x08" + rng.randbytes(3000)] * 20
    flood = Datagrams(victim, rng.sample(good + bad, len(good + bad)))
    try:
        undisturbed(nodes, 12)
        wait_for(lambda: victim.metrics()['ocache_cluster_gossip_packets_total{direction="in"}'] - heard > 10_000, 120, "the flood")
    finally:
        flood.end()
    assert messages_refused(victim, "malformed") > 100
    assert victim.rss_bytes() - before < 64 * MIB or sanitized(victim)


@pytest.mark.long
def test_bytes_without_end_are_bounded(nodes):
    victim, packet = nodes[0], bomb()
    before = victim.rss_bytes()
    attacks = [Attack(victim, 60, PACKET + bytes(9 * MIB)), Attack(victim, 50, PUSH_PULL + b"\x88")]
    peer = Peer("tcp", victim)

    def meanwhile():
        for _ in range(20):
            peer.packet(packet)
        # 96 MiB of what arrives, 40 of what it unpacks to, and as much again of what malloc keeps; the attack sends 540.
        assert victim.rss_bytes() - before < 270 * MIB or sanitized(victim)
    try:
        undisturbed(nodes, 14, meanwhile)
        assert refused(victim, "memory") > 0 and messages_refused(victim, "malformed") > 20
    finally:
        for a in attacks:
            a.end()
        peer.close()
