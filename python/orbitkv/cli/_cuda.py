"""Allocates and copies GPU memory through libcuda.so.1, for checks that must not need PyTorch."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import mmap
import os
import time
import uuid
from collections.abc import Iterator, Sequence
from ctypes import byref, c_int, c_size_t, c_uint64, c_void_p
from typing import Any

from .._client.buffers import region_of
from .._client.errors import OK, Error
from .._client.native import Failure, library

_STREAM_NON_BLOCKING = 1
_REGISTER_PORTABLE = 1
_ALLOCATION_PINNED = 1
_HANDLE_POSIX_DESCRIPTOR = 1
_LOCATION_DEVICE = 1
_ACCESS_READ_WRITE = 3
_GRANULARITY_MINIMUM = 0
_NO_FLAGS = c_uint64(0)
_NOT_READY = 600
_SAME_ADDRESS_FOR_PINNED_MEMORY = 91
_ACCESS_IN_STREAM_ORDER = 1
_PREFER_OVERLAP_WITH_COMPUTE = 1
_EVENT_TIMEOUT_S = 30
_PIN_BYTES = 1 << 30  # Some kernels refuse to pin more than 2 GiB in one call.


class _AllocationProperties(ctypes.Structure):
    """CUmemAllocationProp."""

    _fields_ = (
        ("type", c_int),
        ("handle_types", c_int),
        ("location_type", c_int),
        ("location_id", c_int),
        ("win32_metadata", c_void_p),
        ("flags", c_uint64),
    )


class _Access(ctypes.Structure):
    """CUmemAccessDesc."""

    _fields_ = (("location_type", c_int), ("location_id", c_int), ("flags", c_int))


class _CopyAttributes(ctypes.Structure):
    """CUmemcpyAttributes."""

    _fields_ = (("source_order", c_int), ("location_hints", c_int * 4), ("flags", c_int))


@functools.cache
def _driver() -> ctypes.CDLL:
    try:
        return ctypes.CDLL("libcuda.so.1")
    except OSError as error:
        raise Error(f"cannot load the NVIDIA driver: {error}") from None


def has_call(name: str) -> bool:
    return hasattr(_driver(), name)


def _check(name: str, result: int) -> None:
    if result:
        text = ctypes.c_char_p()
        _driver().cuGetErrorName(result, byref(text))
        raise Error(f"{name} failed: {(text.value or b'CUDA error').decode()} ({result})")


def _call(name: str, *arguments: object) -> None:
    _check(name, getattr(_driver(), name)(*arguments))


def gpu_count() -> int:
    count, failure = c_int(), Failure()
    if library().orbitkv_device_check(failure) != OK:
        raise Error(str(failure))
    _call("cuInit", 0)
    _call("cuDeviceGetCount", byref(count))
    return count.value


def driver_version() -> str:
    """The newest CUDA that the driver supports."""
    version = c_int()
    _call("cuDriverGetVersion", byref(version))
    return f"{version.value // 1000}.{version.value % 1000 // 10}"


class Gpu:
    """One GPU's primary context and a stream. Both last as long as the process."""

    def __init__(self, ordinal: int) -> None:
        if not 0 <= ordinal < (count := gpu_count()):
            raise Error(f"there is no GPU {ordinal} among the {count} visible GPUs")
        device, name = c_int(), ctypes.create_string_buffer(256)
        self.ordinal, self._device = ordinal, device
        self._context, self.stream = c_void_p(), c_void_p()
        _call("cuDeviceGet", byref(device), ordinal)
        _call("cuDeviceGetName", name, len(name), device)
        _call("cuDevicePrimaryCtxRetain", byref(self._context), device)
        self.call("cuStreamCreate", byref(self.stream), _STREAM_NON_BLOCKING)
        self.name = name.value.decode(errors="replace")
        _call("cuDeviceGetPCIBusId", name, len(name), device)
        self.bus_id = name.value.decode(errors="replace").lower()
        _call("cuDeviceGetUuid_v2", name, device)
        self.uuid = f"GPU-{uuid.UUID(bytes=name.raw[:16])}"

    @contextlib.contextmanager
    def _current(self) -> Iterator[None]:
        _call("cuCtxPushCurrent_v2", self._context)
        try:
            yield
        finally:
            _call("cuCtxPopCurrent_v2", byref(c_void_p()))

    def call(self, name: str, *arguments: object) -> None:
        with self._current():
            _call(name, *arguments)

    def takes_batches(self) -> bool:
        """The batch call faults where pinned memory has another address on the GPU, as in WSL2."""
        same = c_int()
        _call("cuDeviceGetAttribute", byref(same), _SAME_ADDRESS_FOR_PINNED_MEMORY, self._device)
        return bool(same) and (has_call("cuMemcpyBatchAsync_v2") or has_call("cuMemcpyBatchAsync"))

    @contextlib.contextmanager
    def event(self) -> Iterator[c_void_p]:
        event = c_void_p()
        self.call("cuEventCreate", byref(event), 0)
        try:
            yield event
        finally:
            self.call("cuEventDestroy_v2", event)

    def await_event(self, event: c_void_p, pause_s: float = 0) -> None:
        deadline_s = time.monotonic() + _EVENT_TIMEOUT_S
        with self._current():
            while (result := _driver().cuEventQuery(event)) == _NOT_READY:
                if time.monotonic() > deadline_s:
                    raise Error(f"the GPU did not finish its work within {_EVENT_TIMEOUT_S} s")
                time.sleep(pause_s)
        _check("cuEventQuery", result)

    def memory(self) -> tuple[int, int]:
        """The free and the total bytes."""
        free, total = c_size_t(), c_size_t()
        self.call("cuMemGetInfo_v2", byref(free), byref(total))
        return free.value, total.value

    def start_copy(self, to: int, source: int, nbytes: int) -> None:
        self.call("cuMemcpyAsync", c_uint64(to), c_uint64(source), c_size_t(nbytes), self.stream)

    def synchronize(self) -> None:
        self.call("cuStreamSynchronize", self.stream)

    @contextlib.contextmanager
    def pinned(self, address: int, nbytes: int) -> Iterator[None]:
        self.call("cuMemHostRegister_v2", c_void_p(address), c_size_t(nbytes), _REGISTER_PORTABLE)
        try:
            yield
        finally:
            self.synchronize()
            self.call("cuMemHostUnregister", c_void_p(address))


class HostMemory:
    """Whole pages, which are pinned in parts. No copy may cross the border of two parts."""

    def __init__(self, nbytes: int) -> None:
        self.data = mmap.mmap(-1, nbytes, flags=mmap.MAP_PRIVATE)
        self.address = region_of(self.data, "data").address

    def _parts(self, start: int, nbytes: int) -> Iterator[tuple[int, int]]:
        end = start + nbytes
        while start < end:
            length = min(_PIN_BYTES - start % _PIN_BYTES, end - start)
            yield start, length
            start += length

    @contextlib.contextmanager
    def pinned(self, gpu: Gpu) -> Iterator[None]:
        """For all GPUs."""
        with contextlib.ExitStack() as stack:
            for start, length in self._parts(0, len(self.data)):
                stack.enter_context(gpu.pinned(self.address + start, length))
            yield

    def start_upload(self, buffer: GpuBuffer, nbytes: int, start: int = 0) -> None:
        for at, length in self._parts(start, nbytes):
            buffer.gpu.start_copy(buffer.address + at - start, self.address + at, length)

    def start_download(self, buffer: GpuBuffer, nbytes: int) -> None:
        for at, length in self._parts(0, nbytes):
            buffer.gpu.start_copy(self.address + at, buffer.address + at, length)


class Batch:
    """Copies of one size, made by one batch call with the attributes that the manager uses."""

    def __init__(self, gpu: Gpu, to: Sequence[int], sources: Sequence[int], nbytes: int) -> None:
        self._gpu, count = gpu, len(to)
        arrays = [(c_uint64 * count)(*each) for each in (to, sources, [nbytes] * count)]
        how = _CopyAttributes(_ACCESS_IN_STREAM_ORDER, flags=_PREFER_OVERLAP_WITH_COMPUTE)
        self._arguments = (*arrays, c_size_t(count), byref(how), byref(c_size_t(0)), c_size_t(1))

    def run(self) -> None:
        gpu = self._gpu
        with gpu.event() as end:
            if has_call("cuMemcpyBatchAsync_v2"):
                gpu.call("cuMemcpyBatchAsync_v2", *self._arguments, gpu.stream)
            else:  # CUDA 12 also returns the index of a copy that failed.
                gpu.call("cuMemcpyBatchAsync", *self._arguments, byref(c_size_t()), gpu.stream)
            gpu.call("cuEventRecord", end, gpu.stream)
            gpu.await_event(end)


class GpuBuffer:
    """One allocation, which the package accepts like a tensor."""

    def __init__(self, gpu: Gpu, nbytes: int) -> None:
        self.gpu, self.nbytes = gpu, nbytes
        self._sources: list[bytes] = []
        with contextlib.ExitStack() as undo:
            self.address = self._allocate(undo)
            self._undo = undo.pop_all()

    def _allocate(self, undo: contextlib.ExitStack) -> int:
        address = c_uint64()
        self.gpu.call("cuMemAlloc_v2", byref(address), c_size_t(self.nbytes))
        undo.callback(self.gpu.call, "cuMemFree_v2", address)
        return address.value

    @property
    def __cuda_array_interface__(self) -> dict[str, Any]:
        return {
            "version": 3,
            "shape": (self.nbytes,),
            "typestr": "|u1",
            "data": (self.address, False),
            "stream": self.gpu.stream.value,
        }

    def start_write(self, data: bytes, offset: int = 0) -> None:
        """Queues the write on the stream, as an engine queues a kernel."""
        self._sources.append(data)
        source = ctypes.cast(ctypes.c_char_p(data), c_void_p).value or 0
        self.gpu.start_copy(self.address + offset, source, len(data))

    def read(self) -> bytes:
        out = bytearray(self.nbytes)
        self.read_into(out)
        return bytes(out)

    def read_into(self, out: bytearray) -> None:
        target = (ctypes.c_char * self.nbytes).from_buffer(out)
        self.gpu.start_copy(ctypes.addressof(target), self.address, self.nbytes)
        self.gpu.synchronize()
        self._sources.clear()

    def close(self) -> None:
        self.gpu.synchronize()
        self._undo.close()


class VirtualBuffer(GpuBuffer):
    """One that is shared by a POSIX descriptor, like a segment of vLLM's extensible KV cache."""

    def _allocate(self, undo: contextlib.ExitStack) -> int:
        call, location = self.gpu.call, (_LOCATION_DEVICE, self.gpu.ordinal)
        kind = _AllocationProperties(_ALLOCATION_PINNED, _HANDLE_POSIX_DESCRIPTOR, *location)
        granule, address, self._handle = c_size_t(), c_uint64(), c_uint64()
        call("cuMemGetAllocationGranularity", byref(granule), byref(kind), _GRANULARITY_MINIMUM)
        size = c_size_t(self.nbytes + -self.nbytes % granule.value)
        call("cuMemCreate", byref(self._handle), size, byref(kind), _NO_FLAGS)
        undo.callback(call, "cuMemRelease", self._handle)
        call("cuMemAddressReserve", byref(address), size, c_size_t(0), c_uint64(0), _NO_FLAGS)
        undo.callback(call, "cuMemAddressFree", address, size)
        call("cuMemMap", address, size, c_size_t(0), self._handle, _NO_FLAGS)
        undo.callback(call, "cuMemUnmap", address, size)
        access = _Access(*location, _ACCESS_READ_WRITE)
        call("cuMemSetAccess", address, size, byref(access), c_size_t(1))
        return address.value

    def export(self) -> int:
        """A new descriptor, which the caller closes."""
        fd, kind = c_int(), _HANDLE_POSIX_DESCRIPTOR
        self.gpu.call("cuMemExportToShareableHandle", byref(fd), self._handle, kind, _NO_FLAGS)
        return fd.value


def why_no_descriptors(gpu: Gpu) -> str | None:
    try:
        with contextlib.closing(VirtualBuffer(gpu, 1)) as buffer:
            os.close(buffer.export())
    except Error as error:
        return str(error)
    return None
