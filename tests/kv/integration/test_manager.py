"""One manager and its engines: blocks, eviction, leases, and what happens when either side dies."""

import ctypes
import errno
import json
import mmap
import os
import signal
import socket
import stat
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from kvharness import ROOT, hashes, manager_binary, payload, wait_for
from kvpeers import PATIENT
from memfds import memfd, sealed_memfd

import orbitkv
from orbitkv import Layout, Piece

KIB, MIB = 1 << 10, 1 << 20


def restored(blocks, keys):
    """The bytes of the prefix that a restore finds. The rest of the buffer must be untouched."""
    out = bytearray(b"\xee" * (len(keys) * blocks.block_bytes))
    end = blocks.restore(keys, out) * blocks.block_bytes
    assert out.count(b"\xee", end) == len(out) - end
    return bytes(out[:end])


def wait_idle(manager):
    for gauge in ("pool_pinned_bytes", "query_reserved_bytes", "inflight_bytes"):
        manager.wait_metric(f"orbitkv_{gauge}", 0)


@pytest.mark.parametrize("registered", [False, True])
@pytest.mark.parametrize(
    ("block_bytes", "count"), [(1, 3), (100, 3000), (4097, 700), (MIB + 13, 9), (9 * MIB, 3)]
)
def test_blocks_come_back_as_saved(manager, registered, block_bytes, count):
    cache = manager.connect()
    blocks = cache.namespace("model", block_bytes)
    keys, data = hashes(count), payload(count * block_bytes)
    # One byte in, so that nothing is aligned.
    buffer = (cache.allocate if registered else lambda n: memoryview(bytearray(n)))(len(data) + 1)
    buffer[1:] = data
    assert blocks.save(keys, buffer[1:]) == count
    buffer[:] = bytes(len(buffer))
    assert blocks.restore(keys, buffer[1:]) == count
    assert buffer == b"\0" + data
    assert manager.metric("orbitkv_save_bytes_total") == len(data)
    assert manager.metric("orbitkv_load_bytes_total") == len(data)
    assert manager.metric("orbitkv_cache_tier_block_requests_total", tier="ram") == count
    wait_idle(manager)


def test_results_are_prefixes_and_blocks_are_immutable(manager):
    blocks = manager.connect().namespace("model", 100 * KIB)
    keys, data = hashes(8), payload(800 * KIB)
    blocks.save(keys[:3], data[: 300 * KIB])
    blocks.save(keys[4:], data[400 * KIB :])
    assert blocks.lookup(keys) == 3
    assert restored(blocks, keys) == data[: 300 * KIB]
    assert blocks.save(keys, bytes(800 * KIB)) == 8
    assert restored(blocks, keys) == data[: 300 * KIB] + bytes(100 * KIB) + data[400 * KIB :]


def test_identity_geometry_and_hash_length_separate_blocks(manager):
    cache = manager.connect()
    cache.namespace("model", 64).save([b"ab"], payload(64))
    assert cache.namespace("model", 64).lookup([b"ab"]) == 1
    assert cache.namespace("model ", 64).lookup([b"ab"]) == 0
    assert cache.namespace("model", 32).lookup([b"ab"]) == 0
    assert cache.namespace("model", [32, 32]).lookup([b"ab"]) == 0
    assert cache.namespace("model", 64).lookup([b"ab\0"]) == 0
    assert cache.namespace("model", 64).lookup([b"a"]) == 0


@pytest.mark.parametrize("registered", [False, True])
def test_a_block_is_sealed_when_every_rank_has_saved_its_pieces(manager, registered):
    piece, layers, ids = 12 * KIB, 30, [5, 0, 3]
    keys, ranks = hashes(3), []
    for rank in range(2):
        cache = manager.connect()
        size = layers * 6 * piece
        memory = cache.allocate(size) if registered else memoryview(bytearray(size))
        memory[:] = payload(size, rank)
        pieces = [Piece(memory, piece, offset=layer * 6 * piece) for layer in range(layers)]
        blocks = cache.namespace("model", [layers * piece] * 2)
        assert blocks.lookup(keys) == 0
        assert blocks.start_save(keys, Layout(pieces, rank), ids).wait() == 3
        ranks.append((blocks, memory, Layout(pieces, rank)))

    def gathered(memory, block_id):
        starts = ((layer * 6 + block_id) * piece for layer in range(layers))
        return b"".join(memory[start : start + piece] for start in starts)

    whole = b"".join(gathered(memory, i) for i in ids for _, memory, _ in ranks)
    assert restored(ranks[0][0], keys) == whole
    blocks, memory, layout = ranks[1]
    expected = [gathered(memory, i) for i in ids]
    untouched = gathered(memory, 0)
    assert blocks.start_restore(keys, layout, [1, 2, 4]).wait() == 3
    assert [gathered(memory, i) for i in (1, 2, 4)] == expected
    assert gathered(memory, 0) == untouched


def test_a_scan_does_not_evict_blocks_that_were_read(kv):
    manager = kv.manager("--pool-size=16mb")
    blocks = manager.connect().namespace("model", 64 * KIB)
    hot, data = hashes(64, "hot"), payload(4 * MIB)
    blocks.save(hot, data)
    assert restored(blocks, hot) == data
    for scan in range(80):
        assert blocks.save(hashes(16, scan), data[:MIB]) == 16
    assert manager.metric("orbitkv_cache_block_evictions_total") == 64 + 80 * 16 - 256
    assert restored(blocks, hot) == data


def test_a_pool_of_several_slices_is_allocated_whole_at_start(kv):
    status = Path(f"/proc/{kv.manager('--pool-size=1030mb').pid}/status").read_text()
    assert f"{1030 * 1024} kB" in next(line for line in status.splitlines() if "RssShmem" in line)


# Beside other tests, the kernel may have no huge pages free.
@pytest.mark.long
@pytest.mark.alone
def test_the_memory_of_an_engine_costs_the_manager_few_page_tables(manager):
    probe = mmap.mmap(-1, 4 * MIB, flags=mmap.MAP_PRIVATE)
    probe.write(b"x" * 4 * MIB)
    try:
        probe.madvise(25)  # MADV_COLLAPSE
    except OSError as error:
        if error.errno == errno.EINVAL:
            pytest.skip(f"the kernel gives no transparent huge pages: {error}")

    def status_kib(name):
        return int(Path(f"/proc/{manager.pid}/status").read_text().split(name)[1].split()[0])

    tables, mapped = status_kib("VmPTE:"), status_kib("RssShmem:")
    memory = manager.connect().allocate(256 * MIB + 1)
    wait_for(lambda: status_kib("RssShmem:") - mapped > len(memory) // 1024, "the mapping")
    assert status_kib("VmPTE:") - tables < 256, "small pages take 512 KiB"


def test_a_save_larger_than_the_pool_keeps_its_beginning(kv):
    manager = kv.manager("--pool-size=8mb")
    blocks = manager.connect().namespace("model", MIB)
    keys, data = hashes(12), payload(12 * MIB)
    assert blocks.save(keys, data) == 8
    # This also needs two leases, because the query budget is 6 MiB.
    assert restored(blocks, keys) == data[: 8 * MIB]
    assert blocks.save(hashes(2, "other"), data[: 2 * MIB]) == 2
    assert blocks.lookup(keys) > 0, "a chain loses its end before its beginning"
    with pytest.raises(orbitkv.Error, match=r"9437184 bytes.*8388608 bytes"):
        manager.connect().namespace("model", 9 * MIB)


def test_leases_pin_blocks_within_their_budgets(kv):
    manager = kv.manager(
        "--pool-size=8mb",
        "--query-budget=6mb",
        "--query-instance-budget=4mb",
        "--query-stall-ms=100",
    )
    first, second = (manager.connect().namespace("model", MIB) for _ in range(2))
    keys, other, data = hashes(5), hashes(3, "other"), payload(5 * MIB)
    first.save(keys, data)
    first.save(other, data[: 3 * MIB])
    lease, rest = first.start_query(keys), second.start_query(other)
    assert sorted([lease.wait(), rest.wait()]) in ([2, 4], [3, 3])
    assert manager.metric("orbitkv_query_reserved_bytes") == 6 * MIB
    assert restored(first, keys) == data, "a full budget does not stop a local restore"
    for scan in range(8):
        assert second.save(hashes(3, scan), data[: 3 * MIB]) == 2
    status, text = manager.post("/cache/memory/cleanup")
    assert (status, json.loads(text)["still_referenced_blocks"]) == (200, 6)
    assert restored(first, keys) == data[: lease.wait() * MIB]
    lease.close()
    rest.close()
    wait_idle(manager)


def test_many_threads_with_a_small_pool_get_only_right_bytes(kv):
    manager = kv.manager("--pool-size=6mb")
    cache = manager.connect()
    sizes = (700, 20 * KIB, 300 * KIB)
    spaces = [cache.namespace("model", size) for size in sizes]

    def work(seed):
        found = 0
        for step in range(60):
            chain = (seed * 7 + step) % 11
            blocks = spaces[chain % 3]
            keys, data = hashes(6, chain), payload(6 * blocks.block_bytes, chain)
            got = restored(blocks, keys)
            assert got == data[: len(got)]
            found += len(got)
            blocks.save(keys, data)
        return found

    with ThreadPoolExecutor(6) as threads:
        found = sum(threads.map(work, range(6)))
    assert found > 0
    assert manager.metric("orbitkv_load_bytes_total") == found
    wait_idle(manager)


ENGINE = """
import os, sys, orbitkv
from kvharness import hashes
cache = orbitkv.connect(sys.argv[1], instance="doomed", timeout=30)
blocks = cache.namespace("model", 1 << 20)
blocks.save(hashes(4), cache.allocate(4 << 20))
lease = blocks.start_query(hashes(4))
lease.wait()
if os.fork() == 0:  # A child keeps the socket open.
    sys.stdin.read()
    os._exit(0)
print("holding", flush=True)
sys.stdin.read()
"""


@pytest.mark.needs("pidfd")
def test_a_killed_engine_releases_all_that_it_held(manager):
    env = {**os.environ, "PYTHONPATH": f"{ROOT}/python:{ROOT}/tests/kv"}
    command = [sys.executable, "-c", ENGINE, manager.socket]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env
    ) as engine:
        assert engine.stdout.readline() == b"holding\n"
        (instance,) = json.loads(manager.get("/instances")[1])["instances"]
        assert (instance["id"], instance["leased_bytes"]) == ("doomed", 4 * MIB)
        with open(f"/proc/{engine.pid}/maps") as maps:
            assert "orbitkv-pool" not in maps.read()
        engine.kill()
        wait_idle(manager)
        manager.wait_metric("orbitkv_engine_connections", 0)

        def unmapped():
            with open(f"/proc/{manager.pid}/maps") as maps:
                return "orbitkv-engine" not in maps.read()

        wait_for(unmapped, "the engine's memory to be unmapped")
        engine.stdin.close()
        assert engine.stdout.read() == b""  # The child has ended too.
    assert manager.connect().namespace("model", MIB).lookup(hashes(4)) == 4


@pytest.mark.parametrize("ending", ["kill", "stop"])
def test_a_dead_manager_is_a_miss_and_the_client_reconnects(manager, ending):
    cache = manager.connect(timeout=86400)  # A call that waits for it hangs the test.
    blocks, memory = cache.namespace("model", KIB), cache.allocate(2 * KIB)
    keys, memory[:] = hashes(2), payload(2 * KIB)
    blocks.save(keys, memory)
    getattr(manager, ending)()
    assert (blocks.lookup(keys), blocks.save(keys, memory), restored(blocks, keys)) == (0, 0, b"")
    manager.start()
    assert blocks.lookup(keys) == 0
    assert blocks.save(keys, memory) == 2
    assert restored(blocks, keys) == memory


def test_a_stopped_manager_is_a_miss_and_touches_nothing_when_it_resumes(manager):
    cache = manager.connect(timeout=1)
    blocks, memory = cache.namespace("model", MIB), cache.allocate(2 * MIB)
    keys, data, layout = hashes(1), payload(MIB), Layout([Piece(memory, MIB)])
    wait_for(lambda: blocks.save(keys, data) == 1, "the first save")
    manager.pause()
    restore = blocks.start_restore(keys, layout, [0])
    save = blocks.start_save(hashes(1, "late"), layout, [1])
    assert (restore.wait(), save.wait(), blocks.lookup(keys)) == (0, 0, 0)
    manager.resume()
    wait_for(lambda: blocks.lookup(keys) == 1, "the client to reconnect")
    manager.wait_metric("orbitkv_engine_connections", 1)
    assert memory == bytes(2 * MIB)
    assert blocks.lookup(hashes(1, "late")) == 0


def test_a_manager_stopped_in_mid_copy_cannot_overwrite_reused_memory(kv):
    manager = kv.manager("--pool-size=64mb")
    cache = manager.connect(timeout=1)
    blocks, memory = cache.namespace("model", 8 * MIB), cache.allocate(16 * MIB)
    data, layout = payload(8 * MIB), Layout([Piece(memory, 8 * MIB)])
    wait_for(lambda: blocks.save(hashes(1), data) == 1, "the first save")

    def is_private():
        with open("/proc/self/maps") as maps:
            return any("orbitkv-engine" in line and " rw-p " in line for line in maps)

    def interrupt_a_copy():
        memory[:64], memory[8 * MIB :] = bytes(64), b"\x07" * (8 * MIB)
        # The same block 1,000 times keeps the copy threads busy.
        restore = blocks.start_restore(hashes(1) * 1000, layout, [0] * 1000)
        while memory[:64] != data[:64] and restore.poll() is None:
            pass
        manager.pause()
        restore.wait()
        memory[: 8 * MIB] = bytes(8 * MIB)  # The engine reuses the block.
        manager.resume()
        wait_for(lambda: blocks.lookup(hashes(1)) == 1, "the client to reconnect")
        wait_idle(manager)
        assert memory == bytes(8 * MIB) + b"\x07" * (8 * MIB)
        return is_private()

    wait_for(interrupt_a_copy, "a stop that hits a running copy")
    assert blocks.start_restore(hashes(1), layout, [1]).wait() == 1
    assert memory[8 * MIB :] == data


def test_a_restore_to_pinned_memory_waits_for_a_manager_stopped_in_mid_copy(manager):
    cache = manager.connect(timeout=0.2, pinned=True)
    blocks, memory = cache.namespace("model", 8 * MIB), cache.allocate(8 * MIB)
    data, layout = payload(8 * MIB), Layout([Piece(memory, 8 * MIB)])

    def interrupt_a_copy():
        wait_for(lambda: blocks.save(hashes(1), data) == 1, "a connection")
        memory[:64] = bytes(64)
        restore = blocks.start_restore(hashes(1) * 1000, layout, [0] * 1000)
        while memory[:64] != data[:64] and restore.poll() is None:
            pass
        manager.pause()
        waited = restore.wait(1) is None
        assert blocks.lookup(hashes(1)) == 0, "other calls do not wait with it"
        manager.resume()
        restore.wait()
        memory[:] = bytes(8 * MIB)
        wait_idle(manager)
        assert memory == bytes(8 * MIB)
        return waited

    wait_for(interrupt_a_copy, "a stop that hits a running copy")
    start = f"{ctypes.addressof(ctypes.c_char.from_buffer(memory)):x}-"
    with open("/proc/self/maps") as maps:
        assert [line.split()[1] for line in maps if line.startswith(start)] == ["rw-s"]


def flip_a_pool_byte(manager, pattern):
    with open(f"/proc/{manager.pid}/maps") as maps:
        line = next(line for line in maps if "orbitkv-pool" in line)
    start = int(line.split("-")[0], 16)
    with open(f"/proc/{manager.pid}/mem", "r+b", buffering=0) as memory:
        memory.seek(start)
        memory.seek(start + memory.read(8 * MIB).index(pattern))
        memory.write(bytes([pattern[0] ^ 1]))


def test_a_damaged_block_is_a_miss_here_and_at_a_peer(kv):
    a, b = kv.cluster("a", "b", flags=PATIENT)
    here, there = (m.connect().namespace("model", 64 * KIB) for m in (a, b))
    keys, data = hashes(4), payload(256 * KIB)
    here.save(keys, data)
    a.sync()
    flip_a_pool_byte(a, data[150 * KIB :][:32])

    def rejected():
        assert restored(there, keys) in (b"", data[: 128 * KIB])
        return b.metric("orbitkv_remote_misses_total", reason="checksum")

    wait_for(rejected, "the peer to reject the block")
    assert restored(there, keys) == data[: 128 * KIB]
    assert here.restore(keys, bytearray(len(data))) == 2
    assert a.metric("orbitkv_cache_block_corruptions_total") == 1
    assert here.save(keys, data) == 4
    assert restored(here, keys) == data


# ---- the program ----


def test_http_routes(manager):
    name = '<b>"x"\n é'
    blocks = manager.connect(instance=name).namespace("model", KIB)
    manager.connect(instance="other")
    blocks.save(hashes(2), payload(2 * KIB))
    assert manager.get("/health") == (200, "ok")
    assert manager.get("/cache/sync")[0] == 405
    assert manager.post("/cache/sync")[0] == 200
    assert manager.post("/instances/cleanup?di=other")[0] == 400
    assert manager.post("/instances/cleanup?id=nobody")[0] == 404
    assert json.loads(manager.post("/instances/cleanup?id=other")[1]) == {"removed": ["other"]}
    assert json.loads(manager.post("/instances/cleanup")[1]) == {"removed": [name]}
    manager.wait_metric("orbitkv_engine_connections", 0)
    assert blocks.lookup(hashes(2)) == 2, "the client reconnects"
    assert json.loads(manager.post("/cache/memory/cleanup")[1])["evicted_bytes"] == 2 * KIB
    assert blocks.lookup(hashes(2)) == 0


def run(*flags):
    result = subprocess.run(
        [manager_binary(), "--http-addr=127.0.0.1:0", "--pool-size=1mb", *flags],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return result.returncode, result.stderr


JOIN = ("--etcd-endpoints=http://127.0.0.1:1", "--node-id=a", "--catalog-nodes=a")


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        (["--ssd-cache-capacity", "1gb"], "needs --ssd-cache-path"),
        (["--ssd-cache-path=/mnt", "--ssd-backend=cufile"], "--ssd-backend"),
        (["--nics", "mlx5_0"], "--nics"),
        (["--enable-lfu-admission"], "--enable-lfu-admission"),
        (["--metaserver-addr", "x"], "metaserver-addr"),
        (["--pool-size", "lots"], "--pool-size"),
        (["--pool-size", "1000tb"], "1099511627776000 bytes"),
        (["--pool-size", "1000tb", "--use-hugepages"], "vm.nr_hugepages"),
        (["--query-budget", "2mb"], "--query-budget"),
        (["--node-id", "a"], "--etcd-endpoints"),
        (["--pool-size", "100%"], "a share below 100%"),
        (["--pool-size", "-5%"], "a share below 100%"),
        (["--pool-size", "4kb"], "at least 1mb"),
        (["--advertise-addr=127.0.0.1:50055"], "--etcd-endpoints"),
        ([*JOIN, "--advertise-addr=host:50055"], "--advertise-addr"),
        ([*JOIN, "--advertise-addr=0.0.0.0:50055"], "--advertise-addr"),
        ([*JOIN, "--advertise-addr=127.0.0.1:31000"], "--transfer-port"),
        ([*JOIN, "--addr=0.0.0.0:50055"], "--addr"),
        ([*JOIN, "--addr=127.0.0.1:0"], "--addr"),
        ([*JOIN, "--catalog-nodes=a,b,a"], "'a' twice"),
        ([*JOIN, "--node-id=a/b"], "a/b"),
        ([*JOIN, "--membership-ttl-secs=11"], "--membership-ttl-secs"),
        (["--bootstrap-socket", "/" + "x" * 108], "109 bytes"),
    ],
)
def test_bad_flags_are_refused_by_name(kv, flags, cause):
    code, message = run(f"--bootstrap-socket={kv.sockets}/s", *flags)
    assert code in (1, 2)
    assert cause in message


@pytest.mark.long
def test_a_deleted_socket_returns_or_the_manager_is_unready(kv):
    folder = kv.sockets / "folder"
    folder.mkdir()
    manager = kv.manager(f"--bootstrap-socket={folder}/s")
    manager.socket = f"{folder}/s"
    assert manager.connect().namespace("model", 4).save([b"key"], b"data") == 1
    os.unlink(manager.socket)
    folder.rmdir()
    wait_for(lambda: "socket was deleted" in manager.get("/ready")[1], "the problem")
    folder.mkdir()
    wait_for(manager.is_ready, "the new socket")
    assert manager.connect().namespace("model", 4).lookup([b"key"]) == 1
    assert os.stat(manager.socket).st_mode & 0o777 == 0o600


def test_a_mistyped_variable_is_reported(kv):
    log = kv.manager(env={"ORBITKV_POOLSIZE": "1gb", "ORBITKV_CACHE_SCOPE": "x"}).log()
    assert "ORBITKV_POOLSIZE" in log
    assert "ORBITKV_CACHE_SCOPE" not in log


def test_a_failed_start_leaves_nothing_behind(kv, manager):
    path = kv.sockets / "second"
    for flags in (
        [f"--http-addr=127.0.0.1:{manager.http_port}"],
        [*JOIN, f"--addr=127.0.0.1:{manager.http_port}"],
        [*JOIN, f"--addr=127.0.0.1:{kv.reserve_port()}", f"--transfer-port={manager.http_port}"],
        [*JOIN, f"--addr=127.0.0.1:{kv.reserve_port()}", "--etcd-endpoints=unix:///etcd.sock"],
    ):
        code, message = run(f"--bootstrap-socket={path}", *flags)
        assert code == 1, message
        assert "cannot start" in message
        assert "Sanitizer" not in message
        assert not path.exists()


def test_the_socket_is_private_and_never_taken_from_its_owner(kv, manager):
    assert stat.S_IMODE(os.stat(manager.socket).st_mode) == 0o600
    assert "belongs to another process" in run("--bootstrap-socket", manager.socket)[1]
    file = kv.sockets / "file"
    file.write_text("precious")
    assert "is not a socket" in run("--bootstrap-socket", str(file))[1]
    assert file.read_text() == "precious"
    manager.connect()
    manager.process.send_signal(signal.SIGHUP)
    assert manager.stop() == 0
    assert not os.path.exists(manager.socket)


@pytest.mark.needs("users")
def test_another_user_is_refused_even_if_the_socket_is_open_to_it(manager):
    os.chmod(manager.socket, 0o666)
    path = os.open(manager.socket, os.O_PATH)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as engine:
        engine.settimeout(60)
        os.seteuid(65534)
        try:
            engine.connect(f"/proc/self/fd/{path}")
        finally:
            os.seteuid(0)
            os.close(path)
        assert b"uid 65534" in engine.recv(1024)
        assert engine.recv(1024) == b""


def hello(version, features=b"\xff\x01"):
    """Control{hello: {version, features, instance: "raw"}}, and an unknown field."""
    fields = bytes([0x08, version, 0x10]) + features + b"\x1a\x03raw"
    return bytes([0x0A, len(fields)]) + fields + b"\x78\x01"


RING_AT, CHANNEL_BYTES = 4096 + 65536, 4 * MIB


@pytest.mark.parametrize(
    ("message", "channel", "ring", "cause"),
    [
        (b"\xff" * 100, sealed_memfd, None, b"cannot be decoded"),
        (b"\x12\x00", sealed_memfd, None, b"not a greeting"),
        (hello(2), sealed_memfd, None, b"version 2"),
        (hello(1, b"\x7f"), sealed_memfd, None, b"too old; install 0.9.0 or later"),
        (hello(1), memfd, None, b"sealed against shrinking"),
        (hello(1), lambda _: sealed_memfd(4096), None, b"of a memfd of 4096"),
        (hello(1), sealed_memfd, payload(4096), b"request is malformed"),
    ],
    ids=["garbage", "no hello", "version", "old", "unsealed", "short", "ring"],
)
def test_a_broken_engine_gets_an_error_and_disturbs_nobody(manager, message, channel, ring, cause):
    blocks = manager.connect().namespace("model", KIB)
    blocks.save(hashes(1), payload(KIB))
    lease = blocks.start_query(hashes(1))
    assert lease.wait() == 1
    fds = [channel(CHANNEL_BYTES), os.eventfd(0)]
    if ring:
        os.pwrite(fds[0], ring, RING_AT)
        os.pwrite(fds[0], len(ring).to_bytes(8, "little"), 0)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as engine:
        engine.settimeout(60)
        engine.connect(manager.socket)
        socket.send_fds(engine, [message], fds)
        for fd in fds:
            os.close(fd)
        assert cause in b"".join(iter(lambda: engine.recv(1024), b""))
    assert manager.metric("orbitkv_engine_connections_refused_total") == 1
    assert manager.metric("orbitkv_query_reserved_bytes") == KIB
    assert restored(blocks, hashes(1)) == payload(KIB)


def test_an_operation_that_had_to_wait_for_room_gets_a_fresh_timeout(manager):
    blocks = manager.connect(timeout=3).namespace("model", KIB)
    layout = Layout([Piece(bytearray(KIB), KIB)])
    manager.pause()
    saves = [blocks.start_save(hashes(1, i), layout, [0]) for i in range(33)]
    assert [save.poll() for save in saves] == [None] * 33  # The last finds no staging buffer.
    manager.resume()
    assert [save.wait() for save in saves[:32]] == [1] * 32
    time.sleep(3.1)  # The engine is busy for longer than the timeout.
    assert saves[32].wait() == 1


def test_a_save_of_partly_written_slots_stores_the_others(manager):
    blocks = manager.connect().namespace("model", [64] * 3)
    for first, letter in (0, b"a"), (0, b"b"), (1, b"c"):
        layout = Layout([Piece(letter * 64, 64)] * 2, first)
        assert blocks.start_save([b"h"], layout, [0]).wait() == 1
    assert restored(blocks, [b"h"]) == b"a" * 128 + b"c" * 64


def test_the_limits_of_a_client_do_not_cost_it_the_connection(manager):
    cache = manager.connect()
    spaces = [cache.namespace(f"model {i}", 1) for i in range(1024)]
    memories = [cache.allocate(1) for _ in range(256)]
    spaces[0].save([b"h"], memories[-1])
    lease = spaces[0].start_query([b"h"])
    assert lease.wait() == 1
    with pytest.raises(orbitkv.Error, match="1024 open namespaces"):
        cache.namespace("one more", 1)
    with pytest.raises(orbitkv.Error, match="256 allocations"):
        cache.allocate(1)
    assert manager.metric("orbitkv_query_reserved_bytes") == 1
