"""The KV cache manager's rows of docs/reference/listeners.md; see listeners.py.

The engine here writes to the channel itself, so that it can send what liborbitkv never would.
"""

import contextlib
import itertools
import json
import mmap
import os
import socket
import struct
import time

import h2raw
from h2raw import field
from harness import wait_for
from kvevents import ON, frame, port_of, raw_router
from kvharness import Deployment
from kvpeers import Key
from listeners import KIB, MIB, Grpc, Http, Listener
from memfds import sealed_memfd

LOOKUP, QUERY, SAVE, RELEASE, CLOSE_NAMESPACE, DROP, LEASE = 1, 2, 3, 5, 6, 17, 19
CELLS_AT, RING_AT = 4096, 4096 + 65536  # src/kv/channel/channel.h


class Engine(contextlib.ExitStack):
    def __init__(self, path):
        super().__init__()
        self.socket = self.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        self.socket.settimeout(60)
        self.socket.connect(path)
        self.doorbell = os.eventfd(0, os.EFD_NONBLOCK)
        self.callback(os.close, self.doorbell)
        self.head = self.controls = self.tag = 0
        channel = self.memory(4 * MIB)
        self.channel = self.enter_context(mmap.mmap(channel, 4 * MIB))
        self.control(1, field(1, 1) + field(2, 0xFF) + field(3, b"raw"), channel, self.doorbell)
        assert self.socket.recv(KIB).startswith(field(1, 1) + field(2, 0xFF))
        self.control(3, field(1, 1) + field(2, MIB), self.memory(MIB))

    def memory(self, nbytes):
        fd = sealed_memfd(nbytes)
        self.callback(os.close, fd)
        return fd

    def control(self, number, message, *fds):
        socket.send_fds(self.socket, [field(number, message)], fds)
        self.controls += 1

    def namespace(self, name, *slots):
        sizes = b"".join(map(h2raw.varint, slots))
        self.control(2, field(1, self.controls) + field(2, name) + field(3, sizes))
        return self.controls - 1

    def send(self, op, namespace=0, first=0, count=0, pieces=(), lease=0):
        """The keys are `count` numbers from `first` on. Every block is at the same address."""
        parts = int(op == LEASE)
        body = b"".join(struct.pack("<IIQQQ", 1, 0, 0, nbytes, 0) for nbytes in pieces)
        body += bytes(4 * count if pieces else 0) + b"\4" * count
        body += struct.pack(f"<{count}I", *range(first, first + count))
        body += struct.pack("<4I", namespace, 0, count, 0) * parts
        size, self.tag = (len(body) + 127) // 64 * 64, self.tag + 1
        words = (0, self.tag, self.controls, namespace, lease, count, 4 * count, len(pieces))
        data = struct.pack("<IHH4IQ6I8x", size, op, 0, *words, 0, 0, parts) + body
        at = self.head % MIB
        for start, piece in (at, data[: MIB - at]), (0, data[MIB - at :]):
            self.channel[RING_AT + start : RING_AT + start + len(piece)] = piece
        self.head += size
        with memoryview(self.channel) as view, view.cast("Q") as words:
            words[0] = self.head
        os.eventfd_write(self.doorbell, 1)

    def call(self, *request, **options):
        """Returns the code and the number of blocks."""
        self.send(*request, **options)
        deadline_s = time.monotonic() + 120
        while struct.unpack_from("<I", self.channel, CELLS_AT)[0] != self.tag:
            assert time.monotonic() < deadline_s, "the manager does not answer"
            time.sleep(0.0002)
        return struct.unpack_from("<i4xQ", self.channel, CELLS_AT + 8)

    def fill(self, name, count, block_bytes=1):
        namespace = self.namespace(name, block_bytes)
        for first in range(0, count, 1000):
            result = self.call(SAVE, namespace, first, 1000, [block_bytes])
            assert result == (0, 1000), result
        return namespace


class ManagerListener(Listener):
    """With 1,024 descriptors, a port takes 117 connections."""

    max_connections, threads, flags = 117, "kv-control", ()
    in_cluster = False
    CLUSTER_FLAGS = ("--membership-ttl-secs=600", "--pooling=off")

    def start(self, directory):
        self.kv = self.enter_context(Deployment(directory))
        flags, wrap = ["--pool-size=160mb", *self.flags], ["prlimit", "--nofile=1024"]
        if self.in_cluster:
            self.etcd = self.kv.etcd()
            self.manager = self.kv.member(
                self.etcd, "a", "a", *self.CLUSTER_FLAGS, *flags, wrap=wrap
            )
        else:
            self.manager = self.kv.manager(*flags, wrap=wrap)
        self.pid, self.port = (
            self.manager.pid,
            self.port_name and port_of(self.manager, self.port_name),
        )

    def engine(self):
        return self.enter_context(Engine(self.manager.socket))


class ManagerHttp(ManagerListener):
    row, port_name = "Manager HTTP", "http"
    hogs, memory_bytes = 100, 64 * MIB + 100 * 256 * KIB
    connection, status, client, request = Http.connection, Http.status, Http.client, Http.request

    def hog_half_questions(self):
        head = b"POST /prefix HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1048576\r\n\r\n"
        return self.offer(head + b" " * (MIB - 1))

    def hog_unread_pages(self):
        return self.offer(b"GET /ui/page.js HTTP/1.1\r\nHost: localhost\r\n\r\n" * 10000)

    def question(self, **members):
        return json.dumps({"namespace": "0" * 64, "hashes": [], **members}).encode()

    def oversized_requests(self):
        assert self.status("GET", "/" + "k" * 8 * KIB) == 414
        assert self.status("GET", "/health", x="y" * 32 * KIB) == 431
        assert self.status("POST", "/prefix", " " * (MIB + 1)) == 413
        assert self.status("POST", "/prefix", self.question(hashes=["00"] * 8193)) == 400

    def share_of_connections(self):
        tokens = self.kv.directory / "tokens"
        tokens.write_text("one\nother metrics\n")
        manager = self.kv.manager(f"--http-token-file={tokens}", wrap=["prlimit", "--nofile=1024"])
        self.port = manager.http_port

        def hold(token):
            c = self.enter_context(self.connection())
            c.request("GET", "/metrics", headers={"Authorization": f"Bearer {token}"})
            response = c.getresponse()
            response.read()
            return response.status == 200

        assert not all(hold("one") for _ in range(self.max_connections))
        assert hold("other")

    def costly_question(self):
        return self.request("/prefix", self.question(hashes=["ab" * 60] * 8192))

    def costly_retention(self):
        self.engine().fill(b"model", 1000)
        (row,) = json.loads(self.manager.get("/namespaces")[1])["namespaces"]
        body = self.question(namespace=row["name"], hashes=[f"{i:0120x}" for i in range(8192)])
        return self.request("/cache/retain?name=a&prefix=0", body)

    def costly_unknown_member(self):
        return self.request("/prefix", self.question(other=[{}] * 250000))

    def costly_cleanup(self):
        engine = self.engine()
        return lambda: engine.fill(b"m", 500000) and self.request("/cache/memory/cleanup", None)()

    def costly_namespaces(self):
        names = itertools.cycle(range(4096))
        for engine in (self.engine() for _ in range(30)):
            ids = [engine.namespace(b"%d" % next(names), 1) for i in range(2000)]
            assert engine.call(LOOKUP, ids[-1]) == (0, 0)

        def get():
            assert self.status("GET", "/namespaces") == 200

        return get


class Peers(ManagerListener):
    row, port_name, in_cluster = "Peer gRPC", "grpc", True
    memory_bytes = Listener.hogs * (256 + 100 * 5) * KIB + 32 * MIB
    client, streams = Grpc.client, Grpc.streams
    LIMITS = (
        ("Catalog/SyncInventory", 68 * KIB),
        ("Catalog/LocateBlocks", 68 * KIB),
        ("Transfer/OpenTransferWindow", 128 * KIB),
        ("Transfer/AuthorizeTransfer", 128 * KIB),
        ("Transfer/CloseTransfer", 128 * KIB),
        ("Drops/ExchangeEpochs", 98304 * 40 + KIB + 24),  # a full table of drops
        ("Pooling/Offer", MIB),
        ("Retentions/Notify", 128 * KIB),
        ("Retentions/FindHandoff", 68 * KIB),
        ("Diagnosis/StoreProbe", KIB),
        ("Ceiling/ReportDemand", KIB),
        ("Ceiling/FindEvicted", 97 * KIB),
    )

    def start(self, directory):
        super().start(directory)
        self.tls = Key(directory).client

    def call(self, method, body):
        with h2raw.Peer(self.port, tls=self.tls) as peer:
            peer.call(1, f"/orbitkv.v1.{method}", end=False)
            message = h2raw.grpc_message(body)
            peer.upload(1, message)
            peer.send(h2raw.frame(h2raw.DATA, h2raw.END_STREAM, 1))
            return int(peer.answer(1).status)

    def hog_half_messages(self):
        begun = h2raw.grpc_message(bytes(600), length=128 * KIB)
        return self.streams("/orbitkv.v1.Transfer/AuthorizeTransfer", begun, 0)

    def oversized_messages(self):
        for method, limit in self.LIMITS:
            assert self.call(method, bytes(limit + 1)) == 8

    def costly_fetch_that_evicts(self):
        source = self.kv.member(self.etcd, "b", "a", "--pool-size=160mb", *self.CLUSTER_FLAGS)
        engine, data = self.engine(), bytearray(64 * MIB)
        here, there = (m.connect().namespace("large", len(data)) for m in (self.manager, source))

        def make():
            keys = [os.urandom(8)]
            assert there.save(keys, data) == 1
            source.sync()
            engine.fill(b"small", 650000)
            wait_for(lambda: here.restore(keys, data) == 1)

        return make

    def costly_many_fields(self):
        def make():
            for (method, limit), number in itertools.product(self.LIMITS, range(1, 9)):
                assert self.call(method, field(number, b"") * (limit // 2)) != 8

        return make

    def costly_packed_list(self):
        def make():
            assert self.call("Pooling/Offer", field(8, bytes(MIB - 4))) != 8

        return make

    def oversized_field_count(self):
        """Unknown fields are skipped up to the limit."""
        usual = self.call("Pooling/Offer", b"")
        assert usual != 3
        assert self.call("Pooling/Offer", field(100, 0) * 65536) == usual
        assert self.call("Pooling/Offer", field(100, 0) * 65537) == 3


class Transfer(ManagerListener):
    row, port_name, in_cluster = "Transfer", "transfer", True
    memory_bytes, threads = Listener.hogs * 64 * KIB + MIB, ("kv-transfer", "kv-control")

    def exchange(self, data):
        """Nothing is sent without a grant."""
        with self.connect() as s, contextlib.suppress(ConnectionError):
            s.sendall(data)
            assert s.recv(1) == b""

    def client(self):
        def refused():
            name = "orbitkv_transfer_reads_refused_total"
            before = self.manager.metric(name)
            self.exchange(bytes(64))
            assert self.manager.metric(name) > before

        return refused

    def hog_half_requests(self):
        return self.offer(bytes(63))

    def oversized_request(self):
        self.exchange(bytes(65))

    def costly_flood(self):
        return lambda: self.exchange(bytes(16 * MIB))


class Engines(ManagerListener):
    row, port_name = "Engine socket", None
    # The channel, 2,048 namespaces, and leases of 1,048,576 entries with room to grow.
    hogs, memory_bytes = 4, 4 * (4 + 16) * MIB

    def connect(self):
        s = self.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        s.connect(self.manager.socket)
        return s

    def client(self):
        engine = self.engine()
        namespace = engine.namespace(b"cheap", 1)

        def lookup():
            assert engine.call(LOOKUP, namespace, 0, 1) == (0, 0)

        return lookup

    def hog_leases(self):
        engine = self.engine()
        namespace = engine.fill(b"m", 16000)
        for lease in range(1, 257):
            engine.call(QUERY, namespace, 0, 16000, lease=lease)
        return engine.socket

    def oversized_requests(self):
        engine = self.engine()
        assert engine.call(SAVE, engine.namespace(b"m", 1), 0, 1025, [1])[0] != 0
        assert engine.call(LOOKUP, engine.namespace(b"i" * 16385, 1))[0] != 0
        assert engine.call(LOOKUP, engine.namespace(b"m", *[1] * 2049))[0] != 0
        engine.send(LOOKUP, 2, 0, 16385)
        assert b"malformed" in engine.socket.recv(KIB)

    def costly_save_of_many_slots(self):
        engine, firsts = self.engine(), itertools.count(0, 1024)
        namespace = engine.namespace(b"m", *[1] * 2048)
        return lambda: engine.call(SAVE, namespace, next(firsts), 128, [1] * 2048)

    def costly_save_that_evicts(self):
        engine = self.engine()

        def make():
            engine.fill(b"small", 600000)
            engine.fill(os.urandom(8), 1000, 80 * KIB)

        return make

    def costly_save_of_one_block(self):
        engine = self.engine()

        def make():
            engine.fill(b"small", 650000)
            namespace = engine.namespace(os.urandom(8), 150 * MIB)
            assert engine.call(SAVE, namespace, 0, 1, [MIB] * 150) == (0, 1)

        return make

    def costly_lease_and_drop(self):
        engine = self.engine()

        def make():
            namespace = engine.fill(b"m", 512000)
            for first in range(0, 512000, 16000):
                assert engine.call(LEASE, namespace, first, 16000, lease=1) == (0, 16000)
            engine.send(RELEASE, lease=1)
            assert engine.call(DROP, namespace) == (0, 0)

        return make


class ZeroMq(ManagerListener):
    max_connections, threads, flags = 32, "kv-events", ON
    hogs, memory_bytes = 25, 96 * MIB

    def router(self):
        return raw_router(self, self.manager, self.port_name)

    def client(self):
        router = self.router()

        def ping():
            router.sendall(frame(b"\4PING\0\0", 4))
            assert b"PONG" in router.recv(KIB)

        return ping

    def flood(self, data):
        router = self.router()
        with contextlib.suppress(ConnectionError):
            router.sendall(data)
        return router

    def hog_endless_message(self):
        return self.flood(frame(bytes(4096), 1) * 2000)

    def oversized_frame(self):
        with contextlib.suppress(ConnectionError):
            assert self.flood(frame(bytes(4097))).recv(1) == b""


class Events(ZeroMq):
    row, port_name = "KV events", "events"

    def hog_subscriptions(self):
        return self.flood(b"".join(frame(b"\1" + os.urandom(250)) for _ in range(500)))

    def costly_subscriptions(self):
        def make():
            self.manager.wait_metric("orbitkv_events_subscriptions", 0)
            with self.flood(b"".join(frame(b"\1%05d" % i) for i in range(15000))):
                self.manager.wait_metric("orbitkv_events_subscriptions", 15000)

        return make


class Replay(ZeroMq):
    row, port_name = "Replay", "replay"
    ASK = frame(b"", 1) + frame(bytes(8))

    def publish(self):
        """Closing a namespace ends its topic with a batch."""
        engine = self.engine()
        for i in range(10000):
            namespace = engine.namespace(b"m", 1)
            engine.control(4, field(1, namespace) + field(2, b"%d" % i) + field(7, 1))
            engine.send(CLOSE_NAMESPACE, namespace)
            if i % 100 == 0:  # There are only 256 topics.
                engine.call(LOOKUP)
        wait_for(lambda: self.manager.metric("orbitkv_events_batches_total") >= 10000)

    def hog_unread_answers(self):
        if self.manager.metric("orbitkv_events_batches_total") < 10000:
            self.publish()
        return self.flood(self.ASK * 10)

    def costly_many_requests(self):
        self.publish()

        def make():
            with self.flood(self.ASK * 100) as router:
                answers = b""
                while answers.count(b"\xff" * 8) == 0:
                    more = router.recv(MIB)
                    assert more
                    answers += more

        return make


ROWS = [ManagerHttp, Peers, Transfer, Engines, Events, Replay]
