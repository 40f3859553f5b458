"""The choice of a transport, and what is particular to shared memory."""

import mmap
import os
import socket
import subprocess
from pathlib import Path

import pytest
from kvharness import hashes, manager_binary, payload, wait_for
from kvpeers import (
    KIB,
    LONG_LEASE,
    MIB,
    PATIENT,
    Code,
    Requester,
    assert_moved,
    assert_readable,
    join,
    leave_holding,
    new_chain,
    read_through,
    registration,
    restored,
    wait_idle,
    wait_members,
    wait_readable,
)

needs_mooncake = pytest.mark.needs("mooncake", "network")


def read_both_ways(a, b, transport):
    wait_members(a, b)
    for source, requester in ((a, b), (b, a)):
        keys, data = new_chain(source)
        assert restored(requester.connect().namespace("model", KIB), keys) == data
        assert_moved(requester, transport, len(data))


@pytest.mark.parametrize(
    ("choices", "force_tcp", "used", "warning"),
    [
        (("auto", "auto"), "0", "shm", None),
        (("auto", "auto"), "1", "tcp", None),
        (("shm", "shm"), "1", "shm", None),
        (("shm", "auto"), "", "shm", None),
        (("shm", "tcp"), "", "tcp", "cannot share memory with a peer"),
        pytest.param(
            ("mooncake", "shm"), "1", "tcp", "it does not run Mooncake", marks=needs_mooncake
        ),
    ],
)
def test_two_managers_find_a_common_transport(kv, choices, force_tcp, used, warning):
    if "mooncake" in choices:
        kv.use("mooncake")
    etcd, env = kv.etcd(), {"MC_FORCE_TCP": force_tcp}
    a, b = (
        kv.member(etcd, node, ["a"], f"--transport={choice}", *PATIENT, env=env)
        for node, choice in zip("ab", choices, strict=True)
    )
    read_both_ways(a, b, used)
    assert f"transport={used}" in a.log()
    assert warning in a.log() if warning else "cannot share memory" not in a.log()


@pytest.mark.needs("users")
def test_managers_of_two_users_do_not_share_memory(kv):
    kv.use("shm")
    etcd = kv.etcd()
    a, _ = kv.cluster("a", "b", etcd=etcd)
    keys, _ = new_chain(a)
    peer = Requester(kv, etcd, a)
    name = os.urandom(16)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(f"\0orbitkv-{name.hex()}")
        os.seteuid(65534)
        try:
            listener.listen()  # This is when the kernel notes the user.
        finally:
            os.seteuid(0)
        peer.window = peer.call("OpenTransferWindow", **peer.names, shm_socket=name)
        with listener.accept()[0] as link:
            assert socket.recv_fds(link, KIB, 1)[:2] == (b"", [])
    assert peer.authorize(peer.ticket(0, 1), keys, KIB) == Code.NOT_FOUND
    assert peer.authorize(peer.ticket(0, 2), keys, KIB, transport=0).blocks == 4


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        (["--nics=no_such_nic"], "--nics: 'no_such_nic' is not an active RDMA device"),
        (["--nics=mlx5_0", "--transport=tcp"], "--nics needs --transport mooncake or auto"),
        (["--transport=rdma"], "mooncake"),
    ],
)
def test_wrong_transport_flags_are_named(flags, cause):
    env = {**os.environ, "MC_FORCE_TCP": "1"}
    done = subprocess.run(
        [manager_binary(), *flags], capture_output=True, text=True, timeout=60, env=env
    )
    assert done.returncode == 2
    assert cause in done.stderr


def pool_mappings(manager):
    lines = Path(f"/proc/{manager.pid}/maps").read_text().splitlines()
    return sorted(line.split()[1] for line in lines if "orbitkv-pool" in line)


def test_a_peer_maps_the_pool_read_only_until_the_source_ends(kv):
    a, b = kv.cluster("a", "b", flags=PATIENT)
    read_through("shm", a, b, 8, MIB)
    wait_for(lambda: pool_mappings(b) == ["r--s", "rw-s"], "one mapping of each pool")
    a.kill()
    wait_for(lambda: pool_mappings(b) == ["rw-s"], "the dead source's memory to be released")


def test_a_shared_memory_hold_ends_at_its_timeout(kv):
    kv.use("shm")
    etcd = kv.etcd()
    flags = ["--transfer-lock-timeout-secs=1", "--pool-size=1mb", LONG_LEASE]
    a, _ = kv.cluster("a", "b", etcd=etcd, flags=flags)
    keys, data = hashes(2), payload(2 * KIB)
    a.connect().namespace("model", KIB).save(keys, data)
    peer = Requester(kv, etcd, a)
    grant = peer.authorize(peer.ticket(0, 1), keys, KIB)
    with pytest.raises(PermissionError):
        mmap.mmap(peer.pool_fd, MIB)
    with pytest.raises(PermissionError):
        os.pwrite(peer.pool_fd, b"x", 0)

    assert b"".join(os.pread(peer.pool_fd, KIB, at) for at in grant.addresses) == data
    a.wait_metric("orbitkv_transfer_lock_timeouts_total", 1)
    wait_idle(a)
    assert peer.close(peer.ticket(0, 1)) == 0
    assert peer.authorize(peer.ticket(1, 1), keys, KIB).blocks == 2
    peer.link.close()
    wait_idle(a)
    assert peer.authorize(peer.ticket(2, 1), keys, KIB) == Code.NOT_FOUND


def test_a_reader_that_thaws_after_the_timeout_gets_no_overwritten_block(kv):
    kv.use("shm")
    etcd = kv.etcd()
    flags = [*PATIENT, "--pooling=off"]  # Otherwise a moves blocks to b once its pool is full.
    a = kv.member(etcd, "a", "a", *flags, "--transfer-lock-timeout-secs=1", "--pool-size=1mb")
    b = kv.member(etcd, "b", "a", *flags)
    wait_members(a, b)
    read_through("shm", a, b)
    wait_idle(a, b)
    keys, _ = new_chain(a)
    blocks = b.connect().namespace("model", KIB)
    assert blocks.lookup(keys) == 4
    a.pause()
    with blocks.start_query(keys) as query:
        query.send()
        b.wait_metric("orbitkv_transfer_completion_outstanding", 1)
        b.pause()
        a.resume()
        a.wait_metric("orbitkv_transfer_lock_timeouts_total", 1)
        a.post("/cache/memory/cleanup")
        with a.connect() as client:
            assert client.namespace("model", KIB).save(hashes(1000), bytes(1000 * KIB)) == 1000
        b.resume()
        assert query.wait() == 0
    assert b.metric("orbitkv_cache_resident_blocks") == 4
    assert "reason=checksum" in b.log()


def test_shared_memory_holds_end_with_the_requesters_process(kv):
    a, b = kv.cluster("a", "b", flags=[LONG_LEASE])
    leave_holding("shm", a, b)
    b.kill()
    wait_idle(a)
    assert a.metric("orbitkv_transfer_lock_timeouts_total") == 0


def test_a_hold_ends_at_a_source_that_lost_its_lease(kv, transport):
    etcd = kv.etcd()
    a, b = (kv.member(etcd, node, ["b"], LONG_LEASE) for node in "ab")
    leave_holding(transport, a, b)
    a.pause()
    etcd.call("lease/revoke", ID=registration(etcd, "a")["lease"])
    b.resume()
    wait_for(lambda: b.metric("orbitkv_membership_members") == 1, "a to leave")
    a.resume()
    wait_idle(a, b)


def test_a_damaged_block_is_not_taken_from_a_peer(kv, transport):
    a, b = join(kv, kv.etcd(), "ab", "ab", "--pool-size=4mb", *PATIENT)
    keys, data = new_chain(a, 4, 256 * KIB)
    mapping = next(
        line for line in Path(f"/proc/{a.pid}/maps").read_text().splitlines() if "-pool" in line
    )
    with open(f"/proc/{a.pid}/mem", "r+b", buffering=0) as memory:
        base = int(mapping.split("-")[0], 16)
        at = os.pread(memory.fileno(), 4 * MIB, base).index(data[2 * 256 * KIB :][:64])
        os.pwrite(memory.fileno(), bytes([data[2 * 256 * KIB] ^ 1]), base + at)
    blocks, out = b.connect().namespace("model", 256 * KIB), bytearray(len(data))
    assert blocks.restore(keys, out) == 2
    assert out == data[: len(data) // 2].ljust(len(data), b"\0")
    wait_for(lambda: "reason=checksum" in b.log(), "a report of the checksum")
    assert_moved(b, transport, len(data) // 2)
    wait_idle(a, b)


def test_equal_managers_release_every_grant_after_a_fault_at_each_step(kv, transport):
    """Managers booted from one image have the same addresses, sequences, slots and generations."""
    kv.control_clock()
    etcd, same_addresses = kv.etcd(), ["setarch", "--addr-no-randomize"]
    a, b, c = (kv.member(etcd, node, ["b"], LONG_LEASE, wrap=same_addresses) for node in "abc")
    readers = {manager: manager.connect().namespace("model", KIB) for manager in (b, c)}

    def failed_fetches():
        return [reader.metric("orbitkv_remote_fetch_total", status="error") for reader in readers]

    for _step in ("window", "authorization"):
        (keys, data), before = new_chain(a), failed_fetches()
        a.pause()

        def both_gave_up(keys=keys, before=before):
            assert not any(blocks.restore(keys, bytearray(4 * KIB)) for blocks in readers.values())
            return all(now > then for now, then in zip(failed_fetches(), before, strict=True))

        wait_for(both_gave_up, "the calls to time out")
        a.resume()
        for reader in readers:
            wait_readable(a, reader, transport)

    # The source stops with a grant outstanding: the read fails, or else the close is late.
    keys, data = leave_holding(transport, a, c)
    a.pause()
    c.resume()
    before = c.metric("orbitkv_transfer_completion_retries_total")
    wait_for(
        lambda: (
            c.metric("orbitkv_transfer_completion_retries_total") > before
            or c.metric("orbitkv_transport_reads_overdue")
        ),
        "the requester to give up",
    )
    a.resume()
    wait_idle(b, c)
    for reader in readers:
        assert_readable(a, reader, keys, data)
    wait_readable(c, a, transport)

    wait_idle(a, b, c)
    for manager in (a, b, c):
        grants = manager.metric("orbitkv_transfer_grants_total")
        assert grants == manager.metric("orbitkv_transfer_releases_total")
    assert a.metric("orbitkv_transfer_grants_total") >= 5
