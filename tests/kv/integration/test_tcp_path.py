"""How blocks cross TCP: in stripes, without a copy at the source, and with short timers."""

import contextlib
import ctypes
import os
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import (
    KIB,
    LONG_LEASE,
    MIB,
    NO_STALLS,
    PATIENT,
    Requester,
    empty_pool,
    new_chain,
    read_new_chain,
    read_request,
    restored,
    wait_idle,
    wait_members,
)
from kvtls import Pki
from privileges import skip

STRIPED, LENT = "orbitkv_transfer_striped_bytes_total", "orbitkv_transfer_zero_copy_bytes_total"
SENT = "orbitkv_transfer_sent_bytes_total"
COMMON = ["--transport=tcp", "--transfer-threads=8", "--pooling=off"]
# A stripe of an eighth begins and ends inside a slot, or has some whole.
SLOTS = [3, 1500 * KIB + 1, 5, 100 * KIB, 2600 * KIB]
BLOCK = sum(SLOTS)
TCP_RTO_MIN_US, TCP_DELACK_MAX_US, SYS_PIDFD_GETFD = 45, 46, 438
DEFAULT_RTO_US = 200_000


def pair(kv, *source_flags, tls=False, env=None):
    """The source "a" and the requester "b"."""
    kv.server = kv.etcd()
    pki = Pki(kv.directory).node("a").node("b") if tls else None
    own = {node: pki.peer_flags(node) if pki else [] for node in "ab"}
    flags = source_flags or PATIENT
    a = kv.member(kv.server, "a", "b", *COMMON, *own["a"], *flags, env=env or {})
    b = kv.member(kv.server, "b", "b", *COMMON, *own["b"], *PATIENT)
    wait_members(a, b)
    return a, b


def fast_pair(kv, **options):
    """With its clock slowed, the requester has measured a link that is worth all its threads."""
    kv.control_clock()
    a, b = pair(kv, **options)
    read_new_chain(a, b)
    keys, data = new_chain(a, 8, MIB)
    with kv.clock.slowed(100):
        assert restored(b.connect().namespace("model", MIB), keys) == data
    return a, b


def save_block(manager, seed):
    keys, data = hashes(1, seed), payload(BLOCK, seed)
    assert manager.connect().namespace("model", SLOTS).save(keys, data) == 1
    manager.sync()
    return keys, data


@pytest.mark.parametrize("tls", [False, True])
def test_a_short_restore_is_striped_and_sent_without_a_copy_unless_it_has_tls(kv, tls):
    a, b = fast_pair(kv, tls=tls)
    keys, data = save_block(a, 0)
    striped, lent = b.metric(STRIPED), a.metric(LENT)
    with kv.clock.slowed(100):
        assert restored(b.connect().namespace("model", SLOTS), keys) == data
    assert b.metric(STRIPED) - striped == BLOCK
    wait_idle(a, b)
    # The last 64 KiB of a stripe are copied if the socket was full before them.
    assert a.metric(LENT) == 0 if tls else a.metric(LENT) - lent > BLOCK - 8 * 64 * KIB


def flip_in_pool(manager, data, offset):
    maps = Path(f"/proc/{manager.pid}/maps").read_text().splitlines()
    (pool,) = (line.split()[0] for line in maps if "orbitkv-pool" in line)
    start, end = (int(address, 16) for address in pool.split("-"))
    with open(f"/proc/{manager.pid}/mem", "r+b", buffering=0) as memory:
        at = start + os.pread(memory.fileno(), end - start, start).index(data) + offset
        os.pwrite(memory.fileno(), bytes([data[offset] ^ 1]), at)


def test_a_wrong_bit_in_any_stripe_is_a_miss(kv):
    a, b = fast_pair(kv)
    blocks = b.connect().namespace("model", SLOTS)
    for offset in 0, BLOCK // 8 - 1, BLOCK // 8, 1550 * KIB, BLOCK // 2, BLOCK - 1:
        keys, data = save_block(a, offset)
        flip_in_pool(a, data, offset)
        striped = b.metric(STRIPED)
        with kv.clock.slowed(100):
            assert restored(blocks, keys) == b"", offset
        assert b.metric(STRIPED) > striped
    assert b.metric("orbitkv_remote_misses_total", reason="checksum") == 6
    wait_idle(a, b)


def test_a_source_sends_the_stripe_that_is_asked_for_and_nothing_outside_its_block(kv):
    a, _ = pair(kv)
    keys, data = new_chain(a, 3, 256 * KIB)
    peer, size = Requester(kv, kv.server, a), 256 * KIB
    token = peer.authorize(peer.ticket(0, 1), keys, size).token
    for begin, end in (0, 1), (5, 200 * KIB), (size - 1, size), (0, size):
        assert peer.read(token, 1, 1, end - begin, stripe=(begin, end)) == data[size:][begin:end]
    wrong = [(1, 0), (7, 7), (9, 8), (0, size + 1), (size, size + 1), (1, 2**64 - 1)]
    assert [peer.read(token, 1, 1, 1, stripe=stripe) for stripe in wrong] == [b""] * len(wrong)
    assert peer.read(token, 1, 2, 1, stripe=(0, 1)) == b""
    assert a.metric("orbitkv_transfer_reads_refused_total") == len(wrong) + 1


def test_a_source_copies_where_sendfile_does_not_work(kv, faults):
    faults.on("no_sendfile")
    a, b = pair(kv, env=faults.env)
    for _ in range(2):
        read_new_chain(a, b, 8, MIB)
    wait_idle(a, b)
    assert (a.metric(SENT), a.metric(LENT)) == (16 * MIB, 0)
    assert a.log().count("sendfile does not work") == 1
    assert b.metric("orbitkv_remote_fetch_total", status="error") == 0


def churn(manager, block_bytes):
    """Overwrites the whole pool of 8 MiB."""
    empty_pool(manager)
    blocks, count = manager.connect().namespace("other", block_bytes), MIB // block_bytes
    for seed in range(16):
        assert blocks.save(hashes(count, seed), b"\xee" * MIB) == count


IMPATIENT = ["--pool-size=8mb", "--peer-retry-ms=1500", NO_STALLS, LONG_LEASE]


def test_lent_pages_stay_pinned_until_the_connection_is_reset(kv):
    a, _ = pair(kv, *IMPATIENT)
    keys, data = new_chain(a, 1, 512 * KIB)
    peer = Requester(kv, kv.server, a)
    token = peer.authorize(peer.ticket(0, 1), keys, len(data)).token
    with socket.socket() as lane:
        lane.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * KIB)
        lane.settimeout(60)
        lane.connect((a.host, peer.window.tcp_port))
        lane.sendall(read_request(token, 0, 1))
        wait_for(lambda: a.metric(LENT) > 0, "the source to send")
        churn(a, 512 * KIB)  # It begins once the revocation has unpinned the block.
        assert a.metric("orbitkv_transfer_lock_timeouts_total") == 1
        received = 0
        with pytest.raises(ConnectionResetError):
            while more := lane.recv(MIB):
                received += len(more)
    assert received < 64 * KIB  # Only what had reached this socket before.


def test_a_late_byte_of_a_revoked_block_fails_its_checksum(kv, faults):
    """On one host, even the receiver's socket refers to the source's pages."""
    a, b = pair(kv, *IMPATIENT, env=faults.env)
    keys, _ = new_chain(a, 1, 64 * KIB)
    blocks = b.connect(timeout=120).namespace("model", 64 * KIB)
    faults.on("stall_sendfile")
    with ThreadPoolExecutor(1) as thread:
        restore = thread.submit(restored, blocks, keys)
        faults.wait_stalled()
        b.pause()
        try:
            faults.off()
            churn(a, 64 * KIB)
        finally:
            b.resume()
    assert restore.result() == b""
    assert "reason=checksum" in b.log()
    read_new_chain(a, b, 2, 64 * KIB)


def connections(kv, manager):
    """Duplicates of the manager's connected TCP sockets."""
    pidfd, found = os.pidfd_open(manager.pid), []
    kv.callback(os.close, pidfd)
    for entry in Path(f"/proc/{manager.pid}/fd").iterdir():
        with contextlib.suppress(OSError):  # It has been closed, or is not connected.
            if str(entry.readlink()).startswith("socket:"):
                fd = ctypes.CDLL(None).syscall(SYS_PIDFD_GETFD, pidfd, int(entry.name), 0)
                if fd >= 0:
                    each = kv.enter_context(socket.socket(fileno=fd))
                    if each.family == socket.AF_INET and each.getpeername():
                        found.append(each)
    return found


def min_rto_us(connection):
    return connection.getsockopt(socket.IPPROTO_TCP, TCP_RTO_MIN_US)


def retransmissions(connection):
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)
    return struct.unpack_from("I", info, 100)[0]  # tcpi_total_retrans


@pytest.fixture
def _short_timers():
    with socket.socket() as probe:
        try:
            probe.getsockopt(socket.IPPROTO_TCP, TCP_DELACK_MAX_US)
        except OSError:
            skip("TCP's timer options, of Linux 6.15")


@pytest.mark.usefixtures("_short_timers")
def test_only_transfer_connections_retransmit_early(kv):
    port = kv.reserve_port()
    a, b = pair(kv, *PATIENT, f"--transfer-port={port}")
    read_new_chain(a, b, 8, MIB)
    for manager in a, b:
        short = [c for c in connections(kv, manager) if min_rto_us(c) < DEFAULT_RTO_US]
        assert short
        assert all(port in (c.getsockname()[1], c.getpeername()[1]) for c in short)


@pytest.mark.usefixtures("_short_timers")
def test_the_delayed_acks_of_an_older_kernel_cause_no_retransmission(kv):
    a, _ = pair(kv)
    keys, data = new_chain(a, 1, KIB)
    peer = Requester(kv, kv.server, a)
    token = peer.authorize(peer.ticket(0, 1), keys, KIB).token
    with peer.lane(token, 0, 1) as lane:
        assert lane.recv(KIB, socket.MSG_WAITALL) == data
        for _ in range(40):  # The kernel learns the round trip, and to delay its ACKs.
            lane.sendall(read_request(token, 0, 1))
            assert lane.recv(KIB, socket.MSG_WAITALL) == data
        (source,) = (c for c in connections(kv, a) if c.getpeername() == lane.getsockname())
        info = lambda: source.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)  # noqa: E731
        wait_for(lambda: struct.unpack_from("I", info(), 24)[0] == 0, "the ACK")  # tcpi_unacked
        assert (min_rto_us(source), retransmissions(source)) == (DEFAULT_RTO_US, 0)
