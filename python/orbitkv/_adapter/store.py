"""What the storage adapters share: blocking calls on a namespace, and threads that run them."""

from __future__ import annotations

import collections
import ctypes
import json
import os
import queue
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Generic, Literal, TypeVar

from .._client.cache import Cache, Keys, SetOperation, Source
from .._client.chains import Chain
from .._client.errors import RateLimitedLog
from .._client.layout import Layout
from .options import Options

KEEPS_BLOCKS = (
    "this reset drops no blocks, because the engine is paused, has slept, or has had its weights "
    "or adapters updated (use `orbitkv drop`)"
)

_QUERY_BLOCKS = 1024
_MAX_WAITING_JOBS = 4096
_THREADS = {"lookup": 2, "load": 4, "store": 2}
_PYBUF_WRITE = 0x200

_T = TypeVar("_T")
Lane = Literal["lookup", "load", "store"]

_log = RateLimitedLog()
_view_of_memory = ctypes.PYFUNCTYPE(
    ctypes.py_object, ctypes.c_void_p, ctypes.c_ssize_t, ctypes.c_int
)(("PyMemoryView_FromMemory", ctypes.pythonapi))


def view_at(address: int, nbytes: int) -> object:
    """A buffer over memory that the caller keeps alive."""
    return _view_of_memory(address, nbytes, _PYBUF_WRITE)


def or_else(call: Callable[[], _T], failed: _T) -> _T:
    """An exception would end the engine's thread or leave a request waiting, so it is a miss."""
    try:
        return call()
    except Exception as error:
        _log.warn("a cache operation failed and counts as a miss: %r", error)
        return failed


def find(cache: Cache, parts: Sequence[Keys]) -> list[list[bool]]:
    """For each part, whether each key is cached. The client's timeout limits the wait."""
    if not parts:
        return []
    with cache.start_find(parts) as operation:
        operation.wait()
        return [list(map(bool, sources)) for sources in operation.sources()]


class Store:
    """Blocks of one identity and size. A number as a result is the length of a prefix.

    `copier` is the connection that owns the engine's registered memory, if that is not `cache`.
    """

    def __init__(
        self,
        cache: Cache,
        options: Options,
        identity: Mapping[str, object],
        block_bytes: int | Sequence[int],
        copier: Cache | None = None,
    ) -> None:
        self.identity = json.dumps({**identity, "scope": options.cache_scope}, default=str)
        self._cache = cache
        self._query_timeout_s = options.query_timeout_s
        self._queries = options.label.open(cache, self.identity, block_bytes)
        self._copies = copier.namespace(self.identity, block_bytes) if copier else self._queries
        self._suffix = b""

    def use_suffix(self, suffix: bytes) -> None:
        """Appends this to the keys of all later calls. Stores share blocks if theirs are equal."""
        self._suffix = suffix

    def forget(self) -> None:
        """Makes all later keys private to this object, so that no earlier block is found."""
        self.use_suffix(os.urandom(16))

    def part(self, keys: Sequence[bytes], prefix: bool) -> Keys:
        """With `prefix`, all keys after the first miss are misses."""
        return Keys(self._queries, self._named(keys), prefix)

    def lookup(self, keys: Sequence[bytes]) -> int:
        return self._queries.lookup(self._named(keys))

    def save(
        self,
        keys: Sequence[bytes],
        layout: Layout,
        block_ids: Sequence[int],
        drop_mark: int | None = None,
    ) -> int:
        names = self._named(keys)
        with self._copies.start_save(names, layout, block_ids, drop_mark=drop_mark) as save:
            return save.wait() or 0

    def restore(
        self, keys: Sequence[bytes], layout: Layout, block_ids: Sequence[int], min_rate: int = 0
    ) -> int:
        """At the query timeout it restores what has arrived. See Keys for unlinked keys.

        So it does if a source proves to have less than `min_rate` bytes per second.
        """

        def copy(names: Chain, ids: Sequence[int]) -> int:
            with self._copies.start_restore(names, layout, ids) as restore:
                return restore.wait() or 0

        return self._restore(keys, block_ids, copy, min_rate)

    def _restore(
        self,
        keys: Sequence[bytes],
        block_ids: Sequence[int],
        copy: Callable[[Chain, Sequence[int]], int],
        min_rate: int = 0,
    ) -> int:
        names, done = self._named(keys), 0
        while done < len(names):
            asked = names.cut(done, done + _QUERY_BLOCKS)
            with self._lease(Keys(self._queries, asked, prefix=True), min_rate) as lease:
                leased = lease.wait() or 0
                if forecasts := lease.forecasts[0]:  # It has declined.
                    if not any(0 < each.bytes_per_s < min_rate for each in forecasts):
                        min_rate = 0  # The source is only busy, which the caller has allowed for.
                        continue
                    count = len(asked) - len(lease.sources()[0].lstrip(bytes([Source.DRAM])))
                    if count:
                        done += copy(asked.cut(0, count), block_ids[done : done + count])
                    break
                # A manager without sliding leases can still copy local blocks without a lease.
                count = leased or (self._queries.lookup(asked) if lease.limited else 0)
                if count == 0:
                    break
                copied = copy(asked.cut(0, count), block_ids[done : done + count])
            done += copied
            if copied < (count if lease.limited else len(asked)):
                break
        return done

    def _lease(self, part: Keys, min_rate: int = 0) -> SetOperation:
        """It has ended, or is about to. Its hits may still be arriving, so a copy can be short."""
        lease = self._cache.start_lease(
            [part], sliding=True, within=self._query_timeout_s, overlap=True, min_rate=min_rate
        )
        if lease.wait(self._query_timeout_s) is None:
            _log.warn("a query has not ended within %s", "orbitkv.query_timeout_ms")
            lease.finish()
        return lease

    def find(self, keys: Sequence[bytes], max_gap: int) -> list[bool]:
        """Whether each key is cached. With a `max_gap` of 1, the first miss ends the search."""
        return list(map(bool, self._sources(self._named(keys), prefix=max_gap <= 1)))

    def restore_each(
        self, keys: Sequence[bytes], layout: Layout, block_ids: Sequence[int], max_gap: int
    ) -> list[bool]:
        """Whether each key was restored; see find(). The keys may exceed the query budget."""
        if max_gap <= 1:
            count = self.restore(keys, layout, block_ids)
            return [index < count for index in range(len(keys))]
        keys, restored = self._named(keys), [False] * len(keys)
        deadline_s = time.monotonic() + self._query_timeout_s

        def copy(places: list[int]) -> list[int]:
            """Returns those after a failure that are not in the pool, and need a new lease."""
            unread: set[int] = set()
            while places:  # A restore stops at a block that is corrupt or gone.
                names, ids = [keys[i] for i in places], [block_ids[i] for i in places]
                with self._copies.start_restore(names, layout, ids) as restore:
                    copied = restore.wait() or 0
                for place in places[:copied]:
                    restored[place] = True
                later = places[copied + 1 :]
                places = self._existing(keys, later, Source.DRAM)
                unread.update(set(later).difference(places))
            return list(unread)

        for first in range(0, len(keys), _QUERY_BLOCKS):
            wanted = list(range(first, min(first + _QUERY_BLOCKS, len(keys))))
            while wanted:
                with self._lease(Keys(self._queries, [keys[i] for i in wanted])) as lease:
                    leased = lease.wait()
                    sources = dict(zip(wanted, lease.sources()[0], strict=True))
                    unread = copy([i for i in wanted if sources[i]])
                left = [i for i in wanted if not sources[i]] if lease.limited else []
                if leased == 0:
                    # If others hold the whole budget, local blocks can be copied without a lease.
                    copy(self._existing(keys, left, Source.DRAM))
                    break
                if time.monotonic() < deadline_s:  # A source that hangs could fail each in turn.
                    left = sorted(left + unread)
                wanted = self._existing(keys, left, Source.PEER)
        return restored

    def _sources(self, names: Sequence[bytes], prefix: bool = False) -> bytes:
        with self._cache.start_find([Keys(self._queries, names, prefix)]) as find:
            find.wait()
            return find.sources()[0]

    def _existing(self, names: Sequence[bytes], places: list[int], farthest: Source) -> list[int]:
        sources = self._sources([names[i] for i in places]) if places else b""
        return [i for i, source in zip(places, sources, strict=True) if 0 < source <= farthest]

    def drop(self) -> None:
        """Under every suffix. Raises unless all managers and tiers confirm it."""
        self._queries.drop()

    def last_drop(self) -> int:
        return self._queries.last_drop()

    def close(self) -> None:
        self._queries.close()
        self._copies.close()

    def _named(self, keys: Sequence[bytes]) -> Chain:
        chain, suffix = keys if isinstance(keys, Chain) else Chain(keys), self._suffix
        if not suffix:
            return chain
        parents = (parent and parent + suffix for parent in chain.parents)
        return Chain.linked((key + suffix for key in chain), parents)


class Jobs(Generic[_T]):
    """Runs calls in the background. Each lane has its own threads and waits for no other.

    Every job gives exactly one result, after which `notify` is called.
    """

    def __init__(self, *lanes: Lane, notify: Callable[[], None] = lambda: None) -> None:
        self._notify = notify
        self._results: collections.deque[_T] = collections.deque()
        self._changed = threading.Condition()
        self._unfinished = 0
        self._queues: dict[Lane, queue.SimpleQueue[tuple[Callable[[], _T], _T] | None]] = {
            lane: queue.SimpleQueue() for lane in lanes
        }
        # All start now, so that submit() cannot fail for want of a thread.
        self._threads = [
            threading.Thread(None, self._work, f"orbitkv-{lane}", [jobs], daemon=True)
            for lane, jobs in self._queues.items()
            for _ in range(_THREADS[lane])
        ]
        for thread in self._threads:
            thread.start()

    def submit(self, lane: Lane, call: Callable[[], _T], failed: _T) -> None:
        """The result is `failed` if the call raises, or if too many jobs are waiting."""
        with self._changed:
            self._unfinished += 1
            if self._unfinished <= _MAX_WAITING_JOBS and lane in self._queues:
                self._queues[lane].put((call, failed))
                return
        _log.warn("a cache operation was dropped: too many are waiting, or the adapter is closed")
        self._finish(failed)

    def take_results(self) -> list[_T]:
        return [self._results.popleft() for _ in range(len(self._results))]

    def drain(self) -> None:
        """Returns when every job has its result. The client's timeouts limit each job."""
        with self._changed:
            self._changed.wait_for(lambda: self._unfinished == 0)

    def close(self) -> None:
        """Waits for the jobs that have been submitted."""
        with self._changed:
            queues, self._queues = self._queues, {}
        for lane, jobs in queues.items():
            for _ in range(_THREADS[lane]):
                jobs.put(None)
        for thread in self._threads:
            thread.join()

    def _work(self, jobs: queue.SimpleQueue[tuple[Callable[[], _T], _T] | None]) -> None:
        while job := jobs.get():
            self._finish(or_else(*job))
            del job  # It refers to the engine's buffers.

    def _finish(self, result: _T) -> None:
        with self._changed:
            self._results.append(result)
            self._unfinished -= 1
            self._changed.notify_all()
        self._notify()
