"""Converts many keys and values to and from libocache's batches.

A ctypes call or Structure for each key would cost several times as much as the request itself. So
these functions only join and cut whole buffers, and libocache routes and encodes the keys.
"""

from __future__ import annotations

import array
import ctypes
import io
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, TypeVar

from . import _arguments as arguments
from . import _native as native
from ._call import Session
from ._errors import Error, ResourceExhausted, error_of

T = TypeVar("T")

# From this mean size on, copying the values twice costs more than a ctypes call for each.
_LARGE_VALUE_BYTES = 4096


class Batch(NamedTuple):
    """The keys of one call."""

    indexes: Sequence[int]  # ascending
    keys: int  # the address of their ocache_key array

    def pick(self, items: list[T]) -> list[T]:
        first, last = self.indexes[0], self.indexes[-1]
        if last - first + 1 == len(self.indexes):
            return items[first : last + 1]
        return [items[index] for index in self.indexes]


class Written(NamedTuple):
    versions: list[int]
    errors: dict[int, Error]  # by position in the batch


def lengths(strings: Sequence[bytes]) -> array.array[int]:
    return array.array(native.SIZE_CODE, list(map(len, strings)))


def address(numbers: array.array[int]) -> int:
    return numbers.buffer_info()[0]


def distinct(keys: Iterable[str]) -> dict[str, bytes | None]:
    if isinstance(keys, str):
        raise TypeError("keys must be a collection of keys, not one str")
    return dict.fromkeys(keys)


def checked_values(values: Iterable[arguments.Value]) -> list[bytes]:
    return [value if type(value) is bytes else arguments.data(value) for value in values]


class Keys:
    """Checked and encoded keys. Their batches are valid as long as this object."""

    def __init__(self, names: Iterable[str]) -> None:
        self.names = list(names)
        try:
            encoded = list(map(str.encode, self.names))
        except (TypeError, UnicodeEncodeError):
            encoded = list(map(arguments.key, self.names))  # raises an error that names the cause
        self._joined = b"".join(encoded)
        self._lengths = lengths(encoded)
        if not all(encoded):
            arguments.key_length(0)
        if len(self._joined) > arguments.KEY_BYTES:
            arguments.key_length(max(self._lengths))
        # Room for their ocache_key array. ctypes would make a new class for each length.
        self._sorted = array.array("B", bytes(len(encoded) * ctypes.sizeof(native.Key)))

    def split(self, session: Session, values: Sequence[bytes] | None = None) -> Iterator[Batch]:
        indexes, ends = self._lengths[:], self._lengths[:]  # only for their size
        out = native.Batches(address(self._sorted), address(indexes), address(ends))
        value_lengths = lengths(values or ())
        if session.invoke(
            "ocache_split_batches",
            self._joined,
            address(self._lengths),
            address(value_lengths) if values else None,
            len(self.names),
            ctypes.byref(out),
        ):
            raise ResourceExhausted("out of memory")
        start = 0
        for end in ends[: out.count]:
            yield Batch(indexes[start:end], out.keys + start * ctypes.sizeof(native.Key))
            start = end


def values_of(count: int, result: native.Result) -> Sequence[bytes | None]:
    items = native.Columns(result.items, count)
    sizes = items.column("len")
    if result.value_len < count * _LARGE_VALUE_BYTES:
        values = list(map(io.BytesIO(native.bytes_at(result.value, result.value_len)).read, sizes))
    else:
        values = list(map(native.bytes_at, items.column("data"), sizes))
    codes = items.column("code")
    if any(codes):
        return [None if code else value for code, value in zip(codes, values, strict=True)]
    return values


def written(count: int, result: native.Result) -> Written:
    items = native.Columns(result.items, count)
    codes, errors = items.column("code"), {}
    if any(codes):
        for position, item in enumerate(result.items[:count]):
            if item.code:
                errors[position] = error_of(item.code, native.bytes_at(item.data, item.len))
    return Written(items.column("version"), errors)


def keys_of(page: native.List) -> list[str]:
    if page.count == 0:
        return []
    first, last = page.entries[0], page.entries[page.count - 1]
    keys = native.bytes_at(first.key, last.key + last.key_len - first.key).decode().split("\0")
    if len(keys) == page.count:
        return keys
    # Some keys contain the zero byte that separates them.
    return [native.bytes_at(e.key, e.key_len).decode() for e in page.entries[: page.count]]
