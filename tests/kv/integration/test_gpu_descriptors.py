"""Memory of cuMemCreate, which the manager gets as a POSIX descriptor."""

import contextlib
import os
import socket
import struct
import uuid
from ctypes import byref, c_int, c_size_t, c_uint64
from pathlib import Path

import pytest
from kvharness import hashes, payload, wait_for
from test_gpu import DIRECT, HANDLES, KIB, MIB, gpu_check, library  # noqa: F401
from test_gpu import site as gpu_site
from test_manager_limits import field, raw_engine, sealed_memory

import orbitkv
from orbitkv.cli._cuda import Gpu, VirtualBuffer

site = gpu_site


def references(pid):
    """How many descriptors and mappings of such memory the process has."""
    names = []
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            names.append(os.readlink(link))
    return str(names).count("fake-vmm"), Path(f"/proc/{pid}/maps").read_text().count("fake-vmm")


def wait_released(manager):
    wait_for(lambda: references(manager.pid) == (0, 0), "the manager to release the memory")
    count = manager.driver.count
    wait_for(lambda: count("reserve") == count("unreserve"), "the addresses to be freed")


class Segments:
    """An allocation for each layer."""

    def __init__(self, manager, count, **options):
        self.cache, gpu = manager.connect(**options), Gpu(0)
        self.blocks = self.cache.namespace("model", count * KIB)
        self.buffers = [VirtualBuffer(gpu, 2 * KIB) for _ in range(count)]
        self.layout = orbitkv.Layout([orbitkv.Piece(buffer, KIB) for buffer in self.buffers])
        self.register()

    def register(self):
        self.registrations = [self.cache.register(buffer) for buffer in self.buffers]

    def unregister(self):
        for registration in self.registrations:
            registration.close()

    def round_trip(self, seed):
        pages = [payload(KIB, f"{seed} {layer}") for layer in range(len(self.buffers))]
        for buffer, page in zip(self.buffers, pages, strict=True):
            buffer.start_write(page)
        assert self.blocks.start_save(hashes(1, seed), self.layout, [0]).wait() == 1
        assert self.blocks.start_restore(hashes(1, seed), self.layout, [1]).wait() == 1
        assert [buffer.read()[KIB:] for buffer in self.buffers] == pages

    def close(self):
        self.cache.close()
        for buffer in self.buffers:
            buffer.close()


@pytest.mark.any_driver
@pytest.mark.parametrize("lazy", [False, True])
def test_copies_are_direct_also_after_a_restart(site, lazy):
    site.require_descriptors()
    manager = site.manager()
    with contextlib.closing(Segments(manager, 80, lazy=lazy)) as engine:
        engine.round_trip(0)
        assert (manager.metric(DIRECT), manager.metric(HANDLES)) == (2 * 80 * KIB, 80)
        manager.kill()
        manager.start()
        assert engine.blocks.lookup(hashes(1)) == 0  # This notices the old connection's end.
        engine.round_trip(1)
        engine.unregister()
        assert manager.metric(HANDLES) == 0
        engine.register()
        engine.round_trip(2)
        assert (manager.metric(DIRECT), manager.metric(HANDLES)) == (4 * 80 * KIB, 80)


@pytest.mark.parametrize(
    ("count", "flags", "switches", "cause"),
    [
        (256, [], [], None),
        (257, [], [], "at most 256 allocations"),
        (3, ["--devices=none"], [], "is not among the manager's --devices"),
        (3, [], ["no-import"], "cannot import a descriptor"),
        (3, [], ["fail"], "cannot copy from the GPU"),
    ],
)
def test_no_descriptor_is_left(site, count, flags, switches, cause):
    manager, before = site.manager(*flags, switches=switches), references("self")
    with contextlib.closing(Segments(manager, count)) as engine:
        engine.round_trip(0)
        reason = engine.registrations[-1].staging_reason
        assert cause in reason if cause else reason is None
        wait_for(lambda: references(manager.pid)[0] == 0, "the descriptors to be closed")
    wait_released(manager)
    assert references("self") == before


def remap(buffer, other):
    """Puts the other's memory at the buffer's addresses."""
    call, address, size = buffer.gpu.call, c_uint64(buffer.address), c_size_t()
    call("cuMemGetAddressRange_v2", byref(c_uint64()), byref(size), address)
    call("cuMemUnmap", address, size)
    call("cuMemMap", address, size, c_size_t(0), other._handle, c_uint64(0))
    full_access_for_gpu_0 = (c_int * 3)(1, 0, 3)
    call("cuMemSetAccess", address, size, full_access_for_gpu_0, c_size_t(1))


@pytest.mark.any_driver
@pytest.mark.parametrize("registers_again", [True, False])
def test_an_unclosed_operation_does_not_lead_copies_to_replaced_memory(site, registers_again):
    site.require_descriptors()
    manager = site.manager()
    with (
        contextlib.closing(VirtualBuffer(Gpu(0), 2 * KIB)) as other,
        contextlib.closing(Segments(manager, 1)) as engine,
    ):
        unclosed = engine.blocks.start_save(hashes(1, "before"), engine.layout, [0])
        assert unclosed.wait() == 1
        engine.unregister()
        remap(engine.buffers[0], other)
        if registers_again:
            engine.register()
        engine.round_trip(0)
        assert manager.metric(DIRECT) == (3 * KIB if registers_again else KIB)


def test_memory_that_cannot_be_exported_again_is_staged(site):
    manager = site.manager(start=False)
    with contextlib.closing(Segments(manager, 2, lazy=True)) as engine:
        site.driver.set("no-export")
        manager.start()
        engine.round_trip(0)
        assert "cannot export the memory as a descriptor" in engine.registrations[0].staging_reason


def test_a_manager_that_never_greets_is_a_miss(site):
    manager = site.manager()
    manager.pause()
    with contextlib.closing(Segments(manager, 2, lazy=True, timeout=0.1)) as engine:
        save = engine.blocks.start_save(hashes(1), engine.layout, [0])
        assert (save.wait(), save.unavailable) == (0, True)
    manager.resume()


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_frozen_manager_costs_a_sleep_only_one_timeout(site):
    """A timeout for each allocation would take 1,000 s."""
    manager = site.manager()
    with contextlib.closing(Segments(manager, 200, timeout=5)) as engine:
        engine.round_trip(0)
        manager.pause()
        engine.unregister()
    manager.resume()
    wait_released(manager)


def error_of_a_raw_save(kv, manager, gpu, fds, nbytes):
    """The formats are those of src/kv/channel/channel.h."""
    channel, cell, ring, save = sealed_memory(kv, 4 * MIB), 4096, 4096 + 65536, 3
    stream = raw_engine(kv, manager, channel=channel)
    stream.send(field(2, field(1, 1) + field(2, b"raw") + field(3, KIB)))
    memory = field(1, 2) + field(2, nbytes) + field(3, uuid.UUID(gpu.uuid[4:]).bytes)
    socket.send_fds(stream, [field(3, memory)], fds)
    header = struct.pack("<IHHIIIIQIII20x", 128, save, 0, 0, 1, 3, 1, 0, 1, 1, 1)
    piece = struct.pack("<I4xQQQ", 2, 0, KIB, KIB)
    os.pwrite(channel, header + piece + bytes(4) + b"\1k", ring)
    os.pwrite(channel, struct.pack("<Q", 128), 0)
    stream.send(field(15, 1))  # It means nothing, but wakes the manager.
    wait_for(lambda: os.pread(channel, 1, cell) == b"\1", "the answer")
    stream.close()
    return os.pread(channel, 232, cell + 24).split(b"\0")[0].decode()


def test_a_descriptor_of_the_wrong_kind_or_size_gets_an_error(kv, site):
    manager, gpu = site.manager(), Gpu(0)
    good = kv.enter_context(contextlib.closing(VirtualBuffer(gpu, 4 * MIB))).export()
    kv.callback(os.close, good)
    stream = kv.enter_context(socket.socket(socket.AF_UNIX))
    cases = [
        (gpu, [], 4 * MIB, "came without its descriptor"),
        (gpu, [sealed_memory(kv, 4 * MIB)], 4 * MIB, "cannot import a descriptor"),
        (gpu, [stream.fileno()], 4 * MIB, "cannot import a descriptor"),
        (Gpu(1), [good], 4 * MIB, "with the given size and GPU"),
        *((gpu, [good], n, "with the given size") for n in (2 * MIB, 4 * MIB + 1, 6 * MIB)),
        (gpu, [good], 1 << 63, "address space"),
    ]
    for *case, cause in cases:
        assert cause in error_of_a_raw_save(kv, manager, *case)
    assert error_of_a_raw_save(kv, manager, gpu, [good], 4 * MIB) == ""
    assert (manager.metric(DIRECT), manager.get("/health")[0]) == (KIB, 200)
    wait_released(manager)


def test_gpu_check_fails_only_for_descriptors_that_an_engine_would_use(site):
    manager, flags = site.manager(switches=["no-descriptors"]), ["--device=0", "--piece-kib=256"]
    status, report = gpu_check(manager, *flags)
    assert status == 1
    assert "orbitkv.force_cuda_ipc" in report["errors"][0]
    site.driver.set("no-descriptors")
    status, report = gpu_check(manager, *flags)
    assert status == 0
    assert "GPU 0 has no descriptors" in report["warnings"][0]
