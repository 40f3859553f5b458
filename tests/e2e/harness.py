"""Runs the real `ocache` binary for tests: starts it on free ports, waits for what it says, stops it, and
speaks to it through stubs generated from the repository's own .proto files."""

import contextlib
import importlib
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request

import grpc

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "support"))

from launch import Ocache, binary, program_env
from privileges import private_mounts

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
MAX_MESSAGE = 128 << 20
CHUNK = 256 << 10  # the server's chunk: larger values go to a file of their own


_stubs = None
_stubs_lock = threading.Lock()  # the first clients of a test may be made by several threads at once


def stubs():
    """The modules made from src/proto (cache_pb2, cache_pb2_grpc, health_pb2 …) as one namespace."""
    with _stubs_lock:
        return _stubs or _make_stubs()


def _make_stubs():
    global _stubs
    out = tempfile.mkdtemp(prefix="oc-stubs-")
    src = os.path.join(ROOT, "src", "proto")
    names = ["cluster.proto", "cache.proto", "health.proto", "ocache.proto", "ocache_cluster.proto", "ocache_replica.proto"]
    # Not in this process: the compiler brings a second copy of the C++ libraries that grpcio is built on.
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", f"-I{src}", f"--python_out={out}",
                    f"--grpc_python_out={out}", *names], check=True, timeout=120)
    sys.path.insert(0, out)

    class Namespace:
        pass

    ns = Namespace()
    for name in ("cluster_pb2", "cache_pb2", "cache_pb2_grpc", "health_pb2", "health_pb2_grpc", "ocache_pb2",
                 "ocache_pb2_grpc", "ocache_cluster_pb2", "ocache_cluster_pb2_grpc", "cluster_pb2_grpc", "ocache_replica_pb2"):
        setattr(ns, name, importlib.import_module(name))
    ns.directory = out
    # gRPC's core ends its threads when the collector frees the last channel, and starts them again for the next: hundreds of
    # times a run, at any moment. This channel never connects, and keeps the core up.
    ns.anchor = grpc.insecure_channel("127.0.0.1:1")
    _stubs = ns
    return ns


def drop_stubs():
    """Remove what stubs() has written, if it was called."""
    if _stubs is not None:
        shutil.rmtree(_stubs.directory, ignore_errors=True)


def wait_for(condition, timeout_s=60.0, what="condition"):
    """Polls until `condition` returns something true, and returns that. A look that is dear (a walk of the data directory)
    is taken less often: waiting takes a tenth of a CPU, or four looks a second.
    The polling interval also grows with the elapsed time, to 0.1 s."""
    began = time.monotonic()
    deadline = began + timeout_s
    while True:
        cpu_s = time.thread_time()
        value = condition()
        if value:
            return value
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {timeout_s} s waiting for {what}")
        interval_s = min(0.01 + (time.monotonic() - began) / 10, 0.1)
        time.sleep(min(max(9 * (time.thread_time() - cpu_s), interval_s), 0.25))


def http_get(url, timeout_s=30.0, method="GET", token=None):
    """(status, headers, body) whatever the status."""
    request = urllib.request.Request(url, method=method, headers={"Authorization": f"Bearer {token}"} if token else {})
    try:
        with urllib.request.urlopen(request, timeout=timeout_s) as response:
            return response.status, dict(response.headers), response.read()
    except urllib.error.HTTPError as e:
        with e:
            return e.code, dict(e.headers), e.read()


def file_bytes(path):
    try:
        return os.path.getsize(path)
    except FileNotFoundError:
        return 0  # removed meanwhile


class Client:
    """A channel and the calls of the service in their plainest form."""

    def __init__(self, address, options=()):
        s = stubs()
        self.pb = s.cache_pb2
        self.channel = grpc.insecure_channel(address, options=[
            ("grpc.max_send_message_length", -1),
            ("grpc.max_receive_message_length", MAX_MESSAGE),
            ("grpc.use_local_subchannel_pool", 1),
            # grpcio retries a call that meets a GOAWAY. If the node has gone by then, a streamed reply can hang past its deadline.
            ("grpc.enable_retries", 0),
            # A node that is killed and started again is to be found at once.
            ("grpc.initial_reconnect_backoff_ms", 50),
            ("grpc.min_reconnect_backoff_ms", 3000),  # in fact the time that one attempt may take
            ("grpc.max_reconnect_backoff_ms", 200),
        ] + list(options))
        # grpcio starts a thread for each Get, which triples its cost. Its option against that holds for a whole channel, but
        # a stream that is left half read needs the thread to end.
        self.channel._single_threaded_unary_stream = True
        self.get_whole = s.cache_pb2_grpc.CacheServiceStub(self.channel).Get
        self.channel._single_threaded_unary_stream = False
        self.stub = s.cache_pb2_grpc.CacheServiceStub(self.channel)

    def close(self):
        self.channel.close()

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()

    def put(self, key, value, ttl=0, timeout=30):
        r = self.stub.PutObject(self.pb.PutRequest(key=key, data=value, ttl_seconds=ttl), timeout=timeout)
        assert r.success and r.error == ""

    def put_stream(self, key, pieces, ttl=0, timeout=120, metadata=None):
        """The first message carries the key and no data, the others one piece each."""
        def messages():
            yield self.pb.PutRequest(key=key, ttl_seconds=ttl)
            for piece in pieces:
                yield self.pb.PutRequest(data=piece)
        r = self.stub.Put(messages(), timeout=timeout, metadata=metadata)
        assert r.success and r.error == ""

    def get_messages(self, key, start=0, end=0, timeout=120):
        return [m.data for m in self.get_whole(self.pb.GetRequest(key=key, start=start, end=end), timeout=timeout)]

    def get(self, key, start=0, end=0, timeout=120):
        return b"".join(self.get_messages(key, start, end, timeout))

    def find(self, key, timeout=120):
        """The value, or None when the key is not there."""
        try:
            return self.get(key, timeout=timeout)
        except grpc.RpcError as e:
            if e.code() == grpc.StatusCode.NOT_FOUND:
                return None
            raise

    def delete(self, key, timeout=30):
        r = self.stub.Delete(self.pb.DeleteRequest(key=key), timeout=timeout)
        assert r.success and r.error == ""

    def list_page(self, prefix="", limit=0, start_key="", token="", timeout=30, metadata=()):
        return self.stub.List(self.pb.ListRequest(prefix=prefix, limit=limit, start_key=start_key,
                                                  continuation_token=token), timeout=timeout, metadata=metadata)

    def list_all(self, prefix="", limit=0, metadata=()):
        keys, token = [], ""
        while True:
            page = self.list_page(prefix, limit, token=token, metadata=metadata)
            keys += page.keys
            if not page.has_more:
                assert page.continuation_token == ""
                return keys
            assert page.continuation_token != ""
            token = page.continuation_token


def error_of(call):
    """Runs `call`, which must fail, and returns (status code, message)."""
    try:
        call()
    except grpc.RpcError as e:
        return e.code(), e.details()
    raise AssertionError("the call succeeded")


class Node(Ocache):
    """One ocache process on `directory`. `args` are further command line options."""

    def __init__(self, directory, *args, env=None):
        super().__init__(directory, tempfile.mkdtemp(prefix="oc-node-"), *args)
        self.env = env
        self.grpc_port = self.http_port = None

    def start(self, wait_ready=True, timeout_s=90.0):
        self.launch(timeout_s)
        self.grpc_port, self.http_port = self.ports["grpc"], self.ports["http"]
        self.resp_port = self.ports.get("resp")
        if wait_ready:
            wait_for(self.ready, timeout_s, "readiness")
        return self

    def ready(self):
        self.check_running("readiness")
        return http_get(self.url("/readyz"))[0] == 200

    def url(self, path, port=None):
        return f"http://{self.host}:{port or self.http_port}{path}"

    def client(self, **kwargs):
        return Client(f"{self.host}:{self.grpc_port}", **kwargs)

    def signal(self, number=signal.SIGTERM):
        self.process.send_signal(number)
        if number == signal.SIGSTOP:  # the other threads run on until one of them gets a CPU and takes the signal
            wait_for(self.is_stopped, 60, "every thread to stop")

    def is_stopped(self):
        states = set()
        for stat in pathlib.Path(f"/proc/{self.process.pid}/task").glob("*/stat"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
                states.add(stat.read_text().rpartition(") ")[2][0])
        return states == {"T"}

    def wait(self, timeout_s=90.0):
        return super().wait(timeout_s)

    def stop(self, timeout_s=90.0):
        """SIGTERM; returns the exit code."""
        self.signal()
        code = self.wait(timeout_s)
        if code != 0:
            print(self.log())  # a sanitizer's report, for example
        return code

    def close(self):
        """End the process whatever state it is in, and forget its files (the data directory stays)."""
        self.kill()
        log = self.log()
        for name in os.listdir(self.work):
            os.unlink(os.path.join(self.work, name))
        os.rmdir(self.work)
        assert "syncs_on_event_loop" not in log

    def rss_bytes(self):
        with open(f"/proc/{self.process.pid}/statm") as f:
            return int(f.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def metrics(self, token=None):
        """{'name{label="x"}': value} as read from /metrics."""
        status, _, body = http_get(self.url("/metrics"), token=token)
        assert status == 200
        values = {}
        for line in body.decode().splitlines():
            if line and not line.startswith("#"):
                name, value = line.rsplit(" ", 1)
                values[name] = float(value)
        return values

    def disk_files(self):
        """(segments, value files, anything else) under the data directory, as relative paths. Emptied value files, which
        wait for another value under their old names, are none of them."""
        segments, values, others = [], [], []
        for base, _, names in os.walk(self.directory):
            for name in names:
                path = os.path.relpath(os.path.join(base, name), self.directory)
                if re.fullmatch(r"seg/[0-9a-f]{16}\.seg", path):
                    segments.append(path)
                elif re.fullmatch(r"val/[0-9a-f]{2}/[0-9a-f]{16}\.val", path):
                    if file_bytes(os.path.join(base, name)) > 0:
                        values.append(path)
                else:
                    others.append(path)
        return segments, values, others


def run(*args, timeout_s=60.0, env=None):
    """Run the binary to its end: (exit code, stdout, stderr)."""
    done = subprocess.run([binary(), *args], capture_output=True, text=True, timeout=timeout_s, env=program_env(env),
                          stdin=subprocess.DEVNULL)
    return done.returncode, done.stdout, done.stderr


def pattern(length, seed=0):
    """`length` bytes that differ at every position and for every seed, quick to make."""
    rest = random.Random(seed).randbytes(4096)[8:]
    numbers = [i.to_bytes(8, "little") for i in range(length // 4096 + 1)]
    numbers[-1] = (numbers[-1] + rest)[:length % 4096]
    return rest.join(numbers)


def raw_connection(port):
    s = socket.create_connection(("127.0.0.1", port), timeout=30)
    s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return s


@contextlib.contextmanager
def tmpfs(directory, options):
    """Mounts a tmpfs on `directory`, root or not, for a process that does nothing else. Yields the way to it from outside."""
    unshare = private_mounts()
    script = 'mount -t tmpfs -o "$1" oc-test "$2" && echo mounted && exec cat'
    with subprocess.Popen([*unshare, "sh", "-c", script, "sh", options, str(directory)], stdin=subprocess.PIPE,
                          stdout=subprocess.PIPE) as holder:  # it ends with its input
        assert holder.stdout.readline() == b"mounted\n"
        yield pathlib.Path(f"/proc/{holder.pid}/root{directory}")
