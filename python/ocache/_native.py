"""Finds libocache and declares include/ocache.h to ctypes, which releases the GIL in calls."""

from __future__ import annotations

import ctypes
import functools
import os
from ctypes import c_bool, c_char_p, c_int, c_int32, c_int64, c_size_t, c_uint, c_uint64, c_void_p
from pathlib import Path
from typing import Any, Final

from ._errors import Error

MODE_SIMPLE, MODE_CLUSTER = 1, 2
PUT, DELETE, SET_TTL = 0, 1, 2
ALWAYS, IF_ABSENT, IF_PRESENT, IF_VERSION = 0, 1, 2, 3
DELETE_ALL, DELETE_DRY_RUN = 1, 2
TTL_NEVER = -1
READ_LATER = -2
TLS_1_2 = 0x0303
SIZE_CODE: Final = "L"  # size_t, for the module `array`

_LIBRARY = "libocache.so"


class Failure(ctypes.Structure):
    _fields_ = (("code", c_int), ("message", ctypes.c_char * 512))


class Config(ctypes.Structure):
    _fields_ = (
        ("addrs", ctypes.POINTER(c_char_p)),
        ("addr_count", c_size_t),
        ("mode", c_int),
        ("connections", c_uint),
        ("connect_timeout_ms", c_uint64),
        ("deadline_ms", c_uint64),
        ("stall_ms", c_uint64),
        ("keepalive_ms", c_uint64),
        ("keepalive_timeout_ms", c_uint64),
        ("max_value_bytes", c_uint64),
        ("detect_ms", c_uint64),
        ("tls", c_bool),
        ("tls_min_version", c_int),
        ("tls_ca", c_char_p),
        ("tls_cert", c_char_p),
        ("tls_key", c_char_p),
        ("tls_server_name", c_char_p),
        ("token_file", c_char_p),
        ("topology_refresh_ms", c_uint64),
    )


class Options(ctypes.Structure):
    _fields_ = (
        ("deadline_ms", c_uint64),
        ("ttl_s", c_int64),
        ("start", c_int64),
        ("end", c_int64),
        ("force_stream", c_bool),
    )


class Change(ctypes.Structure):
    _fields_ = (
        ("action", c_int),
        ("condition", c_int),
        ("version", c_uint64),
        ("key", c_char_p),
        ("key_len", c_size_t),
        ("value", c_char_p),
        ("value_len", c_size_t),
        ("ttl_s", c_int64),
        ("content_type", c_char_p),
    )


class Key(ctypes.Structure):
    _fields_ = (("key", c_char_p), ("key_len", c_size_t))


class Batches(ctypes.Structure):
    _fields_ = (("keys", c_void_p), ("indexes", c_void_p), ("ends", c_void_p), ("count", c_size_t))


class ListQuery(ctypes.Structure):
    _fields_ = (
        ("prefix", c_char_p),
        ("prefix_len", c_size_t),
        ("start_key", c_char_p),
        ("start_key_len", c_size_t),
        ("token", c_char_p),
        ("token_len", c_size_t),
        ("limit", c_int32),
        ("allow_partial", c_bool),
        ("partial", c_void_p),
    )


class Entry(ctypes.Structure):
    _fields_ = (
        ("key", c_void_p),
        ("key_len", c_size_t),
        ("value", c_void_p),
        ("value_len", c_size_t),
        ("value_length", c_int64),
        ("value_omitted", c_bool),
    )


class List(ctypes.Structure):
    _fields_ = (
        ("entries", ctypes.POINTER(Entry)),
        ("count", c_size_t),
        ("has_more", c_bool),
        ("token", c_void_p),
        ("token_len", c_size_t),
        ("missing", c_char_p),
    )


class Item(ctypes.Structure):
    _fields_ = (("code", c_int), ("version", c_uint64), ("data", c_void_p), ("len", c_size_t))


class Result(ctypes.Structure):
    _fields_ = (
        ("code", c_int),
        ("message", c_char_p),
        ("value", c_void_p),
        ("value_len", c_size_t),
        ("list", ctypes.POINTER(List)),
        ("topology", c_void_p),
        ("value_length", c_uint64),
        ("version", c_uint64),
        ("expires_at_s", c_int64),
        ("deleted", c_uint64),
        ("items", ctypes.POINTER(Item)),
    )


DoneFn = ctypes.CFUNCTYPE(None, c_void_p, c_void_p)
ReadFn = ctypes.CFUNCTYPE(ctypes.c_ssize_t, c_void_p, c_void_p, c_size_t)
WriteFn = ctypes.CFUNCTYPE(c_int, c_void_p, c_void_p, c_size_t)

# ctypes.string_at takes the length as an int, which is too short for 2 GiB.
_copy = ctypes.PYFUNCTYPE(ctypes.py_object, c_void_p, ctypes.c_ssize_t)(
    ("PyBytes_FromStringAndSize", ctypes.pythonapi)
)


def bytes_at(address: int | None, length: int) -> bytes:
    data: bytes = _copy(address, length)
    return data


class Columns:
    """A copy of an array of structures, which gives one field of all of them at once."""

    def __init__(self, first: Any, count: int) -> None:
        self._kind = first._type_
        self._bytes = memoryview(ctypes.string_at(first, count * ctypes.sizeof(self._kind)))

    def column(self, name: str) -> list[int]:
        code, places = _column_of(self._kind, name)
        return self._bytes.cast(code)[places].tolist()


@functools.cache
def _column_of(kind: Any, name: str) -> tuple[Any, slice]:
    """A field's type code, and its places among numbers of that type."""
    field = getattr(kind, name)
    places = slice(field.offset // field.size, None, ctypes.sizeof(kind) // field.size)
    return dict(kind._fields_)[name]._type_, places


def _library_path() -> Path:
    package = Path(__file__).resolve().parent
    if (package / _LIBRARY).exists():
        return package / _LIBRARY
    build = os.environ.get("OCACHE_BUILD") or package.parent.parent / "build"
    return Path(build, "src/client", _LIBRARY).absolute()


@functools.cache
def library() -> ctypes.CDLL:
    try:
        lib = ctypes.CDLL(str(_library_path()))
    except OSError as error:
        raise Error(f"cannot load libocache (install the package with pip): {error}") from None
    text = [c_char_p, c_size_t]
    operations: dict[str, list[type]] = {
        "get": [*text, c_void_p],
        "get_paced": [*text, c_void_p, WriteFn],
        "get_batch": [c_void_p, c_size_t, c_void_p],
        "stat": [*text, c_void_p],
        "apply": [c_void_p, c_void_p],
        "apply_stream": [c_void_p, ReadFn, c_void_p],
        "apply_packed": [c_void_p, c_void_p, c_void_p, c_size_t, c_void_p],
        "delete_prefix": [*text, c_uint, c_void_p],
        "list_page": [c_void_p, c_void_p],
    }
    functions: dict[str, tuple[type | None, list[type]]] = {
        "client_new_with_token": (c_int, [c_void_p, c_char_p, c_void_p, c_void_p]),
        "client_free": (None, [c_void_p]),
        "split_batches": (c_int, [c_void_p, c_char_p, c_void_p, c_void_p, c_size_t, c_void_p]),
        "future_new": (c_void_p, []),
        "future_wait": (c_void_p, [c_void_p]),
        "future_free": (None, [c_void_p]),
        "cancel": (c_int, [c_void_p, c_uint64]),
        "resume": (c_int, [c_void_p, c_uint64]),
        "consumed": (c_int, [c_void_p, c_uint64, c_size_t]),
    }
    for name, arguments in operations.items():
        functions[f"{name}_async"] = (c_uint64, [c_void_p, *arguments, c_void_p, c_void_p])
    for name, (result, arguments) in functions.items():
        function = getattr(lib, f"ocache_{name}")
        function.restype, function.argtypes = result, arguments
    return lib
