"""A node on unusual hosts: large pages, file systems with missing features, and little memory."""

import concurrent.futures
import os
import re
import socket
import subprocess
import threading

import grpc
import pytest
from harness import binary, pattern, wait_for
from privileges import private_mounts

MIB = 1 << 20


@pytest.fixture
def shimmed_node(new_node, tmp_path):
    """Starts a node whose C library behaves as host_shim.c says for these macros."""

    def make(macros, *args):
        shim = tmp_path / "shim.so"
        source = os.path.join(os.path.dirname(__file__), "host_shim.c")
        subprocess.run(["cc", "-shared", "-fPIC", *macros, "-o", shim, source], check=True)
        asan = os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0"
        return new_node(*args, env=dict(os.environ, LD_PRELOAD=str(shim), ASAN_OPTIONS=asan))

    return make


def pipeline(node, verb, keys, body=""):
    """Sends one HTTP request for each key, and returns how many were answered with 200."""
    head = f"HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    text = "".join(f"{verb} /v1/cache/{key} {head}" for key in keys)
    text += "GET /none HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    with socket.create_connection((node.host, node.http_port), timeout=120) as s:
        sender = threading.Thread(target=s.sendall, args=[text.encode()])
        sender.start()
        with s.makefile("rb") as answers:
            count = answers.read().count(b"HTTP/1.1 200")
        sender.join()
    return count


def is_sanitized():
    with open(binary(), "rb") as f:
        program = f.read()
    return b"__asan_init" in program or b"__tsan_init" in program


def test_the_index_survives_64_kib_pages(shimmed_node):
    n = shimmed_node(["-DPAGE=65536"], "-memory", "0")
    keys = [f"{i:07}" + "x" * 1000 for i in range(8000)]
    assert pipeline(n, "PUT", keys, "v") == len(keys)
    before = n.metrics()["ocache_index_bytes"]
    assert pipeline(n, "DELETE", [k for i, k in enumerate(keys) if i % 4], "") == 6000
    wait_for(lambda: n.metrics()["ocache_index_bytes"] < before, 60, "the index to shrink")
    assert pipeline(n, "HEAD", keys[::4]) == 2000
    assert n.stop() == 0


@pytest.mark.parametrize("error", ["EOPNOTSUPP", "EINVAL"])
def test_without_nowait_no_event_loop_reads_the_disk(shimmed_node, error):
    n = shimmed_node([f"-DNOWAIT_ERROR={error}"], "-memory", "0")
    with n.client() as c:
        for size in (30_000, 300_000):
            c.put("k", pattern(size))
            assert c.get("k") == c.get("k") == pattern(size)
    readers = [line for line in n.log().splitlines() if line.startswith("blocking read by ")]
    assert readers
    assert not [line for line in readers if "oc-worker" in line]


@pytest.mark.parametrize("cap", ["0", "4MiB"])
def test_a_file_system_without_size_fallocate_or_directory_sync(shimmed_node, cap):
    n = shimmed_node(["-DBARE_FILE_SYSTEM"], "-max-disk-usage", cap, "-sync", "always")
    sizes = [100_000, 400_000] * 10
    with n.client() as c:
        for i, size in enumerate(sizes):
            c.put(f"k{i}", pattern(size, i))
    assert n.stop() == 0
    with n.start().client() as c:
        assert c.get("k19") == pattern(sizes[19], 19)
        assert (len(c.list_all()) == len(sizes)) == (cap == "0")


def limit_memory(node, tmp_path, name, limit):
    """Shows the node a cgroup with this limit, which the kernel does not enforce."""
    unshare = private_mounts()
    root = tmp_path / name
    root.mkdir()
    (root / name).write_text(f"{limit}\n")
    (root / "self").write_text("0::/\n")
    script = (
        'mount --bind "$0" /sys/fs/cgroup && mount --bind "$0/self" /proc/$$/cgroup && exec "$@"'
    )
    node.inside = [*unshare, "sh", "-c", script, str(root)]


def peak_bytes(node):
    with open(f"/proc/{node.process.pid}/status") as f:
        return next(int(line.split()[1]) << 10 for line in f if line.startswith("VmHWM"))


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_index_stays_within_the_memory_limit(new_node, tmp_path):
    """The keys need 100 MB. One node is given them under a limit, and one finds them on disk."""
    limit = 64 * MIB
    keys = [f"{i * 7919 % 50021:05}" + "x" * 2000 for i in range(50_000)]
    for name in ("memory.max", "memory.high"):
        n = new_node("-memory", "0", "-workers", "2", directory=tmp_path / f"d-{name}", start=False)
        if name == "memory.high":
            assert pipeline(n.start(), "PUT", keys, "v") == len(keys)
            assert n.stop() == 0
        limit_memory(n, tmp_path, name, limit)
        n.start()
        if name == "memory.max":
            assert pipeline(n, "PUT", keys, "v") == len(keys)
        wait_for(lambda n=n: n.metrics()["ocache_keys_total"] < 10_000, 60, "eviction")
        assert pipeline(n, "HEAD", keys[-3000:]) == 3000
        assert n.metrics()["ocache_index_limit_bytes"] == 24 * MIB
        assert is_sanitized() or peak_bytes(n) < limit
        assert n.stop() == 0


def test_only_the_write_that_needs_an_fsync_waits_for_it(shimmed_node, tmp_path):
    stall = tmp_path / "stall"
    n = shimmed_node([f'-DSTALL_WHILE="{stall}"'], "-workers", "1", "-ttl", "1000")
    with n.client() as c, concurrent.futures.ThreadPoolExecutor() as pool:
        c.put("small", b"old", ttl=500)
        c.put("large", b"old", ttl=500)
        stall.touch()
        try:
            waiting = [
                pool.submit(c.put, "small", b"new"),
                pool.submit(c.put, "large", bytes(60_000)),
            ]
            wait_for(
                lambda: c.get("small") == b"new" and len(c.get("large")) > 3, 30, "the overwrites"
            )
            c.put("other", b"v", timeout=20)
            c.delete("absent", timeout=20)
            assert not any(write.done() for write in waiting)
        finally:
            stall.unlink()
        for write in waiting:
            write.result()
        assert (c.get("small"), c.get("large")) == (b"new", bytes(60_000))


@pytest.mark.parametrize("count", [1000, 5000], ids=["by-records", "by-cut-off"])
def test_a_flush_goes_on_after_its_deadline_and_spares_later_writes(shimmed_node, tmp_path, count):
    stall = tmp_path / "stall"
    n = shimmed_node([f'-DSTALL_WHILE="{stall}"'])
    assert pipeline(n, "PUT", [f"k{i}" for i in range(count)], "v") == count
    stall.touch()
    try:
        with socket.create_connection((n.host, n.http_port), timeout=60) as s:
            s.sendall(b"DELETE /v1/objects?all=true HTTP/1.0\r\nGrpc-Timeout: 500m\r\n\r\n")
            assert s.recv(4096).startswith(b"HTTP/1.1 504 ")
        later = [f"k998-{i}" for i in range(200)]  # k999 is the last key of the walk
        assert pipeline(n, "PUT", later, "v") == len(later)
    finally:
        stall.unlink()
    wait_for(lambda: n.metrics()["ocache_keys_total"] <= len(later), 60, "the end of the flush")
    assert n.stop() == 0
    with n.start().client() as c:
        assert c.list_all() == sorted(later)


def test_abandoned_flushes_that_wait_for_a_thread_spare_later_writes(shimmed_node, tmp_path):
    stall = tmp_path / "stall"
    n = shimmed_node([f'-DSTALL_WHILE="{stall}"'])
    assert pipeline(n, "PUT", [f"k{i}" for i in range(5000)], "v") == 5000
    stall.touch()
    try:
        for _ in range(10):  # a client's retries; the node has 8 threads for them
            with socket.create_connection((n.host, n.http_port), timeout=60) as s:
                s.sendall(b"DELETE /v1/objects?all=true HTTP/1.0\r\nGrpc-Timeout: 100m\r\n\r\n")
                assert s.recv(4096).startswith(b"HTTP/1.1 504 ")
        assert pipeline(n, "PUT", ["later"], "v") == 1
    finally:
        stall.unlink()
    wait_for(lambda: n.metrics()["ocache_keys_total"] <= 1, 60, "the end of the flushes")
    assert n.stop() == 0
    with n.start().client() as c:
        assert c.list_all() == ["later"]


def test_a_stop_waits_for_its_sync_beyond_the_drain_timeout(shimmed_node, tmp_path):
    stall = tmp_path / "stall"
    n = shimmed_node([f'-DSTALL_WHILE="{stall}"'], "-drain-timeout", "100ms")
    with n.client() as c:
        c.put("k", b"v")
    stall.touch()
    try:
        n.signal()
        with pytest.raises(subprocess.TimeoutExpired):
            n.process.wait(2)
    finally:
        stall.unlink()
    assert n.process.wait(60) == 0


def test_localhost_is_both_loopback_addresses(new_node):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this host has no IPv6")
    n = new_node(
        *(word for port in ("addr", "http", "resp") for word in (f"-listen-{port}", "localhost:0"))
    )
    for host in "127.0.0.1", "::1":
        for port in n.grpc_port, n.http_port, n.resp_port:
            with socket.create_connection((host, port), timeout=60) as s:
                s.sendall(b"PING\r\n" if port == n.resp_port else b"GET /ready HTTP/1.0\r\n\r\n")
                assert re.match(rb"\+PONG|HTTP/1.1 200", s.recv(4096))
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", n.grpc_port))
    assert re.search(r"serving the Redis protocol .* max_connections=[1-9]", n.log())


@pytest.mark.long
def test_a_put_that_times_out_behind_a_stalled_fsync_says_so(shimmed_node, tmp_path):
    """The disk limit is small, because only then does a put soon depend on a sync."""
    stall = tmp_path / "stall"
    n = shimmed_node([f'-DSTALL_WHILE="{stall}"'], "-max-disk-usage", "32MiB")
    with n.client() as c:
        c.put("key", b"first")
        stall.touch()
        try:
            with pytest.raises(grpc.RpcError) as failure:
                for _ in range(400):
                    c.put("key", bytes(200_000), timeout=120)
        finally:
            stall.unlink()
        assert failure.value.details() == "timed out waiting for a stalled fsync: check the disk"
        c.put("key", b"last")
