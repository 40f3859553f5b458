"""The two-host commands of docs/guide/kv-cache.md, run as printed in two network namespaces."""

import json
import re
import shlex
import subprocess
import threading
from pathlib import Path

import pytest
from kvharness import ROOT, Manager, etcd_binary, hashes, manager_binary, payload, request, wait_for
from kvhosts import two_hosts
from kvpeers import assert_readable
from launch import Process

from orbitkv.cli import _etcd

pytestmark = pytest.mark.needs("network", "mounts")
MIB = 1 << 20


def printed(before):
    text = (ROOT / "docs/guide/kv-cache.md").read_text().replace("\\\n", " ")
    return [shlex.split(line) for line in re.findall(rf"^{before} +(.*)$", text, re.MULTILINE)]


def start_etcd(kv):
    (make,), (flags,) = printed(" +openssl"), printed(" +.deps/bin/etcd")
    subprocess.run(["openssl", *make], cwd=kv.directory, check=True, capture_output=True)
    flags = [flag.replace("~", str(kv.directory)) for flag in flags]
    etcd = kv.own(Process(kv.directory / "etcd.log", [etcd_binary(), *flags], {"NO_PROXY": "*"}))
    etcd.spawn(cwd=kv.directory)


@pytest.fixture
def hosts(kv):
    """Both managers. They share a /tmp of their own, so their default sockets collide."""
    kv.control_clock()
    hosts = two_hosts(kv)
    hosts[0].run("ip addr add 10.0.0.101/24 dev wire")
    with hosts[0].entered():
        start_etcd(kv)
    (flags,) = printed(r"Run this on both hosts.*\s+orbitkv-cache-manager")
    # The program is opened first, in case it lies below /tmp.
    script = (
        'exec 3<"$1" && mount --bind "$0" /tmp && hostname "$2" && shift 2 && '
        'exec /proc/self/fd/3 "$@"'
    )
    wrap = ["unshare", "--mount", "--uts", "sh", "-c", script, str(kv.sockets), manager_binary()]
    names = ("orbitkv-50055.sock", "orbitkv-50055-cache-b.sock")
    managers = []
    for host, name, letter in zip(hosts, names, "ab", strict=True):
        manager = kv.own(Manager(kv.directory, name, kv.sockets / name, [], env=kv.clock.env()))
        manager.clock = kv.clock
        kv.callback(manager.finish)
        manager.node_id, manager.http_port, manager.place = f"cache-{letter}", 9091, host
        manager.command = [*wrap, manager.node_id, *flags, "--pool-size=64mb"]
        with host.entered():
            manager.spawn(cwd=kv.directory)
            manager.wait_until(manager.is_ready, "the manager to be ready")
        managers.append(manager)
    wait_for(lambda: metric(managers[0], "orbitkv_membership_members") == 2, "both members")
    return managers


def metric(manager, name, **labels):
    with manager.place.entered():
        return manager.metric(name, **labels)


def save_at(manager, keys, data):
    assert manager.connect().namespace("model", MIB).save(keys, data) == len(keys)
    with manager.place.entered():
        manager.sync()


def test_the_doctor_finds_that_etcd_needs_credentials(hosts):
    with hosts[0].place.entered():
        assert _etcd.warning(json.loads(hosts[0].get("/status")[1])) is None


def test_a_prefix_crosses_the_network(hosts):
    a, b = hosts
    keys, data, out = hashes(16), payload(16 * MIB), bytearray(16 * MIB)
    save_at(a, keys, data)
    blocks = b.connect().namespace("model", MIB)
    with b.clock.slowed():
        assert blocks.restore(keys, out) == 16
    assert out == data
    assert metric(b, "orbitkv_remote_fetch_bytes_total") == len(data)
    assert metric(b, "orbitkv_transport_read_bytes_total", transport="tcp") == len(data)
    assert metric(a, "orbitkv_transfer_sent_bytes_total") == len(data)
    with b.place.entered():
        assert request("10.0.0.1", 9091, "GET", "/health")[0] == 200
        assert request("10.0.0.1", 9091, "POST", "/cache/memory/cleanup")[0] == 403
    assert metric(a, "orbitkv_cache_resident_blocks") == 16
    # Peer control and block data listen on the configured address only.
    tables = Path(f"/proc/{b.pid}/net").glob("tcp*")
    rows = [row.split() for table in tables for row in table.read_text().splitlines()]
    listeners = [row[1].split(":")[0].lstrip("0") for row in rows if row[3] == "0A"]
    assert sorted(listeners) == ["", "200000A", "200000A"]


@pytest.mark.parametrize(
    "fault",
    ["source killed", pytest.param("requester killed", marks=pytest.mark.long), "link down"],
)
def test_a_fault_in_mid_transfer_is_a_miss_and_leaves_nothing_pinned(hosts, fault):
    a, b = hosts
    keys, data, out = hashes(24), payload(24 * MIB), bytearray(24 * MIB)
    save_at(a, keys, data)
    a.place.run("tc qdisc add dev wire root tbf rate 16mbit burst 64kb latency 20ms")
    blocks, found = b.connect().namespace("model", MIB), []
    reader = threading.Thread(target=lambda: found.append(blocks.restore(keys, out)))
    try:
        with b.clock.slowed():
            reader.start()
            wait_for(lambda: metric(b, "orbitkv_transfer_received_bytes_total") > 0, "the transfer")
        if fault == "link down":
            a.place.run("ip link set wire down")
        else:
            (a if fault == "source killed" else b).kill()
    finally:
        reader.join()
    if fault == "link down":
        assert metric(b, "orbitkv_peer_stalls_total") > 0
    assert found[0] < 24
    assert out == data[: found[0] * MIB].ljust(len(out), b"\0")
    for manager in (m for m in hosts if m.process is not None):
        wait_for(lambda m=manager: metric(m, "orbitkv_pool_pinned_bytes") == 0, "the pins to go")
    if fault == "link down":
        a.place.run("tc qdisc del dev wire root")
        a.place.run("ip link set wire up")
        with b.place.entered():
            assert_readable(a, b, keys, data)
