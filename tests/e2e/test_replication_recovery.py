"""Replicas after partitions, lost hints, removals, interrupted copies and wrong clocks.

A stall may make a node look down, so the tests wait for results and retry failed requests."""

import concurrent.futures
import contextlib
import os
import select
import shutil
import signal
import socket
import socketserver
import subprocess
import threading

import grpc
import pytest
from cli import Cli
from cluster import LONGEST_LEASE, all_see, free_ports, start_together
from harness import http_get, pattern, raw_connection, stubs, wait_for
from history import close_all, replicas, seed_each_other
from netns import Inhabitant, Network, in_namespace
from test_absence import owners
from test_go_ring import GoNode, go_address, program  # noqa: F401 (a fixture)
from test_replication_admin import settled
from writes import is_steady

KEYS = [f"k/{i:03}" for i in range(120)]
ARGS = ("-workers", "1", "-lease-duration", "4s")


@pytest.fixture
def cluster(tmp_path):
    """cluster(count, factor, *options) -> nodes that are not started."""
    nodes = []

    def make(count, factor, *args):
        nodes.extend(replicas(tmp_path, count, "-replication-factor", str(factor), *ARGS, *args))
        return list(nodes)

    yield make
    close_all(nodes)


def start(nodes):
    start_together(nodes)
    all_see(nodes, active=len(nodes))
    return nodes


def answer(call):
    """The result of call(), once it is not UNAVAILABLE."""

    def attempt():
        try:
            return [call()]
        except grpc.RpcError as e:
            if e.code() != grpc.StatusCode.UNAVAILABLE:
                raise
            return None

    return wait_for(attempt, 90, "an answer")[0]


def values(tag, keys=KEYS, deleting=False):
    return {
        k: None if deleting and i % 5 == 0 else f"{tag} {k}".encode() for i, k in enumerate(keys)
    }


def write(node, wanted):
    with node.client() as c:
        for key, value in wanted.items():
            answer(
                lambda key=key, value=value: c.delete(key) if value is None else c.put(key, value)
            )
    return wanted


def read(node, keys):
    with node.client() as c:
        return {key: answer(lambda key=key: c.find(key)) for key in keys}


def wait_for_values(nodes, wanted):
    for node in nodes:
        wait_for(
            lambda node=node: read(node, wanted) == wanted, 90, f"the last values at {node.node_id}"
        )


def assert_nothing_older(node, wanted):
    assert {k: v for k, v in read(node, wanted).items() if v not in (wanted[k], None)} == {}


def local_values(node):
    """What its store has, copies included."""
    values, request = {}, stubs().cache_pb2.ListRequest()
    with node.client() as c:
        while True:
            page = answer(lambda: c.stub.ListLocalWithValues(request, timeout=30))
            values.update((entry.key, entry.value) for entry in page.entries)
            if not page.has_more:
                return values
            request.continuation_token = page.continuation_token


def wait_for_copies(nodes, wanted, factor):
    copies = sorted([(k, v) for k, v in wanted.items() if v is not None] * factor)
    wait_for(
        lambda: sorted(item for n in nodes for item in local_values(n).items()) == copies,
        90,
        f"{factor} of each",
    )


@in_namespace
def test_a_put_that_failed_in_a_partition_does_not_replace_a_later_one(tmp_path):
    """The kernel delivers it when the partition ends, on a connection that is already closed."""
    network = Network()
    args = ("-replication-factor", "3", *ARGS)
    nodes = [
        Inhabitant(tmp_path / f"n{i}", f"node{i}", network[i], [1, 2, 3], *args) for i in (1, 2, 3)
    ]
    a, _, c = nodes

    def unsent():
        lines = a.place.run(
            "ss", "-Htn", "exclude", "established", "dst", f"{c.host}:{c.grpc_port}"
        )
        return sum(int(line.split()[2]) for line in lines.splitlines() if "FIN-WAIT-1" in line)

    try:
        start(nodes)
        wait_for_copies(nodes, write(a, values("old")), 3)
        keys = [key for key, owner in owners(a).items() if owner == c.node_id][:8]
        write(a, dict.fromkeys(keys, b"old"))
        c.place.cable(False)
        with a.client() as client, concurrent.futures.ThreadPoolExecutor(len(keys)) as pool:
            puts = [pool.submit(client.put, key, b"failed") for key in keys]
        assert any(put.exception() for put in puts)
        wanted = write(a, dict.fromkeys(keys, b"later"))
        wait_for(unsent, 30, "the closed connection")
        c.place.cable(True)
        wait_for(lambda: not unsent(), 90, "its end")
        wait_for(lambda: all(is_steady(n, 3) for n in nodes), 90, "a steady cluster")
        wait_for(lambda: c.metrics()["ocache_streams_active"] == 0, 60, "the end of late calls")
        for node in nodes:
            with node.client() as client:
                assert {k: answer(lambda k=k, client=client: client.get(k)) for k in keys} == wanted
    finally:
        close_all(nodes)
        network.close()


@pytest.mark.parametrize("factor", [1, 2])
def test_a_node_whose_hints_overflowed_serves_nothing_older(cluster, factor):
    nodes = a, b, c = start(cluster(3, factor, "-hint-memory", "1KiB"))
    keys = [key * 20 for key in KEYS]
    wait_for_copies(nodes, write(a, values("old", keys)), factor)
    c.kill()
    wanted = write(a, values("new", keys, deleting=True))
    assert "too many hints" in a.log() + b.log()
    c.start()
    assert_nothing_older(c, wanted)
    assert "dropping all values" in c.log()
    if factor > 1:
        wait_for_copies(nodes, wanted, factor)


def test_writes_do_not_wait_for_a_primary_that_is_declared_down(cluster):
    nodes = a, b = start(cluster(2, 2))
    wait_for_copies(nodes, write(a, values("old")), 2)
    with a.client() as c:
        b.signal(signal.SIGSTOP)
        puts = [c.stub.PutObject.future(c.pb.PutRequest(key=key), timeout=60) for key in KEYS]
        errors = {put.details() for put in puts if put.exception()}
    assert not errors or "the key's primary is down; the write may still take effect" in errors


@contextlib.contextmanager
def holding_proxy(port, marker):
    """Yields its port and two events. Bytes with `marker` set the first and wait for the second."""
    held, released = threading.Event(), threading.Event()

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            near = self.request
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as far:
                while data := (source := select.select([near, far], [], [])[0][0]).recv(1 << 16):
                    if marker in data:
                        held.set()
                        released.wait(120)
                    (far if source is near else near).sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_address[1], held, released
        finally:
            released.set()
            server.shutdown()


def test_a_write_that_arrives_after_its_primary_has_stopped_goes_to_the_next(cluster):
    a, b = cluster(2, 1, *LONGEST_LEASE, "-drain-timeout", "60s")
    with holding_proxy(b.port, b"late" * 4) as (port, held, released):
        b.args += ["-advertise-addr", f"127.0.0.1:{port}"]
        settled(start([a, b]))
        key = next(key for key, owner in owners(a).items() if owner == b.node_id)
        with a.client() as c, raw_connection(b.http_port) as upload:
            # This request keeps the node from exiting.
            upload.sendall(
                b"PUT /v1/cache/slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n1"
            )
            wait_for(lambda: b.metrics()["ocache_streams_active"] > 0, 60, "the upload")
            put = c.stub.PutObject.future(c.pb.PutRequest(key=key, data=b"late" * 9), timeout=60)
            assert held.wait(60)
            b.signal()

            def refuses():
                try:
                    return http_get(b.url("/v1/cache"))[0] == 503
                except OSError:
                    return True

            wait_for(refuses, 60, "the node to refuse calls")
            released.set()
            assert put.result().success
            assert c.get(key) == b"late" * 9


def test_a_list_waits_for_the_commit_of_what_it_shows(cluster):
    """The write is pending until the paused node's lease has ended, well after the verdict."""
    nodes = a, b = start(cluster(2, 2))
    wait_for_copies(nodes, write(a, values("old")), 2)
    wait_for(lambda: a.metrics()["ocache_replication_pending_writes"] == 0, 60, "the commits")
    key = next(key for key, owner in owners(a).items() if owner == a.node_id)
    with a.client() as c:
        b.signal(signal.SIGSTOP)
        put = c.stub.PutObject.future(c.pb.PutRequest(key=key, data=b"new"), timeout=60)
        wait_for(
            lambda: put.done() or key in answer(lambda: c.list_all(key)), 60, "the key in a list"
        )
        assert put.done() or a.metrics()["ocache_replication_pending_writes"] == 0


@pytest.mark.parametrize(
    ("size", "memory"), [(262_145, "0"), (262_145, "64MiB"), (900_000, "64MiB"), (9_000_000, "0")]
)
def test_reads_of_a_large_value_wait_for_the_version_that_they_found(cluster, size, memory):
    """A read that started over would never end while its key is written all the time."""
    a, b = start(cluster(2, 2, "-memory", memory, *LONGEST_LEASE))
    settled([a, b])
    key, other = [key for key, owner in owners(a).items() if owner == a.node_id][:2]
    first = pattern(size)
    write(a, {other: b"other"})
    with a.client() as c, concurrent.futures.ThreadPoolExecutor(6) as pool:

        def begin(growth, call):
            before = a.metrics()
            future = pool.submit(call)
            for name, least in growth.items():
                want = before.get(name, 0) + least
                wait_for(lambda name=name, want=want: a.metrics().get(name, 0) >= want, 60, name)
            return future

        def multi_get():
            found = [b""] * 3
            request = stubs().ocache_pb2.MultiGetRequest(keys=[other, key, other])
            for m in stubs().ocache_pb2_grpc.ObjectsStub(c.channel).MultiGet(request, timeout=60):
                found[m.index] += m.chunk
            return found

        read = {
            'ocache_cluster_route_requests_total{result="local"}': 1,
            'ocache_stream_bytes_transferred_total{direction="download"}': 100,
        }
        b.signal(signal.SIGSTOP)
        puts = [begin({"ocache_bytes_total": size}, lambda: c.put_stream(key, pieces(first)))]
        reads = [
            begin(read, lambda: c.get(key) == first),
            begin(read, lambda: http_get(a.url(f"/v1/objects/{key}"))[2] == first),
            begin(read, lambda: multi_get() == [b"other", first, b"other"]),
        ]
        puts.append(
            begin(
                {"ocache_bytes_total": 1},
                lambda: c.put_stream(key, pieces(pattern(size + 1, seed=1))),
            )
        )
        assert not any(future.done() for future in reads + puts)
        b.signal(signal.SIGCONT)
        assert [future.result() for future in reads] == [True] * 3


def pieces(value):
    return (value[at : at + 2**20] for at in range(0, len(value), 2**20))


def test_each_zone_has_a_copy(cluster):
    nodes = cluster(4, 2)
    for node, zone in zip(nodes, "aabb", strict=True):
        node.args += ["-zone", zone]
    wanted = write(start(nodes)[0], values("zoned"))
    wait_for_copies(nodes[:2], wanted, 1)
    wait_for_copies(nodes[2:], wanted, 1)
    for node in nodes[2:]:  # The other half has the first id, which breaks the tie.
        node.kill()
    wait_for_values(nodes[:2], wanted)


def test_values_regain_their_copies_after_forget(cluster):
    nodes = a, b, c = start(cluster(3, 2, "-heartbeat-timeout", "5s"))
    wanted = write(a, values("kept"))
    wait_for_copies(nodes, wanted, 2)
    c.kill()
    cli = Cli(f"{a.host}:{a.grpc_port}")
    wait_for(
        lambda: cli("cluster", "forget", c.node_id).returncode == 0, 90, "the node to be forgotten"
    )
    wait_for_copies([a, b], wanted, 2)


def test_digests_find_what_no_hint_names(cluster, tmp_path):
    """A directory that is restored from a backup lacks writes that its node has acknowledged."""
    nodes = a, b = start(cluster(2, 2, "-repair-interval", "1s"))
    wanted = write(a, values("old"))
    wait_for_copies(nodes, wanted, 2)
    assert b.stop() == 0
    shutil.copytree(b.directory, tmp_path / "backup")
    b.start()
    wanted |= write(a, values("new", [*KEYS[:20], "added", "and another"], deleting=True))
    wait_for_copies(nodes, wanted, 2)
    assert b.stop() == 0
    shutil.rmtree(b.directory)
    shutil.move(tmp_path / "backup", b.directory)
    b.start()
    wait_for_copies(nodes, wanted, 2)


@pytest.mark.parametrize("victim", [0, 1], ids=["sender", "receiver"])
def test_a_migration_resumes_after_a_crash(cluster, victim):
    size = 100_000
    nodes = old, new = cluster(2, 1, "-migration-bytes-per-second", "2MB", "-join-timeout", "1s")
    seed_each_other(old)
    wanted = write(old.start(), {key: pattern(size, seed) for seed, key in enumerate(KEYS)})
    new.start()
    wait_for(lambda: new.keys() >= 20, 60, "a part of the values")
    arrived = new.keys()
    nodes[victim].kill()
    nodes[victim].start()
    wait_for(lambda: old.keys() < len(KEYS), 90, "the end of the migration")
    wait_for_copies(nodes, wanted, 1)
    wait_for_values(nodes, wanted)
    # A push that the crash cuts off is repeated.

    assert old.metrics()["ocache_replication_values_sent_total"] < new.keys() + 10 - (
        0 if victim else arrived
    )


def test_a_stand_in_supersedes_an_owner_whose_clock_was_ahead(cluster, tmp_path):
    nodes = a, _, ahead = cluster(3, 1)
    source = os.path.join(os.path.dirname(__file__), "host_shim.c")
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-DWALL_AHEAD_S=600", "-o", tmp_path / "shim.so", source],
        check=True,
    )
    asan = os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0"
    ahead.env = dict(os.environ, LD_PRELOAD=str(tmp_path / "shim.so"), ASAN_OPTIONS=asan)
    start_together(nodes)
    wait_for_copies(nodes, write(ahead, values("old")), 1)
    wait_for(ahead.keys, 60, "keys on that node")
    write(ahead, values("still old"))
    ahead.kill()
    wanted = write(a, values("new", deleting=True))
    ahead.start()
    assert_nothing_older(ahead, wanted)
    wait_for_values(nodes, wanted)


@pytest.mark.timeout(1100)
def test_replication_is_off_while_a_go_node_is_in_the_ring(cluster, program, go_address):  # noqa: F811
    nodes = a, b = start(cluster(2, 2))
    wanted = write(a, values("old"))
    wait_for_copies(nodes, wanted, 2)
    peer = GoNode(program, "gonode", free_ports(1)[0], [a.gossip], "-addr", go_address)
    try:
        peer.ask("ready")
        for node in nodes:
            wait_for(
                lambda node=node: node.metrics()["ocache_replication_fallback"] == 1,
                60,
                "the fallback",
            )
        with a.client() as c:
            for key, value in values("new").items():
                try:
                    c.put(key, value)
                    wanted[key] = value
                except grpc.RpcError as e:
                    assert e.code() == grpc.StatusCode.UNIMPLEMENTED  # the Go node's key
        assert 0 < sum(value.startswith(b"new") for value in wanted.values()) < len(KEYS)
        peer.ask("leave")
    finally:
        peer.close()
    for node in nodes:
        wait_for(
            lambda node=node: node.metrics()["ocache_replication_fallback"] == 0,
            90,
            "the end of the fallback",
        )
    assert_nothing_older(b, wanted)
    wait_for_copies(nodes, wanted, 2)
