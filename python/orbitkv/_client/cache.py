"""Connections, namespaces and asynchronous operations."""

from __future__ import annotations

import array
import ctypes
import enum
import functools
import math
import os
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

from . import native
from .buffers import Region, integer, keys_of, region_of
from .chains import Chain, parents_of
from .errors import (
    OK,
    PENDING,
    UNAVAILABLE,
    ClosedError,
    Error,
    InvalidArgumentError,
    RateLimitedLog,
    error_for,
)
from .forecasts import Forecast, forecasts_of
from .layout import Layout
from .native import Failure, Handle, library

DEFAULT_SOCKET = "/tmp/orbitkv-50055.sock"

# A long wait returns to Python this often, so that signals and close() can interrupt it.
_WAIT_SLICE_S = 0.05
_MAX_KNOWN_RANGES = 4096
_U32 = 2**32 - 1

_Self = TypeVar("_Self", bound="_Resource")


def _create(owner: Handle, function: Callable[..., int], *arguments: object) -> None:
    """The owner exists first, because a signal handler may raise as soon as the call returns."""
    failure = Failure()
    code = function(*arguments, owner.pointer, failure)
    if code != OK:
        raise error_for(code, str(failure))


def _check(code: int, failure: Failure, log: RateLimitedLog) -> None:
    if code == UNAVAILABLE:
        log.warn("the cache manager is unavailable; calls miss until it returns: %s", failure)
    elif code != OK:
        raise error_for(code, str(failure))


def _c_string(value: bytes, name: str) -> bytes:
    if b"\0" in value:
        raise InvalidArgumentError(f"{name} contains a null character")
    return value


def _retention(name: str) -> bytes:
    if not isinstance(name, str):
        raise TypeError(f"the name of a retention must be a str, not {type(name).__name__}")
    return _c_string(name.encode(errors="surrogatepass"), "the name of a retention")


class _Resource:
    """Closing a resource closes those that were made from it."""

    def __init__(self, handle: Handle, parent: _Resource | None) -> None:
        self._handle: Handle | None = handle
        self._parent = parent
        self._log: RateLimitedLog = parent._log if parent else RateLimitedLog()
        self._children: weakref.WeakValueDictionary[int, _Resource] = weakref.WeakValueDictionary()
        if parent:
            self._belong_to(parent)

    def _belong_to(self, parent: _Resource) -> None:
        parent._children[id(self)] = self
        if parent._handle is None:  # Another thread has closed it in the meantime.
            self.close()

    def _open_handle(self) -> Handle:
        handle = self._handle
        if handle is None:
            raise ClosedError(f"the {type(self).__name__.lower()} is closed")
        return handle

    def close(self) -> None:
        """Makes later calls raise ClosedError. Blocking calls in other threads finish normally."""
        self._handle = None
        for reference in self._children.valuerefs():
            if child := reference():
                child.close()

    def __enter__(self: _Self) -> _Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __reduce__(self) -> str:
        raise TypeError(f"cannot copy or pickle a {type(self).__name__}; connect in each process")


class Operation(_Resource):
    """A query, save or restore in progress. A query holds its lease until it is closed."""

    def __init__(self, handle: Handle, parent: Namespace | Cache) -> None:
        self._lock = threading.Lock()
        self._owner = handle
        self.unavailable = False  # whether it ended because the manager did not answer
        super().__init__(handle, parent)

    def poll(self) -> int | None:
        """The length of the completed prefix, or None if the operation has not ended."""
        return self._advance(0)

    def wait(self, timeout: float | None = None) -> int | None:
        """Like poll(), but waits up to `timeout` seconds, or else until the operation ends."""
        if timeout is not None and not timeout >= 0:
            raise InvalidArgumentError(f"timeout must not be negative, but is {timeout}")
        deadline_s = time.monotonic() + (math.inf if timeout is None else timeout)
        while True:
            left_s = max(deadline_s - time.monotonic(), 0)
            blocks = self._advance(math.ceil(min(left_s, _WAIT_SLICE_S) * 1000))
            if blocks is not None or left_s <= _WAIT_SLICE_S:
                return blocks

    def send(self) -> None:
        """Waits only until the manager has the request, so that several GPU saves can overlap.

        A staged copy runs to its end. wait() reports the result.
        """
        self._repeat(library().orbitkv_op_send)

    def await_stream(self) -> None:
        """Waits only for the work that was queued on the engine's stream before a GPU copy."""
        self._repeat(library().orbitkv_op_await_stream)

    def _repeat(self, function: Callable[..., int]) -> None:
        code = PENDING
        while code == PENDING:
            handle = self._own_handle()
            with self._lock:
                if not handle.free.alive:
                    raise ClosedError("the operation is closed")
                code = function(handle.pointer, math.ceil(_WAIT_SLICE_S * 1000))

    def finish(self) -> None:
        """Makes a query, lease or find end now. wait() then returns what has arrived."""
        handle = self._open_handle()
        with self._lock:
            if handle.pid == os.getpid() and handle.free.alive:
                library().orbitkv_op_finish(handle.pointer)

    def _own_handle(self) -> Handle:
        handle = self._open_handle()
        if handle.pid != os.getpid():
            raise ClosedError("the operation belongs to the parent process")
        return handle

    def _advance(self, timeout_ms: int) -> int | None:
        handle = self._own_handle()
        blocks, failure = ctypes.c_size_t(), Failure()
        with self._lock:
            if not handle.free.alive:
                raise ClosedError("the operation is closed")
            code = library().orbitkv_op_wait(handle.pointer, timeout_ms, blocks, failure)
            if code == PENDING:
                return None
            self._read_result(handle)
        self.unavailable = code == UNAVAILABLE
        _check(code, failure, self._log)
        return blocks.value

    def _read_result(self, handle: Handle) -> None:
        """Called with the lock, after the end."""

    def close(self) -> None:
        """Cancels the operation. Afterwards the manager no longer uses its buffers."""
        super().close()
        if self._owner.pid == os.getpid():
            with self._lock:
                self._owner.free()


def _result(operation: Operation) -> int:
    with operation:
        return operation.wait() or 0


class Keys(NamedTuple):
    """The part of a set that is in one namespace.

    With `prefix` the hashes are a chain: all after its first miss are misses, and are not searched
    for. Pass a Chain if such blocks do not each continue the one before.
    """

    namespace: Namespace
    hashes: Sequence[bytes]
    prefix: bool = False


class Capacity(NamedTuple):
    """The room that a manager has for an engine."""

    pool_bytes: int  # that the engine's tenant may use
    has_other_tier: bool  # an SSD, peers or a shared tier
    connections: int  # that the tenant has now, with this one


class Source(enum.IntEnum):
    """Where a key was found."""

    MISS = 0
    DRAM = 1
    SSD = 2
    PEER = 3


class HandoffStep(enum.IntEnum):
    """See Cache.start_handoff."""

    SAVING = 0
    SAVED = 1
    AWAIT = 2
    END = 3


class SetOperation(Operation):
    """A find or lease of a set of keys. poll() and wait() return the number of keys found."""

    def __init__(
        self, handle: Handle, parent: Cache, namespaces: Sequence[Namespace], counts: Sequence[int]
    ) -> None:
        self._counts = counts
        self._sources: list[bytes] | None = None
        self._limited = False
        # For each part, once a find has ended or a lease has declined to read.
        self.forecasts: list[list[Forecast]] = [[] for _ in counts]
        super().__init__(handle, parent)
        for namespace in namespaces:
            self._belong_to(namespace)

    def sources(self) -> list[bytes]:
        """For each part, a Source for each key. The operation must have ended."""
        if self._sources is None:
            self.poll()
        if self._sources is None:
            raise Error("the operation has not ended (call wait() first)")
        return list(self._sources)

    @property
    def limited(self) -> bool:
        """Whether a budget or a full pool left out keys that exist. False before the end."""
        return self._limited

    def _read_result(self, handle: Handle) -> None:
        if self._sources is None:
            address, sources = library().orbitkv_op_sources(handle.pointer), []
            for count in self._counts:
                sources.append(ctypes.string_at(address, count))
                address += count
            self._limited = bool(library().orbitkv_op_limited(handle.pointer))
            self.forecasts = forecasts_of(handle, self._counts)
            self._sources = sources


class Registration(_Resource):
    """GPU memory that the manager may open. Close it before the memory is freed or remapped."""

    def __init__(self, handle: Handle, parent: Cache, region: Region) -> None:
        self._addresses = range(region.address, region.address + region.nbytes + 1)
        super().__init__(handle, parent)

    @property
    def staging_reason(self) -> str | None:
        """Why copies go through a staging buffer, or None if the manager makes them directly.

        A refusal by the manager is known after the first copy.
        """
        handle, failure = self._open_handle(), Failure()
        code = library().orbitkv_device_status(handle.pointer, failure)
        return None if code == OK else str(failure)


class Feed(_Resource):
    """Follows which blocks of a namespace this host's manager has. No call waits for the manager.

    It ends when its connection does, or when 4 MiB of removals are unread. Its calls then raise
    UnavailableError: treat all blocks as removed, and open another.
    """

    def __init__(self, handle: Handle, parent: Namespace) -> None:
        self._cache = parent._cache
        self._lock = threading.Lock()
        self._buffer = ctypes.create_string_buffer(native.FEED_BYTES)
        super().__init__(handle, parent)

    def start_find(self, hashes: Sequence[bytes]) -> SetOperation:
        """Finds which blocks are in the pool or on the SSD. That does not count as a use.

        Waiting raises Error if the manager has too many feeds.
        """
        handle, keys = self._open_handle(), keys_of(hashes)
        owner = Handle(library().orbitkv_op_free, handle)
        _create(owner, library().orbitkv_feed_find_start, handle.pointer, keys)
        operation = SetOperation(owner, self._cache, [], [keys.count])
        operation._belong_to(self)
        return operation

    def read(self) -> list[bytes]:
        """The blocks that have left both since the last call. The first find starts the reports."""
        handle, buffer = self._open_handle(), self._buffer
        size, failure = ctypes.c_size_t(), Failure()
        with self._lock:
            code = library().orbitkv_feed_read(handle.pointer, buffer, len(buffer), size, failure)
            entries = ctypes.string_at(buffer, size.value)
        if code != OK:
            raise error_for(code, str(failure))
        hashes, end = [], 0
        while end < len(entries):
            start = end + 1
            end = start + entries[end]
            hashes.append(entries[start:end])
        return hashes


class Namespace(_Resource):
    """Blocks of one identity and size.

    A block is named by a chained hash, which covers its tokens and all tokens before them. Every
    result is the length of a prefix of the hashes. While the manager is unavailable, calls return
    the prefix that they completed, usually 0. Threads may share a namespace.
    """

    def __init__(self, handle: Handle, parent: Cache, block_bytes: int) -> None:
        self._block_bytes = block_bytes
        self._cache = parent
        super().__init__(handle, parent)

    @property
    def block_bytes(self) -> int:
        return self._block_bytes

    def save(self, hashes: Sequence[bytes], data: object, *, drop_mark: int | None = None) -> int:
        """Stores the blocks that lie one after another in `data`.

        Returns the number of leading blocks that this manager now has, which is less than
        len(hashes) if its pool has no room. A block that is already cached keeps its bytes.
        Pass a Chain if the first block continues one that was saved earlier.

        `drop_mark` is Cache.drop_mark() from before the lookup of the request that computed the
        blocks. Nothing is stored if this namespace has been dropped since.
        """
        parents = parents_of(hashes) if isinstance(hashes, Chain) else None
        save = library().orbitkv_save_stamped
        return self._copy(save, hashes, data, "data", parents, drop_mark or 0)

    def lookup(self, hashes: Sequence[bytes]) -> int:
        """The length of the longest prefix cached on any manager. A restore may find less."""
        return self._call(library().orbitkv_lookup, keys_of(hashes))

    def restore(self, hashes: Sequence[bytes], out: object) -> int:
        """Fills the first n blocks of `out`, fetching from peers as needed, and returns n."""
        return self._copy(library().orbitkv_restore, hashes, out, "out")

    def prefetch(self, hashes: Sequence[bytes]) -> int:
        """Brings the longest cached prefix into the local pool, and returns its length."""
        return _result(self._cache.start_prefetch([Keys(self, hashes, prefix=True)]))

    def retain(self, name: str, hashes: Sequence[bytes], ttl: float = 300) -> int:
        """Prefetches a prefix and keeps it in the local pool; see Cache.start_retain."""
        return _result(self._cache.start_retain(name, [Keys(self, hashes, prefix=True)], ttl))

    def drop(self) -> None:
        """Drops the blocks from every tier of every manager, after the weights have changed.

        Saves that began earlier store nothing more. Unlike other calls, it raises UnavailableError
        if the manager does not answer, and Error if another manager or a disk does not confirm.
        """
        handle, failure = self._open_handle(), Failure()
        code = library().orbitkv_namespace_drop(handle.pointer, failure)
        if code != OK:
            raise error_for(code, str(failure))

    def last_drop(self) -> int:
        """A number that rises with each drop of this namespace, or 0 if the manager knows of none.

        It waits for the manager and raises like drop(), so ask only if Cache.drop_mark() changes.
        """
        handle, epoch, failure = self._open_handle(), ctypes.c_uint64(), Failure()
        code = library().orbitkv_namespace_last_drop(handle.pointer, epoch, failure)
        if code != OK:
            raise error_for(code, str(failure))
        return epoch.value

    def describe(
        self,
        hashes: Sequence[bytes],
        tokens: Sequence[int],
        block_tokens: int,
        *,
        parent: bytes = b"",
        topic: str = "",
        hash_bytes: int = 0,
    ) -> int:
        """Tells the manager the tokens of a chain of blocks, for its KV events.

        Call it before they are saved or queried. `parent` is the hash before the first. The
        namespace's events are also published on `topic`, where they name a block by the first
        `hash_bytes` of its hash. It never waits, and returns how many blocks it could send.
        """
        handle, keys = self._open_handle(), keys_of(hashes)
        if len(tokens) != keys.count * block_tokens:
            raise InvalidArgumentError(
                f"{keys.count} blocks of {block_tokens} tokens do not have {len(tokens)} tokens"
            )
        try:
            ids = array.array("I", tokens)
        except OverflowError:
            raise InvalidArgumentError("a token id must fit 32 bits without a sign") from None
        description = native.Description(
            topic.encode(), hash_bytes, parent, len(parent), ids.buffer_info()[0], block_tokens
        )
        blocks, failure = ctypes.c_size_t(), Failure()
        code = library().orbitkv_describe(handle.pointer, keys, description, blocks, failure)
        _check(code, failure, self._log)
        return blocks.value

    def open_feed(self) -> Feed:
        """For an engine's own KV events. Raises UnavailableError if no manager is running."""
        handle = self._open_handle()
        owner = Handle(library().orbitkv_feed_close, handle)
        _create(owner, library().orbitkv_feed_open, handle.pointer)
        return Feed(owner, self)

    def start_query(self, hashes: Sequence[bytes]) -> Operation:
        """Brings the longest cached prefix into the local pool and leases it.

        Until the operation is closed, any process on this host can restore those blocks. It
        waits its turn for the manager's query budget, which also limits the prefix.
        """
        return self._start(library().orbitkv_query_start, None, keys_of(hashes))

    def start_save(
        self,
        hashes: Sequence[bytes],
        layout: Layout,
        block_ids: Sequence[int],
        *,
        drop_mark: int | None = None,
    ) -> Operation:
        """Saves the layout's slots of the given blocks. Do not change them until it ends."""
        keys = keys_of(hashes)
        ids = layout._block_ids(block_ids, keys.count)
        parents = parents_of(hashes) if isinstance(hashes, Chain) else None
        save = library().orbitkv_save_stamped_start
        return self._start(save, layout, keys, parents, drop_mark or 0, layout._native, ids)

    def start_restore(
        self,
        hashes: Sequence[bytes],
        layout: Layout,
        block_ids: Sequence[int],
        *,
        at_once: bool = False,
        checksums: ctypes.Array[ctypes.c_uint32] | None = None,
    ) -> Operation:
        """Restores from the local pool or a sliding lease. Run a query or a lease first.

        With `at_once`, a copy to a GPU does not wait for the work on the current stream. No queued
        work may then read or write those blocks.

        With `checksums`, the caller must verify the blocks; see orbitkv_restore_unverified_start.
        """
        if layout.readonly:
            raise InvalidArgumentError("the layout has a read-only buffer")
        keys = keys_of(hashes)
        ids = layout._block_ids(block_ids, keys.count)
        if checksums is not None and len(checksums) != keys.count:
            raise InvalidArgumentError(
                f"there are {len(checksums)} checksums for {keys.count} hashes"
            )
        restore = library().orbitkv_restore_unverified_start
        return self._start(restore, layout, keys, layout._native, ids, checksums, at_once=at_once)

    def _copy(
        self,
        function: Callable[..., int],
        hashes: Sequence[bytes],
        buffer: object,
        name: str,
        *options: object,
    ) -> int:
        keys = keys_of(hashes)
        region = region_of(buffer, name)
        if name == "out" and region.readonly:
            raise InvalidArgumentError("out is read-only (use a bytearray, for example)")
        needed = keys.count * self._block_bytes
        if region.nbytes != needed:
            raise InvalidArgumentError(
                f"{name} has {region.nbytes} bytes, but {keys.count} blocks of "
                f"{self._block_bytes} bytes need {needed}"
            )
        on_gpu = [region] if region.stream and region.nbytes else []
        _registrations = self._cache._prepare_gpu(on_gpu)  # They must outlive the call.
        return self._call(function, keys, *options, region.address)

    def _call(self, function: Callable[..., int], keys: native.Keys, *arguments: object) -> int:
        handle = self._open_handle()
        if keys.count == 0:
            return 0
        blocks, failure = ctypes.c_size_t(), Failure()
        _check(function(handle.pointer, keys, *arguments, blocks, failure), failure, self._log)
        return blocks.value

    def _start(
        self,
        function: Callable[..., int],
        layout: Layout | None,
        *arguments: object,
        at_once: bool = False,
    ) -> Operation:
        handle = self._open_handle()
        registrations = self._cache._prepare_gpu(layout._gpu_regions if layout else (), at_once)
        owner = Handle(library().orbitkv_op_free, handle, layout, registrations, arguments)
        _create(owner, function, handle.pointer, *arguments)
        return Operation(owner, self)


class Cache(_Resource):
    """A connection to a manager, made by connect(). It reconnects by itself."""

    def __init__(self, handle: Handle, parent: None) -> None:
        self._registrations: weakref.WeakValueDictionary[int, Registration] = (
            weakref.WeakValueDictionary()
        )
        # By address and size. An engine can have a registration for each layer.
        self._known_ranges: dict[tuple[int, int], weakref.ref[Registration]] = {}
        super().__init__(handle, parent)

    def namespace(
        self, identity: str, block_bytes: int | Sequence[int], *, model: str = "", details: str = ""
    ) -> Namespace:
        """Opens the blocks of one model.

        `identity` must cover everything that decides a block's bytes besides its tokens: weights,
        data type, attention kernel and so on. A list of sizes divides each block into slots, which
        different processes can save; a block becomes visible when it has all of them.

        `model` and `details` are only shown to operators; see orbitkv_label in orbitkv.h.
        """
        for what, text in (("identity", identity), ("model", model), ("details", details)):
            if not isinstance(text, str):
                raise TypeError(f"{what} must be a str, not {type(text).__name__}")
        label = native.Label(
            _c_string(model.encode(), "model"), _c_string(details.encode(), "details")
        )
        sizes = block_bytes if isinstance(block_bytes, (list, tuple)) else [block_bytes]
        slots = [integer(size, "block_bytes", 1) for size in sizes]
        name = identity.encode()
        handle = self._open_handle()
        owner = Handle(library().orbitkv_namespace_close, handle)
        _create(
            owner,
            library().orbitkv_namespace_open_labeled,
            handle.pointer,
            name,
            len(name),
            (ctypes.c_uint64 * len(slots))(*slots),
            len(slots),
            label,
        )
        return Namespace(owner, self, sum(slots))

    def capacity(self) -> Capacity | None:
        """None if the manager is away. It never waits: connect() has done that."""
        handle, reported = self._open_handle(), native.Capacity()
        if library().orbitkv_get_capacity(handle.pointer, reported, Failure()) != OK:
            return None
        return Capacity(reported.pool_bytes, reported.other_tiers > 0, reported.connections)

    def drop_mark(self) -> int | None:
        """A number that changes when the manager learns of a drop of any namespace.

        It is 1 if the manager knows of none, and None if it is away. It never waits.
        """
        handle, reported = self._open_handle(), native.Capacity()
        if library().orbitkv_get_capacity(handle.pointer, reported, Failure()) != OK:
            return None
        return int(reported.drop_mark)

    def start_find(self, parts: Sequence[Keys]) -> SetOperation:
        """Finds which keys exist, on any tier or manager. It reserves and moves nothing."""
        return self._start_set(library().orbitkv_find_start, parts)

    def start_lease(
        self,
        parts: Sequence[Keys],
        *,
        sliding: bool = False,
        wait: bool = True,
        within: float | None = None,
        overlap: bool = False,
        min_rate: int = 0,
        new_request: bool = False,
    ) -> SetOperation:
        """Brings the keys that exist into the local pool, and pins them until it is closed.

        The parts are given room in their order. Any process on this host can restore those blocks.

        A `sliding` lease may be larger than the query budget and the pool: the manager pins what
        fits, and reads the rest while it is restored. Pass `wait=False` while you hold another
        lease for the same request, so that this one does not queue for the budget.

        Of the blocks that a sliding lease does not pin, it reports those that would arrive `within`
        so many seconds, at the speed of its own reads. If it has read nothing, it reports them all.

        With `overlap`, a sliding lease reports its hits after its first read, so that restores copy
        while the rest is read. They end early if that fails or exceeds `within`. Either all parts
        must be prefixes, or none.

        If a source has less than `min_rate` bytes per second, it leases nothing and has forecasts.
        The manager may learn that from the first reads, whose blocks then stay in the pool.

        With `new_request`, the hit rate does not count it as a retry of a recent, equal lease.
        """
        if within is not None and not within > 0:
            raise InvalidArgumentError(f"within must be above 0 seconds, not {within}")
        limit_ms = 0 if within is None else math.ceil(min(within * 1000, 2**32 - 1))
        flags = (native.LEASE_SLIDING if sliding else 0) | (0 if wait else native.LEASE_NO_WAIT)
        if overlap:
            flags |= native.LEASE_OVERLAP
        if new_request:
            flags |= native.LEASE_NEW_REQUEST
        start, rate = library().orbitkv_lease_start_unless_slow, integer(min_rate, "min_rate", 0)
        return self._start_set(start, parts, flags, limit_ms, rate)

    def start_prefetch(self, parts: Sequence[Keys]) -> SetOperation:
        """Brings the keys that exist into the local pool, and does not pin them.

        The prefetches of a connection read one after another, and give way to all leases.
        """
        return self._start_set(library().orbitkv_prefetch_start, parts)

    def start_retain(
        self, name: str, parts: Sequence[Keys], ttl: float = 300, *, turn: bool = False
    ) -> SetOperation:
        """Prefetches the keys, and keeps them in the local pool for `ttl` seconds.

        That covers keys that are saved only later, and outlives this process. Using `name` again
        adds keys and may prolong the time. The result is the number of keys in the pool now.
        Waiting raises Error if the keys exceed the tenant's part of the manager's --retain-limit.

        With `turn`, the first part has the last key of the chain that a conversation's next turn
        is sure to repeat. The parts that are no prefix then stay only until that turn is retained.
        """
        if not 0 < ttl <= native.MAX_RETENTION_S:
            raise InvalidArgumentError(f"ttl must be above 0 and at most 86400 seconds, not {ttl}")
        retain, text = library().orbitkv_retain_start, _retention(name)
        return self._start_set(
            lambda client, *rest: retain(client, text, *rest),
            parts,
            math.ceil(ttl * 1000),
            turn=turn,
        )

    def start_release(self, name: str) -> SetOperation:
        """As release(), without waiting."""
        release, text = library().orbitkv_release_start, _retention(name)
        return self._start_set(lambda client, _parts, _n, *out: release(client, text, *out), [])

    def release(self, name: str) -> int:
        """Ends a retention everywhere, and returns how many keys it had here. They stay cached."""
        return _result(self.start_release(name))

    def start_resume_point(self, parts: Sequence[Keys], needed: Sequence[int]) -> SetOperation:
        """Reports where a prompt with windows or states can be resumed, after its saves.

        Each part has all keys of one group for the same run of tokens, which ends there. `needed`
        says how many of each part's last keys that takes; 0 means the whole prefix. The result is
        the number of earlier windows' and states' blocks that are now evicted first.
        """
        if len(needed) != len(parts):
            raise InvalidArgumentError(f"{len(parts)} parts need as many numbers in needed")
        counts = (ctypes.c_uint32 * len(parts))(*(integer(n, "needed", 0, _U32) for n in needed))
        return self._start_set(library().orbitkv_resume_point_start, parts, counts)

    def count_prompt(self, wanted_tokens: int, usable_tokens: int) -> None:
        """Adds a request's search to the usable hits that `orbitkv status` shows."""
        wanted = integer(wanted_tokens, "wanted_tokens", 0, _U32)
        usable = integer(usable_tokens, "usable_tokens", 0, wanted)
        handle = self._open_handle()
        library().orbitkv_count_prompt(handle.pointer, wanted, usable)

    def count_prefill(self, prompt_tokens: int, engine_hit: int, loaded: int) -> None:
        """Reports what served a prompt. After a preemption, the hits may exceed it."""
        prompt = integer(prompt_tokens, "prompt_tokens", 0, _U32)
        own = min(integer(engine_hit, "engine_hit", 0, _U32), prompt)
        ours = min(integer(loaded, "loaded", 0, _U32), prompt - own)
        library().orbitkv_count_prefill(self._open_handle().pointer, own, ours, prompt - own - ours)

    def handoff_source(self) -> str | None:
        """The manager's node id, or "" if it is standalone. None if it is away."""
        handle = self._open_handle()
        node_id = ctypes.create_string_buffer(native.MAX_NODE_ID_BYTES + 1)
        if library().orbitkv_handoff_source(handle.pointer, node_id, Failure()) != OK:
            return None
        return node_id.value.decode()

    def start_handoff(
        self, step: HandoffStep, name: str, parts: Sequence[Keys] = (), seconds: float = 60
    ) -> SetOperation:
        """One step in passing blocks to another engine. The operation reports no blocks.

        The writer chooses a random name. SAVING keeps the keys in its pool for so many `seconds`,
        and SAVED says that its saves have ended. The reader uses the name "SOURCE/NAME", with the
        writer's handoff_source(). AWAIT ends when the keys can be leased, when no more can come,
        or after `seconds`. END lets the source evict them.
        """
        if not 0 < seconds <= native.MAX_RETENTION_S:
            raise InvalidArgumentError(f"seconds must be above 0 and at most 86400, not {seconds}")
        start, text = library().orbitkv_handoff_start, _retention(name)
        return self._start_set(
            lambda client, *rest: start(client, step, text, *rest), parts, math.ceil(seconds * 1000)
        )

    def _start_set(
        self,
        function: Callable[..., int],
        parts: Sequence[Keys],
        *options: object,
        turn: bool = False,
    ) -> SetOperation:
        handle = self._open_handle()
        native_parts = (native.Part * len(parts))()
        namespaces, handles, counts = [], [], []
        for index, part in enumerate(parts):
            if not isinstance(part, Keys) or not isinstance(part.namespace, Namespace):
                raise TypeError(f"parts[{index}] must be Keys(namespace, hashes)")
            keys = keys_of(part.hashes)
            namespaces.append(part.namespace)
            handles.append(part.namespace._open_handle())
            counts.append(keys.count)
            flags = native.PART_PREFIX if part.prefix else 0
            if isinstance(part.hashes, Chain) and part.hashes.parents[1:] != part.hashes[:-1]:
                flags |= native.PART_UNLINKED
            if turn and index == 0:
                flags |= native.PART_TURN
            native_parts[index] = native.Part(handles[-1].pointer, keys, flags)
        owner = Handle(library().orbitkv_op_free, handle, handles)
        _create(owner, function, handle.pointer, native_parts, len(native_parts), *options)
        return SetOperation(owner, self, namespaces, counts)

    def allocate(self, nbytes: int) -> memoryview:
        """Zeroed memory that the manager can map, which saves one copy in each save and restore.

        Wrap it with numpy.frombuffer or torch.frombuffer. The memory, and with it the connection,
        lasts as long as anything refers to it, even after close().
        """
        nbytes = integer(nbytes, "nbytes", 1)
        handle = self._open_handle()
        owner = Handle(functools.partial(library().orbitkv_memory_free, handle.pointer), handle)
        _create(owner, library().orbitkv_memory_alloc, handle.pointer, nbytes)
        array = (ctypes.c_ubyte * nbytes).from_address(owner.pointer.value or 0)
        vars(array)["owner"] = owner
        return memoryview(array).cast("B")

    def register(self, buffer: object, *, batch: bool = True) -> Registration:
        """Exports a GPU tensor, so that the manager copies to and from it directly.

        It needs a CUDA IPC handle, or one allocation of cuMemCreate with a POSIX descriptor.
        This lasts until the result is closed or collected. Any other GPU tensor, and one that
        cannot be exported, works too: this process copies it through a staging buffer.
        Without `batch`, copies avoid the driver's batch call.
        """
        region = region_of(buffer, "buffer")
        if region.stream is None:
            raise InvalidArgumentError("buffer is not on a GPU (use allocate() for host memory)")
        flags = 0 if batch else native.DEVICE_NO_BATCH
        registration = Registration(self._register(region, flags), self, region)
        self._registrations[id(registration)] = registration
        return registration

    def _register(self, region: Region, flags: int) -> Handle:
        handle = self._open_handle()
        arguments = (handle.pointer, region.address, region.nbytes, flags)
        owner = Handle(library().orbitkv_device_unregister, handle, region)
        _create(owner, library().orbitkv_device_register, *arguments)
        return owner

    def _prepare_gpu(self, regions: Sequence[Region], at_once: bool = False) -> list[Handle]:
        """Sets this thread's stream, and returns a registration for each of these GPU regions."""
        if not regions or regions[0].stream is None:
            return []
        library().orbitkv_set_stream(native.NO_STREAM if at_once else regions[0].stream())
        return [self._covering(r) or self._register(r, native.DEVICE_STAGED) for r in regions]

    def _covering(self, region: Region) -> Handle | None:
        last = self._known_ranges.get(region[:2])
        if last and (known := last()) and (handle := known._handle):
            return handle
        if len(self._known_ranges) >= _MAX_KNOWN_RANGES:
            self._known_ranges.clear()
        for reference in self._registrations.valuerefs():
            if (known := reference()) and (handle := known._handle):
                ends = (region.address, region.address + region.nbytes)
                if all(end in known._addresses for end in ends):
                    self._known_ranges[region[:2]] = weakref.ref(known)
                    return handle
        return None


def connect(
    socket_path: str | os.PathLike[str] | None = None,
    *,
    instance: str | None = None,
    timeout: float = 2.0,
    lazy: bool = False,
    pinned: bool = False,
) -> Cache:
    """Connects to the manager of this host.

    `socket_path` defaults to the variable ORBITKV_BOOTSTRAP_SOCKET. Without that, it is
    /tmp/orbitkv-50055.sock, or /run/orbitkv/manager.sock if only that exists.

    `instance` is the name that the manager shows in /instances. `timeout` is how many seconds the
    manager may be silent before a call counts as a miss. Raises UnavailableError if no manager is
    running, unless `lazy` is set. Set `pinned` if a GPU will pin memory from allocate(); see
    ORBITKV_CONNECT_PINNED in orbitkv.h.
    """
    if not 0 < timeout <= 86400:
        raise InvalidArgumentError(f"timeout must be above 0 and at most 86400, not {timeout}")
    config = native.Config(
        None if socket_path is None else _c_string(os.fsencode(socket_path), "socket_path"),
        None if instance is None else _c_string(instance.encode(), "instance"),
        math.ceil(timeout * 1000),
        (native.CONNECT_LAZY if lazy else 0) | (native.CONNECT_PINNED if pinned else 0),
    )
    owner = Handle(library().orbitkv_close)
    _create(owner, library().orbitkv_connect, config)
    return Cache(owner, None)
