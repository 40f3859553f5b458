"""The calls, written once as coroutines. _blocking.py runs the same code without an event loop."""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import datetime
import functools
import itertools
import math
import os
import time
import warnings
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, TypeVar

from . import _arguments as arguments
from . import _batches as batches
from . import _files as files
from . import _native as native
from ._arguments import Tls, Ttl, Value
from ._call import Call, LoopWaiter, Operation, Session, Waiter, on_piece, on_read, remaining_ms
from ._errors import NOT_FOUND, BatchError, Error, InvalidArgument

T = TypeVar("T")

_CHUNK_BYTES = 256 << 10  # libocache's block size
_CHUNKS_AHEAD = 4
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


def _value(result: native.Result) -> bytes:
    return native.bytes_at(result.value, result.value_len)


def _version(result: native.Result) -> int:
    return int(result.version)


def _versioned(result: native.Result) -> Versioned | None:
    item = result.items[0]
    return None if item.code else Versioned(_value(result), item.version)


def _written_alone(result: native.Result) -> batches.Written:
    return batches.Written([result.version], {})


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
    token = native.bytes_at(page.token, page.token_len) if page.has_more else None
    return batches.keys_of(page), token, page.missing.decode(errors="replace")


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

    _waiter: type[Waiter] = LoopWaiter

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
        with self._waiter.call(session, parse).start(name, *args, options) as call:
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
        name = arguments.key(key)
        args = ctypes.byref(native.Key(name, len(name))), 1
        return await self._call("ocache_get_batch_async", args, _versioned, timeout)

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
            change.value_len = await waiter.run(files.bytes_left, source)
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

    async def _batched(
        self,
        keys: batches.Keys,
        values: list[bytes] | None,
        start: Callable[[Session, batches.Batch, object], Operation[T]],
        take: Callable[[list[str], T | Error], None],
        timeout: float | None,
    ) -> None:
        """Makes a call for each batch, and passes its keys to `take` with its result or error."""
        session, deadline = await self._connect(timeout)
        left = keys.split(session, values)
        while wave := list(itertools.islice(left, _BATCHES_IN_FLIGHT)):
            # After the deadline each call still gets 1 ms, so that every key has a result.
            options = native.Options(max(math.ceil((deadline - time.monotonic()) * 1000), 1))
            with contextlib.ExitStack() as stack:
                calls = [
                    stack.enter_context(start(session, batch, ctypes.byref(options)))
                    for batch in wave
                ]
                for batch, call in zip(wave, calls, strict=True):
                    names = batch.pick(keys.names)
                    try:
                        result = await call.result()
                    except Error as error:
                        take(names, error)
                    else:
                        take(names, result)

    async def _apply_many(
        self,
        change: Callable[[str, bytes], native.Change],
        keys: batches.Keys,
        values: list[bytes] | None,
        timeout: float | None,
    ) -> dict[str, int]:
        versions = dict.fromkeys(keys.names, 0)
        errors: dict[str, Error] = {}

        def start(
            session: Session, batch: batches.Batch, options: object
        ) -> Operation[batches.Written]:
            picked, count = batch.pick(values) if values else [], len(batch.indexes)
            first = ctypes.byref(change(keys.names[batch.indexes[0]], b"".join(picked)))
            if count == 1:  # it may be too large for a batch
                call = self._waiter.call(session, _written_alone)
                return call.start("ocache_apply_async", first, options)
            lengths = batches.lengths(picked)
            args = first, batch.keys, batches.address(lengths), count, options
            call = self._waiter.call(session, functools.partial(batches.written, count))
            return call.start("ocache_apply_packed_async", *args)

        def take(names: list[str], result: batches.Written | Error) -> None:
            if isinstance(result, Error):
                errors.update(dict.fromkeys(names, result))
            else:
                versions.update(zip(names, result.versions, strict=True))
                errors.update({names[at]: error for at, error in result.errors.items()})

        await self._batched(keys, values, start, take, timeout)
        if errors:
            failed = {key: errors[key] for key in versions if key in errors}
            raise BatchError(failed, {key: versions[key] for key in versions if key not in errors})
        return versions

    async def get_many(
        self, keys: Iterable[str], *, timeout: float | None = None
    ) -> dict[str, bytes | None]:
        """Each key's value, or None, in the order given. This is not a snapshot."""
        found = batches.distinct(keys)

        def start(
            session: Session, batch: batches.Batch, options: object
        ) -> Operation[Sequence[bytes | None]]:
            count = len(batch.indexes)
            call = self._waiter.call(session, functools.partial(batches.values_of, count))
            return call.start("ocache_get_batch_async", batch.keys, count, options)

        def take(names: list[str], result: Sequence[bytes | None] | Error) -> None:
            if isinstance(result, Error):
                raise result
            found.update(zip(names, result, strict=True))

        await self._batched(batches.Keys(found), None, start, take, timeout)
        return found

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

        def change(key: str, value: bytes) -> native.Change:
            return arguments.change(native.PUT, key, value, ttl, content_type, if_absent)

        change("key", b"")  # A bad option raises here, even if no node can be reached.
        keys, data = batches.Keys(values), batches.checked_values(values.values())
        return await self._apply_many(change, keys, data, timeout)

    async def delete_many(self, keys: Iterable[str], *, timeout: float | None = None) -> None:
        """Deletes keys. Raises BatchError if any deletion fails."""
        change = functools.partial(arguments.change, native.DELETE)
        await self._apply_many(change, batches.Keys(batches.distinct(keys)), None, timeout)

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
        async for page in self._pages(prefix, after, allow_partial, timeout):
            for key in page:
                yield key

    async def _pages(
        self, prefix: str, after: str, allow_partial: bool, timeout: float | None
    ) -> AsyncIterator[list[str]]:
        name, start = arguments.text(prefix, "the prefix"), arguments.text(after, "after")
        token: bytes | None = b""
        while token is not None:
            query = native.ListQuery(name, len(name), start, len(start), token, len(token))
            query.allow_partial = allow_partial
            args, previous = [ctypes.byref(query)], token
            keys, token, missing = await self._call("ocache_list_page_async", args, _page, timeout)
            if missing:
                text = f"the list is incomplete; these nodes did not answer: {missing}"
                warnings.warn(text, RuntimeWarning, stacklevel=3)
            if token in (previous, b""):
                raise Error("the server's list makes no progress from page to page")
            yield keys
