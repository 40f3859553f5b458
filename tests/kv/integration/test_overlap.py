"""The blocking restores copy the blocks that have arrived while a peer is still read."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from kvharness import hashes, payload
from kvssd import empty_pool, ssd
from kvstages import reader_and_peer
from test_adapters import Plugin, names
from test_ssd import flip

from orbitkv import Layout, Piece
from orbitkv._adapter.options import Options
from orbitkv._adapter.store import Store

BLOCK, COUNT, HEAD = 512 << 10, 24, 8  # The head is the first fetch from a new peer.
KEYS, DATA = hashes(COUNT), payload(COUNT * BLOCK)
BLOCKS = [DATA[i * BLOCK : (i + 1) * BLOCK] for i in range(COUNT)]
PATIENT = {"orbitkv.query_timeout_ms": 600_000}


class Blocking:
    """orbitkv_restore. Like the other two, it returns the blocks, with None for each miss."""

    def __init__(self, _kv, manager):
        self._blocks = manager.connect().namespace("model", BLOCK)

    def save(self):
        assert self._blocks.save(KEYS, DATA) == COUNT

    def _restore(self, keys, out):
        return self._blocks.restore(keys, out)

    def restore(self, order):
        out = bytearray(len(order) * BLOCK)
        count = self._restore([KEYS[i] for i in order], out)
        assert not any(out[count * BLOCK :])
        return [out[i * BLOCK : (i + 1) * BLOCK] if i < count else None for i in order]


class Adapter(Blocking):
    """What SGLang's two paths and vLLM's secondary tier call."""

    def __init__(self, _kv, manager):
        self._store = Store(manager.connect(), Options("test", PATIENT, "a test"), {}, BLOCK)

    def save(self):
        assert self._store.save(KEYS, Layout([Piece(DATA, BLOCK)]), range(COUNT)) == COUNT

    def _restore(self, keys, out):
        return self._store.restore(keys, Layout([Piece(out, BLOCK)]), range(len(keys)))


class LmCache:
    def __init__(self, kv, manager):
        self._plugin = Plugin(kv, manager, query_timeout_ms=600_000)

    def save(self):
        assert self._plugin.set(names(COUNT), BLOCKS)

    def restore(self, order):
        return self._plugin.get([names(2 * COUNT)[i] for i in order], BLOCK)


def restore_from_a_stalled_peer(kv, disk, faults, kind, peer_recovers, order=range(COUNT)):
    """The peer has the head in its pool, and the rest on a disk that hangs."""
    peer, reader = reader_and_peer(kv, disk, faults, catalog="a")
    writer = kind(kv, peer)
    writer.save()
    empty_pool(peer)
    assert writer.restore(range(HEAD)) == BLOCKS[:HEAD]
    peer.sync()
    faults.on("stall_read")
    with ThreadPoolExecutor(1) as thread:
        restore = thread.submit(kind(kv, reader).restore, order)
        try:
            reader.wait_metric("orbitkv_load_bytes_total", HEAD * BLOCK)
            assert not restore.done()
        finally:
            (faults.off if peer_recovers else peer.kill)()
    reader.wait_metric("orbitkv_pool_pinned_bytes", 0)
    end = COUNT if peer_recovers else HEAD
    assert restore.result() == [BLOCKS[i] if i < end else None for i in order]


@pytest.mark.parametrize("kind", [Blocking, Adapter, LmCache])
@pytest.mark.parametrize("peer_recovers", [True, False])
def test_the_head_is_copied_while_the_rest_is_read(kv, disk, faults, kind, peer_recovers):
    restore_from_a_stalled_peer(kv, disk, faults, kind, peer_recovers)


@pytest.mark.parametrize("peer_recovers", [True, False])
def test_chunks_overlap_in_any_order_and_around_misses(kv, disk, faults, peer_recovers):
    order = [COUNT, 1, 0, 2, 3, COUNT + 1, 7, 5, 6, 4, 20, COUNT + 2, 9]
    restore_from_a_stalled_peer(kv, disk, faults, LmCache, peer_recovers, order)


@pytest.mark.parametrize("budget", ["2mb", "64mb"])
@pytest.mark.parametrize("corrupt", [{1}, {10}, {2, 3, 9}])
def test_a_corrupt_chunk_costs_no_unrelated_one(kv, disk, budget, corrupt):
    """Each chunk is of another group of layers, so none continues a corrupt one.

    With the small budget, the later chunks are still on the SSD when a copy fails.
    """
    manager = kv.manager(*ssd(disk), "--pool-size=128mb", f"--query-budget={budget}")
    plugin, keys = Plugin(kv, manager, query_timeout_ms=600_000), []
    for group in range(COUNT):
        keys += names(1, group=group)
    assert plugin.set(keys, BLOCKS)
    empty_pool(manager)
    for path in disk.glob("*.blocks"):
        offsets = [path.read_bytes().find(BLOCKS[i][:64]) for i in corrupt]
        for offset in offsets:
            if offset >= 0:
                flip(path, offset)
    restored = plugin.get(keys, BLOCK)
    assert {i for i in range(COUNT) if restored[i] != BLOCKS[i]} == corrupt
    assert {restored[i] for i in corrupt} == {None}
