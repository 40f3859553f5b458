"""Finds liborbitkv and declares include/orbitkv.h to ctypes, which releases the GIL in calls."""

from __future__ import annotations

import ctypes
import functools
import os
import weakref
from collections.abc import Callable
from ctypes import c_char_p, c_int, c_size_t, c_uint32, c_uint64, c_void_p
from pathlib import Path

from .errors import Error

CONNECT_LAZY = 1
CONNECT_PINNED = 2
DEVICE_STAGED = 1
DEVICE_NO_BATCH = 2
NO_STREAM = -1
LEASE_NO_WAIT = 2
LEASE_OVERLAP = 4
LEASE_NEW_REQUEST = 8
LEASE_SLIDING = 1
FEED_BYTES = 4 << 20
MAX_DETAILS_BYTES = 2048
MAX_HASH_BYTES = 255
MAX_MODEL_BYTES = 255
MAX_NODE_ID_BYTES = 128
MAX_RETENTION_S = 86400
MAX_SLOTS = 2048
PART_PREFIX = 1
PART_UNLINKED = 2
PART_TURN = 4

_LIBRARY = "liborbitkv.so"


class Failure(ctypes.Structure):
    _fields_ = (("code", c_int), ("message", ctypes.c_char * 384))

    def __str__(self) -> str:
        return bytes(self.message).decode(errors="replace")


class Config(ctypes.Structure):
    _fields_ = (
        ("socket_path", c_char_p),
        ("instance", c_char_p),
        ("timeout_ms", c_uint32),
        ("flags", c_uint32),
        ("reserved", c_uint64 * 4),
    )


class Capacity(ctypes.Structure):
    _fields_ = (
        ("pool_bytes", c_uint64),
        ("other_tiers", c_uint32),
        ("connections", c_uint32),
        ("drop_mark", c_uint32),
        ("reserved", c_uint32 * 3),
    )


class Label(ctypes.Structure):
    _fields_ = (("model", c_char_p), ("details", c_char_p), ("reserved", c_uint64 * 4))


class Keys(ctypes.Structure):
    _fields_ = (
        ("hashes", c_char_p),
        ("count", c_size_t),
        ("hash_bytes", c_size_t),
        ("lengths", c_char_p),
    )


class Part(ctypes.Structure):
    _fields_ = (("ns", c_void_p), ("keys", Keys), ("flags", c_uint32), ("reserved", c_uint32))


class Description(ctypes.Structure):
    _fields_ = (
        ("topic", c_char_p),
        ("hash_bytes", c_size_t),
        ("parent", c_char_p),
        ("parent_bytes", c_size_t),
        ("tokens", c_void_p),
        ("block_tokens", c_size_t),
    )


class Forecast(ctypes.Structure):
    _fields_ = (
        ("end", c_uint32),
        ("source", c_uint32),
        ("bytes_per_s", c_uint64),
        ("wait_us", c_uint64),
    )


class Piece(ctypes.Structure):
    _fields_ = (("base", c_void_p), ("bytes", c_uint64), ("stride", c_uint64))


class Layout(ctypes.Structure):
    _fields_ = (
        ("pieces", ctypes.POINTER(Piece)),
        ("piece_count", c_size_t),
        ("first_slot", c_size_t),
    )


def library_path() -> Path:
    package = Path(__file__).resolve().parents[1]
    if (package / _LIBRARY).exists():
        return package / _LIBRARY
    if path := os.environ.get("ORBITKV_LIBRARY"):
        return Path(path)
    builds = []
    if build := os.environ.get("OCACHE_BUILD"):
        builds.append(Path(build))
    if manager := os.environ.get("ORBITKV_CACHE_MANAGER_BINARY"):
        builds.append(Path(manager).resolve().parent.parent.parent)
    builds.append(package.parent.parent / "build")
    candidates = [build / "src/kv/client" / _LIBRARY for build in builds]
    for candidate in candidates:
        if candidate.exists():
            return candidate
    raise Error(
        f"cannot find {_LIBRARY} at {', '.join(map(str, candidates))} "
        "(install the package with pip, or set ORBITKV_LIBRARY)"
    )


@functools.cache
def library() -> ctypes.CDLL:
    path = library_path()
    try:
        lib = ctypes.CDLL(os.path.abspath(path))
    except OSError as error:
        raise Error(
            f"cannot load {path}: {error} (install what it lacks with `tools/deps build`, "
            "or use a wheel from `tools/package`, which has its own libraries)"
        ) from None
    handle = c_void_p
    ret = ctypes.POINTER(c_void_p)
    count = ctypes.POINTER(c_size_t)
    keys = ctypes.POINTER(Keys)
    layout = ctypes.POINTER(Layout)
    sizes = ctypes.POINTER(c_uint64)
    label = ctypes.POINTER(Label)
    parts = ctypes.POINTER(Part)
    fallible: dict[str, list[type]] = {
        "connect": [ctypes.POINTER(Config), ret],
        "get_capacity": [handle, ctypes.POINTER(Capacity)],
        "namespace_open_labeled": [handle, c_char_p, c_size_t, sizes, c_size_t, label, ret],
        "namespace_drop": [handle],
        "namespace_last_drop": [handle, ctypes.POINTER(c_uint64)],
        "memory_alloc": [handle, c_size_t, ret],
        "device_check": [],
        "device_register": [handle, c_void_p, c_size_t, c_uint32, ret],
        "device_status": [handle],
        "lookup": [handle, keys, count],
        "save_stamped": [handle, keys, keys, c_uint32, c_void_p, count],
        "restore": [handle, keys, c_void_p, count],
        "query_start": [handle, keys, ret],
        "save_stamped_start": [handle, keys, keys, c_uint32, layout, ctypes.POINTER(c_uint32), ret],
        "restore_unverified_start": [handle, keys, layout, *[ctypes.POINTER(c_uint32)] * 2, ret],
        "find_start": [handle, parts, c_size_t, ret],
        "lease_start_unless_slow": [handle, parts, c_size_t, c_uint32, c_uint32, c_uint64, ret],
        "prefetch_start": [handle, parts, c_size_t, ret],
        "retain_start": [handle, c_char_p, parts, c_size_t, c_uint32, ret],
        "release_start": [handle, c_char_p, ret],
        "handoff_source": [handle, c_char_p],
        "handoff_start": [handle, c_int, c_char_p, parts, c_size_t, c_uint32, ret],
        "resume_point_start": [handle, parts, c_size_t, c_void_p, ret],
        "describe": [handle, keys, ctypes.POINTER(Description), count],
        "feed_open": [handle, ret],
        "feed_find_start": [handle, keys, ret],
        "feed_read": [handle, c_void_p, c_size_t, count],
        "op_wait": [handle, c_int, count],
    }
    for name, arguments in fallible.items():
        getattr(lib, f"orbitkv_{name}").argtypes = [*arguments, ctypes.POINTER(Failure)]
    lib.orbitkv_count_prompt.argtypes = [handle, c_uint32, c_uint32]
    lib.orbitkv_count_prompt.restype = None
    lib.orbitkv_count_prefill.argtypes = [handle, c_uint32, c_uint32, c_uint32]
    lib.orbitkv_count_prefill.restype = None
    for name in (
        "close",
        "namespace_close",
        "feed_close",
        "memory_free",
        "op_finish",
        "op_free",
        "device_unregister",
        "set_stream",
    ):
        function = getattr(lib, f"orbitkv_{name}")
        function.argtypes = [handle] * (2 if name == "memory_free" else 1)
        function.restype = None
    lib.orbitkv_op_send.argtypes = [handle, c_int]
    lib.orbitkv_op_await_stream.argtypes = [handle, c_int]
    lib.orbitkv_op_sources.argtypes = lib.orbitkv_op_limited.argtypes = [handle]
    lib.orbitkv_op_sources.restype = c_void_p
    lib.orbitkv_op_forecasts.argtypes = [handle, ctypes.POINTER(ctypes.POINTER(Forecast))]
    lib.orbitkv_op_forecasts.restype = c_size_t
    return lib


class Handle:
    """Owns a native object and frees it when the last reference to the handle goes.

    A call holds a reference while it runs, so another thread cannot free the object under it.
    `needs` stays alive until after the free, whatever order the garbage collector picks. Nothing
    is freed at interpreter exit, when daemon threads may still be in a call, or in a forked child,
    where the object still belongs to the parent.
    """

    def __init__(self, free: Callable[[c_void_p], None], *needs: object) -> None:
        self.pointer = c_void_p()
        self.pid = os.getpid()
        self.free = weakref.finalize(self, _free, self.pid, free, self.pointer, needs)
        self.free.atexit = False


def _free(pid: int, free: Callable[[c_void_p], None], pointer: c_void_p, _needs: object) -> None:
    if pointer and os.getpid() == pid:
        free(pointer)
