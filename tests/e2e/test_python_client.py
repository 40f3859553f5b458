"""The Python package ocache against a real node. Most tests run with both of its clients."""

import asyncio
import concurrent.futures
import datetime
import gzip
import inspect
import io
import itertools
import os
import random
import re
import select
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from pathlib import Path

import pytest
from certs import Certificates
from harness import ROOT, wait_for
from resp import Conn

PACKAGES = os.path.join(ROOT, "python")
sys.path.append(PACKAGES)

import ocache  # noqa: E402

MIB = 1 << 20
PATIENT = 120  # seconds


def address(node):
    return f"127.0.0.1:{node.grpc_port}"


class Awaited:
    """An AsyncClient that is called like a Client, each time on a new event loop."""

    def __init__(self, *args, **options):
        self.client = ocache.AsyncClient(*args, **options)

    def __getattr__(self, name):
        return lambda *args, **options: asyncio.run(getattr(self.client, name)(*args, **options))

    def keys(self, *args, **options):
        async def collect():
            return [key async for key in self.client.keys(*args, **options)]

        return asyncio.run(collect())


@pytest.fixture(params=[ocache.Client, Awaited], ids=["blocking", "asyncio"])
def connect(request):
    made = []

    def make(addresses, timeout=PATIENT, **options):
        made.append(request.param(addresses, timeout=timeout, **options))
        return made[-1]

    yield make
    for client in made:
        client.close()


@pytest.fixture
def cache(connect, node):
    return connect(address(node))


def script(code, *args, **options):
    """Starts Python code in a process of its own."""
    command = [sys.executable, "-c", code, *args]
    env = dict(os.environ, PYTHONPATH=PACKAGES)
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return subprocess.Popen(command, env=env, **pipes, **options)


def output_of(process):
    try:
        out, errors = process.communicate(timeout=2 * PATIENT)
    finally:
        process.kill()
    assert (process.returncode, errors) == (0, "")
    return out


def test_the_examples_of_the_docs(new_node, tmp_path):
    page = Path(ROOT, "docs/reference/object/clients.md").read_text()
    code = "".join(re.findall(r"^```python\n(.*?)^```", page, re.M | re.S))
    assert code.count("assert") > 10
    output_of(script(code.replace("localhost:9000", address(new_node())), cwd=tmp_path))
    methods = {name for name in vars(ocache.AsyncClient) if not name.startswith("_")}
    assert methods == {name for name in vars(ocache.Client) if not name.startswith("_")}
    assert methods - {"close"} == set(re.findall(r"`([a-z_]+)\(", page))
    assert inspect.signature(ocache.Client).parameters.keys() == (
        inspect.signature(ocache.AsyncClient).parameters.keys()
    )


@pytest.mark.parametrize("size", [0, 1, 1000, MIB, MIB + 1, 5 * MIB])
def test_values_match_another_clients(cache, client, key, size):
    key, value = key + "\0é", random.randbytes(size)
    assert (cache.get(key), cache.stat(key), cache.get_versioned(key)) == (None, None, None)
    assert not cache.exists(key)
    version = cache.put(key, memoryview(value))
    assert client.get(key) == cache.get(key) == value
    assert cache.get_versioned(key) == (value, version)
    assert cache.stat(key) == ocache.Stat(size, version, None, None)
    cache.delete(key)
    cache.delete(key)
    assert client.find(key) is None


def test_ranges(cache, key):
    value = b"0123"
    cache.put(key, value)
    for start in range(6):
        for length in (None, *range(6), 2**63 - 1):
            file = io.BytesIO()
            size = cache.get_file(key, file, start=start, length=length)
            assert cache.get(key, start=start, length=length) == value[start:][:length]
            assert file.getvalue() == value[start:][:length] and size == file.tell()
    assert cache.get(key + "none", length=0) is None


def test_conditions(cache, key):
    def refused(call, *args, **condition):
        before = cache.get_versioned(key)
        with pytest.raises(ocache.ConditionFailed):
            call(key, *args, **condition)
        assert cache.get_versioned(key) == before

    refused(cache.put, b"x", if_present=True)
    refused(cache.delete, if_present=True)
    first = cache.put(key, b"1", if_absent=True)
    refused(cache.put, b"x", if_absent=True)
    refused(cache.put, b"x", if_version=0)
    refused(cache.put_file, io.BytesIO(bytes(3 * MIB)), if_absent=True)
    second = cache.put_file(key, io.BytesIO(b"2"), if_version=first)
    refused(cache.put, b"x", if_version=first)
    refused(cache.set_ttl, 1000, if_version=first)
    refused(cache.delete, if_version=first)
    cache.delete(key, if_version=second)
    assert cache.get(key) is None


def test_ttl_and_content_type(connect, new_node):
    cache = connect(address(new_node("-ttl", "5000")))

    def expires_in(seconds, write):
        before = time.time()
        version = write()
        stat = cache.stat("k")
        assert before - 1 <= stat.expires_at.timestamp() - seconds <= time.time() + 1
        assert (stat.version, stat.content_type) == (version, "text/plain")

    assert cache.set_ttl("k", 1000) is None
    expires_in(5000, lambda: cache.put("k", b"v", content_type="text/plain"))
    expires_in(9000, lambda: cache.put("k", b"v", ttl=9000, content_type="text/plain"))
    expires_in(86400, lambda: cache.set_ttl("k", datetime.timedelta(days=1)))
    cache.set_ttl("k", ocache.NEVER)
    assert cache.stat("k").expires_at is None and cache.get("k") == b"v"
    cache.put("k", b"v", ttl=0.1)  # not cut to 0, the server's default
    wait_for(lambda: not cache.exists("k"))


def test_batches_and_lists(cache, key):
    values = {f"{key}{i:04}": b"%d" % i for i in range(2100)}
    values |= {key + "empty": b"", key + "large": random.randbytes(17 * MIB)}
    values |= {f"{key}long{i}" + "k" * 60000: b"v" for i in range(10)}
    versions = cache.put_many(values, ttl=5000, content_type="a/b")
    stat = cache.stat(key + "2099")
    assert (stat.version, stat.content_type) == (versions[key + "2099"], "a/b") and stat.expires_at
    asked = [key + "none", *reversed(values)]
    assert list(cache.get_many(iter(asked)).items()) == [(k, values.get(k)) for k in asked]
    assert list(cache.keys(key)) == sorted(values)
    assert list(cache.keys(key + "20", after=key + "2098")) == [key + "2099"]

    with pytest.raises(ocache.BatchError, match="1 of 2 writes failed") as raised:
        cache.put_many({key + "0000": b"x", key + "new": b"y"}, if_absent=True)
    assert list(raised.value.versions) == [key + "new"]
    assert isinstance(raised.value.errors[key + "0000"], ocache.ConditionFailed)

    cache.delete_many(list(values)[1:])
    assert cache.delete_prefix(key, dry_run=True) == 2
    assert cache.get_many(cache.keys(key)) == {key + "0000": b"0", key + "new": b"y"}
    assert cache.delete_prefix(key) == 2
    assert (list(cache.keys(key)), cache.get_many([]), cache.put_many({})) == ([], {}, {})


@pytest.mark.parametrize("size", [0, 3, 5000])
def test_batches_keep_odd_keys_and_values_apart(cache, key, size):
    names = [key + name for name in ("\0", "\0\0a", "a", "a\0", "é", "\U0001f600")]
    values = {name: random.randbytes(size) for name in names}
    kinds = itertools.cycle((bytes, bytearray, memoryview))
    assert list(cache.put_many({k: next(kinds)(v) for k, v in values.items()})) == names
    asked = [names[2], key + "none", *names]
    assert list(cache.get_many(asked).items()) == [(k, values.get(k)) for k in dict.fromkeys(asked)]
    assert list(cache.keys(key)) == names


@pytest.mark.parametrize("bad", ["", "k" * 65536, "\ud800", b"k"], ids=range(4))
def test_one_bad_key_fails_a_batch_before_any_write(cache, key, bad):
    with pytest.raises((TypeError, ocache.InvalidArgument), match="key"):
        cache.put_many({key: b"v", bad: b"v"})
    assert not cache.exists(key)


def test_files(cache, key, tmp_path):
    value = random.randbytes(9 * MIB + 1)
    source, target = tmp_path / "source", tmp_path / "target"
    source.write_bytes(value)
    target.write_bytes(b"old")
    target.chmod(0o600)
    assert cache.get_file(key, target) is None and target.read_bytes() == b"old"
    cache.put_file(key, source)
    assert cache.get_file(key, str(target)) == len(value) and target.read_bytes() == value
    assert target.stat().st_mode & 0o777 == 0o600
    assert sorted(os.listdir(tmp_path)) == ["source", "target"]

    source.write_bytes(gzip.compress(b"packed"))
    with gzip.open(source) as file:
        cache.put_file(key, file)
    assert cache.get(key) == b"packed"
    cache.put_file(key, io.BytesIO())
    assert cache.get_file(key, target) == 0 and target.read_bytes() == b""


def test_the_length_of_any_seekable_file_is_sent(connect, new_node):
    """A full node would refuse so large a value without it."""
    cache = connect(address(new_node("-max-disk-usage", "8MiB", "-memory", "0")))
    with tempfile.NamedTemporaryFile() as named, tempfile.SpooledTemporaryFile() as spooled:
        for file in io.BytesIO(), named, spooled:
            for i in range(40):
                cache.put(f"old/{i}", bytes(200_000))
            file.write(b"skipped" + bytes(3 * MIB))
            file.seek(7)
            cache.put_file("k", file)
            assert cache.get("k") == bytes(3 * MIB)
            cache.delete("k")


def test_an_overwrite_that_waits_for_its_mark_stores_its_value(connect, new_node):
    """A key's first overwrite waits, also if the value is stored straight from the request."""
    node = new_node("-listen-resp", "127.0.0.1:0")
    cache = connect(address(node))
    with node.client() as grpc, Conn(node.resp_port) as redis:
        ways = {
            "plain": cache.put,
            "typed": lambda key, value: cache.put(key, value, content_type="text/plain"),
            "grpc": grpc.put,
            "stream": lambda key, value: grpc.put_stream(key, [value]),
            "redis": lambda key, value: redis("SET", key, value),
        }
        for name, put in ways.items():
            for size in 10, 17_000, 33_000, 60_000, 200_000:
                key, value = f"{name}/{size}", os.urandom(size)
                put(key, b"old")
                put(key, value)
                assert cache.get(key) == value


def test_a_compressed_pipe_is_read_only_once(cache, key):
    source, sink = os.pipe()
    os.write(sink, gzip.compress(bytes(MIB)))
    os.close(sink)
    with open(source, "rb") as pipe, gzip.open(pipe) as file:
        cache.put_file(key, file)
    assert cache.get(key) == bytes(MIB)


def test_a_file_that_cannot_tell_its_length_is_streamed(cache, key):
    value, archive = os.urandom(MIB), io.BytesIO()

    class Reader:
        def __init__(self, data):
            self.read = io.BytesIO(data).read

    class Rewinder(io.BytesIO):
        def seek(self, position):
            return super().seek(position)

    with tarfile.open(fileobj=archive, mode="w") as tar:
        member = tarfile.TarInfo("member")
        member.size = len(value)
        tar.addfile(member, io.BytesIO(value))
    with tarfile.open(fileobj=Reader(archive.getvalue()), mode="r|") as tar:
        unzipped = io.BufferedReader(gzip.GzipFile(fileobj=Reader(gzip.compress(value))))
        for file in tar.extractfile(tar.next()), unzipped, Rewinder(value):
            cache.delete(key)
            cache.put_file(key, file)
            assert cache.get(key) == value


def test_a_failing_file_stores_nothing(cache, key):
    class Broken(io.BytesIO):
        def read(self, size):
            return super().read(size) or self.write(b"")

        def write(self, data):
            raise OSError("bad disk")

    cache.put(key, b"old")
    with pytest.raises(OSError, match="bad disk"):
        cache.put_file(key, Broken(bytes(3 * MIB)))
    with pytest.raises(TypeError, match="must be bytes, not str"):
        cache.put_file(key, io.StringIO())
    with pytest.raises(OSError, match="bad disk"):
        cache.get_file(key, Broken())
    assert cache.get(key) == b"old"


STREAMS = """
import asyncio, re, sys, time, zlib, ocache

def peak_mib():
    return int(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]) >> 10

class File:
    left, crc = 128 << 20, 0

    def read(self, size):
        data = (b"%16d" % self.left * (size // 16))[: self.left]
        self.left, self.crc = self.left - len(data), zlib.crc32(data, self.crc)
        return data

    def write(self, data):
        time.sleep(0 if self.crc else 0.5)  # a slow disk: the node must wait
        self.crc = zlib.crc32(data, self.crc)

cache = ocache.AsyncClient(sys.argv[1], timeout=120)
asyncio.run(cache.get("big"))
before, source, target = peak_mib(), File(), File()
asyncio.run(cache.put_file("big", source))
assert asyncio.run(cache.get_file("big", target)) == 128 << 20 and source.crc == target.crc
asyncio.run(cache.delete("big"))
print(peak_mib() - before)
"""


def test_files_stream_with_little_memory(node):
    assert int(output_of(script(STREAMS, address(node)))) < 48


def test_bad_arguments(cache, node, connect):
    for call in (
        lambda: cache.get(""),
        lambda: cache.get("k" * 65536),
        lambda: cache.get("\ud800"),
        lambda: cache.get("k", start=-1),
        lambda: cache.get("k", length=2**64),
        lambda: cache.get("k", timeout=0),
        lambda: cache.get("k", timeout=float("nan")),
        lambda: cache.put("k", b"", ttl=0),
        lambda: cache.put("k", b"", ttl=-1),
        lambda: cache.put("k", b"", if_version=2**64),
        lambda: cache.put("k", b"", if_absent=True, if_version=1),
        lambda: cache.put("k", b"", content_type="x" * 256),
        lambda: cache.put("k", b"", content_type="a\0b"),
        lambda: cache.put_many({"k": b"", "": b""}),
        lambda: cache.delete_prefix(""),
        lambda: connect("http://localhost:9000"),
        lambda: connect([]),
    ):
        with pytest.raises(ocache.InvalidArgument):
            call()
    for call in (
        lambda: cache.get(b"k"),
        lambda: cache.put("k", "text"),
        lambda: cache.put("k", 5),
        lambda: cache.set_ttl("k", None),
        lambda: cache.get_many("k"),
    ):
        with pytest.raises(TypeError):
            call()
    assert cache.get("k") is None
    with pytest.raises(ocache.Error, match="one cluster"):
        connect([address(node)] * 2).get("k")
    cache.close()
    with pytest.raises(ocache.Error, match="closed"):
        cache.get("k")


def test_max_value_bytes(connect, node, key):
    cache = connect(address(node), max_value_bytes=10)
    cache.put(key, bytes(11))
    for call in (cache.get, cache.get_versioned):
        with pytest.raises(ocache.ResourceExhausted, match="max_value_bytes"):
            call(key)
    assert cache.get_file(key, io.BytesIO()) == 11


def test_an_outage_is_no_miss(connect, new_node, tmp_path):
    node = new_node()
    used, unused = connect(address(node)), connect(address(node))
    used.put("k", b"v")
    node.signal(signal.SIGSTOP)
    tasks = Path(f"/proc/{node.process.pid}/task")
    wait_for(lambda: all(") T " in (task / "stat").read_text() for task in tasks.iterdir()))
    for cache in (used, unused):
        for call in (cache.get, cache.get_versioned, cache.delete_prefix):
            with pytest.raises((ocache.Timeout, ocache.Unavailable)):
                call("k/", timeout=0.05)
    with pytest.raises((ocache.Timeout, ocache.Unavailable)):
        used.get_file("k", tmp_path / "file", timeout=0.05)
    assert os.listdir(tmp_path) == ["data"]
    node.signal(signal.SIGCONT)

    def answers(cache):
        try:
            return cache.get("k") == b"v"
        except ocache.Unavailable:
            return False

    wait_for(lambda: answers(used) and answers(unused))
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        with pytest.raises(ocache.Unavailable, match="refused"):
            connect(f"127.0.0.1:{refusing.getsockname()[1]}").exists("k")


class LosingProxy:
    """Carries the first request that contains `mark` to the node, and loses the answer."""

    def __init__(self, node, mark, stored):
        self.node, self.mark, self.stored, self.requests = node, mark, stored, 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.stopping = False
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def run(self):
        peers, muted = {}, None
        while not self.stopping:
            for end in select.select([self.listener, *peers], [], [], 0.02)[0]:
                if end is self.listener:
                    near = end.accept()[0]
                    far = socket.create_connection(("127.0.0.1", self.node.grpc_port))
                    peers |= {near: far, far: near}
                elif end in peers and not (data := end.recv(65536)):
                    del peers[peers.pop(end)]
                elif end in peers and end is not muted:
                    self.requests += self.mark in data
                    muted = peers[end] if self.mark in data and self.requests == 1 else muted
                    peers[end].sendall(data)
            if muted in peers and self.stored():
                del peers[near := peers.pop(muted)]
                near.close()


@pytest.mark.parametrize("conditional", [False, True])
@pytest.mark.parametrize("batch", [False, True])
def test_only_a_write_without_a_condition_is_retried(node, client, key, conditional, batch):
    proxy = LosingProxy(node, b"the value", lambda: client.find(key) is not None)
    values = {key: b"the value"} | ({key + "2": b""} if batch else {})
    with ocache.Client(proxy.address, route=False, timeout=PATIENT) as cache:
        try:
            if conditional:
                with pytest.raises(ocache.BatchError) as raised:
                    cache.put_many(values, if_absent=True)
                assert isinstance(raised.value.errors[key], ocache.Unavailable)
            else:
                cache.put_many(values)
        finally:
            proxy.stopping = True
            proxy.thread.join()
            proxy.listener.close()
    assert proxy.requests == (1 if conditional else 2)


def test_tls_and_tokens(new_node, tmp_path):
    pki = Certificates(tmp_path).issue("node").issue("app")
    full, reader = "f" * 32, "r" * 32
    tokens = tmp_path / "tokens"
    tokens.write_text(f"{full}\n{reader} read\n")
    tokens.chmod(0o600)
    flags = ["-tls-cert", pki.path("node.pem"), "-tls-key", pki.path("node.key")]
    flags += ["-tls-client-ca", pki.path("ca.pem"), "-auth-token-file", str(tokens)]
    node = new_node(*flags, wait_ready=False)
    tls = ocache.Tls(ca=pki.path("ca.pem"), cert=pki.path("app.pem"), key=pki.path("app.key"))

    def put(**options):
        with ocache.Client(address(node), timeout=PATIENT, **options) as cache:
            try:
                return cache.put("k", b"v")
            except ocache.Error as error:
                return error

    wait_for(lambda: isinstance(put(tls=tls, token_file=tokens), int))
    assert isinstance(put(tls=tls, token=full), int)
    assert isinstance(put(tls=tls, token=reader), ocache.PermissionDenied)
    assert isinstance(put(tls=tls, token="w" * 32), ocache.Unauthenticated)
    assert "control characters" in str(put(tls=tls, token="a\r\nb: c"))
    for wrong in (False, True, ocache.Tls(ca=tls.ca), ocache.Tls(tls.ca, tls.cert, tls.key, "x")):
        assert isinstance(put(tls=wrong, token=full), ocache.Unavailable)
    with pytest.raises(FileNotFoundError):
        ocache.Client(token_file=tmp_path / "none")


def test_threads_count_with_conditions(cache, key):
    def add(_):
        while True:
            value, version = cache.get_versioned(key)
            try:
                return cache.put(key, b"%d" % (int(value) + 1), if_version=version)
            except ocache.ConditionFailed:
                pass

    cache.put(key, b"0")
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(add, range(60)))) == 60
    assert cache.get(key) == b"60"


def test_a_cancelled_upload_stores_nothing(node, key):
    reading, go_on = threading.Event(), threading.Event()

    class Slow(io.BytesIO):
        def read(self, size):
            if self.tell():
                reading.set()
                go_on.wait(PATIENT)
            return super().read(size)

    async def main():
        async with ocache.AsyncClient(address(node), timeout=PATIENT) as cache:
            upload = asyncio.create_task(cache.put_file(key, Slow(b"part")))
            await asyncio.to_thread(reading.wait, PATIENT)
            await asyncio.gather(*(cache.put(f"{key}{i}", b"") for i in range(300)))
            upload.cancel()
            await asyncio.wait([upload])
            go_on.set()
            assert upload.cancelled()
            await asyncio.to_thread(wait_for, lambda: not ocache._call._calls)
            assert await cache.get(key) is None

    asyncio.run(main())


FORKS = """
import os, sys, threading, warnings, ocache

warnings.simplefilter("ignore", DeprecationWarning)
cache = ocache.Client(sys.argv[1], timeout=120)
cache.put("fork", b"parent")
for use in (False, True):
    if (child := os.fork()) == 0:
        if use:
            cache.put("fork", cache.get("fork") + b", child")
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
print(cache.get("fork").decode())

dropped = ocache.Client(sys.argv[1], timeout=120)
dropped.get("fork")
session = dropped._client._session
del dropped
assert not session.connected

def keep_calling():
    try:
        while True:
            cache.get("fork")
            calling.set()
    except ocache.Error:
        pass

calling = threading.Event()
threading.Thread(target=keep_calling, daemon=True).start()
calling.wait()
"""


def test_fork_collection_and_exit_during_a_call(node):
    assert output_of(script(FORKS, address(node))) == "parent, child\n"


INTERRUPTED = """
import os, signal, sys, warnings, ocache

warnings.simplefilter("ignore", RuntimeWarning)  # of a coroutine that was interrupted unstarted

cache = ocache.Client(sys.argv[1], timeout=1000)
cache.get("k")
os.kill(int(sys.argv[2]), signal.SIGSTOP)
signal.signal(signal.SIGALRM, signal.default_int_handler)
try:
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    while True:
        cache.get("k")
except KeyboardInterrupt:
    cache.close()
    print("interrupted")
"""


def test_ctrl_c_interrupts_a_call(new_node):
    node = new_node()
    assert output_of(script(INTERRUPTED, address(node), str(node.process.pid))) == "interrupted\n"


def test_slow_files_do_not_block_other_calls(node, key):
    """Together they hold more than the 16 MiB window of each of the four connections."""
    count, go_on = 24, threading.Event()
    writing = set()

    class Slow:
        def write(self, data):
            writing.add(self)
            go_on.wait(2 * PATIENT)

    with (
        ocache.Client(address(node), timeout=PATIENT) as cache,
        concurrent.futures.ThreadPoolExecutor(count) as pool,
    ):
        cache.put(key, bytes(5 * MIB))
        try:
            downloads = []
            for _ in range(count):
                downloads.append(pool.submit(cache.get_file, key, Slow()))
                wait_for(lambda: len(writing) == len(downloads))
            assert len(cache.get(key)) == 5 * MIB
        finally:
            go_on.set()
        assert [download.result() for download in downloads] == [5 * MIB] * count
