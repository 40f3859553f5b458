"""Restores that leave their checksums to the engine."""

import ctypes

import kvssd
import pytest
from kvharness import hashes, payload
from test_gpu import KIB, library  # noqa: F401
from test_gpu import site as gpu_site

import orbitkv
from orbitkv.cli._cuda import Gpu, GpuBuffer

site = gpu_site
pytestmark = pytest.mark.any_driver
VERIFIED = "orbitkv_load_verified_bytes_total"
SLOTS = 3


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


class Engine:
    """It has saved `count` blocks, and restores their last two slots."""

    def __init__(self, manager, count, slot_bytes):
        self.cache, self.keys, self.slot_bytes = manager.connect(), hashes(count), slot_bytes
        self.blocks = self.cache.namespace("model", [slot_bytes] * SLOTS)
        data = payload(count * SLOTS * slot_bytes)
        assert self.blocks.save(self.keys, data) == count
        slots = [data[at : at + slot_bytes] for at in range(0, len(data), slot_bytes)]
        self.wanted = list(zip(slots[1::SLOTS], slots[2::SLOTS], strict=True))
        self.pages = GpuBuffer(Gpu(0), count * 2 * slot_bytes)
        self.registration = self.cache.register(self.pages)

    def restore(self):
        size, checksums = self.slot_bytes, (ctypes.c_uint32 * len(self.keys))(7)
        pieces = [orbitkv.Piece(self.pages, size, 2 * size, offset) for offset in (0, size)]
        layout, ids = orbitkv.Layout(pieces, first_slot=1), range(len(self.keys))
        with self.blocks.start_restore(self.keys, layout, ids, checksums=checksums) as restore:
            assert restore.wait() == len(self.keys)
        assert self.pages.read() == b"".join(map(b"".join, self.wanted))
        return list(checksums)

    def checksums(self):
        return [(crc32c(first) + 3 * crc32c(second)) % 2**32 for first, second in self.wanted]


def test_the_manager_reads_no_byte_of_a_long_restore(site):
    manager = site.manager()
    engine = Engine(manager, 2500, 16)
    assert engine.restore() == engine.checksums()
    assert manager.metric(VERIFIED) == 0


def test_the_manager_verifies_a_staged_restore_itself(site):
    manager = site.manager("--devices=none")
    engine = Engine(manager, 8, KIB)
    assert engine.restore() == [0] * 8
    assert manager.metric(VERIFIED) == 8 * 2 * KIB


def test_blocks_that_arrive_in_several_windows_have_their_own_checksums(site, disk):
    manager = site.manager(*kvssd.ssd(disk), f"--query-budget={4 * SLOTS * KIB}")
    engine = Engine(manager, 20, KIB)
    kvssd.empty_pool(manager)
    part = orbitkv.Keys(engine.blocks, engine.keys, prefix=True)
    with engine.cache.start_lease([part], sliding=True) as lease:
        assert lease.wait() == 20
        assert engine.restore() == engine.checksums()
