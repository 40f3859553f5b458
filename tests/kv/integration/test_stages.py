"""Restores that overlap the reads of their lease, prefetches beside leases, and capacity."""

import pytest
from kvharness import hashes, payload, wait_for
from kvshared import Node, shared, wait_written
from kvssd import empty_pool, ssd, tiers, wait_idle
from kvstages import paused, reader_and_peer

import orbitkv
from orbitkv import Capacity, Keys, Layout, Piece

SLOT, COUNT, HEAD = 8 << 10, 40, 10
BLOCK = 2 * SLOT
KEYS, DATA = hashes(COUNT), payload(COUNT * BLOCK)
LOADED = "orbitkv_load_bytes_total"
READING = "orbitkv_ssd_prefetch_inflight"
RESERVED = "orbitkv_query_reserved_bytes"


def model(cache):
    return cache.namespace("model", [SLOT, SLOT])


def store(manager, first=0, end=COUNT):
    data = DATA[first * BLOCK : end * BLOCK]
    assert model(manager.connect()).save(KEYS[first:end], data) == end - first


def prefix(cache, keys=KEYS):
    return [Keys(model(cache), keys, prefix=True)]


def start_lease(cache, within=600):
    return cache.start_lease(prefix(cache), sliding=True, overlap=True, within=within)


class Rank:
    """Restores one slot of the blocks from `first` on, through a connection of its own."""

    def __init__(self, manager, slot, first=0):
        cache = manager.connect()
        self.slot, self.first, self.out = slot, first, cache.allocate(COUNT * SLOT)
        layout = Layout([Piece(self.out, SLOT)], first_slot=slot)
        self.restore = model(cache).start_restore(KEYS[first:], layout, range(first, COUNT))

    def assert_ends_at(self, end):
        assert self.restore.wait() == end - self.first
        slots = [DATA[i * BLOCK + self.slot * SLOT :][:SLOT] for i in range(self.first, end)]
        assert self.out == bytes(self.first * SLOT) + b"".join(slots) + bytes((COUNT - end) * SLOT)


def copy_head(reader, lease):
    """Two ranks copy what has arrived, and wait for more. The second skips four blocks."""
    assert lease.wait(30) == COUNT
    ranks = [Rank(reader, 0), Rank(reader, 1, first=4)]
    reader.wait_metric(LOADED, (2 * HEAD - 4) * SLOT)
    assert [rank.restore.poll() for rank in ranks] == [None, None]
    return ranks


@pytest.fixture
def pair(kv, disk, faults):
    return reader_and_peer(kv, disk, faults)


@pytest.mark.parametrize("event", ["the peer answers", "the peer dies", "the lease is closed"])
def test_ranks_copy_while_a_peer_is_read(pair, event):
    reader, peer = pair
    store(reader, 0, HEAD)
    empty_pool(reader)
    store(peer)
    peer.sync()
    peer.pause()
    with start_lease(reader.connect()) as lease:
        ranks = copy_head(reader, lease)
        if event == "the peer answers":
            ranks.append(Rank(reader, 0, first=2 * HEAD))
            peer.resume()
        elif event == "the peer dies":
            peer.kill()
        else:
            lease.close()
        for rank in ranks:
            rank.assert_ends_at(COUNT if event == "the peer answers" else HEAD)
    reader.wait_metric(RESERVED, 0)
    assert tiers(reader) == {"ram": 0, "ssd": HEAD, "remote": COUNT - HEAD, "miss": 0}
    assert reader.metric("orbitkv_query_lease_slides_total") == 0
    peer.kill()


def test_ranks_copy_while_the_ssd_is_read(pair, faults):
    reader, peer = pair
    store(peer, 0, HEAD)
    peer.sync()
    store(reader, HEAD)
    empty_pool(reader)
    faults.on("stall_read")
    with start_lease(reader.connect()) as lease:
        ranks = copy_head(reader, lease)
        faults.off()
        for rank in ranks:
            rank.assert_ends_at(COUNT)
    wait_idle(reader)


def test_ranks_copy_while_the_shared_tier_is_read(kv, disk, faults):
    node = Node(kv, "ocache").start()
    writer, reader = (
        kv.manager(*shared(node)),
        kv.manager(*shared(node), *ssd(disk), env=faults.env),
    )
    for manager, end in ((writer, COUNT), (reader, HEAD)):
        store(manager, 0, end)
        wait_written(manager)
    empty_pool(reader)
    faults.on("stall_read")
    with start_lease(reader.connect()) as lease:
        faults.wait_stalled()  # The keys have been located.
        with paused(node):
            faults.off()
            ranks = copy_head(reader, lease)
        for rank in ranks:
            rank.assert_ends_at(COUNT)


@pytest.mark.parametrize("overlap", [False, True])
def test_restores_begin_in_the_middle_of_a_lease_that_exceeds_the_budget(kv, disk, overlap):
    manager = kv.manager(*ssd(disk), f"--query-budget={8 * BLOCK}")
    store(manager)
    empty_pool(manager)
    cache = manager.connect()
    with cache.start_lease(prefix(cache), sliding=True, overlap=overlap) as lease:
        assert lease.wait() == COUNT
        for rank in [Rank(manager, slot, first=21) for slot in range(2)]:
            rank.assert_ends_at(COUNT)
    assert manager.metric("orbitkv_ssd_prefetch_bytes_total") == (4 + COUNT - 21) * BLOCK


def test_only_a_sliding_lease_overlaps(manager):
    cache = manager.connect()
    with pytest.raises(orbitkv.InvalidArgumentError, match="only a sliding lease"):
        cache.start_lease(prefix(cache), overlap=True)


def test_a_lease_passes_eight_prefetches_and_keeps_the_read_of_a_closed_one(kv, disk, faults):
    patient = "--query-stall-ms=600000"
    manager = kv.manager(*ssd(disk), f"--query-budget={64 * BLOCK}", patient, env=faults.env)
    cache, others = manager.connect(), [hashes(COUNT, seed) for seed in range(7)]
    store(manager)
    for keys in others:
        model(cache).save(keys, DATA)
    empty_pool(manager)
    faults.on("stall_read")
    first, *later = (cache.start_prefetch(prefix(cache, keys)) for keys in (KEYS, *others))
    assert model(cache).lookup(KEYS) == COUNT  # The manager has read the earlier requests.
    assert (manager.metric(READING), manager.metric(RESERVED)) == (8, 8 * BLOCK)
    with start_lease(cache) as lease:
        first.close()
        assert model(cache).lookup(KEYS) == COUNT
        assert (manager.metric(READING), manager.metric(RESERVED)) == (8, COUNT * BLOCK)
        faults.off()
        assert lease.wait() == COUNT
        Rank(manager, 0).assert_ends_at(COUNT)
    assert [prefetch.wait() for prefetch in later] == [COUNT] * 7
    assert manager.metric("orbitkv_ssd_prefetch_bytes_total") == 8 * len(DATA)


def test_a_lease_keeps_the_fetch_of_a_closed_prefetch(pair):
    reader, peer = pair
    store(peer)
    peer.sync()
    cache = reader.connect()
    with paused(peer):
        prefetch = cache.start_prefetch(prefix(cache))
        reader.wait_metric(RESERVED, len(DATA))
        lease = start_lease(cache)
        prefetch.close()
        assert model(cache).lookup(KEYS) == COUNT
    assert lease.wait() == COUNT
    Rank(reader, 1).assert_ends_at(COUNT)
    assert reader.metric("orbitkv_remote_fetch_total") == 1
    assert cache.capacity().has_other_tier and peer.connect().capacity().has_other_tier


def test_the_capacity_follows_the_manager(kv, disk):
    manager = kv.manager("--pool-size=8mb", start=False)
    cache = manager.connect(lazy=True)
    assert cache.capacity() is None
    manager.start()
    wait_for(cache.capacity, "the first connection")
    with manager.connect() as other:
        assert other.capacity() == cache.capacity() == Capacity(8 << 20, False, 2)
    wait_for(lambda: cache.capacity().connections == 1, "the other connection to end")
    manager.stop()
    wait_for(lambda: cache.capacity() is None, "the end of the connection")
    manager.command += ssd(disk)
    manager.start()
    wait_for(cache.capacity, "the second connection")
    assert cache.capacity() == Capacity(8 << 20, True, 1)
