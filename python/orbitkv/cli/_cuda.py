"""Allocates and copies GPU memory through libcuda.so.1, for checks that must not need PyTorch."""

from __future__ import annotations

import contextlib
import ctypes
import uuid
from collections.abc import Iterator
from ctypes import byref, c_int, c_size_t, c_uint64, c_void_p
from typing import Any

from .._client.errors import Error

_STREAM_NON_BLOCKING = 1
_REGISTER_PORTABLE = 1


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
    count = c_int()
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
        address = c_uint64()
        gpu.call("cuMemAlloc_v2", byref(address), c_size_t(nbytes))
        self.gpu, self.address, self.nbytes = gpu, address.value, nbytes
        self._sources: list[bytes] = []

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
        self.gpu.call("cuMemFree_v2", c_uint64(self.address))
