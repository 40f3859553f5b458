"""The Mooncake transport under faults, with the makers' wheel over its TCP."""

import json
import re
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import orbitkv_mooncake
import pytest
from kvharness import DEADLINE_S, ROOT, mooncake_env, wait_for
from kvhosts import two_hosts
from kvpeers import (
    KIB,
    LONG_LEASE,
    MIB,
    NO_STALLS,
    PATIENT,
    assert_readable,
    join,
    leave_holding,
    moved,
    new_chain,
    read_new_chain,
    read_through,
    registration,
    restored,
    wait_idle,
    wait_members,
    wait_readable,
)
from kvtls import Pki
from test_cli import warnings

pytestmark = pytest.mark.needs("mooncake", "network", "mounts")


def mooncake_port(manager):
    return int(re.findall(r"started Mooncake.* port=(\d+)", manager.log())[-1])


@pytest.mark.parametrize("fault", ["killed", pytest.param("stopped", marks=pytest.mark.long)])
def test_a_source_fails_in_mid_read(kv, fault):
    kv.control_clock()
    kv.use("mooncake", isolate=False)
    here, there = two_hosts(kv)
    with there.entered():
        etcd = kv.etcd("10.0.0.2")
        b = kv.member(etcd, "b", ["b"], LONG_LEASE, "--http-remote-admin", host="10.0.0.2")
    with here.entered():
        a = kv.member(etcd, "a", ["b"], LONG_LEASE, "--http-remote-admin", host="10.0.0.1")
    kv.enter_context(there.entered())
    blocks = b.connect().namespace("model", MIB)
    wait_readable(a, b, "mooncake")
    wait_idle(a, b)
    keys, data = new_chain(a, 16, MIB)
    here.run("tc qdisc add dev wire root tbf rate 8mbit burst 64kb latency 20ms")

    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(restored, blocks, keys)
        wait_for(lambda: b.metric("orbitkv_pool_pinned_bytes"), "the read to start")
        a.kill() if fault == "killed" else a.pause()
        assert data.startswith(result.result())
    here.run("tc qdisc del dev wire root")
    wait_for(lambda: b.metric("orbitkv_remote_fetch_total", status="error"), "the read to fail")
    assert restored(blocks, keys) != data
    if fault == "stopped":
        a.resume()
        wait_idle(b)
        assert_readable(a, b, keys, data)
    else:
        etcd.call("lease/revoke", ID=registration(etcd, "a")["lease"])
        with here.entered():
            a.start()
    wait_idle(a, b)
    wait_readable(a, b, "mooncake")


def test_a_source_that_returns_on_the_same_port_is_opened_anew(kv):
    kv.use("mooncake")
    Path("/proc/sys/net/ipv4/tcp_max_tw_buckets").write_text("0")  # Of this namespace.
    etcd, two_ports = kv.etcd(), {"MC_MIN_RPC_PORT": "18000", "MC_MAX_RPC_PORT": "18001"}
    a = kv.member(etcd, "a", ["b"], *PATIENT, env=two_ports)
    b = kv.member(etcd, "b", ["b"], *PATIENT)
    ports = []
    while len(ports) == len(set(ports)):  # The third start at the latest repeats a port.
        if ports:
            assert a.stop() == 0
            a.start()
        ports.append(mooncake_port(a))
        wait_members(a, b)
        # Mooncake may try its connections to the old process. TCP then brings the blocks.
        read_new_chain(a, b)
        wait_readable(a, b, "mooncake")
    wait_idle(a, b)


def test_a_dead_requesters_hold_ends_and_a_stopping_one_closes_its_own(kv):
    kv.use("mooncake")
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], LONG_LEASE, "--transfer-lock-timeout-secs=5")
    b = kv.member(etcd, "b", ["a"], LONG_LEASE)

    def closes_on_sigterm():
        """A requester waits only 3 s for its tickets, which a stall can use up."""
        before = a.metric("orbitkv_transfer_lock_timeouts_total")
        leave_holding("mooncake", a, b)
        assert b.stop() == 0
        b.start()
        a.wait_metric("orbitkv_transfer_lock_active", 0)
        return a.metric("orbitkv_transfer_lock_timeouts_total") == before

    wait_for(closes_on_sigterm, "a stop that leaves no hold")
    leave_holding("mooncake", a, b)
    b.kill()
    wait_idle(a)
    assert "revoked a transfer" in a.log()


@pytest.mark.parametrize(("own", "other"), [("127.0.0.1", "127.0.0.2"), ("fd00::1", "::1")])
def test_its_ports_answer_only_at_the_managers_address(kv, own, other):
    kv.use("mooncake")
    subprocess.run(["ip", "addr", "add", "fd00::1/64", "dev", "lo", "nodad"], check=True)
    etcd, addr = kv.etcd(), f"--addr=[{own}]:0" if ":" in own else f"--addr={own}:0"
    a, b = (kv.member(etcd, node, ["a"], addr, *PATIENT) for node in "ab")
    read_through("mooncake", a, b)
    listeners = subprocess.check_output(["ss", "-Hltn"], text=True)
    ports = re.findall(r" (?:0\.0\.0\.0|\*|\[::\]):(\d+) ", listeners)
    assert len(ports) == 4
    for port in ports:
        socket.create_connection((own, port), 60).close()
        with pytest.raises(TimeoutError):
            socket.create_connection((other, port), 0.2)


@pytest.mark.parametrize(
    ("version", "cause"), [(None, "its wheel is not installed"), ("0.99.0", "has version 0.99.0")]
)
def test_a_missing_or_unknown_wheel_is_named(kv, tmp_path, version, cause):
    if version:
        info = tmp_path / f"mooncake_transfer_engine-{version}.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(f"Name: mooncake-transfer-engine\nVersion: {version}\n")
    (tmp_path / "python3").write_text(f'#!/bin/sh\nexec {sys.executable} -S "$@"\n')
    (tmp_path / "python3").chmod(0o755)
    kv.use("mooncake")
    env = {"PATH": f"{tmp_path}:{mooncake_env()['PATH']}", "PYTHONPATH": str(tmp_path)}
    manager = kv.member(kv.etcd(), "a", ["a"], env=env, start=False)
    manager.spawn()
    assert manager.wait() == 1
    assert cause in manager.log()
    assert "pip install" in manager.log()


# ---- with a library whose READs do not end ----


def test_segments_that_open_at_once_get_their_own_handles():
    together = threading.Barrier(2, timeout=DEADLINE_S)

    class Segments(dict):
        def __setitem__(self, handle, name):
            together.wait()
            super().__setitem__(handle, name)

    engine = SimpleNamespace(send_probe=lambda _: 0, get_first_buffer_address=lambda _: 1)
    adapter = orbitkv_mooncake.Adapter(engine, segments=Segments())
    with ThreadPoolExecutor(2) as threads:
        handles = list(threads.map(adapter.open_segment, [b"127.0.0.1:1", b"127.0.0.1:2"]))
    assert [adapter.segments[handle] for handle in handles] == ["127.0.0.1:1", "127.0.0.1:2"]


@pytest.fixture(scope="module")
def stuck_library(tmp_path_factory):
    folder, source = tmp_path_factory.mktemp("stuck"), ROOT / "tests/kv/stuck_transfer_engine.c"
    flags = ["-shared", "-fPIC", f"-I{ROOT}/src", "-o", folder / "libtransfer_engine.so"]
    subprocess.run(["gcc", *flags, source], check=True)
    return folder


ONE_RDMA_DEVICE = """
mount -t tmpfs none /sys/class && mount -t tmpfs none /dev && (cd /sys/class &&
mkdir -p infiniband/mlx5_0/ports/1 infiniband_verbs/uverbs0 /dev/infiniband &&
echo 4: ACTIVE > infiniband/mlx5_0/ports/1/state && echo mlx5_0 > infiniband_verbs/uverbs0/ibdev &&
touch /dev/infiniband/uverbs0) && exec "$0" "$@"
"""


@pytest.mark.parametrize(
    ("tls", "flag", "starts", "warning"),
    [
        (False, "--transport=auto", False, "--transport mooncake or --nics uses RDMA"),
        (True, "--transport=auto", False, "--transport mooncake or --nics uses RDMA"),
        (
            True,
            "--nics=mlx5_0",
            True,
            "expose the whole pool without authentication, even with TLS",
        ),
    ],
)
def test_it_starts_only_if_asked_for(kv, stuck_library, tls, flag, starts, warning):
    flags = Pki(kv.directory).node("a").peer_flags("a") if tls else []
    env = {"LD_LIBRARY_PATH": str(stuck_library), "STUCK_FAULT": "waiting", "MC_FORCE_TCP": "0"}
    wrap = ["unshare", "--mount", "sh", "-c", ONE_RDMA_DEVICE]
    manager = kv.member(kv.etcd(), "a", ["a"], flag, *flags, env=env, wrap=wrap)
    assert json.loads(manager.get("/status")[1])["security"]["mooncake"] == starts
    assert warning in manager.log()
    assert starts or "expose the whole pool" in warnings(manager)["RDMA"]


@pytest.mark.parametrize(
    ("env", "affinity"),
    [
        ({}, 1),
        ({"MC_ENABLE_DEST_DEVICE_AFFINITY": "0"}, 0),
        ({"MC_ENABLE_HCA_PEER_AFFINITY": "1"}, 0),
    ],
)
def test_rdma_stays_on_one_rail_by_default(kv, stuck_library, env, affinity):
    env = {"LD_LIBRARY_PATH": str(stuck_library), "MC_FORCE_TCP": "0", **env}
    wrap = ["unshare", "--mount", "sh", "-c", ONE_RDMA_DEVICE]
    manager = kv.member(kv.etcd(), "a", ["a"], "--transport=mooncake", env=env, wrap=wrap)
    assert f"installed rdma, affinity {affinity}" in manager.log()
    assert "loaded beside 0 other threads" in manager.log(), "setenv is not safe beside a thread"
    assert warnings(manager)["RDMA"] is None
    assert manager.metric("orbitkv_rdma_missing") == 0


@pytest.mark.parametrize(
    ("change", "flag", "cause"),
    [
        ("rm /dev/infiniband/*", "--transport=mooncake", "cannot open its file in /dev/infiniband"),
        ("rm /dev/infiniband/*", "--transport=tcp", None),
        ("rm -r /sys/class/*", "--transport=auto", None),
        ("rm -r /sys/class/*", "--transport=mooncake", "no RDMA device with an active port"),
    ],
)
def test_missing_rdma_is_reported_where_it_was_expected(kv, stuck_library, change, flag, cause):
    env = {"LD_LIBRARY_PATH": str(stuck_library), "MC_FORCE_TCP": "0"}
    wrap = ["unshare", "--mount", "sh", "-c", ONE_RDMA_DEVICE.replace("exec", f"{change} && exec")]
    manager = kv.member(kv.etcd(), "a", ["a"], flag, env=env, wrap=wrap)
    assert manager.metric("orbitkv_rdma_missing") == bool(cause)
    found = warnings(manager)
    assert (cause in found["RDMA"] and cause in manager.log()) if cause else "RDMA" not in found


def stuck_pair(kv, library, fault):
    release, etcd = kv.directory / "release", kv.etcd()
    env = {"LD_LIBRARY_PATH": str(library), "STUCK_FAULT": fault, "STUCK_UNTIL": str(release)}
    # A stuck read is given up after the retry time, so that stays at its default.
    flags = ["--transport=mooncake", "--pool-size=4mb", NO_STALLS, LONG_LEASE]
    return *join(kv, etcd, "ab", ["a"], *flags, env=env), release


def is_settled(requester):
    """Whether every fetch has ended, or is overdue with a READ in flight."""
    records = requester.metric("orbitkv_transfer_completion_outstanding")
    overdue = requester.metric("orbitkv_transport_reads_overdue")
    return records == 0 or (records == overdue and "outstanding=" in requester.log())


@pytest.mark.parametrize("fault", ["submit", "status", "timeout"])
def test_buffers_stay_owned_until_the_batch_is_freed(kv, stuck_library, fault):
    a, b, release = stuck_pair(kv, stuck_library, fault)
    blocks = b.connect().namespace("model", 64 * KIB)

    def gets_stuck():
        """A stall can end a fetch before it has submitted anything."""
        keys, data = new_chain(a, 8, 64 * KIB)
        assert restored(blocks, keys) == data
        wait_for(lambda: is_settled(b), "the read to be given up")
        return (keys, data) if "outstanding=" in b.log() else None

    keys, data = wait_for(gets_stuck, "a READ that stays in flight")
    assert moved(b, "tcp") >= len(data)

    # Every free byte of both pools is reused before the late bytes arrive.
    for manager in (a, b):
        manager.post("/cache/memory/cleanup")
        manager.wait_metric("orbitkv_pool_pinned_bytes", len(data))
    keys, data = new_chain(b, 56, 64 * KIB)
    assert a.metric("orbitkv_transfer_lock_active") == 1
    release.touch()
    wait_idle(a, b)
    assert restored(blocks, keys) == data
    assert moved(b, "mooncake") == 0


def test_completed_reads_with_other_bytes_are_discarded(kv, stuck_library):
    a, b, release = stuck_pair(kv, stuck_library, "waiting")
    release.touch()
    blocks = b.connect().namespace("model", KIB)

    def fails_its_checksum():
        keys, data = new_chain(a)
        assert data.startswith(restored(blocks, keys))
        return "reason=checksum" in b.log()

    wait_for(fails_its_checksum, "a wrong checksum")
    assert moved(b, "mooncake") == 0
    wait_idle(a, b)


def test_a_call_that_blocks_holds_no_buffer_and_no_shutdown(kv, stuck_library):
    a, b, _ = stuck_pair(kv, stuck_library, "open")
    keys, data = new_chain(a)
    assert restored(b.connect().namespace("model", KIB), keys) == data
    assert moved(b, "tcp") == len(data)
    wait_idle(a, b)
    assert b.stop() == 0


def test_at_most_1024_requests_are_outstanding_at_a_peer(kv, stuck_library):
    a, b, release = stuck_pair(kv, stuck_library, "waiting")
    blocks, chains = (
        b.connect().namespace("model", 256),
        [new_chain(a, 128, 256) for _ in range(12)],
    )
    for keys, _ in chains:
        assert blocks.lookup(keys) == len(keys)
    b.pause()  # So that all fetches overlap.
    queries = [blocks.start_query(keys) for keys, _ in chains]
    b.resume()
    for query in queries:
        with query:
            query.wait()
    wait_for(lambda: is_settled(b), "the reads to be given up")
    release.touch()
    wait_idle(a, b)
    assert max(map(int, re.findall(r"outstanding=(\d+)", b.log()))) <= 1024
