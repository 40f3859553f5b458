"""The embedded catalog, with real managers and a real etcd."""

import re
import struct

import pytest
from kvharness import hashes, wait_for
from kvpeers import (
    LONG_LEASE,
    PATIENT,
    PEER_VERSION,
    Key,
    incarnation,
    join,
    register,
    unary_call,
    wait_members,
)

from orbitkv import Chain, Keys

BLOCK_BYTES = 256
HOSTS = ("a", "b")
MEMBERS = "/orbitkv/v1/orbitkv/members/"
REPLICAS = "orbitkv_catalog_block_owners"
SNAPSHOTS = "orbitkv_inventory_snapshots_started_total"
LOOKUP_RPCS = "orbitkv_candidate_lookup_rpcs_total"


def blocks_of(manager):
    return manager.connect().namespace("catalog", BLOCK_BYTES)


def save(manager, keys):
    blocks_of(manager).save(keys, bytes(len(keys) * BLOCK_BYTES))


def assert_found(manager, keys):
    assert blocks_of(manager).lookup(keys) == len(keys)


def wait_found(manager, keys):
    """For a reader that gives up on a slow host, or a catalog that cannot be synced."""
    blocks = blocks_of(manager)
    wait_for(lambda: blocks.lookup(keys) == len(keys), f"{len(keys)} blocks to be found")


def wait_replicas(hosts, count):
    wait_for(lambda: sum(host.metric(REPLICAS) for host in hosts) == count, f"{count} replicas")


def revoke(etcd, node_id):
    etcd.call("lease/revoke", ID=etcd.entries(MEMBERS)[MEMBERS + node_id]["lease"])


class Cluster:
    """Catalog hosts a and b, and two managers that only store blocks."""

    def __init__(self, kv, *owner_flags, reader_flags=PATIENT):
        self.etcd = kv.etcd()
        self.hosts = self.a, self.b = kv.cluster(*HOSTS, etcd=self.etcd, flags=PATIENT)
        self.owner = kv.member(self.etcd, "owner", HOSTS, LONG_LEASE, *owner_flags)
        self.reader = kv.member(self.etcd, "reader", HOSTS, *reader_flags)
        self.wait_members()

    def wait_members(self):
        wait_members(*self.hosts, self.owner, self.reader)

    def publish(self, keys):
        """Saves the keys one by one. Returns those that a and those that b has listed."""
        on_a, on_b = [], []
        blocks = blocks_of(self.owner)
        for key in keys:
            before = self.a.metric(REPLICAS)
            blocks.save([key], bytes(BLOCK_BYTES))
            self.owner.sync()
            (on_a if self.a.metric(REPLICAS) > before else on_b).append(key)
        assert on_a and on_b
        return on_a, on_b


def test_hosts_divide_the_shards_and_follow_an_owner(kv):
    c = Cluster(kv)
    keys = hashes(500)
    save(c.owner, keys)
    wait_replicas(c.hosts, 500)  # without a sync

    for shard in range(16):
        listed = [m.metric(REPLICAS, shard=shard) > 0 for m in (c.a, c.b, c.owner)]
        assert listed in ([True, False, False], [False, True, False])
    assert c.owner.metric("orbitkv_inventory_records_sent_total") <= 500
    assert_found(c.reader, keys)
    assert_found(c.a, keys)

    assert c.owner.post("/cache/memory/cleanup")[0] == 200
    c.owner.sync()
    assert c.a.metric(REPLICAS) == c.b.metric(REPLICAS) == 0


def test_a_host_feeds_and_reads_its_own_shards_without_grpc(kv):
    etcd = kv.etcd()
    host, owner = join(kv, etcd, ["a", "owner"], ["a"], *PATIENT)
    save(host, hashes(20, "own"))
    save(owner, hashes(30))
    host.sync()
    owner.sync()
    assert host.metric(REPLICAS) == 50
    assert blocks_of(host).lookup(hashes(30)) == 30
    assert host.metric(LOOKUP_RPCS) == 0
    assert_found(owner, hashes(20, "own"))


@pytest.mark.parametrize("end", ["stop", "kill", "lease"])
def test_an_idle_owner_repairs_a_host_that_comes_back(kv, end):
    c = Cluster(kv)
    keys = hashes(3000)
    save(c.owner, keys)
    c.owner.sync()
    listed = c.b.metric(REPLICAS)
    completed = c.owner.metric("orbitkv_inventory_snapshots_completed_total")

    if end == "stop":
        assert c.b.stop() == 0
    else:
        if end == "kill":
            c.b.kill()
        revoke(c.etcd, "b")
    if end != "lease":
        c.b.start()
    c.owner.wait_metric("orbitkv_inventory_snapshots_completed_total", completed + 1)
    assert c.b.metric(REPLICAS) == listed > 0
    c.wait_members()
    assert_found(c.reader, keys)


def test_an_owner_that_registers_again_keeps_its_blocks_findable(kv):
    c = Cluster(kv)
    keys = hashes(100)
    save(c.owner, keys)
    c.owner.sync()
    assert_found(c.reader, keys)

    revoke(c.etcd, "owner")
    for host in c.hosts:
        host.wait_metric("orbitkv_catalog_sweep_removed_nodes_total", 1)
    wait_replicas(c.hosts, 100)
    blocks, out = blocks_of(c.reader), bytearray(100 * BLOCK_BYTES)
    c.wait_members()
    assert blocks.restore(keys, out) == 100


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_an_owner_that_leaves_is_forgotten(kv, end):
    c = Cluster(kv, "--drain-timeout-secs=0")
    keys = hashes(100)
    save(c.owner, keys)
    c.owner.sync()
    assert_found(c.reader, keys)

    if end == "stop":
        assert c.owner.stop() == 0
    else:
        c.owner.kill()
        revoke(c.etcd, "owner")
    for host in c.hosts:
        host.wait_metric("orbitkv_catalog_metadata_bytes", 0)
    blocks = blocks_of(c.reader)
    c.reader.wait_metric("orbitkv_membership_members", 3)
    assert blocks.lookup(keys) == 0, "the cached candidates are ignored"


def test_a_snapshot_repairs_a_journal_overflow(kv):
    c = Cluster(kv, "--inventory-journal-bytes=16384", "--pool-size=2mb", "--pooling=off")
    save(c.owner, hashes(100, "old"))
    c.owner.sync()

    for host in c.hosts:
        host.pause()
    blocks = blocks_of(c.owner)
    for batch in range(20):  # more than the pool holds, so that blocks also leave
        blocks.save(hashes(1000, batch), bytes(1000 * BLOCK_BYTES))
    assert c.owner.metric("orbitkv_inventory_history_gaps_total") >= 2
    for host in c.hosts:
        host.resume()

    c.owner.sync()
    resident = c.owner.metric("orbitkv_cache_resident_blocks")
    assert c.a.metric(REPLICAS) + c.b.metric(REPLICAS) == resident < 20000
    assert_found(c.reader, [key for key in hashes(1000, 19) if blocks.lookup([key])])


def test_an_absent_host_loses_only_its_shards_until_it_returns(kv):
    c = Cluster(kv)
    on_a, on_b = c.publish(hashes(16))
    assert c.b.stop() == 0

    assert_found(c.reader, on_a)
    assert blocks_of(c.reader).lookup(on_b) == 0
    status, text = c.owner.post("/cache/sync")
    assert (status, "'b' is absent" in text) == (503, True)
    assert c.a.metric(REPLICAS) == len(on_a)  # nothing was reassigned
    c.reader.sync()  # it has nothing that b would list

    c.b.start()
    c.wait_members()
    c.owner.sync()
    assert_found(c.reader, on_b)


def test_a_stopped_host_holds_up_only_its_own_lookups(kv):
    c = Cluster(kv, reader_flags=[LONG_LEASE])
    on_a, on_b = c.publish(hashes(16))
    blocks = blocks_of(c.reader)
    c.b.pause()

    with blocks.start_query(on_b) as first, blocks.start_query(on_b) as second:
        wait_found(c.reader, on_a)
        assert (first.wait(), second.wait()) == (0, 0)
    assert c.reader.metric("orbitkv_candidate_lookup_coalesced_total") >= 1
    wait_for(lambda: c.reader.metric(LOOKUP_RPCS, result="timeout") > 0, "the call's deadline")

    more = hashes(50, "meanwhile")
    snapshots = c.owner.metric(SNAPSHOTS)
    failures = c.owner.metric("orbitkv_inventory_sync_failures_total")
    save(c.owner, more)
    wait_for(
        lambda: c.owner.metric("orbitkv_inventory_sync_failures_total") > failures,
        "an update to get no reply",
    )
    c.b.resume()
    wait_found(c.reader, on_b + more)
    assert c.owner.metric(SNAPSHOTS) == snapshots


def test_cold_lookups_are_batched_and_warm_ones_need_no_call(kv):
    kv.control_clock()
    etcd = kv.etcd()
    host, owner, reader = (kv.member(etcd, n, ["a"], LONG_LEASE) for n in ("a", "owner", "reader"))
    keys = [key.ljust(255, b"x") for key in hashes(257)]  # the longest hashes
    save(owner, keys)
    owner.sync()
    save(reader, hashes(1, "reader"))
    reader.sync()  # it now knows the host, and so the owner, which registered before itself

    blocks = blocks_of(reader)
    with kv.clock.slowed():  # Candidates are cached for 5 s.
        for _ in ("cold", "warm"):
            assert blocks.lookup(keys) == 257
            assert reader.metric(LOOKUP_RPCS) == reader.metric(LOOKUP_RPCS, result="ok") == 3
    assert reader.metric("orbitkv_candidate_lookup_keys_total") == 257
    assert host.metric("orbitkv_catalog_rpc_requests_total", method="LocateBlocks") == 3


def test_a_full_host_keeps_new_and_used_prefixes_and_is_repaired_when_it_has_room(kv):
    etcd = kv.etcd()
    budget = 16 << 20  # the smallest allowed, for about 233,000 replicas
    host = kv.member(etcd, "a", ["a"], LONG_LEASE, f"--catalog-budget={budget}")
    large = kv.member(etcd, "large", ["a"], LONG_LEASE, "--pool-size=96mb", "--pooling=off")
    small = kv.member(etcd, "small", ["a"], LONG_LEASE, "--pooling=off")
    blocks = blocks_of(large)
    chains = [[struct.pack("<2I", chain, i) for i in range(1000)] for chain in range(260)]
    other = hashes(200)
    save(small, other)
    small.sync()
    for chain in chains:
        assert blocks.save(chain, bytes(1000 * BLOCK_BYTES)) == 1000
    status, text = large.post("/cache/sync")
    assert (status, "--catalog-budget" in text) == (503, True)
    assert 0.99 * budget < host.metric("orbitkv_catalog_metadata_bytes") <= budget
    missing = large.metric("orbitkv_inventory_missing_blocks")
    assert host.metric(REPLICAS) + missing == 260_200
    assert host.metric("orbitkv_catalog_dropped_records_total") == missing > 0
    assert large.metric(SNAPSHOTS) == small.metric(SNAPSHOTS) == 1

    def found():
        assert large.post("/cache/sync")[0] == 503
        small.sync()
        return [blocks_of(host).lookup(keys) for keys in (other, *chains[:2], chains[-1])]

    assert found() == [200, 0, 0, 1000]
    assert blocks.restore(chains[1], bytearray(1000 * BLOCK_BYTES)) == 1000  # a local hit
    assert found() == [200, 0, 1000, 1000]

    assert host.stop() == 0
    host.start()
    for owner in (large, small):
        owner.wait_metric("orbitkv_inventory_snapshots_completed_total", 2)
    assert found() == [200, 0, 0, 1000]

    more = [struct.pack("<Q", i) + b"more" for i in range(200_000)]
    for first in range(0, len(more), 4000):
        save(small, more[first : first + 4000])
    assert small.post("/cache/sync")[0] == 503
    assert large.stop() == 0
    host.wait_metric(REPLICAS, 200_200)
    small.sync()


def test_a_full_host_keeps_the_beginnings_that_requests_do_not_name(kv):
    etcd = kv.etcd()
    host = kv.member(etcd, "a", ["a"], LONG_LEASE, f"--catalog-budget={16 << 20}")
    owner = kv.member(etcd, "owner", ["a"], LONG_LEASE, "--pool-size=96mb", "--pooling=off")
    cache = owner.connect()
    blocks = cache.namespace("catalog", BLOCK_BYTES)
    chains = [[struct.pack("<2I", chain, i) for i in range(1000)] for chain in range(260)]
    for chain in chains:
        assert blocks.save(Chain(chain), bytes(1000 * BLOCK_BYTES)) == 1000
    idle, decoded, merged, found, leased, restored = chains[:6]
    assert owner.post("/cache/sync")[0] == 503

    step = Chain([b"next"], parent=decoded[-1])
    step.add(Chain(merged))
    assert blocks.save(step, bytes(1001 * BLOCK_BYTES)) == 1001
    with cache.start_find([Keys(blocks, found)]) as find:
        assert find.wait() == 1000
    with cache.start_lease([Keys(blocks, leased)]) as lease:
        assert lease.wait() == 1000
    assert blocks.restore(restored[-8:], bytearray(8 * BLOCK_BYTES)) == 8
    for keys in ([*decoded, b"next"], merged, found, leased, restored):
        wait_found(host, keys)
    assert blocks_of(host).lookup(idle) == 0

    # Further steps of a conversation do not send its beginning again, even after a flood of hits.
    sent, parent = "orbitkv_inventory_records_sent_total", b"next"
    for chain in chains[-100:]:
        assert blocks.lookup(chain) == 1000
    assert owner.post("/cache/sync")[0] == 503
    before = owner.metric(sent)
    for key in hashes(20):
        assert blocks.save(Chain([key], parent=parent), bytes(BLOCK_BYTES)) == 1
        parent = key
    assert owner.post("/cache/sync")[0] == 503
    assert owner.metric(sent) - before == 20


def varint(n):
    return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)


def encode(fields):
    """A protobuf message from {number: int, bytes, or a list of them}."""
    out = b""
    for number, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                out += varint(number << 3) + varint(value)
            else:
                out += varint(number << 3 | 2) + varint(len(value)) + value
    return out


def route(shard, placement, incarnation):
    return encode({1: shard, 3: incarnation}) + struct.pack("<BQ", 2 << 3 | 1, placement)


def test_malformed_requests_get_errors_and_do_no_harm(kv):
    etcd = kv.etcd()
    host, owner = (kv.member(etcd, node_id, ["a"], LONG_LEASE) for node_id in ("a", "owner"))
    keys = hashes(10)
    save(owner, keys)
    owner.sync()
    key = Key(kv.directory)
    host_id, owner_id = incarnation(etcd, "a"), register(kv, etcd, "tester", key)
    host.wait_metric("orbitkv_membership_members", 3)
    texts = []

    def call(method, request):
        message = request if isinstance(request, bytes) else encode(request)
        path = f"/orbitkv.v1.Catalog/{method}"
        reply = unary_call(host.grpc_port, path, message, key.client, texts)
        return "OK" if isinstance(reply, bytes) else f"{reply.name}: {texts[-1]}"

    refusal = call("LocateBlocks", {1: PEER_VERSION, 3: route(0, 1, host_id), 4: owner_id})
    placement = int(re.match(r"FAILED_PRECONDITION: .*placement is (\w+);", refusal)[1], 16)
    routes = [route(shard, placement, host_id) for shard in range(16)]
    locate = {1: PEER_VERSION, 3: routes, 4: owner_id, 5: bytes(32), 6: b"\1", 7: b"k"}
    update = {1: PEER_VERSION, 3: routes, 4: owner_id, 5: 99, 7: 1}
    assert call("LocateBlocks", {**locate, 2: 1 << 63, 99: b"unknown field"}) == "OK"

    for method, valid in (("LocateBlocks", locate), ("SyncInventory", update)):
        for request, status in [
            (b"\xff\xff\xff", "INVALID_ARGUMENT"),
            (encode(valid)[:-1], "INVALID_ARGUMENT"),
            (b"", "FAILED_PRECONDITION"),
            ({**valid, 1: 2}, "FAILED_PRECONDITION"),
            ({**valid, 3: []}, "INVALID_ARGUMENT"),
            ({**valid, 3: route(16, placement, host_id)}, "INVALID_ARGUMENT"),
            ({**valid, 3: [*routes[1:], route(0, placement, owner_id)]}, "FAILED_PRECONDITION"),
            ({**valid, 4: b"short"}, "FAILED_PRECONDITION"),
            ({**valid, 99: bytes(100_000)}, "RESOURCE_EXHAUSTED"),
        ]:
            assert call(method, request).startswith(status), (method, request)
    for method, request, status in [
        ("LocateBlocks", {**locate, 6: b"\1" * 129, 7: b"k" * 129}, "INVALID_ARGUMENT"),
        ("LocateBlocks", {**locate, 6: b"\2"}, "INVALID_ARGUMENT"),
        ("SyncInventory", {**update, 4: b"s" * 16}, "FAILED_PRECONDITION"),
        ("SyncInventory", {**update, 6: 5}, "ABORTED"),
        ("SyncInventory", {**update, 8: bytes(8)}, "INVALID_ARGUMENT"),
        ("SyncInventory", {**update, 8: bytes(8 * 1025), 9: b"\1" * 1025}, "INVALID_ARGUMENT"),
    ]:
        assert call(method, request).startswith(status), (method, request)

    owner.sync()
    assert owner.metric(SNAPSHOTS) == 1
    assert blocks_of(host).lookup(keys) == 10
