"""Far more clients stand still in large transfers than there are buffers. Nothing fails."""

import contextlib
import http.client
import json
import socket
import time

import h2raw
import pytest
from cluster import LONGEST_LEASE, start_together
from harness import pattern, wait_for
from history import close_all, replicas
from resp import PORT
from slow_clock import SlowClock
from writes import is_steady

CLIENTS = 200  # 32 MiB are 78 bulk buffers, or 64 chunks on their way to another node
ARGS = ("-buffer-memory", "32MiB", "-memory", "0", "-stall-timeout", "10m", "-workers", "2", *PORT)
VALUE = pattern(2_000_003, 1)
BULK = 'ocache_buffer_used_bytes{size="bulk"}'
STREAMS = "ocache_streams_active"


def connect(port):
    """The kernel keeps little for this client."""
    s = socket.socket()
    s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)
    s.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
    s.settimeout(120)
    s.connect(("127.0.0.1", port))
    return s


def response_on(s):
    response = http.client.HTTPResponse(s)
    response.begin()
    return response.status, response.read()


def put_typed(node, key):
    with contextlib.closing(
        http.client.HTTPConnection(node.host, node.http_port, timeout=120)
    ) as c:
        c.request("PUT", f"/v1/objects/{key}", VALUE, {"Content-Type": "video/mp4"})
        return c.getresponse().status


# Each transfer is a generator that begins, stands still at its `yield`, and then ends.


def http_download(node, key):
    with connect(node.http_port) as s:
        s.sendall(f"GET /v1/objects/{key} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        assert s.recv(12, socket.MSG_PEEK | socket.MSG_WAITALL) == b"HTTP/1.1 200"
        yield
        assert response_on(s) == (200, VALUE)


def resp_download(node, key):
    with connect(node.resp_port) as s, s.makefile("rb") as replies:
        s.sendall(f"GET {key}\r\n".encode())
        assert replies.readline() == b"$%d\r\n" % len(VALUE)
        yield
        assert replies.read(len(VALUE) + 2) == VALUE + b"\r\n"


def data_of(body):
    """The bytes in a stream of GetResponse messages."""
    at, pieces = 0, []
    while at < len(body):
        end = at + 5 + int.from_bytes(body[at + 1 : at + 5], "big")
        at += 6  # and the field's tag
        while body[at] >= 0x80:
            at += 1
        pieces.append(body[at + 1 : end])
        at = end
    return b"".join(pieces)


def grpc_download(node, key, value=VALUE):
    with h2raw.Peer(node.grpc_port, (h2raw.INITIAL_WINDOW_SIZE, 1000)) as peer:
        peer.call(1, "/cache.CacheService/Get", h2raw.field(1, key.encode()))
        peer.read(lambda: 1 in peer.answers and peer.answers[1].data, 120)
        yield
        peer.send(h2raw.window_update(0, 1 << 30) + h2raw.window_update(1, 1 << 30))
        answer = peer.answer(1, 120)
        assert (answer.status, data_of(answer.data)) == (0, value)


def http_upload(node, key):
    """It stops in its first chunk, and the rest does not begin at the edge of one."""
    value = VALUE[:600_000]
    head = (
        f"PUT /v1/objects/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(value)}\r\n\r\n"
    )
    with connect(node.http_port) as s:
        s.sendall(head.encode() + value[:100_001])
        yield
        s.sendall(value[100_001:])
        assert response_on(s)[0] // 100 == 2
    with node.client() as c:
        assert c.get(key) == value


@pytest.fixture
def clock(tmp_path):
    return SlowClock(tmp_path)


@pytest.fixture(params=["direct", pytest.param("forwarded", marks=pytest.mark.cluster)])
def route(request, new_node, tmp_path, clock):
    """The node that the clients use, the one that has their keys, and two such keys."""
    if request.param == "direct":
        node = new_node(*ARGS, env=clock.env())
        yield node, node, "slow", "other"
        assert node.stop() == 0
        return
    entry, owner = nodes = replicas(tmp_path, 2, *ARGS, *LONGEST_LEASE)
    try:
        for node in nodes:
            node.env = clock.env()
        start_together(nodes)
        wait_for(lambda: all(is_steady(n, 2) for n in nodes), 90, "both nodes")
        keys = []
        with entry.client() as c:
            for i in range(100):
                if len(keys) < 2:
                    before = owner.keys()
                    c.put(f"{i}/key", b"")
                    keys += [f"{i}/key"] * (owner.keys() - before)
        yield entry, owner, *keys
    finally:
        close_all(nodes)


@pytest.mark.parametrize("transfer", [http_download, resp_download, grpc_download, http_upload])
def test_slow_clients_make_no_request_fail(route, clock, transfer):
    entry, owner, slow_key, other_key = route
    with contextlib.ExitStack() as stack:
        c = stack.enter_context(entry.client())
        # A content type shifts the value within the chunks of its file.
        assert put_typed(entry, slow_key) // 100 == 2
        # Otherwise a pause of the machine could count as starvation, which ends idle transfers.
        stack.enter_context(clock.slowed(10))
        transfers = [
            stack.enter_context(contextlib.closing(transfer(entry, slow_key)))
            for _ in range(CLIENTS)
        ]
        for begun, t in enumerate(transfers, 1):
            next(t)
            if transfer is http_upload and begun % 20 == 0:
                # A burst may be refused. About 40 uploads still gather a chunk at the entry.
                wait_for(lambda n=begun: owner.metrics()[STREAMS] >= n - 50, 120, "the uploads")
        if transfer is http_upload:
            wait_for(lambda: entry.metrics()[STREAMS] >= CLIENTS, 120, "all uploads")
        elif (transfer, entry) != (resp_download, owner):
            assert owner.metrics()[STREAMS] >= CLIENTS, "the kernel has taken whole values"

        c.put(other_key, VALUE[::-1], timeout=120)
        assert c.get(other_key) == VALUE[::-1]
        assert 0 < owner.metrics()[BULK] <= 20 << 20

        for t in transfers[::13]:  # the others are reset
            assert next(t, "ended") == "ended"
    wait_for(lambda: owner.metrics()[BULK] == 0, 60, "all buffers to return")


def test_slow_downloads_of_medium_values_are_not_cut_off(new_node):
    node, value = new_node(*ARGS), VALUE[:200_000]  # There are 25 buffers for such values.
    with contextlib.ExitStack() as stack:
        stack.enter_context(node.client()).put("image", value)
        transfers = [
            stack.enter_context(contextlib.closing(grpc_download(node, "image", value)))
            for _ in range(CLIENTS)
        ]
        for t in transfers:
            next(t)
        for t in transfers:
            assert next(t, "ended") == "ended"


def test_slow_lists_and_batches_leave_buffers_for_others(new_node):
    node, keys = new_node(*ARGS), [f"row{i}" for i in range(400)]
    with contextlib.ExitStack() as stack:
        c = stack.enter_context(node.client())
        for key in keys:
            c.put(key, VALUE[:10_000])
        batch = json.dumps({"keys": keys})
        requests = ["GET /v1/cache-entries?limit=1000 HTTP/1.1\r\nHost: localhost\r\n\r\n"] * 40
        requests += [
            "POST /v1/batch/get HTTP/1.1\r\nHost: localhost\r\n"
            f"Content-Length: {len(batch)}\r\n\r\n{batch}"
        ] * 6
        sockets = [stack.enter_context(connect(node.http_port)) for _ in requests]
        for s, request in zip(sockets, requests, strict=True):
            s.sendall(request.encode())
            s.recv(1, socket.MSG_PEEK)
        for s in sockets:
            status, body = response_on(s)
            assert status == 200 and json.loads(body)


@pytest.mark.cluster
@pytest.mark.parametrize("route", ["forwarded"], indirect=True)
@pytest.mark.parametrize("transfer", [http_download, resp_download])
def test_slow_downloads_leave_wide_windows_for_fast_ones(route, transfer):
    entry, owner, key, _ = route
    assert put_typed(owner, key) // 100 == 2
    slow = [transfer(entry, key) for _ in range(100)]
    for download in slow:
        next(download)
    with entry.client() as c:
        assert c.get(key) == VALUE
    # Windows may grow until 11 MiB are reserved, and a wide one takes 0.75 MiB.
    assert entry.metrics()["ocache_cluster_forward_used_bytes"] < 10 << 20
    for download in slow:
        download.close()


@pytest.mark.parametrize("route", ["direct"], indirect=True)
@pytest.mark.parametrize("transfer", [http_download, resp_download])
def test_slow_downloads_leave_buffers_for_fast_ones(route, transfer):
    node, _, key, _ = route
    assert put_typed(node, key) // 100 == 2
    slow = [transfer(node, key) for _ in range(100)]
    for download in slow:
        next(download)
    with node.client() as c:
        assert c.get(key) == VALUE
    time.sleep(1)  # The sockets fill.
    # A fast download may take buffers until 58 of the 78 are pinned.
    wait_for(lambda: node.metrics()[BULK] < 50 << 18, 20, "free buffers")
    for download in slow:
        download.close()
