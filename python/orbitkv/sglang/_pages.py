"""What the HiCache backend and the linker share: lookups, copies, hints and their safeguards.

A model with sliding windows, a recurrent state or an index has several pools. Each has its own
namespace, and all use the same page hashes as keys.
"""

from __future__ import annotations

import collections
import dataclasses
import logging
import math
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple, TypeVar

from sglang.srt import runtime_context
from sglang.srt.mem_cache.hicache_storage import PoolHitPolicy, PoolTransferResult

from .._adapter.cuts import Located
from .._adapter.drops import DropWatch
from .._adapter.hints import read_hints
from .._adapter.reasons import Reason
from .._adapter.request_line import Stop, never_raises
from .._adapter.store import find, or_else
from .._client.chains import Chain
from .._client.errors import Error, RateLimitedLog
from .._client.forecasts import Forecast
from .._client.groups import Group
from .._portable.format import EXACT
from ._drops import DropGuard
from ._exact import ExactPool, refuse
from ._hints import PageHints
from ._identity import engine_identity, loaded_files
from ._lora import ADAPTERS
from ._metrics import count_skipped_tokens, set_connected
from ._mode import report_full
from ._options import SGLangOptions
from ._portable import PortablePool
from ._request_log import LookupResult, RequestLog, RequestTrace
from ._slow_hits import SlowHits
from ._weights import WEIGHTS

# SGLang's name for the pool whose pages every other pool follows.
FIRST_POOL = "kv"
# The limits of the checks for lost prefixes. Slow lookups must not keep the saves waiting.
MAX_PENDING_CHECKS = 256
MAX_QUEUED_S = 10
_MIN_PAGE_TOKENS = 16
_MAX_COUNTED_REQUESTS = 8192

_T = TypeVar("_T")

_logger = logging.getLogger("orbitkv")


@dataclasses.dataclass
class Lookup:
    """What the plug-in knows of a request's next lookup, and learns from it."""

    start_tokens: int
    may_skip: bool = False  # Whether a slow hit is recomputed.
    attention_pages: int = 0  # Those found, whether or not a window or a state follows them.
    trace: RequestTrace | None = None


class _Found(NamedTuple):
    """The result of a lookup in one pool."""

    name: str
    reach: int
    sources: bytes
    forecasts: Sequence[Forecast]
    has_failed: bool = False

    @property
    def pages(self) -> int:
        return len(self.sources) - self.sources.count(0)


def encoded(keys: Sequence[str]) -> list[bytes]:
    return [key.encode() for key in keys]


def trailing_pages(transfer: Any) -> int:
    """How many pages at the end of a prefix a window or a state needs. That is its `reach`."""
    if not transfer.keys:
        return 1
    return len(transfer.keys)


def _restorable(found: list[bool], reach: int) -> list[int]:
    """The lengths of the prefixes whose last `reach` pages were all found."""
    lengths = []
    hits_in_a_row = 0
    for length, is_hit in enumerate(found, start=1):
        if is_hit:
            hits_in_a_row += 1
        else:
            hits_in_a_row = 0
        if hits_in_a_row >= min(reach, length):
            lengths.append(length)
    return lengths


def _restorable_by_all(found: list[_Found], limit: int) -> Any:
    pages = min(found[0].pages, limit)  # No prefix is longer than that of the first pool.
    common, longest = set(range(1, pages + 1)), {}
    for each in found:
        lengths = _restorable(list(map(bool, each.sources[:pages])), each.reach)
        common.intersection_update(lengths)
        longest[each.name] = max(lengths, default=0)
    return PoolTransferResult(max(common, default=0), longest, sorted(common))


def _is_decode_engine() -> bool:
    """It builds on the KV of prefill engines, and does not learn which weights those have."""
    return bool(runtime_context.get_disagg().disaggregation_mode == "decode")


class PageCache:
    """The stored pages of one rank, which `config` describes as a HiCacheStorageConfig."""

    def __init__(self, config: Any, options: SGLangOptions) -> None:
        self._config, self._options = config, options
        self._cache = options.connect_and_watch(
            f"rank-{config.pp_rank}-{config.tp_rank}", set_connected
        )
        self._log = RateLimitedLog()
        self._pools: dict[str, ExactPool | PortablePool] = {}
        self._hints = PageHints(self._cache, self._pools, config.tp_size * config.pp_size)
        # The pools of which a hit needs every page. SGLang's lookups name them.
        self._chained_pools = frozenset([FIRST_POOL])
        self.page_tokens = 0
        self._counted: collections.OrderedDict[object, None] = collections.OrderedDict()
        self._counted_lock = threading.Lock()
        self._is_first_rank = config.tp_rank == config.pp_rank == config.attn_cp_rank == 0
        self.request_log = RequestLog(self._is_first_rank)
        self.drops = DropGuard(DropWatch(self._cache, self._pools.values()))
        # By request id. The plug-in keeps each alive as long as its request.
        self.lookups: weakref.WeakValueDictionary[object, Lookup] = weakref.WeakValueDictionary()
        self.slow_hits: SlowHits | None = None
        # The bytes that a rank reads of a portable block are not those of its page.
        if options.recompute_slow_hits and options.share == EXACT:
            self.slow_hits = SlowHits(runtime_context.get_schedule().chunked_prefill_size)

    @property
    def requires_rank_local_backup(self) -> bool:
        """Whether this rank saves MLA pages, which SGLang otherwise leaves to the first rank."""
        if WEIGHTS.has_private_keys:
            return True
        if self._config.attn_cp_size > 1:
            # Each context rank has a namespace of its own, which its first tensor rank fills.
            return bool(runtime_context.get_parallel().attn_tp_rank == 0)
        return False

    def apply_hints(self, envelope: object, before: Sequence[str], keys: Sequence[str]) -> None:
        """SGLang has the pages `before`, and looks up `keys`."""
        pages = encoded([*before, *keys])
        self._call(lambda: self._hints.apply(read_hints(envelope), pages, len(before)), None)

    def intact_pages(self, keys: Sequence[str]) -> int:
        """SGLang holds this prefix. Returns after how many pages it should save it again."""
        return self._call(lambda: self._intact_pages(encoded(keys)), len(keys))

    def expect_again(self, keys: Sequence[str]) -> None:
        self.drops.ask_again(encoded(keys))

    def drop(self) -> bool:
        """Whether this rank's namespaces are gone from all managers and tiers."""
        try:
            with ThreadPoolExecutor() as threads:  # Each waits over a second for a shared tier.
                list(threads.map(lambda pool: pool.drop(), self._pools.values()))
        except Error as error:
            _logger.warning("the storage was not cleared: %s", error)
            return False
        return True

    def close(self) -> None:
        self._cache.close()
        for pool in self._pools.values():
            pool.close()

    def _identify(self, first_pool: Any) -> dict[str, object]:
        """Returns the engine's identity, and begins to follow its weights and adapters."""
        identity = engine_identity(self._config, first_pool, self._options, WEIGHTS.loaded_after_ns)
        self.page_tokens = first_pool.page_size
        adapters = ADAPTERS.attach()
        WEIGHTS.attach(
            [*loaded_files(identity), *adapters], identity.get("libraries"), self._options
        )
        if first_pool.page_size < _MIN_PAGE_TOKENS:
            _logger.warning(
                "the page size is %d, and OrbitKV stores and looks up each page on its own "
                "(pass --page-size 64)",
                first_pool.page_size,
            )
        return identity

    def _add(self, name: str, pool: ExactPool | PortablePool) -> None:
        self._pools[name] = pool
        WEIGHTS.add(pool)

    def _report_start(self) -> None:
        for pool in self._pools.values():
            _logger.info("OrbitKV pages have the identity %s", pool.identity)
        if self._pools:
            report_full()

    def _off_reason(self) -> str | None:
        if reason := WEIGHTS.off_reason:
            return reason
        has_other_ranks = self._config.tp_size * self._config.pp_size > 1
        if self._options.share != EXACT and has_other_ranks and WEIGHTS.has_private_keys:
            return (
                "the weights are unknown, so each rank has private keys, and cannot fill a "
                "portable block (restart the engine, or set orbitkv.share to 'exact')"
            )
        return None

    def _call(self, call: Callable[[], _T], failed: _T) -> _T:
        """The result is `failed` if storage is off, or if the call raises."""
        if reason := self._off_reason():
            self._log.warn("storage is off, because %s", reason)
            return failed
        return or_else(call, failed)

    def count_prefill(self, prompt_tokens: int, engine_hit: int, loaded: int) -> None:
        if self._is_first_rank:
            or_else(lambda: self._cache.count_prefill(prompt_tokens, engine_hit, loaded), None)

    def _count_lookup(
        self, request_id: object, wanted_pages: int, usable_pages: int, found_pages: int
    ) -> None:
        """SGLang loads only what it has found, so the manager's counts of loads have no misses.

        Only a request's first lookup counts, because SGLang repeats a miss while it is queued.
        """
        tokens = self.page_tokens
        if not self._is_first_rank:
            return
        if request_id is not None:
            with self._counted_lock:
                if request_id in self._counted:
                    return
                self._counted[request_id] = None
                if len(self._counted) > _MAX_COUNTED_REQUESTS:
                    self._counted.popitem(last=False)
        if skipped_pages := found_pages - usable_pages:
            count_skipped_tokens(skipped_pages * tokens)
        wanted, usable = (wanted_pages - skipped_pages) * tokens, usable_pages * tokens
        self._call(lambda: self._cache.count_prompt(wanted, usable), None)

    def _look_up(
        self, request_id: object, keys: list[bytes], transfers: Sequence[Any], lookup: Lookup | None
    ) -> Any:
        """SGLang takes the longest prefix that all ranks can restore, so this lists them all."""
        started_s, failure = time.monotonic(), _Found(FIRST_POOL, 0, b"", (), has_failed=True)
        found = self._call(lambda: self._find(keys, transfers), [failure])
        whole = result = _restorable_by_all(found, len(keys))
        if lookup is not None and lookup.may_skip and found[0].sources:
            limit = or_else(lambda: self._pages_worth_loading(keys, found, lookup), len(keys))
            if limit < whole.kv_hit_pages:
                result = _restorable_by_all(found, limit)
        elif self.slow_hits is not None:
            self.slow_hits.take_min_rate(keys)
        self._count_lookup(request_id, len(keys), result.kv_hit_pages, whole.kv_hit_pages)
        if lookup is not None and lookup.trace is not None:
            pages = whole.kv_hit_pages, result.kv_hit_pages
            self._trace_lookup(lookup, keys, found[0], *pages, time.monotonic() - started_s)
        return result

    @never_raises
    def _trace_lookup(
        self,
        lookup: Lookup,
        keys: list[bytes],
        first: _Found,
        restorable: int,
        offered: int,
        seconds: float,
    ) -> None:
        assert lookup.trace is not None
        stop = self._why_no_more(first, len(keys), restorable, offered)
        pages = keys[:offered], first.sources[:offered]
        result = LookupResult(lookup.start_tokens, *pages, stop, seconds)
        self.request_log.note_lookup(lookup.trace, result)

    def _why_no_more(
        self, first: _Found, wanted: int, restorable: int, offered: int
    ) -> Stop | Reason:
        """The numbers are the pages of one lookup."""
        if first.has_failed:
            return Reason.UNSAFE_ENGINE if self._off_reason() else Stop.UNAVAILABLE
        if offered < restorable:
            return Reason.SLOW_SOURCE
        if restorable < first.pages and self._hints.reaches:
            return Stop.NO_WINDOW_OR_STATE
        if restorable < wanted:
            return Stop.NOT_CACHED
        return Stop.ENGINE_CHOICE

    def _find(self, keys: list[bytes], transfers: Sequence[Any]) -> list[_Found]:
        reaches = [(FIRST_POOL, len(keys))]
        for transfer in transfers:
            if transfer.hit_policy == PoolHitPolicy.TRAILING_PAGES:
                reaches.append((transfer.name, trailing_pages(transfer)))
            elif transfer.hit_policy == PoolHitPolicy.ALL_PAGES:
                reaches.append((transfer.name, len(keys)))
            else:
                refuse(f"the hit policy {transfer.hit_policy} of the pool '{transfer.name}'")
        parts = [self._pools[name].part(keys, prefix=reach >= len(keys)) for name, reach in reaches]
        with self._cache.start_find(parts) as operation:
            operation.wait()
            results = zip(reaches, operation.sources(), operation.forecasts, strict=True)
            return [
                _Found(*pool, sources, forecasts, operation.unavailable)
                for pool, sources, forecasts in results
            ]

    def _pages_worth_loading(self, keys: list[bytes], found: list[_Found], lookup: Lookup) -> int:
        assert self.slow_hits is not None
        page, start = self.page_tokens, lookup.start_tokens
        located = []
        for each in found:
            group = Group(page)
            if each.reach < len(keys):
                group = Group(page, "window", each.reach * page)
            located.append(
                Located(group, self._host_bytes(each.name), each.sources, each.forecasts)
            )
        choice = self.slow_hits.choose(located, range(start, start + len(keys) * page), keys)
        pages = (choice.tokens - start) // page
        if choice.probe:
            # Otherwise a source that has become faster would never be measured again.
            skipped = keys[pages : found[0].pages]
            probed = skipped[: math.ceil(choice.probe * len(skipped))]
            self._hints.prefetch([self._pools[FIRST_POOL].part(probed, prefix=True)])
        return pages

    def _host_bytes(self, name: str) -> int:
        """Those of a page on all ranks of this host, which share their manager's sources."""
        pool, config = self._pools[name], self._config
        assert isinstance(pool, ExactPool)
        ranks = config.pp_size * (config.tp_size if pool.is_per_rank else 1)
        return pool.page_bytes * int(max(ranks // runtime_context.get_parallel().nnodes, 1))

    def _intact_pages(self, keys: list[bytes]) -> int:
        firsts = dict.fromkeys(self._chained_pools, 0)
        for name, reach in self._hints.reaches.copy().items():
            firsts[name] = max(len(keys) - reach, 0)
        # The manager would count the misses of a prefix as those of a request.
        parts = [
            self._pools[name].part(keys[first:], prefix=False) for name, first in firsts.items()
        ]
        intact = len(keys)
        for first, hits in zip(firsts.values(), find(self._cache, parts), strict=True):
            if False in hits:
                intact = min(intact, first + hits.index(False))
        if intact < len(keys) and not self.drops.may_save_again(keys[intact:]):
            return len(keys)
        return intact

    def _guarded_copy(self, name: str, keys: Chain, slots: Any, load: bool) -> int:
        drops = self.drops.admit_load(keys) if load else self.drops.admit_save(keys)
        if drops is None:
            return len(keys)  # After a failure, SGLang would offer them at every hit.
        pool = self._pools[name]
        if load and name == FIRST_POOL and self.slow_hits and isinstance(pool, ExactPool):
            done = pool.copy(keys, slots, load, min_rate=self.slow_hits.take_min_rate(keys))
        else:
            done = pool.copy(keys, slots, load, drops.mark)
        if done > 0:
            self.drops.after_copy(keys[:done] if load else (), drops)
        return done

    def _copy(self, name: str, keys: Chain, slots: Any, load: bool) -> list[bool]:
        if load:
            WEIGHTS.note_load()
        elif _is_decode_engine():
            return [True] * len(keys)  # SGLang would log each failed save, and offer it again.
        started_s = time.monotonic()
        done = self._call(lambda: self._guarded_copy(name, keys, slots, load), 0)
        if load:
            self.request_log.note_load(name, keys, done, time.monotonic() - started_s)
        self._call(lambda: self._hints.copied(name, keys[:done]), None)
        return [index < done for index in range(len(keys))]
