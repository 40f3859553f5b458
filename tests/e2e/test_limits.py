"""A process that may open few files, and a volume that another process fills and frees."""

import concurrent.futures
import contextlib
import http.client
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading

import grpc
import pytest

from harness import CHUNK, Node, http_get, pattern, tmpfs, wait_for

KIB, MIB = 1 << 10, 1 << 20
Code = grpc.StatusCode


class Confined(Node):
    """A node that may open so many files, or (a text) with these limits."""

    def __init__(self, directory, limit, *args):
        super().__init__(directory, *args)
        self.limit = limit if isinstance(limit, str) else f"--nofile={limit}:{limit}"

    def command(self):
        return ["prlimit", self.limit] + super().command()


@pytest.fixture
def confined(tmp_path):
    if shutil.which("prlimit") is None:
        pytest.fail("prlimit is not installed")
    nodes = []

    def make(files, *args):
        n = Confined(tmp_path / "data", files, *args)
        nodes.append(n)
        return n
    yield make
    for n in nodes:
        n.close()


@pytest.mark.parametrize("files", [32, 64, 127])
def test_too_few_open_files_are_refused_at_start(confined, files):
    n = confined(files)
    with pytest.raises(AssertionError, match=f"the limit on open files is {files}, and at least 128 are needed"):
        n.start()
    assert n.process.wait(60) == 1
    n.process = None
    assert not os.path.exists(os.path.join(n.directory, "FORMAT"))


@pytest.mark.parametrize("limit, refused", [("--fsize=1000000:", False), ("--fsize=1000000:1000000", True)])
def test_a_limit_on_file_sizes_ends_no_node(confined, limit, refused):
    """A soft one does not count; where there is a hard one, writes that reach it are refused, and the rest goes on."""
    n = confined(limit, "-memory", "0", "-segment-size", "1MiB").start()
    with n.client() as c:
        for key in ("one", "two", "three"):
            c.put(key, pattern(1000, 1))
        for size in (2 * MIB, 200 * KIB):
            codes = set()
            for i in range(8):
                try:
                    c.put(f"{size}/{i}", pattern(size, i))
                except grpc.RpcError as e:
                    codes.add(e.code())
            assert codes == ({Code.RESOURCE_EXHAUSTED} if refused else set())
        assert c.get("two") == pattern(1000, 1)
    assert ("ulimit -f" in n.log()) == refused
    assert n.stop() == 0


@pytest.mark.parametrize("sync", ["none", pytest.param("interval", marks=pytest.mark.long), pytest.param("always", marks=pytest.mark.long)])
def test_few_open_files_lose_nothing(confined, sync):
    """More value files, readers and clients than may be open: some calls fail with a status, nothing acknowledged is lost,
    no sync fails, and who comes afterwards is served."""
    n = confined(128, "-sync", sync, "-sync-interval", "20ms", "-memory", "0")
    n.start()
    stored = {}
    lock = threading.Lock()
    idle = []

    def work(worker):
        with n.client() as c:
            for i in range(12):
                key, seed = f"few/{worker}/{i}", worker * 100 + i
                size = 300 * KIB if i % 2 == 0 else 3000
                try:
                    c.put_stream(key, [pattern(size, seed)[at:at + CHUNK] for at in range(0, size, CHUNK)])
                    with lock:
                        stored[key] = (size, seed)
                    assert c.find(key) == pattern(size, seed)
                except grpc.RpcError as e:
                    assert e.code() in (Code.RESOURCE_EXHAUSTED, Code.UNAVAILABLE), e
    try:
        for _ in range(60):  # they take all that is there for the HTTP port
            s = socket.create_connection(("127.0.0.1", n.http_port), 10)
            idle.append(s)
        with concurrent.futures.ThreadPoolExecutor(30) as pool:
            list(pool.map(work, range(30)))
    finally:
        for s in idle:
            s.close()

    def answers():  # connections that were closed count until the node has seen it
        try:
            with n.client() as c:
                c.list_page(limit=1)
            return http_get(n.url("/metrics"))[0] == 200
        except (OSError, grpc.RpcError):
            return False
    wait_for(answers, 60, "answers on both ports")
    assert len(stored) >= 30
    assert n.metrics()["ocache_log_sync_failures_total"] == 0
    for _ in range(2):
        with n.client() as c:
            for key, (size, seed) in stored.items():
                assert c.find(key) == pattern(size, seed), key
        n.kill()
        n.start()
    assert n.stop() == 0


# Takes what is free on a volume, frees it again, and again.
HOG = """
import os, sys
folder, mib = sys.argv[1], int(sys.argv[2])
piece = bytes(1 << 20)
for turn in range(int(sys.argv[3])):
    with open(os.path.join(folder, "hog"), "wb") as f:
        try:
            for _ in range(mib):
                f.write(piece)
                f.flush()
        except OSError:
            pass
    print(turn, flush=True)
    sys.stdin.readline()
    os.unlink(os.path.join(folder, "hog"))
"""


@pytest.fixture
def shared_volume(tmp_path):
    with tmpfs(tmp_path, "size=48m") as path:
        yield path


@pytest.mark.parametrize("size", [20 * KIB, 600 * KIB])
def test_a_hog_on_the_volume(new_node, shared_volume, size):
    """While another process fills and frees the volume under load no byte is wrong, and room that returns is used."""
    n = new_node("-memory", "0", directory=shared_volume / "data")
    turns = 4
    seeds, i = {}, 0

    def put(c, timeout=120):
        nonlocal i
        i += 1
        key = f"hog/{i % 200:04}"
        # Known before it is sent: an answer may be lost, not the value.
        seeds.setdefault(key, []).append(i)
        try:
            c.put_stream(key, [pattern(size, i)[at:at + CHUNK] for at in range(0, size, CHUNK)], timeout=timeout)
            return True
        except grpc.RpcError as e:
            assert e.code() in (Code.RESOURCE_EXHAUSTED, Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE), e
            return False

    def check(c):
        for key, past in seeds.items():
            value = c.find(key)
            assert value is None or any(value == pattern(size, seed) for seed in past), key

    with subprocess.Popen([sys.executable, "-c", HOG, str(shared_volume), "40", str(turns)], stdin=subprocess.PIPE,
                          stdout=subprocess.PIPE) as hog, n.client() as c:
        for turn in range(turns):
            for _ in range(20):
                put(c, timeout=5)
            assert hog.stdout.readline() == f"{turn}\n".encode()
            for _ in range(5):
                put(c, timeout=2)
            check(c)
            hog.stdin.write(b"\n")
            hog.stdin.flush()
            wait_for(lambda: put(c, timeout=30), 90, "room to return")
        assert hog.wait(60) == 0
        wait_for(lambda: put(c, timeout=30), 90, "room to return")
        check(c)
    n.kill()
    n.start()
    with n.client() as c:
        check(c)
        assert put(c)



@pytest.fixture
def few_inodes(tmp_path):
    """The directories of the value files take 256 of them."""
    with tmpfs(tmp_path, "size=600m,nr_inodes=500") as path:
        yield path


def test_a_volume_without_inodes_evicts_as_a_full_one_does(new_node, few_inodes):
    n = new_node("-memory", "0", "-max-disk-usage", "0", "-eviction-policy", "fifo", directory=few_inodes / "data")
    value = pattern(300_000, 1)
    for life in range(2):
        with n.client() as c:
            keys = [f"{life}/{i:03}" for i in range(400)]
            for key in keys:
                c.put(key, value)
            kept = c.list_all()
            assert kept == keys[-len(kept):], "the oldest go first"
            assert len(kept) >= 50, "about 200 fit, less the headroom of eviction"
            assert c.find(keys[-1]) == value
        wait_for(lambda: "the volume is short of inodes" in n.log(), 30, "the warning")
        assert n.stop() == 0
        n.start()


def take_all_inodes(path):
    """As a neighbour does that keeps trying."""
    with contextlib.suppress(OSError):
        while True:
            os.close(tempfile.mkstemp(dir=path)[0])


@pytest.mark.parametrize("size", [pytest.param(20_000, marks=pytest.mark.long), 300_000])
def test_a_neighbour_that_takes_every_inode_costs_only_what_new_values_replace(new_node, tmp_path, size):
    with tmpfs(tmp_path, "size=600m,nr_inodes=1000") as path:
        n = new_node("-memory", "0", "-max-disk-usage", "0", "-segment-size", "1MiB", directory=path / "data")
        value, count = pattern(size, 1), (60 * MIB) // size
        with n.client() as c:
            for i in range(count):
                c.put(f"old/{i}", value)
            for i in range(count // 10):
                take_all_inodes(path)
                c.put(f"new/{i}", value)
            assert len(c.list_all("new/")) == count // 10
            assert len(c.list_all()) >= count * 0.9
            if size < CHUNK:  # no segment is evicted for a value file
                with pytest.raises(grpc.RpcError) as e:
                    c.put("large", bytes(MIB))
                assert e.value.code() == Code.RESOURCE_EXHAUSTED
                assert len(c.list_all()) >= count * 0.9
        assert n.stop() == 0


@pytest.mark.parametrize("size", [50_000, 300_000], ids=["records", "files"])
def test_uploads_of_unknown_length_evict_an_eighth_of_the_cache_at_most(new_node, size):
    n = new_node("-memory", "0", "-max-disk-usage", "64MiB")

    def upload(mib, headers, chunk_mib=1):
        with contextlib.closing(http.client.HTTPConnection(n.host, n.http_port, timeout=60)) as conn:
            with contextlib.suppress(ConnectionError):
                conn.request("PUT", "/v1/objects/dump", (bytes(chunk_mib * MIB) for _ in range(mib // chunk_mib)), headers)
            response = conn.getresponse()
            return response.status, response.read()

    with n.client() as c:
        for i in range(80_000_000 // size):
            c.put(f"small/{i}", bytes(size))
        for chunk_mib in (1, 1, 1, 1, 20):  # a retry does not get what the last attempt has evicted
            status, body = upload(40, {}, chunk_mib)
            assert status == 429 and b"Content-Length" in body
        # Once the eviction for the puts has caught up, the cache holds 58 MiB.
        assert len(c.list_all()) * size >= (58 - 10) * MIB, "an eighth, and two segments"
    assert upload(6, {})[0] == 204
    assert upload(30, {"Content-Length": str(30 * MIB)})[0] == 204


def begin_chunks(node, key):
    s = socket.create_connection((node.host, node.http_port), timeout=60)
    s.sendall(b"PUT /v1/objects/%s HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n" % key)
    return s


@pytest.mark.parametrize("size", [50_000, 300_000], ids=["records", "files"])
def test_the_largest_upload_of_unknown_length_is_refused(new_node, size):
    """Of 64 MiB, uploads of over 4 MiB may evict 8 MiB together, and smaller ones more."""
    n = new_node("-memory", "0", "-max-disk-usage", "64MiB")
    chunk, end = b"100000\r\n" + bytes(MIB) + b"\r\n", b"0\r\n\r\n"
    with n.client() as c, contextlib.ExitStack() as stack:
        for i in range(70_000_000 // size):
            c.put(f"old/{i}", bytes(size))
        largest, large, *small = (stack.enter_context(begin_chunks(n, b"up%d" % i)) for i in range(7))
        largest.sendall(chunk * 7)
        wait_for(lambda: any(os.path.getsize(os.path.join(n.directory, p)) > 6.5 * MIB for p in n.disk_files()[1]), 60, "its bytes")
        large.sendall(chunk * 6 + end)
        assert large.recv(4096).startswith(b"HTTP/1.1 204 ")
        for s in small:
            s.sendall(chunk * 3)
        for s in small:
            s.sendall(end)
            assert s.recv(4096).startswith(b"HTTP/1.1 204 ")
        largest.sendall(chunk + end)
        assert largest.recv(4096).startswith(b"HTTP/1.1 429 ")


@pytest.mark.long
def test_many_refused_uploads_evict_an_eighth_and_48_mib_at_most(new_node):
    n = new_node("-memory", "0", "-max-disk-usage", "512MiB")
    chunk = b"100000\r\n" + bytes(MIB) + b"\r\n"
    with n.client() as c, contextlib.ExitStack() as stack:
        for i in range(520):
            c.put(f"old/{i}", bytes(MIB))
        before = len(c.list_all())
        uploads = [stack.enter_context(begin_chunks(n, b"up%d" % i)) for i in range(12)]

        def refused(s):
            with contextlib.suppress(ConnectionError):
                for _ in range(200):
                    s.sendall(chunk)
            return s.recv(4096).startswith(b"HTTP/1.1 429 ")

        with concurrent.futures.ThreadPoolExecutor(len(uploads)) as pool:
            assert all(pool.map(refused, uploads))
        assert before - len(c.list_all()) <= 64 + 48 + 32, "and what eviction frees ahead of need"


def test_a_huge_chunk_is_refused_at_its_header(new_node):
    with begin_chunks(new_node(), b"huge") as s:
        s.sendall(b"%x\r\n" % (100 << 40))
        assert s.recv(4096).startswith(b"HTTP/1.1 413 ")


@pytest.mark.parametrize("path", [b"/v1/objects/k", b"/v1/cache/k"])
def test_a_put_without_a_length_keeps_the_value(new_node, path):
    n = new_node()
    with n.client() as c:
        c.put("k", b"v")
        for length, status, value in (b"", b"411", b"v"), (b"Content-Length: 0\r\n", b"20", b""):
            with socket.create_connection((n.host, n.http_port), timeout=60) as s:
                s.sendall(b"PUT %s HTTP/1.1\r\nHost: localhost\r\n%s\r\n" % (path, length))
                assert s.recv(4096).startswith(b"HTTP/1.1 " + status)
            assert c.get("k") == value
