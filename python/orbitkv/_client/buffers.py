"""Turns Python arguments into the addresses and numbers that liborbitkv takes.

Payloads are never copied. numpy and torch are used only if the caller has imported them.
"""

from __future__ import annotations

import ctypes
import math
import operator
import sys
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from . import native
from .errors import InvalidArgumentError


class Region(NamedTuple):
    """Contiguous memory, valid while `owner` lives. Only GPU memory has a current `stream`."""

    address: int
    nbytes: int
    readonly: bool
    owner: object
    stream: Callable[[], int] | None = None


class _PyBuffer(ctypes.Structure):
    """Py_buffer: the address, then ten fields of at most a word each."""

    _fields_ = (("buf", ctypes.c_void_p), ("rest", ctypes.c_void_p * 10))


# ctypes' own from_buffer() refuses read-only objects such as bytes.
_get_buffer = ctypes.PYFUNCTYPE(
    ctypes.c_int, ctypes.py_object, ctypes.POINTER(_PyBuffer), ctypes.c_int
)(("PyObject_GetBuffer", ctypes.pythonapi))
_release_buffer = ctypes.PYFUNCTYPE(None, ctypes.POINTER(_PyBuffer))(
    ("PyBuffer_Release", ctypes.pythonapi)
)


def _tensor_region(tensor: Any, name: str) -> Region:
    torch, device = sys.modules["torch"], tensor.device
    # PyTorch calls AMD's GPUs "cuda" too.
    if device.type != "cpu" and (device.type != "cuda" or torch.version.hip):
        raise InvalidArgumentError(
            f"{name} is on the device '{device}'; only host memory and NVIDIA GPUs are supported"
        )
    if tensor.layout != torch.strided or not tensor.is_contiguous():
        raise InvalidArgumentError(f"{name} is not contiguous")
    nbytes = tensor.numel() * tensor.element_size()
    stream = None if device.type == "cpu" else lambda: torch.cuda.current_stream(device).cuda_stream
    return Region(tensor.data_ptr(), nbytes, False, tensor.untyped_storage(), stream)


def _cuda_array_region(array: Any, name: str) -> Region:
    """The CUDA array interface of CuPy, Numba and others."""
    interface = array.__cuda_array_interface__
    shape, width = interface["shape"], int(interface["typestr"][2:])
    for axis, stride in enumerate(interface.get("strides") or ()):
        if shape[axis] > 1 and stride != math.prod(shape[axis + 1 :]) * width:
            raise InvalidArgumentError(f"{name} is not contiguous")
    address, readonly = interface["data"]

    def stream() -> int:
        return array.__cuda_array_interface__.get("stream") or 0

    return Region(address, math.prod(shape) * width, readonly, array, stream)


def _array_region(array: Any, name: str) -> Region:
    """The buffer protocol would do, but not for extension types such as bfloat16."""
    if array.dtype.hasobject:
        raise InvalidArgumentError(f"{name} holds Python objects, not numbers")
    if not array.flags.c_contiguous:
        raise InvalidArgumentError(f"{name} is not contiguous")
    return Region(array.ctypes.data, array.nbytes, not array.flags.writeable, array)


def region_of(buffer: Any, name: str) -> Region:
    if isinstance(buffer, getattr(sys.modules.get("torch"), "Tensor", ())):
        return _tensor_region(buffer, name)
    if isinstance(buffer, getattr(sys.modules.get("numpy"), "ndarray", ())):
        return _array_region(buffer, name)
    if hasattr(buffer, "__cuda_array_interface__"):
        return _cuda_array_region(buffer, name)
    try:
        # The view also prevents a resize of the buffer.
        view = memoryview(buffer)
    except TypeError:
        raise TypeError(
            f"{name} must be bytes, a bytearray, a memoryview, a numpy array or a torch tensor, "
            f"not {type(buffer).__name__}"
        ) from None
    if view.format.endswith("O"):
        raise InvalidArgumentError(f"{name} holds Python objects, not numbers")
    if not view.c_contiguous:
        raise InvalidArgumentError(f"{name} is not contiguous")
    exported = _PyBuffer()
    _get_buffer(view, exported, 0)
    address = exported.buf or 0
    _release_buffer(exported)
    return Region(address, view.nbytes, view.readonly, view)


def keys_of(hashes: Sequence[bytes]) -> native.Keys:
    if isinstance(hashes, (str, bytes, bytearray, set, frozenset)):
        raise TypeError(f"hashes must be a list of bytes, not {type(hashes).__name__}")
    items = tuple(hashes)
    try:
        joined = b"".join(items)
        lengths = bytes(map(len, items))
    except (TypeError, ValueError):
        raise _bad_hash(items) from None
    uniform = items and lengths.count(lengths[0]) == len(items)
    if 0 in lengths or (lengths[0] * len(items) if uniform else sum(lengths)) != len(joined):
        raise _bad_hash(items)
    if uniform:
        return native.Keys(joined, len(items), lengths[0], None)
    return native.Keys(joined, len(items), 0, lengths)


def _bad_hash(items: Sequence[object]) -> Exception:
    for index, item in enumerate(items):
        if not isinstance(item, (bytes, bytearray)):
            return TypeError(f"hashes[{index}] must be bytes, not {type(item).__name__}")
        if not 1 <= len(item) <= native.MAX_HASH_BYTES:
            return InvalidArgumentError(
                f"hashes[{index}] has {len(item)} bytes; a hash has 1 to {native.MAX_HASH_BYTES}"
            )
    return TypeError("hashes must be a list of bytes")


def integer(value: Any, name: str, low: int, high: int = sys.maxsize) -> int:
    """Checks the range, because ctypes truncates silently."""
    if isinstance(value, bool):  # An option of `true` would become a timeout of 1 ms.
        raise TypeError(f"{name} must be an int, not bool")
    try:
        number = operator.index(value)
    except TypeError:
        raise TypeError(f"{name} must be an int, not {type(value).__name__}") from None
    if not low <= number <= high:
        raise InvalidArgumentError(f"{name} must be from {low} to {high}, not {number}")
    return number
