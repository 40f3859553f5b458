"""The rows of docs/reference/listeners.md as the test of that table drives them.

A row is a subclass of Listener. Those of the KV cache manager are in kv_listeners.py.
"""

import base64
import contextlib
import hashlib
import http.client
import json
import os
import select
import socket

import grpc
import h2raw
from cluster import Member, free_ports
from h2raw import field
from harness import Node, wait_for
from resp import PORT, Conn, Error, encode
from test_gossip_hostile import message, raw

KIB, MIB = 1 << 10, 1 << 20
STREAMS_BYTES = (64 + 16) * MIB  # The least limit for streams, and -receive-memory.


class Listener(contextlib.ExitStack):
    """A daemon that runs until the stack is closed, and one of its listeners.

    Methods whose names begin as follows are cases, each with a daemon of its own:

    hog_*()       opens a connection that holds as much memory as it can, and returns its socket
    oversized_*() sends something beyond a limit, and asserts that it is refused
    costly_*()    prepares a request that takes much CPU time; returns a function that makes it
    share_*()     lets one token or tenant take all that it can, and asserts that another is served
    """

    row = None  # The first cell of its row in the table.
    port = pid = None
    tls = None  # The client's context, if the port speaks TLS.
    max_connections = 32  # As the daemon is started here.
    hogs = 30  # So many connections of one hog_* case ...
    memory_bytes = None  # ... may add this much to the daemon's resident memory.
    threads = "oc-worker"  # How the names of the threads begin that no request may hold.

    def start(self, directory):
        """Sets `port` and `pid`."""
        raise NotImplementedError

    def client(self):
        """Connects a client. Returns a function that makes a cheap request and checks its reply."""
        raise NotImplementedError

    def with_little_memory(self):
        """Lowers the limits that hog_* cases run into, where they have options."""

    def connect(self):
        """A connection that sends nothing, and has little room for replies."""
        s = self.enter_context(socket.socket())
        s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * KIB)
        s.settimeout(60)
        s.connect(("127.0.0.1", self.port))
        return s

    def offer(self, data):
        """A connection that has sent as much of `data` as the daemon takes."""
        s, rest = self.connect(), memoryview(data)
        if self.tls:
            s = self.enter_context(self.tls.wrap_socket(s))
        s.settimeout(0.05)
        with contextlib.suppress(OSError):
            while rest:
                rest = rest[s.send(rest) :]
        return s


class NodeListener(Listener):
    port_name = None
    memory_bytes = (16 + 32) * MIB + Listener.hogs * 256 * KIB  # docs/reference/object/limits.md

    def options(self):
        return [
            *PORT,
            *("-workers", "1", "-memory", "0", "-max-connections", str(self.max_connections)),
            *("-handshake-timeout", "10m"),
        ]

    def run(self, node):
        self.node = node
        self.callback(node.close)
        node.start()
        self.port, self.pid = getattr(node, self.port_name), node.process.pid

    def start(self, directory):
        self.directory = directory
        self.run(Node(directory / "data", *self.options()))

    def restart(self, *options):
        self.node.kill()
        self.run(Node(self.directory / "data", *self.options(), *options))

    def with_tokens(self, *options):
        (self.directory / "tokens").write_text("one read write\nother read write\n")
        self.restart("-auth-token-file", str(self.directory / "tokens"), *options)

    def check_share_of_connections(self, log_in):
        """log_in(token) opens a connection. It returns False if that was refused and closed."""
        self.with_tokens()
        assert [log_in("one") for _ in range(40)] == [True] * 28 + [False] * 12
        assert log_in("other") and log_in("other")

    def with_little_memory(self):
        self.restart("-receive-memory", "16MiB", "-buffer-memory", "32MiB")


class Grpc(NodeListener):
    row, port_name = "gRPC", "grpc_port"

    def call(self, path, body, **options):
        if not hasattr(self, "channel"):
            self.channel = self.enter_context(self.node.client()).channel
        try:
            list(self.channel.unary_stream(path)(body, timeout=120, **options))
        except grpc.RpcError as e:
            return e.code().name
        return "OK"

    def client(self):
        peer = self.enter_context(h2raw.Peer(self.port, tls=self.tls))

        def ping():
            answered = peer.pongs
            peer.send(h2raw.frame(h2raw.PING, 0, 0, bytes(8)))
            peer.read(lambda: peer.pongs > answered)

        return ping

    def streams(self, path, body, flags, *headers, count=100):
        head = h2raw.request(path, *headers)
        return self.offer(
            h2raw.PREFACE
            + h2raw.settings()
            + b"".join(
                h2raw.frame(h2raw.HEADERS, h2raw.END_HEADERS, stream, head)
                + h2raw.frame(h2raw.DATA, flags, stream, body)
                for stream in range(1, 2 * count, 2)
            )
        )

    def hog_half_messages(self):
        begun = h2raw.grpc_message(bytes(600), length=4 * MIB)
        return self.streams("/ocache.v1.Objects/MultiPut", begun, 0, count=20)

    def hog_streams(self):
        self.memory_bytes = STREAMS_BYTES
        return self.streams("/ocache.v1.Objects/Put", b"", 0, count=1024)

    def hog_headers(self):
        return self.streams("/cache.CacheService/Get", b"\0", 0, ("x", "y" * 15000))

    def hog_unread_values(self):
        if not self.node.disk_files()[1]:
            with Conn(self.node.resp_port) as c:
                c("SET", "k", bytes(MIB))
        get = h2raw.grpc_message(field(1, b"k"))
        return self.streams("/cache.CacheService/Get", get, h2raw.END_STREAM, count=20)

    def oversized_messages(self):
        key, put = field(1, b"k"), field(1, field(1, field(1, b"k")))
        for method, body, code in [
            ("Stat", field(1, bytes(MIB)), "RESOURCE_EXHAUSTED"),
            ("MultiPut", bytes(16 * MIB + 1), "RESOURCE_EXHAUSTED"),
            ("MultiGet", key * 1001, "INVALID_ARGUMENT"),
            ("MultiPut", put * 1001, "INVALID_ARGUMENT"),
            ("MultiDelete", field(1, key) * 1001, "INVALID_ARGUMENT"),
        ]:
            assert self.call(f"/ocache.v1.Objects/{method}", body) == code

    def request(self, method, body, code="OK"):
        def make():
            assert self.call(f"/ocache.v1.Objects/{method}", body) == code

        return make

    def costly_batch_of_long_keys(self):
        keys = [f"{i:03}{'é' * 8000}".encode() for i in range(1000)]
        return self.request("MultiDelete", b"".join(field(1, field(1, key)) for key in keys))

    def costly_batch_of_values(self):
        puts = [field(1, field(1, b"%d" % i)) + field(2, bytes(16000)) for i in range(1000)]
        return self.request("MultiPut", b"".join(field(1, put) for put in puts))

    def costly_unknown_fields(self):
        return self.request("MultiPut", field(15, 0) * (8 * MIB), "INVALID_ARGUMENT")

    def costly_repeated_fields(self):
        return self.request("MultiDelete", field(1, field(1, b"k") * (5 * MIB)), "INVALID_ARGUMENT")

    def share_of_connections(self):
        def log_in(token):
            peer = self.enter_context(h2raw.Peer(self.port))
            headers = [("authorization", f"Bearer {token}")]
            peer.call(1, "/ocache.v1.Objects/Stat", field(1, b"k"), extra=headers)
            if "too many connections" not in peer.answer(1).message:
                return True
            assert peer.closed() == h2raw.NO_ERROR
            return False

        self.check_share_of_connections(log_in)

    def share_of_buffers(self):
        """The stalled messages would be dropped only after the other token's deadline."""
        self.with_tokens("-receive-memory", "16MiB", "-stall-timeout", "10m")
        path, hog = "/ocache.v1.Objects/MultiPut", ("authorization", "Bearer one")
        for _ in range(3):
            self.streams(path, h2raw.grpc_message(bytes(600), length=MIB), 0, hog, count=10)
        put = field(1, field(1, field(1, b"k")) + field(2, bytes(MIB)))
        assert self.call(path, put, metadata=[("authorization", "Bearer other")]) == "OK"

    def begin_calls(self, method, body, count):
        """Calls of the token `one` that stay open. Returns their connection."""
        peer = self.enter_context(h2raw.Peer(self.port))
        for stream in range(1, 2 * count, 2):
            peer.call(stream, method, end=False, extra=[("authorization", "Bearer one")])
            peer.upload(stream, body)
        peer.send(h2raw.frame(h2raw.PING, 0, 0, bytes(8)))
        peer.read(lambda: peer.pongs > 0)
        return peer

    def share_of_long_keys(self):
        self.with_tokens("-buffer-memory", "8MiB", "-stall-timeout", "10m")
        path = "/ocache.v1.Objects/Put"
        peer = self.begin_calls(path, h2raw.grpc_message(field(1, field(1, b"k" * 8000))), 150)
        assert " is free" in peer.answer(299).message
        put = field(1, field(1, b"k" * 30000))
        assert self.call(path, put, metadata=[("authorization", "Bearer other")]) == "OK"

    def share_of_queued_responses(self):
        """Each token has 8 MiB of the 64, and a connection may always queue 4."""
        self.with_tokens("-buffer-memory=256MiB", "-memory=256MiB", "-stall-timeout=10m")
        key = field(1, b"k")
        put = field(1, field(1, key) + field(2, bytes(256 * KIB)))
        one = [("authorization", "Bearer one")]
        assert self.call("/ocache.v1.Objects/MultiPut", put, metadata=one) == "OK"

        def served(token, count):
            """How many of so many gets are begun, if none of them is read."""
            peer = self.enter_context(h2raw.Peer(self.port, (h2raw.INITIAL_WINDOW_SIZE, 0)))
            headers = [("authorization", f"Bearer {token}")]
            for stream in range(1, 2 * count, 2):
                peer.call(stream, "/cache.CacheService/Get", key, extra=headers)
                peer.read(lambda stream=stream: stream in peer.answers)
            return sum(answer.status is None for answer in peer.answers.values())

        assert 100 < served("one", 300) < 300
        assert served("other", 28) == 28

    def share_of_streams_on_one_connection(self):
        self.share_of_streams(1, 16384)

    def share_of_streams(self, connections=16, each=1024):
        self.with_tokens("-receive-memory=16MiB", "-stall-timeout=10m", f"-max-streams={each}")
        path = "/ocache.v1.Objects/Put"
        for _ in range(connections):
            peer = self.enter_context(h2raw.Peer(self.port))
            head = h2raw.request(path, ("authorization", "Bearer one"))
            heads = (
                h2raw.frame(h2raw.HEADERS, h2raw.END_HEADERS, i, head)
                for i in range(1, 2 * each, 2)
            )
            peer.send(b"".join(heads) + h2raw.frame(h2raw.PING, 0, 0, bytes(8)))
            peer.read(lambda peer=peer: peer.pongs > 0)
        assert "buffer is full" in peer.answer(2 * each - 1).message
        peer, other = self.enter_context(h2raw.Peer(self.port)), ("authorization", "Bearer other")
        head = h2raw.request(path, other)
        peer.send(
            b"".join(
                h2raw.frame(h2raw.HEADERS, h2raw.END_HEADERS, i, head) for i in range(1, 400, 2)
            )
        )
        peer.call(401, "/ocache.v1.Objects/Delete", field(1, b"k"), extra=[other])
        assert "buffer is full" not in peer.answer(401).message


class Http(NodeListener):
    row, port_name = "HTTP", "http_port"

    def connection(self):
        return contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=120))

    def status(self, method, path, body=None, **headers):
        with self.connection() as c:
            with contextlib.suppress(ConnectionError):  # The refusal came first.
                c.request(method, path, body, headers)
            response = c.getresponse()
            response.read()
            return response.status

    def client(self):
        c = self.enter_context(self.connection())

        def ask():
            c.request("GET", "/health")
            response = c.getresponse()
            assert response.status == 200 and response.read()

        return ask

    def hog_half_batches(self):
        head = b"POST /v1/batch/get HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4000000\r\n\r\n"
        return self.offer(head + b" " * (2 * MIB + 1))

    def hog_streams(self):
        self.memory_bytes = STREAMS_BYTES
        head = h2raw.request("/v1/cache/k", content=None)
        frames = (h2raw.frame(h2raw.HEADERS, h2raw.END_HEADERS, i, head) for i in range(1, 2048, 2))
        return self.offer(h2raw.PREFACE + h2raw.settings() + b"".join(frames))

    def hog_unread_pages(self):
        return self.offer(b"GET /ui/page.js HTTP/1.1\r\nHost: localhost\r\n\r\n" * 10000)

    def oversized_requests(self):
        assert self.status("GET", "/v1/objects/" + "k" * 8 * KIB) == 414
        assert self.status("GET", "/health", x="y" * 32 * KIB) == 431
        assert self.status("POST", "/v1/batch/get", json.dumps({"keys": ["k"] * 1001})) == 400
        assert self.status("POST", "/v1/batch/get", " " * (4 * MIB + 1)) == 413

    def request(self, path, body, status=200):
        def make():
            assert self.status("POST", path, body) == status

        return make

    def costly_batch_of_values(self):
        values = [base64.b64encode(os.urandom(3000)).decode() for _ in range(1000)]
        puts = [{"key": str(i), "value": value} for i, value in enumerate(values)]
        return self.request("/v1/batch/put", json.dumps({"objects": puts}).encode())

    def costly_batch_of_one_value(self):
        return self.request(
            "/v1/batch/put", b'{"objects":[{"key":"k","value":"%b"}]}' % (b"A" * 4_000_000)
        )

    def costly_batch_of_escapes(self):
        keys = [f"{i}" + "\x01é" * 340 for i in range(1000)]
        return self.request("/v1/batch/get", json.dumps({"keys": keys}).encode())

    def costly_batch_of_one_key(self):
        body = json.dumps({"keys": ["é" * (2 * MIB - 10)]}, ensure_ascii=False)
        return self.request("/v1/batch/get", body.encode())

    def costly_json_put(self):
        return self.request("/v1/cache/k", b'{"data":"","x":[%s0]}' % (b"[0]," * 2 * MIB))

    def costly_pipeline(self):
        def make():
            with socket.create_connection(("127.0.0.1", self.port), timeout=120) as s:
                s.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n" * 500)
                s.shutdown(socket.SHUT_WR)
                assert s.makefile("rb").read().count(b"HTTP/1.1 200") == 500

        return make

    def share_of_connections(self):
        def log_in(token):
            c = self.enter_context(self.connection())
            c.request("GET", "/v1/objects", headers={"Authorization": f"Bearer {token}"})
            response = c.getresponse()
            assert (b"too many connections" in response.read()) == response.will_close
            return response.status == 200

        self.check_share_of_connections(log_in)

    def share_leaves_a_lone_batch_all_memory(self):
        self.with_tokens("-buffer-memory", "16MiB")
        body = json.dumps({"objects": [{"key": "k", "value": "A" * 4_000_000}]})
        assert self.status("POST", "/v1/batch/put", body, Authorization="Bearer one") == 200

    def share_of_batches(self):
        self.with_tokens("-buffer-memory", "8MiB", "-stall-timeout", "10m")
        head = b"POST /v1/batch/get HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer one\r\n"
        hogs = [
            self.offer(head + b"Content-Length: 200001\r\n\r\n" + b" " * 200000) for _ in range(25)
        ]
        wait_for(lambda: len(select.select(hogs, [], [], 0)[0]) >= 5)
        body = json.dumps({"keys": ["k"]}).ljust(480000)
        assert self.status("POST", "/v1/batch/delete", body, Authorization="Bearer other") == 200


class Redis(NodeListener):
    row, port_name = "Redis", "resp_port"

    def conn(self):
        return self.enter_context(Conn(self.port))

    def client(self):
        c = self.conn()

        def ping():
            assert c("PING") == "PONG"

        return ping

    def hog_a_large_command_and_a_begun_one(self):
        c = self.conn()
        with contextlib.suppress(ConnectionError, AssertionError):
            c.send(encode("ECHO", bytes(5 * MIB)) + b"*1\r\n")
            c.read()
        return c.socket

    def hog_half_commands(self):
        return self.offer(encode("MSET", "k", bytes(8 * MIB))[: 4 * MIB + 1])

    def hog_unread_replies(self):
        return self.offer(encode("COMMAND") * 100_000)

    def hog_open_transactions(self):
        return self.offer(encode("MULTI") + encode("SET", "k", bytes(4000)) * 1000)

    def oversized_commands(self):
        for data in (b"*1048577\r\n", b"*2\r\n$4\r\nECHO\r\n$67108864\r\n", b"x" * 64 * KIB):
            c = self.conn()
            c.send(data)
            assert "Protocol error" in c.read()
        assert "too long" in self.conn()("CONFIG", "GET", "*" * 257)
        assert "at most 255 arguments" in self.conn()("INFO", *["all"] * 256)
        assert "too long" in self.conn()("SCAN", 0, "MATCH", "*" + "a" * 256)

    def request(self, data, replies=1):
        def make():
            with Conn(self.port) as c:
                c.send(data + encode("QUIT"))
                assert c.rest().count(b"\r\n") > replies

        return make

    def costly_many_keys(self):
        head = b"*1048576\r\n$6\r\nEXISTS\r\n"
        return self.request(head + b"$1\r\nk\r\n" * (MIB - 1))

    def costly_long_keys(self):
        return self.request(encode("MGET", *["é" * 32000] * 500))

    def costly_many_options(self):
        options = b"$5\r\nCOUNT\r\n$1\r\n1\r\n" * 500_000
        return self.request(
            b"*1000001\r\n$4\r\nINFO\r\n%b*1000002\r\n$4\r\nSCAN\r\n$1\r\n0\r\n%b"
            % (options, options)
        )

    def costly_config_pattern(self):
        return self.request(encode("CONFIG", "GET", b"*[%b]" % bytes(8 * MIB)))

    def costly_scan_pattern(self):
        self.conn().pipeline([("SET", "a" * 65000 + str(i), "") for i in range(4)])
        return self.request(encode("SCAN", 0, "MATCH", "*" + "a" * 254 + "b"))

    def costly_transaction(self):
        queued = encode("PING") * 300_000 + encode("ECHO", bytes(40 * MIB))
        return self.request(encode("MULTI") + queued + encode("EXEC"))

    def costly_keys(self):
        keys = [(b"%d" % i).ljust(32000, b"\xff") for i in range(400)]
        assert self.conn()("MSET", *(x for key in keys for x in (key, ""))) == "OK"
        return self.request(encode("KEYS", "*"))

    def costly_old_value(self):
        assert self.conn()("SET", "k", bytes(16 * MIB)) == "OK"
        return self.request(encode("GETSET", "k", bytes(16 * MIB)))

    def costly_echo(self):
        return self.request(encode("ECHO", bytes(60 * MIB)))

    def share_of_connections(self):
        def log_in(token):
            c = self.conn()  # It stays open on this side, also if it is refused.
            if (reply := c("AUTH", token)) != "OK":
                assert "too many connections" in reply and c.rest() == b""
            return reply == "OK"

        self.check_share_of_connections(log_in)

    def share_of_buffers(self):
        self.with_tokens("-receive-memory", "16MiB")
        for size in (4 * MIB, MIB, 256 * KIB):
            for _ in range(5):
                c = self.conn()
                assert c("AUTH", "one") == c("MULTI") == "OK"
                with contextlib.suppress(ConnectionError, AssertionError):
                    c("MSET", "k", bytes(size))
        other = self.conn()
        assert other("AUTH", "other") == other("MSET", "k", bytes(3 * MIB // 2)) == "OK"

    def share_of_one_transaction(self):
        self.with_tokens("-receive-memory", "16MiB")
        one, other = self.conn(), self.conn()
        assert one("AUTH", "one") == one("MULTI") == "OK"
        for _ in range(1880):
            one("SET", "k", bytes(8000))
        assert other("AUTH", "other") == other("MSET", "k", bytes(3 * MIB // 2)) == "OK"

    def share_of_cursors(self):
        self.with_tokens()
        one, other = self.conn(), self.conn()
        assert one("AUTH", "one") == other("AUTH", "other") == "OK"
        long = "l" * 60000
        other("MSET", "a", "", "ab", "", long + "1", "", long + "2", "")
        cursor, _ = other("SCAN", 0, "COUNT", 1)
        for pattern, scans in (("a*", 16385), ("l*", 300)):
            first, _ = one("SCAN", 0, "COUNT", 1, "MATCH", pattern)
            one.pipeline([("SCAN", 0, "COUNT", 1, "MATCH", pattern)] * scans)
            assert isinstance(one("SCAN", first), Error)
        assert other("SCAN", cursor, "COUNT", 1)[1] == [b"ab"]


class Gossip(NodeListener):
    row, port_name = "Gossip", "gossip"
    max_connections = 512
    hogs, memory_bytes = 30, (96 + 32) * MIB

    def start(self, directory):
        port = free_ports(1)[0]
        self.run(Member(directory / "data", "n", port, [port], *self.options()))

    def with_little_memory(self):
        pass  # Its limit is fixed.

    def exchange(self, data):
        address = ("127.0.0.1", self.port)
        with socket.create_connection(address, timeout=120) as s, contextlib.suppress(OSError):
            s.sendall(data)
            s.shutdown(socket.SHUT_WR)
            return s.makefile("rb").read()
        return b""

    def client(self):
        def ping():
            assert self.exchange(b"\x02" + message(0, SeqNo=1, Node="n"))

        return ping

    def packet(self, payload):
        return (
            bytes((1, len(self.address))) + self.address + payload + hashlib.md5(payload).digest()
        )

    @property
    def address(self):
        return b"127.0.0.1:%d" % self.port

    def hog_half_packets(self):
        return self.offer(self.packet(bytes(9 * MIB)))

    growing = ()

    def hog_packets_that_grow_in_turns(self):
        """Their buffers move as they grow, which would leave holes in the heap."""
        for _ in range(3):
            self.growing = [*self.growing[-17:], self.offer(self.packet(b""))]
            for s in self.growing:
                s.settimeout(60)
                with contextlib.suppress(ConnectionError):
                    s.sendall(bytes(512 * KIB))

    def oversized_messages(self):
        nodes = b"\x02\x06\x81" + raw("Nodes") + b"\xce\x00\x01\x00\x01"
        for count, data in enumerate((self.packet(bytes(11 * MIB)), nodes), 1):
            assert self.exchange(data) == b""
            refused = 'ocache_cluster_gossip_refused_total{reason="size"}'
            wait_for(lambda count=count, name=refused: self.node.metrics()[name] == count)

    def costly_packet(self):
        data = self.packet(bytes(10 * MIB))
        return lambda: self.exchange(data)


ROWS = [Grpc, Http, Redis, Gossip]
