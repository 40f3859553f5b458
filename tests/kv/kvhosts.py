"""Hosts on one machine: network namespaces connected only to each other. Needs root."""

import contextlib
import fcntl
import os
import queue
import select
import struct
import sys
import threading
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

from namespaces import Bridge, Host
from namespaces import private_network as private_network

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def _delay_packets(stack, a, b, delay_s):
    ends = []
    for host in (a, b):
        with host.entered():
            ends.append(os.open("/dev/net/tun", os.O_RDWR))
            stack.callback(os.close, ends[-1])
            fcntl.ioctl(ends[-1], TUNSETIFF, struct.pack("16sH22x", b"wire", IFF_TUN | IFF_NO_PI))
        host.run("ip link set wire mtu 9000")
    packets, stop = queue.Queue(100_000), threading.Event()

    def receive():
        while not stop.is_set():
            for fd in select.select(ends, [], [], 0.1)[0]:
                packets.put((time.monotonic() + delay_s, ends[fd == ends[0]], os.read(fd, 65536)))
        packets.put(None)

    def deliver():
        for due_s, fd, packet in iter(packets.get, None):
            time.sleep(max(due_s - time.monotonic(), 0))
            with contextlib.suppress(OSError):  # The other end is not up yet.
                os.write(fd, packet)

    for thread in (threading.Thread(target=receive), threading.Thread(target=deliver)):
        thread.start()
        stack.callback(thread.join)
    stack.callback(stop.set)


def two_hosts(stack, delay_s=0):
    """Hosts 10.0.0.1 and 10.0.0.2, whose interface `wire` has this one-way delay."""
    a, b = stack.enter_context(Host()), stack.enter_context(Host())
    if delay_s:
        _delay_packets(stack, a, b, delay_s)
    else:
        a.run(f"ip link add wire type veth peer name wire netns {b.path}")
    for number, host in enumerate((a, b), 1):
        host.run(f"ip addr add 10.0.0.{number}/24 dev wire")
        host.run("ip link set wire up")
    return a, b


def bridged_hosts(stack, count):
    """A hub at 10.0.0.254, and hosts from 10.0.0.1 on. The hub reaches host N through `wireN`."""
    hub = stack.enter_context(Host())
    hosts = [stack.enter_context(Host()) for _ in range(count)]
    with hub.entered():
        bridge = Bridge("lan", "10.0.0.254")
        for number, host in enumerate(hosts, 1):
            host.address, host.wire = f"10.0.0.{number}", f"wire{number}"
            bridge.connect(host.wire, host, "wire", host.address)
    return hub, hosts


class Lan:
    """Managers on hosts of their own, and etcd at the hub, which the calling thread enters."""

    def __init__(self, kv, nodes, *flags, catalog=None):
        """The first node has the catalog, unless `catalog` names others."""
        self.hub, hosts = bridged_hosts(kv, len(nodes))
        kv.enter_context(self.hub.entered())
        self.etcd, self.managers = kv.etcd("10.0.0.254"), []
        flags = ("--http-remote-admin", "--membership-ttl-secs=600", "--transport=tcp", *flags)
        for node, host in zip(nodes, hosts, strict=True):
            with host.entered():
                manager = kv.member(
                    self.etcd, node, catalog or nodes[:1], *flags, host=host.address
                )
            manager.place = host
            self.managers.append(manager)
        for manager in self.managers:
            manager.wait_metric("orbitkv_membership_members", len(nodes))


def limit(host, mbit, queue_ms=10, burst="256k"):
    """Limits what the host sends."""
    shape = f"rate {mbit}mbit burst {burst} latency {queue_ms}ms"
    host.run(f"tc qdisc replace dev wire root tbf {shape}")


def drop(host, match):
    """The host drops the packets that it receives and that match this nftables expression."""
    host.run("nft add table ip faults")
    host.run("nft add chain ip faults in { type filter hook input priority 0 ; }")
    host.run(f"nft add rule ip faults in {match} drop")
