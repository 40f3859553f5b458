"""The calls, written once as coroutines. _blocking.py runs the same code without an event loop."""

from __future__ import annotations

import collections
import contextlib
import ctypes
import dataclasses
import datetime
import math
import os
import time
import warnings
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, TypeVar

from . import _arguments as arguments
from . import _files as files
from . import _native as native
from ._arguments import Tls, Ttl, Value
from ._call import Call, LoopWaiter, Session, Waiter, on_piece, on_read, remaining_ms
from ._errors import NOT_FOUND, BatchError, Error, InvalidArgument, error_of

T = TypeVar("T")
Request = TypeVar("Request", native.Key, native.Change)

_CHUNK_BYTES = 256 << 10  # libocache's block size
_CHUNKS_AHEAD = 4
_BATCH_KEYS = 1000
_BATCH_BYTES = 512 << 10  # half of what a node takes in a multi-get
_BATCHES_IN_FLIGHT = 8


@dataclasses.dataclass(frozen=True)
class Stat:
    size: int
    version: int
    expires_at: datetime.datetime | None
    content_type: str | None


class Versioned(NamedTuple):
    value: bytes
    version: int


class _Item(NamedTuple):
    code: int
    version: int
    data: bytes


def _value(result: native.Result) -> bytes:
    return native.bytes_at(result.value, result.value_len)


def _version(result: native.Result) -> int:
    return int(result.version)


def _deleted(result: native.Result) -> int:
    return int(result.deleted)


def _stat(result: native.Result) -> Stat:
    at = result.expires_at_s
    expires_at = datetime.datetime.fromtimestamp(at, datetime.timezone.utc) if at else None
    content_type = _value(result).decode(errors="replace") or None
    return Stat(result.value_length, result.version, expires_at, content_type)


def _page(result: native.Result) -> tuple[list[str], bytes | None, str]:
    """The keys, the token of the next page if there is one, and the missing nodes."""
    page = result.list.contents
    keys = [native.bytes_at(e.key, e.key_len).decode() for e in page.entries[: page.count]]
    token = native.bytes_at(page.token, page.token_len) if page.has_more else None
    return keys, token, page.missing.decode(errors="replace")


def _items(count: int) -> Callable[[native.Result], list[_Item]]:
    return lambda result: [
        _Item(item.code, item.version, native.bytes_at(item.data, item.len))
        for item in result.items[:count]
    ]


def _batches(session: Session, requests: Mapping[str, Request]) -> Iterator[list[str]]:
    """The keys, grouped by owner and cut to the size of one call."""
    by_owner = collections.defaultdict(list)
    for key in requests:
        encoded = key.encode()
        by_owner[session.invoke("ocache_client_addr_for", encoded, len(encoded))].append(key)
    for keys in by_owner.values():
        batch: list[str] = []
        size = 0
        for key in keys:
            more = requests[key].key_len + getattr(requests[key], "value_len", 0)
            if batch and (len(batch) == _BATCH_KEYS or size + more > _BATCH_BYTES):
                yield batch
                batch, size = [], 0
            batch.append(key)
            size += more
        yield batch


def _distinct(keys: Iterable[str]) -> Iterable[str]:
    if isinstance(keys, str):
        raise TypeError("keys must be a collection of keys, not one str")
    return dict.fromkeys(keys)


class _MissIsNone:
    """Ends its block quietly if the key is absent."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: object, traceback: object) -> bool:
        return isinstance(error, Error) and error.code == NOT_FOUND


class AsyncClient:
    """A client of one node or one cluster, for asyncio. It connects at its first call.

    `addresses` are "host:port" of one or more nodes. `timeout` is the default deadline of a call in
    seconds. With `route=False`, every call goes to the one address instead of the key's owner.
    `max_value_bytes` limits what one request may return in memory.

    Any thread and any event loop may use it. After a fork, the child opens its own connections.
    """

    _waiter: Callable[[], Waiter] = LoopWaiter

    def __init__(
        self,
        addresses: str | Sequence[str] = "localhost:9000",
        *,
        timeout: float = 30.0,
        tls: bool | Tls = False,
        token: str | None = None,
        token_file: files.Path | None = None,
        route: bool = True,
        max_value_bytes: int = 1 << 30,
    ) -> None:
        if token is not None and token_file is not None:
            raise InvalidArgument("give either token or token_file")
        self._timeout = arguments.timeout(timeout)
        self._token = arguments.c_string(token, "the token")
        self._config = arguments.config(addresses, route, tls, token_file)
        self._config.stall_ms = math.ceil(timeout * 1000)
        self._config.max_value_bytes = arguments.number(max_value_bytes, "max_value_bytes")
        self._closed = False
        self._open_session()

    def _open_session(self) -> None:
        session = Session(self._config, self._token)
        # Also runs at exit, so that no callback meets an interpreter that is shutting down.
        weakref.finalize(self, session.close)
        self._session = session

    async def close(self) -> None:
        """Cancels the calls in flight and closes the connections."""
        self._closed = True
        await self._waiter().run(self._session.close)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def _connect(self, timeout: float | None) -> tuple[Session, float]:
        """Returns the session, and the deadline of the call that begins now."""
        seconds = self._timeout if timeout is None else arguments.timeout(timeout)
        deadline = time.monotonic() + seconds
        if self._closed:
            raise Error("the client is closed")
        if self._session.pid != os.getpid():
            self._open_session()
        session = self._session
        if not session.connected:
            await self._waiter().run(session.connect, deadline)
        return session, deadline

    async def _call(
        self,
        name: str,
        args: Sequence[object],
        parse: Callable[[native.Result], T],
        timeout: float | None,
        byte_range: tuple[int, int] = (0, 0),
    ) -> T:
        session, deadline = await self._connect(timeout)
        options = ctypes.byref(native.Options(remaining_ms(deadline), 0, *byte_range))
        with Call(session, self._waiter(), parse).start(name, *args, options) as call:
            return await call.result()

    async def _apply(self, change: native.Change, timeout: float | None) -> int:
        return await self._call("ocache_apply_async", [ctypes.byref(change)], _version, timeout)

    # ---- one key ----

    async def get(
        self, key: str, *, start: int = 0, length: int | None = None, timeout: float | None = None
    ) -> bytes | None:
        """The value, or `length` bytes of it from `start`. None if the key is absent."""
        name, wanted = arguments.key(key), arguments.byte_range(start, length)
        with _MissIsNone():
            value = await self._call("ocache_get_async", [name, len(name)], _value, timeout, wanted)
            return value[:length]
        return None

    async def get_versioned(self, key: str, *, timeout: float | None = None) -> Versioned | None:
        """The value and its version, read together, for a write with `if_version`."""
        return (await self._get_many([key], timeout))[key]

    async def stat(self, key: str, *, timeout: float | None = None) -> Stat | None:
        """Size, version, expiry time and content type. None if the key is absent."""
        name = arguments.key(key)
        with _MissIsNone():
            return await self._call("ocache_stat_async", [name, len(name)], _stat, timeout)
        return None

    async def exists(self, key: str, *, timeout: float | None = None) -> bool:
        return await self.stat(key, timeout=timeout) is not None

    async def put(
        self,
        key: str,
        value: Value,
        *,
        ttl: Ttl | None = None,
        content_type: str | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_version: int | None = None,
        timeout: float | None = None,
    ) -> int:
        """Stores a value and returns its version. Raises ConditionFailed if a condition fails."""
        condition = if_absent, if_present, if_version
        data = arguments.data(value)
        change = arguments.change(native.PUT, key, data, ttl, content_type, *condition)
        return await self._apply(change, timeout)

    async def delete(
        self,
        key: str,
        *,
        if_present: bool = False,
        if_version: int | None = None,
        timeout: float | None = None,
    ) -> None:
        """Deletes a key. Without a condition, an absent key is no error."""
        change = arguments.change(native.DELETE, key, if_present=if_present, if_version=if_version)
        await self._apply(change, timeout)

    async def set_ttl(
        self, key: str, ttl: Ttl, *, if_version: int | None = None, timeout: float | None = None
    ) -> int | None:
        """Lets a value expire `ttl` from now. Returns its version, or None if it is absent."""
        if ttl is None:
            raise TypeError("ttl must be seconds, a timedelta or NEVER, not None")
        change = arguments.change(native.SET_TTL, key, ttl=ttl, if_version=if_version)
        with _MissIsNone():
            return await self._apply(change, timeout)
        return None

    # ---- files: without a timeout, the client's timeout limits the time without progress ----

    async def put_file(
        self,
        key: str,
        file: files.Path | files.Readable,
        *,
        ttl: Ttl | None = None,
        content_type: str | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_version: int | None = None,
        timeout: float | None = None,
    ) -> int:
        """As `put`, streamed from a path or a binary file. If reading fails, nothing is stored."""
        condition = if_absent, if_present, if_version
        change = arguments.change(native.PUT, key, b"", ttl, content_type, *condition)
        waiter = self._waiter()
        async with files.reading(waiter, file) as source:
            change.value_len = files.bytes_left(source)
            session, deadline = await self._connect(timeout)
            options = native.Options(remaining_ms(deadline) if timeout else 0)
            args = ctypes.byref(change), on_read, ctypes.byref(options)
            with Call(session, waiter, _version).start("ocache_apply_stream_async", *args) as call:
                while not call.done:
                    if len(call.chunks) >= _CHUNKS_AHEAD:
                        await waiter.wait()
                        continue
                    chunk = await waiter.run(source.read, _CHUNK_BYTES)
                    call.chunks.append(arguments.data(chunk, "what the file's read() returns"))
                    call.nudge("ocache_resume")
                    if not chunk:
                        break
                return await call.result()

    async def get_file(
        self,
        key: str,
        file: files.Path | files.Writable,
        *,
        start: int = 0,
        length: int | None = None,
        timeout: float | None = None,
    ) -> int | None:
        """As `get`, streamed to a path or a binary file. Returns the number of bytes, or None.

        A path is replaced only when the whole value has arrived.
        """
        name, wanted = arguments.key(key), arguments.byte_range(start, length)
        session, deadline = await self._connect(timeout)
        waiter, size = self._waiter(), 0
        with _MissIsNone():
            async with files.writing(waiter, file) as target:
                options = native.Options(remaining_ms(deadline) if timeout else 0, 0, *wanted)
                args = name, len(name), ctypes.byref(options), on_piece
                with Call(session, waiter, _value).start("ocache_get_paced_async", *args) as call:
                    while not call.done or call.chunks:
                        if not call.chunks:
                            await waiter.wait()
                            continue
                        arrived = b"".join(call.chunks.popleft() for _ in range(len(call.chunks)))
                        part = arrived if length is None else arrived[: length - size]
                        await waiter.run(files.write_all, target, part)
                        size += len(part)
                        call.nudge("ocache_consumed", len(arrived))
                    await call.result()
            return size
        return None

    # ---- many keys ----

    def _start_batch(
        self, session: Session, requests: list[Request], options: native.Options
    ) -> Call[list[_Item]]:
        kind, count = type(requests[0]), len(requests)
        array = (kind * count)(*requests)
        if kind is native.Change and count == 1:  # it may be too large for a batch
            call = Call(session, self._waiter(), lambda result: [_Item(0, result.version, b"")])
            return call.start("ocache_apply_async", array, ctypes.byref(options))
        name = "ocache_get_batch_async" if kind is native.Key else "ocache_apply_batch_async"
        call = Call(session, self._waiter(), _items(count))
        return call.start(name, array, count, ctypes.byref(options))

    async def _batched(
        self, requests: Mapping[str, Request], timeout: float | None
    ) -> dict[str, _Item | Error]:
        """The result of each key, or the error of the call that it was part of."""
        session, deadline = await self._connect(timeout)
        results: dict[str, _Item | Error] = {}
        batches = list(_batches(session, requests))
        for first in range(0, len(batches), _BATCHES_IN_FLIGHT):
            with contextlib.ExitStack() as stack:
                # After the deadline each call still gets 1 ms, so that every key has a result.
                options = native.Options(max(math.ceil((deadline - time.monotonic()) * 1000), 1))
                calls = []
                for keys in batches[first : first + _BATCHES_IN_FLIGHT]:
                    call = self._start_batch(session, [requests[key] for key in keys], options)
                    calls.append((keys, stack.enter_context(call)))
                for keys, call in calls:
                    try:
                        results.update(zip(keys, await call.result(), strict=True))
                    except Error as error:
                        results.update(dict.fromkeys(keys, error))
        return {key: results[key] for key in requests}

    async def _get_many(
        self, keys: Iterable[str], timeout: float | None
    ) -> dict[str, Versioned | None]:
        names = {key: arguments.key(key) for key in _distinct(keys)}
        requests = {key: native.Key(name, len(name)) for key, name in names.items()}
        found: dict[str, Versioned | None] = {}
        for key, item in (await self._batched(requests, timeout)).items():
            if isinstance(item, Error):
                raise item
            found[key] = None if item.code else Versioned(item.data, item.version)
        return found

    async def _apply_many(
        self, changes: Mapping[str, native.Change], timeout: float | None
    ) -> dict[str, int]:
        versions, errors = {}, {}
        for key, item in (await self._batched(changes, timeout)).items():
            if isinstance(item, Error):
                errors[key] = item
            elif item.code:
                errors[key] = error_of(item.code, item.data)
            else:
                versions[key] = item.version
        if errors:
            raise BatchError(errors, versions)
        return versions

    async def get_many(
        self, keys: Iterable[str], *, timeout: float | None = None
    ) -> dict[str, bytes | None]:
        """Each key's value, or None, in the order given. This is not a snapshot."""
        found = await self._get_many(keys, timeout)
        return {key: item.value if item else None for key, item in found.items()}

    async def put_many(
        self,
        values: Mapping[str, Value],
        *,
        ttl: Ttl | None = None,
        content_type: str | None = None,
        if_absent: bool = False,
        timeout: float | None = None,
    ) -> dict[str, int]:
        """Stores values and returns their versions. Raises BatchError if any write fails."""
        changes = {
            key: arguments.change(native.PUT, key, arguments.data(v), ttl, content_type, if_absent)
            for key, v in values.items()
        }
        return await self._apply_many(changes, timeout)

    async def delete_many(self, keys: Iterable[str], *, timeout: float | None = None) -> None:
        """Deletes keys. Raises BatchError if any deletion fails."""
        changes = {key: arguments.change(native.DELETE, key) for key in _distinct(keys)}
        await self._apply_many(changes, timeout)

    async def delete_prefix(
        self,
        prefix: str,
        *,
        everything: bool = False,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Deletes the keys with a prefix and counts them. An empty prefix needs `everything`."""
        name = arguments.text(prefix, "the prefix")
        if not name and not everything:
            raise InvalidArgument("an empty prefix is every key: pass everything=True")
        flags = (native.DELETE_DRY_RUN if dry_run else 0) | (0 if name else native.DELETE_ALL)
        args = name, len(name), flags
        return await self._call("ocache_delete_prefix_async", args, _deleted, timeout)

    async def keys(
        self,
        prefix: str = "",
        *,
        after: str = "",
        allow_partial: bool = False,
        timeout: float | None = None,
    ) -> AsyncIterator[str]:
        """The keys with a prefix that sort after `after`, in byte order. `timeout` is per page."""
        name, start = arguments.text(prefix, "the prefix"), arguments.text(after, "after")
        token: bytes | None = b""
        while token is not None:
            query = native.ListQuery(name, len(name), start, len(start), token, len(token))
            query.allow_partial = allow_partial
            args, previous = [ctypes.byref(query)], token
            keys, token, missing = await self._call("ocache_list_page_async", args, _page, timeout)
            if missing:
                text = f"the list is incomplete; these nodes did not answer: {missing}"
                warnings.warn(text, RuntimeWarning, stacklevel=2)
            if token in (previous, b""):
                raise Error("the server's list makes no progress from page to page")
            for key in keys:
                yield key
