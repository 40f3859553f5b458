"""Allocates and copies GPU memory through libcuda.so.1, for checks that must not need PyTorch."""

from __future__ import annotations

import contextlib
import ctypes
import os
import uuid
from collections.abc import Iterator
from ctypes import byref, c_int, c_size_t, c_uint64, c_void_p
from typing import Any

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


def _call(name: str, *arguments: object) -> None:
    try:
        driver = ctypes.CDLL("libcuda.so.1")
    except OSError as error:
        raise Error(f"cannot load the NVIDIA driver: {error}") from None
    if result := getattr(driver, name)(*arguments):
        text = ctypes.c_char_p()
        driver.cuGetErrorName(result, byref(text))
        raise Error(f"{name} failed: {(text.value or b'CUDA error').decode()} ({result})")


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
        self.ordinal = ordinal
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

    def call(self, name: str, *arguments: object) -> None:
        _call("cuCtxPushCurrent_v2", self._context)
        try:
            _call(name, *arguments)
        finally:
            _call("cuCtxPopCurrent_v2", byref(c_void_p()))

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
        out = ctypes.create_string_buffer(self.nbytes)
        self.gpu.start_copy(ctypes.addressof(out), self.address, self.nbytes)
        self.gpu.synchronize()
        self._sources.clear()
        return out.raw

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
