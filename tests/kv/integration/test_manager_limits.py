"""What one connection, request or tenant can take of a manager."""

import contextlib
import json
import os
import re
import resource
import socket
import struct
from pathlib import Path

import pytest
import zmq
from kvevents import ON, Subscriber, chains, frame, open_socket, port_of, raw_router, replay, short
from kvharness import DEADLINE_S, hashes, wait_for
from kvhosts import Host
from kvpeers import KIB, MIB, digest
from kvssd import record, ssd
from memfds import sealed_memfd
from privileges import require
from test_routing import describe_all
from test_tenants import _open_socket_directory, acting_as, engine  # noqa: F401

import orbitkv
from orbitkv import Keys

as_root = pytest.mark.needs("users")
TENANTS = ["--tenant=a:user:4001:16mb", "--tenant=b:user:4002:16mb"]
FEW_FILES = ["prlimit", "--nofile=1024"]


def client(manager, uid):
    engine(manager, uid).close()
    return manager.clients[-1]


def peak_bytes(manager):
    status = Path(f"/proc/{manager.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * KIB


def descriptors(manager):
    return len(os.listdir(f"/proc/{manager.pid}/fd"))


def saves(manager):
    return manager.connect().namespace("probe", KIB).save([os.urandom(8)], bytes(KIB)) == 1


@pytest.fixture(autouse=True)
def _many_files():
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (before[1], before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def dial(kv, port):
    return kv.enter_context(socket.create_connection(("127.0.0.1", port), DEADLINE_S))


def send_request(kv, manager, method, path, body=b""):
    """It does not wait, so the manager may be stopped."""
    stream = dial(kv, manager.http_port)
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
    stream.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
    return stream


def read_to_end(stream):
    data = b""
    with contextlib.suppress(ConnectionResetError):
        while more := stream.recv(MIB):
            data += more
    return data


# ---- HTTP ----


def test_a_body_for_prefix_costs_no_more_than_its_length(manager):
    manager.connect().namespace("model", 256).save([b"\n"], bytes(256))
    before, filler = peak_bytes(manager), [{}] * 250000
    question = {"other": filler, "namespace": digest(b"model", 256).hex(), "hashes": ["0A"]}
    status, text = manager.post("/prefix", json.dumps(question))
    assert (status, json.loads(text)["managers"][0]["blocks"]) == (200, 1)
    assert manager.post("/prefix", json.dumps(filler))[0] == 400
    assert manager.post("/prefix", json.dumps({"hashes": ["00"] * 170000}))[0] == 400
    assert peak_bytes(manager) - before < 24 * MIB


def test_an_engine_goes_before_a_burst_of_questions(kv, manager):
    cache = manager.connect()
    blocks, memory = cache.namespace("model", 256), cache.allocate(256)
    question = {"namespace": digest(b"model", 256).hex(), "hashes": ["00"], "x": [0] * 9000}
    body = json.dumps(question).encode()
    routers = [dial(kv, manager.http_port) for _ in range(32)]
    assert manager.is_ready()  # Connections are accepted in order.
    manager.pause()
    for router in routers:
        router.sendall(b"POST /prefix HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n")
        router.sendall(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
    with blocks.start_save([b"\0"], orbitkv.Layout([orbitkv.Piece(memory, 256)]), [0]):
        manager.resume()
    answers = [read_to_end(router) for router in routers]
    assert all(b'"complete":true' in answer for answer in answers)
    assert sum(b'"blocks":1' in answer for answer in answers) > 16


@pytest.mark.long
def test_the_page_of_namespaces_has_a_limit(manager):
    opened = [
        cache.namespace("model", KIB)
        for cache in [manager.connect() for _ in range(20)]
        for _ in range(1000)
    ]
    (row,) = json.loads(manager.get("/namespaces")[1])["namespaces"]
    assert 4000 < len(row["instances"]) <= 4096 < len(opened)


# ---- long work on the control thread ----


@pytest.mark.parametrize(
    "how",
    [
        "drop",
        pytest.param("save", marks=pytest.mark.long),
        *(pytest.param(h, marks=pytest.mark.long) for h in ("cleanup", "release")),
    ],
)
def test_a_million_blocks_are_freed_in_steps(kv, how):
    manager, count = kv.manager("--pool-size=256mb"), 1000000
    cache, keys = manager.connect(), [struct.pack("<I", i) for i in range(count)]
    blocks, other = cache.namespace("model", 1), cache.namespace("other", 1)
    assert blocks.save(keys, bytes(count)) == count and other.save([b"kept"], b"k") == 1
    kept = cache.start_lease([Keys(other, [b"kept"])])
    lease = cache.start_lease([Keys(blocks, keys if how == "release" else [])])
    assert kept.wait() == 1 and lease.wait() == (count if how == "release" else 0)
    large, memory = cache.namespace("large", 256 * KIB), cache.allocate(256 * KIB)
    manager.pause()
    if how == "release":
        lease.close()
    elif how == "save":
        layout = orbitkv.Layout([orbitkv.Piece(memory, 256 * KIB)])
        save = kv.enter_context(large.start_save(keys[:1000], layout, [0] * 1000))
    elif how == "drop":
        send_request(kv, manager, "POST", f"/cache/drop?namespace={digest(b'model', 1).hex()}")
    else:
        send_request(kv, manager, "POST", "/cache/memory/cleanup")
    meanwhile = send_request(kv, manager, "GET", "/metrics")
    manager.resume()
    gauge = "orbitkv_query_reserved_bytes" if how == "release" else "orbitkv_cache_resident_blocks"
    assert int(re.search(rf"^{gauge} (\d+)", read_to_end(meanwhile).decode(), re.M)[1]) > count / 2
    if how == "save":
        assert save.wait() == large.lookup(keys[:1000]) == 1000
    else:
        manager.wait_metric(gauge, 1)
        assert blocks.lookup(keys[-1:]) == (how == "release")


# ---- the engine channel ----


def field(number, value):
    """A protobuf field: a number or bytes."""

    def varint(n):
        return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)

    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def sealed_memory(kv, nbytes):
    fd = sealed_memfd(nbytes)
    kv.callback(os.close, fd)
    return fd


def raw_engine(kv, manager, uid=None, channel=None):
    stream = kv.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
    stream.settimeout(DEADLINE_S)
    folder, doorbell = os.open(kv.sockets, os.O_PATH), os.eventfd(0, os.EFD_NONBLOCK)
    kv.callback(os.close, folder)
    kv.callback(os.close, doorbell)
    with acting_as(uid) if uid else contextlib.nullcontext():
        stream.connect(f"/proc/self/fd/{folder}/{manager.name}")
    hello = field(1, field(1, 1) + field(2, 0xFF) + field(3, b"raw"))
    socket.send_fds(stream, [hello], [channel or sealed_memory(kv, 4 * MIB), doorbell])
    assert stream.recv(KIB).startswith(field(1, 1) + field(2, 0xFF))
    return stream


def test_a_control_message_that_is_slow_to_decode_is_refused(kv, manager):
    stream = raw_engine(kv, manager)
    stream.send(field(2, field(3, b"\1" * 30000)) + field(2, field(3, 1)) * 8000)
    stream.shutdown(socket.SHUT_WR)
    assert b"cannot be decoded" in stream.recv(KIB)


def test_the_leases_of_a_connection_have_a_limited_number_of_entries(manager):
    cache = manager.connect()
    blocks = cache.namespace("model", 1)
    assert blocks.save([b"a"], b"a") == 1
    with cache.start_lease([Keys(blocks, [b"a"] * 1100000)]) as lease:
        assert (lease.wait(), lease.limited) == (2**20, True)
        with manager.connect().namespace("model", 1).start_query([b"a"]) as other:
            assert other.wait() == 1


def test_waiting_requests_hold_limited_memory_and_are_all_answered(kv):
    etcd = kv.etcd()
    a, b = (kv.member(etcd, name, ["a"], "--membership-ttl-secs=600") for name in "ab")
    b.wait_metric("orbitkv_membership_members", 2)
    cache, keys = b.connect(), hashes(16384)
    blocks = cache.namespace("model", 1)
    a.pause()
    leases, most = [cache.start_lease([Keys(blocks, keys)]) for _ in range(200)], 0

    def answered():
        nonlocal most
        results = [lease.poll() for _ in range(20) for lease in leases]
        (instance,) = json.loads(b.get("/instances")[1])["instances"]
        most = max(most, instance["leases"])
        return results[-200:] == 200 * [0]

    wait_for(answered, "every answer")
    assert most <= 46, "each counts as 1.4 MiB of 64"
    a.resume()


# ---- KV events ----


@pytest.mark.parametrize("port", ["events", "replay"])
def test_silent_connections_for_events_leave_descriptors_for_the_rest(kv, port):
    manager = kv.manager(*ON, wrap=FEW_FILES)
    router, before = Subscriber(kv, manager), descriptors(manager)
    router.until(lambda: router.messages)
    with contextlib.ExitStack() as silent:
        for _ in range(1100):
            last = dial(silent, port_of(manager, port))
            with contextlib.suppress(ConnectionResetError):
                last.recv(1)
        assert descriptors(manager) < before + 128
        assert saves(manager) and manager.get("/health")[0] == 200
        router.until(lambda: router.blocks("orbitkv", "BlockStored"))
    dealer = open_socket(kv, zmq.DEALER, immediate=True)
    dealer.connect(f"tcp://127.0.0.1:{port_of(manager, 'replay')}")
    assert replay(dealer, 0) == router.messages


@pytest.mark.parametrize(
    ("port", "flags", "reason"),
    [("events", 0, "too many subscriptions")]
    + [(port, 1, "too many frames") for port in ("events", "replay")],
)
def test_a_router_cannot_make_the_manager_keep_what_it_sends(kv, port, flags, reason):
    manager = kv.manager(*ON)
    stream = raw_router(kv, manager, port)
    with contextlib.suppress(ConnectionError):
        for _ in range(1000):
            stream.sendall(frame(b"\1" + os.urandom(200), flags))
    wait_for(lambda: reason in manager.log(), "the manager to close the connection", 20)
    read_to_end(stream)


def test_a_router_may_have_many_topics_and_any_number_of_heartbeats(kv):
    manager = kv.manager(*ON)
    stream = raw_router(kv, manager, "events")
    stream.sendall(b"".join(frame(b"\1kv@10.0.0.7:8000@some-model-%05d" % i) for i in range(3000)))
    manager.wait_metric("orbitkv_events_subscriptions", 3000)
    for _ in range(200):
        stream.sendall(frame(b"\4PING\0\0" + bytes(1000), 4))
        assert stream.recv(KIB)
    stream.sendall(frame(b"\1last"))
    manager.wait_metric("orbitkv_events_subscriptions", 3001)


def test_a_router_that_does_not_read_cannot_keep_old_batches(kv):
    manager = kv.manager(*ON)
    stream = raw_router(kv, manager, "events")
    stream.sendall(frame(b"\1"))
    manager.wait_metric("orbitkv_events_subscriptions", 1)
    blocks, tokens = manager.connect().namespace("model", 256), [2**31] * 8192

    def publish():
        for key in hashes(500, os.urandom(8)):
            blocks.describe([key], tokens, len(tokens), topic="pod")
            blocks.save([key], bytes(256))
        return manager.metric("orbitkv_events_subscriptions") == 0

    wait_for(publish, "the router to be dropped")
    # On a slow machine, TCP's limit of 30 s comes first.
    assert (
        "reads too slowly" in manager.log() or manager.metric("orbitkv_events_batches_total") < 7000
    )


def test_only_the_manager_can_reach_libzmq_directly(kv):
    manager = kv.manager(*ON)
    files = set()
    for link in Path(f"/proc/{manager.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # such as the readiness probe's connection
            files.add(link.readlink().name)
    rows = map(str.split, Path("/proc/net/unix").read_text().splitlines())
    names = [r[7] for r in rows if f"socket:[{r[6]}]" in files and "-events-" in r[-1]]
    assert len(names) == 2
    for name in names:
        stream = kv.enter_context(socket.socket(socket.AF_UNIX))
        stream.settimeout(DEADLINE_S)
        stream.connect("\0" + name[1:])
        assert read_to_end(stream) == b""


@pytest.mark.parametrize("host", ["*", "", "lo", "localhost"])
def test_the_address_for_events_may_be_written_as_in_zeromq(kv, host):
    if host in "*":
        require("network")
        kv.enter_context(kv.enter_context(Host()).entered())
    router = Subscriber(kv, kv.manager(f"--kv-events-addr=tcp://{host}:0"))
    router.until(lambda: router.messages)


def test_a_removed_token_ends_its_connections_for_events(kv):
    tokens = kv.directory / "tokens"
    tokens.write_text("old\nnew\n")
    manager = kv.manager(*ON, f"--kv-events-token-file={tokens}")
    logins = {"old": "", "new": "orbitkv"}
    old, new = (
        Subscriber(kv, manager, topic, plain_username=b"r", plain_password=token.encode())
        for token, topic in logins.items()
    )
    manager.wait_metric("orbitkv_events_subscriptions", 2)
    tokens.write_text("new\n")
    manager.reload()
    assert manager.connect().namespace("model", 256).save([b"secret"], bytes(256)) == 1
    new.until(lambda: new.blocks("orbitkv", "BlockStored"))
    wait_for(lambda: manager.metric("orbitkv_events_subscriptions") == 1, "the end", 20)
    while old.socket.poll(0):
        old.messages.append(old.socket.recv_multipart())
    assert old.blocks("orbitkv", "BlockStored") == []
    wait_for(lambda: re.search("refused a subscriber.*127.0.0.1", manager.log()), "its next try")


# ---- what tenants share ----


def count_until_refused(attempt, cause):
    with pytest.raises(orbitkv.Error, match=cause):
        for count in range(5000):
            attempt(count)
    return count


@as_root
def test_each_tenant_can_drop_whatever_another_has_dropped(kv, disk):
    # The table has 65,536 names. These leave 10 of the half that is for anyone, and the first
    # tenant has used up its part of the rest.
    manager = kv.manager(*TENANTS, *ssd(disk))
    client(manager, 4001).namespace("tag", KIB).drop()
    assert manager.stop() == 0
    epoch = (disk / "orbitkv.state").read_bytes()[-8:]
    names = b"".join(i.to_bytes(32, "big") + epoch for i in range(32768 - 11))
    entry = (disk / "orbitkv.state").read_bytes()[-40:]
    (disk / "orbitkv.state").write_bytes(record(b"OKVS", 1, bytes(8) + names + entry))
    manager.start()

    def drops(uid, stem):
        cache = client(manager, uid)
        return count_until_refused(
            lambda i: cache.namespace(f"{stem} {i}", KIB).drop(), "too many namespaces have been"
        )

    own = engine(manager, 0, KIB)
    assert own.save(hashes(1), bytes(KIB)) == 1
    assert drops(4001, "first") == 10
    for i in range(10):
        client(manager, 4002).namespace(f"first {i}", KIB).drop()
    client(manager, 4001).namespace("first 0", KIB).drop()
    assert own.lookup(hashes(1)) == 1


@as_root
@pytest.mark.parametrize(("connections", "nbytes"), [(100, 4096), (1, 2**38)])
def test_a_tenant_cannot_take_all_mappings_or_addresses(kv, connections, nbytes):
    manager = kv.manager(*TENANTS)
    memory = sealed_memory(kv, nbytes)
    for _ in range(connections):
        stream = raw_engine(kv, manager, 4001)
        for number in range(700):
            socket.send_fds(stream, [field(3, field(1, number) + field(2, nbytes))], [memory])

    def registered():
        instances = json.loads(manager.get("/instances")[1])["instances"]
        return sum(each["memory_regions"] for each in instances) == 700 * connections

    wait_for(registered, "every registration", 30)
    other = raw_engine(kv, manager, 4002)
    socket.send_fds(other, [field(3, field(2, 2**40))], [sealed_memory(kv, 2**40)])

    def mapped():
        ranges = re.findall(r"^(\w+)-(\w+)", Path(f"/proc/{manager.pid}/maps").read_text(), re.M)
        return any(int(end, 16) - int(start, 16) == 2**40 for start, end in ranges)

    wait_for(mapped, "the other tenant's memory to be mapped", 30)
    assert engine(manager, 4002, KIB).save(hashes(1), bytes(KIB)) == 1 and saves(manager)


@as_root
@pytest.mark.parametrize(("allocated_bytes", "code"), [(0, -3), (MIB, -3), (2 * MIB, 0)])
def test_a_tenant_cannot_make_the_manager_allocate_its_memory(kv, allocated_bytes, code):
    """It registers the first MiB of a file, of which the end is allocated, and saves from it."""
    manager = kv.manager(*TENANTS)
    channel, memory = sealed_memory(kv, 4 * MIB), sealed_memory(kv, 2 * MIB)
    os.pwrite(memory, bytes(allocated_bytes), 2 * MIB - allocated_bytes)
    before, stream = os.fstat(memory).st_blocks, raw_engine(kv, manager, 4001, channel)
    request = struct.pack("<IHH4IQ6I8x", 128, 3, 0, 0, 1, 1, 1, 0, 1, 1, 1, 0, 0, 0)
    request += struct.pack("<IIQQQI", 1, 0, 0, MIB, 0, 0) + b"\1k"
    socket.send_fds(stream, [field(3, field(1, 1) + field(2, MIB))], [memory])
    stream.send(field(2, field(1, 1) + field(2, b"model") + field(3, MIB)))
    wait_for(lambda: "block_bytes" in manager.get("/namespaces")[1], "the namespace")
    os.pwrite(channel, request, 4096 + 65536)
    os.pwrite(channel, b"\x80", 0)
    stream.send(field(15, 0))  # An unknown message wakes the manager.
    wait_for(lambda: os.pread(channel, 1, 4096) == b"\1", "the answer")
    assert struct.unpack("<i", os.pread(channel, 4, 4096 + 8)) == (code,)
    assert os.fstat(memory).st_blocks == before


@as_root
def test_the_query_budget_has_a_part_for_each_tenant(kv):
    manager, keys = kv.manager("--query-budget=12mb", "--query-stall-ms=100", *TENANTS), hashes(16)
    leased = []
    for uid in (4001, 4002, 0):
        blocks = engine(manager, uid, MIB)
        assert blocks.save(keys, bytes(16 * MIB)) == 16
        leased.append(kv.enter_context(blocks.start_query(keys)).wait())
    assert leased == [8, 2, 2]


@as_root
def test_the_default_tenant_leaves_connections_and_namespaces_for_the_others(kv):
    manager = kv.manager(*TENANTS, wrap=FEW_FILES)
    caches, opened = [manager.connect() for _ in range(5)], []
    count_until_refused(lambda i: opened.append(caches[i % 5].namespace(str(i), KIB)), "namespaces")
    count_until_refused(lambda _: manager.connect(), "engine connections")
    assert engine(manager, 4001, KIB).save(hashes(1), bytes(KIB)) == 1


@as_root
def test_a_tenant_cannot_displace_the_tokens_of_another(kv):
    tokens = kv.directory / "tokens"
    tokens.write_text("token\n")
    manager = kv.manager(*ON, *TENANTS, f"--kv-events-token-file={tokens}")
    router = Subscriber(kv, manager, "pod", plain_username=b"r", plain_password=b"token")
    a, b, (key,) = engine(manager, 4001, KIB), engine(manager, 4002, KIB), hashes(1)
    describe_all(b, [key], [7, 8], 2, topic="pod")
    b.lookup([key])
    for other in hashes(1100, "a"):
        describe_all(a, [other], range(8192), 8192)
    a.lookup([key])
    assert b.save([key], bytes(KIB)) == 1
    router.until(lambda: router.blocks("pod", "BlockStored"))
    assert chains(router.events("pod")) == {short(key): (None, [7, 8])}
