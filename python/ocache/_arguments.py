"""Checks the caller's arguments and converts them to libocache's. ctypes would wrap bad numbers."""

from __future__ import annotations

import ctypes
import dataclasses
import datetime
import enum
import math
import operator
import os
from collections.abc import Sequence
from typing import Final, Literal

from . import _native as native
from ._errors import InvalidArgument
from ._files import Path

_INT64_MAX = 2**63 - 1
KEY_BYTES = 65535
_LONGEST_TIMEOUT_S = 10**9


class _Never(enum.Enum):
    NEVER = "never"


NEVER: Final = _Never.NEVER
"""As a TTL: the value does not expire, whatever the server's default."""

Ttl = float | datetime.timedelta | Literal[_Never.NEVER]
Value = bytes | bytearray | memoryview


@dataclasses.dataclass(frozen=True)
class Tls:
    """PEM files. Without `ca`, the system's authorities verify the nodes."""

    ca: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    server_name: str | None = None
    allow_tls_1_2: bool = False


def text(value: str, what: str) -> bytes:
    if not isinstance(value, str):
        raise TypeError(f"{what} must be str, not {type(value).__name__}")
    try:
        return value.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(f"{what} is not valid Unicode") from None


def c_string(value: str | None, what: str) -> bytes | None:
    encoded = None if value is None else text(value, what)
    if encoded and b"\0" in encoded:
        raise InvalidArgument(f"{what} contains a zero byte")
    return encoded


def key_length(length: int) -> None:
    if not 1 <= length <= KEY_BYTES:
        raise InvalidArgument(f"a key has 1 to {KEY_BYTES} bytes, not {length}")


def key(value: str) -> bytes:
    encoded = text(value, "the key")
    key_length(len(encoded))
    return encoded


def data(value: Value, what: str = "the value") -> bytes:
    if not isinstance(value, Value):
        raise TypeError(f"{what} must be bytes, not {type(value).__name__}")
    return bytes(value)


def number(value: int, what: str, limit: int = _INT64_MAX) -> int:
    if not 0 <= operator.index(value) <= limit:
        raise InvalidArgument(f"{what} must be between 0 and {limit}, not {value}")
    return value


def timeout(seconds: float) -> float:
    if not 0 < seconds <= _LONGEST_TIMEOUT_S:
        raise InvalidArgument(f"timeout must be a positive number of seconds, not {seconds}")
    return seconds


def _ttl_s(ttl: Ttl | None) -> int:
    if ttl is None:
        return 0
    if ttl is NEVER:
        return native.TTL_NEVER
    seconds = ttl.total_seconds() if isinstance(ttl, datetime.timedelta) else ttl
    if not 0 < seconds <= _INT64_MAX:
        raise InvalidArgument(f"ttl must be a positive number of seconds or NEVER, not {ttl}")
    return math.ceil(seconds)


def byte_range(start: int, length: int | None) -> tuple[int, int]:
    """First and last byte to ask for. A last byte of 0 means the end, so the caller must cut."""
    number(start, "start")
    if length is None:
        return start, 0
    return start, min(max(start + number(length, "length") - 1, start, 1), _INT64_MAX)


def change(
    action: int,
    name: str,
    value: bytes = b"",
    ttl: Ttl | None = None,
    content_type: str | None = None,
    if_absent: bool = False,
    if_present: bool = False,
    if_version: int | None = None,
) -> native.Change:
    conditions = {
        native.IF_ABSENT: if_absent,
        native.IF_PRESENT: if_present,
        native.IF_VERSION: if_version is not None,
    }
    given = [condition for condition, wanted in conditions.items() if wanted]
    if len(given) > 1:
        raise InvalidArgument("give only one of if_absent, if_present and if_version")
    encoded = key(name)
    return native.Change(
        action,
        given[0] if given else native.ALWAYS,
        number(if_version or 0, "if_version", 2**64 - 1),
        encoded,
        len(encoded),
        value,
        len(value),
        _ttl_s(ttl),
        c_string(content_type, "content_type"),
    )


def _file(path: Path | None) -> bytes | None:
    """Absolute, because it is read later. A missing file raises here."""
    if path is None:
        return None
    os.stat(path)
    return os.fsencode(os.path.abspath(path))


def config(
    addresses: str | Sequence[str], route: bool, tls: bool | Tls, token_file: Path | None
) -> native.Config:
    names = addresses.split(",") if isinstance(addresses, str) else addresses
    if not names or (not route and len(names) > 1):
        raise InvalidArgument("give at least one address, and only one with route=False")
    for name in names:
        if "/" in name or not name.strip().rpartition(":")[2].isdigit():
            raise InvalidArgument(f"the address {name!r} is not host:port")
    encoded = [c_string(name.strip(), "an address") for name in names]
    files = tls if isinstance(tls, Tls) else Tls()
    return native.Config(
        addrs=(ctypes.c_char_p * len(encoded))(*encoded),
        addr_count=len(encoded),
        mode=native.MODE_CLUSTER if route else native.MODE_SIMPLE,
        tls=bool(tls),
        tls_min_version=native.TLS_1_2 if files.allow_tls_1_2 else 0,
        tls_ca=_file(files.ca),
        tls_cert=_file(files.cert),
        tls_key=_file(files.key),
        tls_server_name=c_string(files.server_name, "server_name"),
        token_file=_file(token_file),
    )
