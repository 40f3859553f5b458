"""The process gate: real etcd, two managers and the engine-level client."""

import time

from kvharness import hashes, payload, wait_for
from kvpeers import NO_RETRIES, NO_STALLS, PATIENT, assert_moved, wait_members

import orbitkv

BLOCKS = 32
BLOCK_BYTES = 256
TOTAL_BYTES = BLOCKS * BLOCK_BYTES
HALF_TTL_S = 6


class Engine:
    """Registered memory that stands for an engine's KV pages."""

    def __init__(self, manager):
        cache = manager.connect()
        self.blocks = cache.namespace("gate", BLOCK_BYTES)
        self.pages = cache.allocate(TOTAL_BYTES)
        self.layout = orbitkv.Layout([orbitkv.Piece(self.pages, BLOCK_BYTES)])

    def save(self, keys):
        with self.blocks.start_save(keys, self.layout, range(BLOCKS)) as save:
            return save.wait()

    def load(self, keys):
        with self.blocks.start_query(keys) as query:
            if query.wait() < BLOCKS:
                return 0
            with self.blocks.start_restore(keys, self.layout, range(BLOCKS)) as restore:
                return restore.wait()


def test_remote_restore_then_local_restore_without_etcd(kv, transport):
    etcd = kv.etcd()
    nodes = ["cache-a", "cache-b"]
    a = kv.member(etcd, "cache-a", nodes, *PATIENT)
    b = kv.member(etcd, "cache-b", nodes, NO_STALLS, NO_RETRIES)  # Its lease is to run out.
    wait_members(a, b)
    source, consumer = Engine(a), Engine(b)
    keys, data = hashes(BLOCKS), payload(TOTAL_BYTES)

    source.pages[:] = data
    assert source.save(keys) == BLOCKS
    a.sync()
    assert consumer.load(keys) == BLOCKS
    assert consumer.pages == data
    fetched = b.metric("orbitkv_remote_fetch_bytes_total")
    assert fetched >= TOTAL_BYTES
    assert_moved(b, transport, fetched)
    assert a.metric("orbitkv_transfer_sent_bytes_total") >= TOTAL_BYTES

    # Local restores work throughout the outage, also after remote admission has ended.
    etcd.kill()
    past_admission_s = time.monotonic() + HALF_TTL_S + 1

    def restores_after_admission_ended():
        ended = time.monotonic() > past_admission_s
        consumer.pages[:] = bytes(TOTAL_BYTES)
        assert consumer.load(keys) == BLOCKS
        assert consumer.pages == data
        return ended

    wait_for(restores_after_admission_ended, "half of the lease to pass")
    assert b.metric("orbitkv_remote_fetch_bytes_total") == fetched
