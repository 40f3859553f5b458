"""Nodes that form a ring: the commands of the guide as they are, states on their way, failures, returns.
Formation, join, graceful leave, failure, readiness gate, restart with the same id."""

import pathlib
import socket
import subprocess
import time

import grpc
import pytest

from cluster import Member, all_see, free_ports
from h2raw import Peer, field, grpc_message, varint
from harness import binary, error_of, http_get, wait_for
from test_loading import HeldMember


@pytest.fixture
def members(tmp_path):
    """members(count, *options) -> started nodes that know each other."""
    made = []

    def make(count, *args, start=True):
        gossip = free_ports(count)
        for i, port in enumerate(gossip):
            made.append(Member(tmp_path / f"n{i + 1}", f"node{i + 1}", port, [p for p in gossip if p != port], *args))
        if start:
            for m in made:
                m.start(wait_ready=False)
            for m in made:
                wait_for(m.ready, 60, f"{m.node_id} is ready")
        return made
    yield make
    for m in made:
        m.close()


def test_three_nodes_form_a_ring(members):
    nodes = members(3)
    all_see(nodes, active=3)
    wait_for(lambda: len({n.epoch() for n in nodes}) == 1, 30, "one epoch")
    for n in nodes:
        wait_for(lambda: n.metrics()["ocache_cluster_gossip_members"] == 3, 60, "members, told of apart from the ring")
        m = n.metrics()
        assert m["ocache_cluster_tokens_owned"] == 512 == len(n.tokens())
        assert m["ocache_cluster_isolated"] == 0
        assert n.readiness() == (200, {"status": "ready"})
    assert len({t for n in nodes for t in n.tokens()}) == 3 * 512
    for n in nodes:
        topology = n.topology()
        assert n.states() == {f"node{i}": "ACTIVE" for i in (1, 2, 3)}
        assert {t.node_id: list(t.tokens) for t in topology.ring_config.node_tokens} == \
            {o.node_id: o.tokens() for o in nodes}
        assert {o.id: o.address for o in topology.nodes} == \
            {o.node_id: f"127.0.0.1:{o.grpc_port}" for o in nodes}
        assert topology.epoch & ((1 << 53) - 1) == n.epoch()


def test_a_node_restarted_at_its_address_is_called_at_once(members):
    """What calls of others held against it while it was down is over when it speaks again, though the ring shows no change."""
    first, second = members(2, "-rejoin", "keep")
    born = int(time.time())
    all_see([first, second], active=2)
    second.args += ["-listen-addr", f"127.0.0.1:{second.grpc_port}"]
    breaker = 'ocache_cluster_circuit_breaker_state{node_id="node2"}'
    keys = [f"key-{i}" for i in range(40)]
    with first.client() as c:
        for key in keys:
            c.put(key, b"before")
        second.kill()

        def refused():
            for key in keys:
                try:
                    c.get(key)
                except grpc.RpcError as e:
                    assert e.code() == grpc.StatusCode.UNAVAILABLE
            return first.metrics()[breaker] == 2
        wait_for(refused, 20, "the breaker opens")
        wait_for(lambda: int(time.time()) > born, 5, "another second, by which the gossip tells one start from the next")
        second.start()
        began = time.monotonic()
        wait_for(lambda: first.metrics()[breaker] == 0, 10, "the breaker is as new")
        all_see([first], active=2)  # while it is JOINING its keys are missed elsewhere
        assert [c.get(key) for key in keys] == [b"before"] * len(keys), time.monotonic() - began


@pytest.mark.parametrize("rejoin", ["sync", "keep"])  # each has its own routing
def test_every_node_answers_for_every_key(members, rejoin):
    nodes = members(3, "-rejoin", rejoin)
    all_see(nodes, active=3)
    clients = [n.client() for n in nodes]
    try:
        for i in range(60):
            clients[i % 3].put(f"key{i}", b"value %d" % i)
        for i in range(60):
            for c in clients:
                assert c.get(f"key{i}") == b"value %d" % i
        # They lie where the ring says: on all three.
        def placed():  # a join that has just ended leaves copies for a moment
            counts = [n.metrics()["ocache_keys_total"] for n in nodes]
            return min(counts) > 5 and sum(counts) == 60
        wait_for(placed, 60, "each key on one node")
        for c in clients:
            assert len(c.list_all("key")) == 60
    finally:
        for c in clients:
            c.close()


def test_a_graceful_leave_is_seen_at_once(members):
    one, two, three = members(3, "-heartbeat-timeout", "1h", "-drain-timeout", "10m")
    all_see([one, two, three], active=3)
    # A call in progress holds LEAVING up, so that it can be seen.
    hold = socket.create_connection(("127.0.0.1", three.http_port), timeout=30)
    hold.sendall(b"PUT /v1/cache/slow HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/octet-stream\r\n"
                 b"Content-Length: 10\r\n\r\n12345")
    wait_for(lambda: three.metrics()["ocache_streams_active"] > 0, 30, "the call")
    three.signal()
    all_see([one, two], active=2, leaving=1)
    assert one.states() == {"node1": "ACTIVE", "node2": "ACTIVE", "node3": "LEAVING"}
    hold.sendall(b"67890")
    assert three.wait() == 0, three.log()
    hold.close()
    all_see([one, two], active=2)
    assert wait_for(lambda: one.metrics()["ocache_cluster_gossip_members"] == 2, 30)
    assert one.metrics()["ocache_cluster_nodes_marked_down_total"] == 0


def test_stopping_nodes_end_within_a_bound_even_without_others(members):
    one, two, three = members(3)
    all_see([one, two, three], active=3)
    two.kill()
    three.kill()
    assert one.stop(40) == 0, one.log()


def test_a_killed_node_is_removed_after_the_timeout_and_keeps_its_tokens(members):
    one, two, three = members(3, "-heartbeat-timeout", "6s")
    all_see([one, two, three], active=3)
    tokens = three.tokens()
    three.kill()
    all_see([one, two], active=2, down=1)
    for n in (one, two):
        assert n.metrics()["ocache_cluster_nodes_marked_down_total"] >= 1
        assert n.metrics()["ocache_cluster_gossip_failed_total"] >= 1  # nobody listens there
    three.start()
    all_see([one, two, three], active=3)
    assert three.tokens() == tokens
    assert three.metrics()["ocache_cluster_tokens_owned"] == 512


def test_tokens_stay_after_a_graceful_restart(members):
    one, two = members(2, "-tokens", "64")
    all_see([one, two], active=2)
    before, epoch = two.tokens(), one.epoch()
    assert len(before) == 64 and before == sorted(before)
    assert two.stop() == 0
    wait_for(lambda: one.sees(active=1), 30, "gone")
    assert one.epoch() != epoch
    two.start()
    all_see([one, two], active=2)
    assert two.tokens() == before
    # A file that is damaged is reported, and new tokens are made.
    assert two.stop() == 0
    file, damaged = pathlib.Path(two.directory, "coordinator", "ring-tokens"), '{"tokens":[1,'
    file.write_text(damaged)
    two.start()
    all_see([one, two], active=2)
    assert "cannot parse the token file coordinator/ring-tokens" in two.log()
    wait_for(lambda: file.read_text() != damaged, 60, "a new file")
    assert len(two.tokens()) == 64 and two.tokens() != before


def test_a_new_node_waits_for_its_seeds(members):
    one, two = members(2, start=False)
    one.start(wait_ready=False)
    cause = "a new cluster starts once all its -seeds answer"
    wait_for(lambda: cause in one.readiness()[1]["reason"], 60, "the cause")
    wait_for(lambda: one.metrics()["ocache_cluster_isolated"] == 1, 60, "the gauge")
    with one.client() as c:
        code, text = error_of(lambda: c.delete("key"))
    assert (code, cause in text, one.ready()) == (grpc.StatusCode.UNAVAILABLE, True, False)
    two.start()
    all_see([one, two], active=2)
    wait_for(lambda: one.readiness() == (200, {"status": "ready"}), 60, "readiness")
    assert one.metrics()["ocache_cluster_isolated"] == 0


def test_without_replication_an_isolated_node_is_ready_and_says_so(members):
    one, _ = members(2, "-rejoin", "keep", start=False)
    assert one.start().readiness() == (200, {"status": "ready", "isolated": True})


def test_joining_and_not_ready_until_the_store_is_loaded(members, tmp_path):
    [one] = members(1)
    two = HeldMember(tmp_path / "n2", "node2", free_ports(1)[0], [one.gossip])
    try:
        two.loading()
        all_see([one, two], active=1, joining=1)  # it is in the ring, and not routed to
        wait_for(lambda: one.states() == {"node1": "ACTIVE", "node2": "JOINING"}, 60, "the topology")
        assert two.readiness() == (503, {"status": "not_ready", "reason": "coordinator not active"})
        assert http_get(two.url("/health"))[0] == 200
        beats = two.metrics()["ocache_cluster_heartbeats_total"]
        wait_for(lambda: two.metrics()["ocache_cluster_heartbeats_total"] > beats, 60, "a heartbeat")
        assert one.sees(active=1, joining=1) and two.sees(active=1, joining=1)  # and it stays so
        two.release()
        all_see([one, two], active=2)
    finally:
        two.close()


def test_a_node_without_peers_registers_alone(members):
    [one] = members(1)
    assert one.readiness() == (200, {"status": "ready"})
    all_see([one], active=1)


def test_two_processes_with_one_id_are_reported(members, tmp_path):
    one, two = members(2)
    all_see([one, two], active=2)
    [port] = free_ports(1)
    twin = Member(tmp_path / "twin", "node2", port, [one.gossip])
    try:
        twin.start(wait_ready=False)

        def told():
            return any(n.metrics()["ocache_cluster_id_conflicts_total"] > 0 for n in (two, twin))
        wait_for(told, 60, "a conflict")
        wait_for(lambda: any("another process has this -node-id" in n.log() for n in (two, twin)), 60, "the log")
    finally:
        twin.close()


def test_a_taken_gossip_port_is_an_error(members, tmp_path):
    [one] = members(1)
    r = subprocess.run([binary(), "-disk", str(tmp_path / "x"), "-listen-addr", "127.0.0.1:0", "-listen-http",
                        "127.0.0.1:0", "-cluster-enabled", "-node-id", "x", "-cluster-addr",
                        f"127.0.0.1:{one.gossip}"], capture_output=True, text=True, timeout=60)
    assert r.returncode == 1
    assert "another process holds the port; stop it or pass -cluster-addr" in r.stderr


def test_garbage_on_the_gossip_port_does_no_harm(members):
    one, two = members(2)
    all_see([one, two], active=2)
    for junk in (b"\x01\x0e127.0.0.1:7000" + bytes(100), b"\x02\x06\xc1", b"GET / HTTP/1.1\r\n\r\n", b"\x00"):
        with socket.create_connection(("127.0.0.1", one.gossip), timeout=10) as s:
            s.sendall(junk)
            try:
                s.shutdown(socket.SHUT_WR)
                assert s.recv(100) == b""
            except OSError:
                pass  # it was refused before its end

    def refused():
        m = one.metrics()
        return all(m[f'ocache_cluster_gossip_refused_total{{reason="{r}"}}'] > 0 for r in ("digest", "malformed", "kind"))
    wait_for(refused, 30, "the counters")
    assert one.sees(active=2)


NEVER_FITS = "storage capacity exceeded: the value is larger than the disk limit"


def test_a_value_that_can_never_fit_is_refused_alike_by_all(members):
    """Its owner alone knows its length beforehand; what the client hears is the same."""
    nodes = members(2, "-max-disk-usage", "32MiB", "-memory", "0")
    all_see(nodes, active=2)
    value = bytes(48 << 20)
    answers = set()
    for n in nodes:
        with n.client() as c:
            for put in (lambda: c.put("big", value), lambda: c.put_stream("big", [value[:1 << 20]] * 48)):
                answers.add(error_of(put))
            assert c.find("big") is None
        r = subprocess.run(["curl", "-sS", "-m", "60", "-T", "-", "-w", "%{http_code}", n.url("/v1/cache/big")],
                           input=value, capture_output=True)
        assert NEVER_FITS.encode() in r.stdout and r.stdout.endswith(b"413"), r
    assert [text for _, text in answers] == [NEVER_FITS]
    assert [code.name for code, _ in answers] == ["RESOURCE_EXHAUSTED"]


def test_a_length_that_can_never_fit_is_refused_before_the_value_is_sent(members):
    """By its owner, whoever is asked; nothing is evicted for it. What is said of a length is not believed further than that."""
    nodes = members(2, "-max-disk-usage", "32MiB", "-memory", "0")
    all_see(nodes, active=2)
    size, sent = 48 << 20, 512 << 10
    text = NEVER_FITS
    message = field(1, b"big") + varint(3 << 3 | 2) + varint(size)
    for n in nodes:
        with socket.create_connection(("127.0.0.1", n.http_port), timeout=30) as s:
            s.sendall(b"PUT /v1/cache/big HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/octet-stream\r\n"
                      b"Content-Length: %d\r\n\r\n" % size + bytes(sent))
            assert s.recv(4096).startswith(b"HTTP/1.1 413 ")
        with socket.create_connection(("127.0.0.1", n.http_port), timeout=30) as s:
            s.sendall(b"PUT /v1/objects/big HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
                      b"%x\r\n" % (16 << 40) + bytes(sent))
            assert s.recv(4096).startswith(b"HTTP/1.1 413 ")
        with Peer(n.grpc_port) as p:
            p.call(1, "/cache.CacheService/PutObject", raw=b"", end=False)
            p.upload(1, grpc_message(message, length=len(message) + size) + bytes(sent))
            p.read(lambda: p.answers[1].over)
            assert (p.answers[1].status, p.answers[1].message) == (8, text)
        with n.client() as c:
            def put(said, value=b"x"):
                parts = [c.pb.PutRequest(key="big", data=value[:1 << 20])] + [c.pb.PutRequest(data=value[:1 << 20])] * (
                    len(value) >> 20)
                return c.stub.Put(iter(parts), timeout=60, metadata=[("x-value-bytes", said)])
            for said in ("", "0", "-1", "1e9", "1" * 100, str(1 << 64), str(16 << 20)):
                assert put(said).success
            for said in (str(size), str((1 << 63) - 1), str(1 << 63), str((1 << 64) - 1)):
                assert error_of(lambda: put(said)) == (grpc.StatusCode.RESOURCE_EXHAUSTED, text)
            assert c.get("big") == b"x"
            assert error_of(lambda: put("1", bytes(size))) == (grpc.StatusCode.RESOURCE_EXHAUSTED, text)
