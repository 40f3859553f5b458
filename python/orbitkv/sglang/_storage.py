"""Maps SGLang's HiCacheStorage to namespaces.

A model with sliding windows, a recurrent state or an index has several host pools. Each has its own
namespace, and all use the same page hashes as keys.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from sglang.srt import runtime_context
from sglang.srt.mem_cache.hicache_storage import (
    HiCacheStorage,
    PoolHitPolicy,
    PoolTransferResult,
)

from .._adapter.hints import read_hints
from .._adapter.store import find, or_else
from .._client.chains import Chain
from .._client.errors import RateLimitedLog
from .._portable.format import EXACT
from ._drops import DropGuard
from ._exact import ExactPool, RegisteredAllocator, refuse
from ._hints import PageHints
from ._identity import engine_identity, loaded_files, pool_identity, settings_with_pools
from ._lora import ADAPTERS
from ._options import options_of
from ._portable import PortablePool
from ._weights import WEIGHTS

# SGLang's name for the pool whose pages every other pool follows.
_FIRST_POOL = "kv"
_MIN_PAGE_TOKENS = 16

_T = TypeVar("_T")

_logger = logging.getLogger("orbitkv")


def _encoded(keys: Sequence[str]) -> list[bytes]:
    return [key.encode() for key in keys]


def _chain(keys: Sequence[str], extra_info: object) -> Chain:
    """The keys, linked to the page before them if SGLang names one."""
    if before := getattr(extra_info, "prefix_keys", None):
        return Chain(_encoded(keys), before[-1].encode())
    return Chain(_encoded(keys))


def _trailing_pages(transfer: Any) -> int:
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


class OrbitKVStorage(HiCacheStorage):  # type: ignore[misc]
    """SGLang makes one for each rank, and calls the batch methods from threads of its own."""

    # Otherwise only the first rank of an MLA model would save its part of the draft's pages.
    rank_keyed_mha_drafts = True

    def __init__(self, config: Any, _kwargs: object = None) -> None:
        self._config = config
        self._options = options_of(config.extra_config)
        # SGLang reads this after it has made the backend.
        config.extra_config["interface_v1"] = 1
        self._cache = self._options.connect(f"rank-{config.pp_rank}-{config.tp_rank}")
        self._log = RateLimitedLog()
        self._pools: dict[str, ExactPool | PortablePool] = {}
        self._hints = PageHints(self._cache, self._pools, config.tp_size * config.pp_size)
        # The pools of which a hit needs every page. SGLang's lookups name them.
        self._chained_pools = frozenset([_FIRST_POOL])
        self.drops = DropGuard(self._cache.drop_mark)

    @property
    def requires_rank_local_backup(self) -> bool:
        """Whether this rank saves MLA pages, which SGLang otherwise leaves to the first rank."""
        if WEIGHTS.has_private_keys:
            return True
        if self._config.attn_cp_size > 1:
            # Each context rank has a namespace of its own, which its first tensor rank fills.
            return bool(runtime_context.get_parallel().attn_tp_rank == 0)
        return False

    def register_mem_pool_host(self, pool: Any) -> None:
        super().register_mem_pool_host(pool)
        if not WEIGHTS.check_safeguards():
            return
        self._identity = engine_identity(self._config, pool, self._options, WEIGHTS.loaded_after_ns)
        has_fingerprint = bool(self._options.model_fingerprint)
        adapters = ADAPTERS.attach(has_fingerprint)
        WEIGHTS.attach([*loaded_files(self._identity), *adapters], has_fingerprint)
        self._open(_FIRST_POOL, pool, {})
        is_direct = pool.allocator is None or isinstance(pool.allocator, RegisteredAllocator)
        if self._options.share == EXACT and not is_direct:
            _logger.warning(
                "the host pool is not registered memory, so each page is copied twice (choose "
                "the backend at start-up)"
            )
        if pool.page_size < _MIN_PAGE_TOKENS:
            _logger.warning(
                "the page size is %d, and OrbitKV stores and looks up each page on its own "
                "(pass --page-size 64)",
                pool.page_size,
            )

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: Any) -> None:
        if not self._pools:
            return  # A safeguard is missing, so storage is off.
        if (name := str(host_pool_name)) == _FIRST_POOL:
            return
        if len(self._pools) == 1:
            # More settings matter with several pools, so the first one gets a new identity too.
            self._settings = settings_with_pools(
                self._identity, self._options, WEIGHTS.loaded_after_ns
            )
            self._open_one_of_several(_FIRST_POOL, self.mem_pool_host)
        self._open_one_of_several(name, host_pool)

    def on_host_pools_registered(self) -> None:
        for pool in self._pools.values():
            _logger.info("OrbitKV pages have the identity %s", pool.identity)

    def consumes_kv_hints(self) -> bool:
        return True

    def apply_hints(self, envelope: object, before: Sequence[str], keys: Sequence[str]) -> None:
        """SGLang has the pages `before`, and looks up `keys`."""
        pages = _encoded([*before, *keys])
        self._call(lambda: self._hints.apply(read_hints(envelope), pages, len(before)), None)

    def intact_pages(self, keys: Sequence[str]) -> int:
        """SGLang holds this prefix. Returns after how many pages it should save it again."""
        return self._call(lambda: self._intact_pages(_encoded(keys)), len(keys))

    def expect_again(self, keys: Sequence[str]) -> None:
        self.drops.ask_again(_encoded(keys))

    def _note_lookup(self, keys: Sequence[str], transfers: Any, extra_info: object) -> None:
        self.drops.looked_up(_encoded(keys))
        reaches = self._hints.reaches
        for transfer in transfers or ():
            if transfer.hit_policy == PoolHitPolicy.TRAILING_PAGES:
                # A short lookup names only a part of a window.
                known = reaches.get(transfer.name, 0)
                reaches[transfer.name] = max(known, _trailing_pages(transfer))
            else:
                self._chained_pools |= {transfer.name}
        metadata = getattr(extra_info, "extra_info", None) or {}
        if envelope := metadata.get("kv_hints"):
            self.apply_hints(envelope, getattr(extra_info, "prefix_keys", None) or [], keys)

    def batch_exists(self, keys: Sequence[str], extra_info: object = None) -> int:
        self._note_lookup(keys, None, extra_info)
        return self._call(lambda: self._pools[_FIRST_POOL].lookup(_encoded(keys)), 0)

    def batch_exists_v2(
        self, keys: Sequence[str], pool_transfers: Any = None, extra_info: object = None
    ) -> Any:
        self._note_lookup(keys, pool_transfers, extra_info)
        return self._call(
            lambda: self._find(_encoded(keys), pool_transfers or []), PoolTransferResult(0, {}, [])
        )

    def batch_get_v1(
        self, keys: Sequence[str], host_indices: Any, extra_info: object = None
    ) -> list[bool]:
        return self._copy(_FIRST_POOL, _chain(keys, extra_info), host_indices, load=True)

    def batch_set_v1(
        self, keys: Sequence[str], host_indices: Any, extra_info: object = None
    ) -> list[bool]:
        return self._copy(_FIRST_POOL, _chain(keys, extra_info), host_indices, load=False)

    def batch_get_v2(self, transfers: Any, extra_info: object = None) -> dict[str, list[bool]]:
        return self._copy_pools(transfers, extra_info, load=True)

    def batch_set_v2(self, transfers: Any, extra_info: object = None) -> dict[str, list[bool]]:
        return self._copy_pools(transfers, extra_info, load=False)

    def exists(self, key: str) -> bool:
        return self.batch_exists([key]) == 1

    def clear(self) -> None:
        """It removes nothing. Weights that are not shown to be known get private keys."""
        WEIGHTS.clear()

    def close(self) -> None:
        self._cache.close()
        for pool in self._pools.values():
            pool.close()

    # The older interface, which SGLang does not call once interface_v1 is set.

    def get(self, *_args: object, **_kwargs: object) -> None:
        return None

    def batch_get(self, keys: Sequence[str], *_args: object, **_kwargs: object) -> list[None]:
        return [None] * len(keys)

    def set(self, *_args: object, **_kwargs: object) -> bool:
        return False

    batch_set = set

    def _open_one_of_several(self, name: str, pool: Any) -> None:
        self._open(name, pool, pool_identity(self._config, name, pool, self._settings))

    def _open(self, name: str, pool: Any, entries: dict[str, object]) -> None:
        """Opens the pool's namespace, whose identity is the engine's with these entries."""
        cache, options, identity = self._cache, self._options, {**self._identity, **entries}
        if name in self._pools:
            self._pools.pop(name).close()
        if options.share == EXACT:
            self._pools[name] = ExactPool(cache, options, identity, name, pool)
        else:
            self._pools[name] = PortablePool(cache, options, self._config, name, pool, identity)
        WEIGHTS.add(self._pools[name])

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

    def _find(self, keys: list[bytes], transfers: Sequence[Any]) -> Any:
        """SGLang takes the longest prefix that all ranks can restore, so this lists them all."""
        reaches = [(_FIRST_POOL, len(keys))]
        for transfer in transfers:
            if transfer.hit_policy == PoolHitPolicy.TRAILING_PAGES:
                reaches.append((transfer.name, _trailing_pages(transfer)))
            elif transfer.hit_policy == PoolHitPolicy.ALL_PAGES:
                reaches.append((transfer.name, len(keys)))
            else:
                refuse(f"the hit policy {transfer.hit_policy} of the pool '{transfer.name}'")
        parts = [self._pools[name].part(keys, prefix=reach >= len(keys)) for name, reach in reaches]
        found = find(self._cache, parts)
        pages = found[0].count(True)  # No prefix is longer than that of the first pool.
        common, longest = set(range(1, pages + 1)), {}
        for (name, reach), hits in zip(reaches, found, strict=True):
            lengths = _restorable(hits[:pages], reach)
            common.intersection_update(lengths)
            longest[name] = max(lengths, default=0)
        return PoolTransferResult(max(common, default=0), longest, sorted(common))

    def _intact_pages(self, keys: list[bytes]) -> int:
        firsts = dict.fromkeys(self._chained_pools, 0)
        for name, reach in self._hints.reaches.copy().items():
            firsts[name] = max(len(keys) - reach, 0)
        parts = [
            self._pools[name].part(keys[first:], prefix=name in self._chained_pools)
            for name, first in firsts.items()
        ]
        intact = len(keys)
        for first, hits in zip(firsts.values(), find(self._cache, parts), strict=True):
            if False in hits:
                intact = min(intact, first + hits.index(False))
        if intact < len(keys) and not self.drops.may_save_again(keys[intact:]):
            return len(keys)
        return intact

    def _guarded_copy(self, name: str, keys: Chain, slots: Any, load: bool) -> int:
        if load:
            self.drops.before_load(keys)
        elif not self.drops.admit_save(keys):
            return len(keys)  # After a failure, SGLang would offer them at every hit.
        done = self._pools[name].copy(keys, slots, load)
        if done > 0:
            self.drops.after_copy()
        return done

    def _copy(self, name: str, keys: Chain, slots: Any, load: bool) -> list[bool]:
        if load:
            WEIGHTS.note_load()
        done = self._call(lambda: self._guarded_copy(name, keys, slots, load), 0)
        self._call(lambda: self._hints.copied(name, keys[:done]), None)
        return [index < done for index in range(len(keys))]

    def _copy_pools(
        self, transfers: Sequence[Any], extra_info: object, load: bool
    ) -> dict[str, list[bool]]:
        results: dict[str, list[bool]] = {}
        for transfer in transfers:
            keys = _chain(transfer.keys or [], extra_info)
            if transfer.hit_policy != PoolHitPolicy.ALL_PAGES:
                keys = Chain.unlinked(keys)  # These are useful without the pages before them.
            copied = []
            if keys:
                copied = self._copy(transfer.name, keys, transfer.host_indices, load)
            # A pool has one result, which must not hide the failure of an earlier transfer.
            if all(results.get(transfer.name, ())):
                results[transfer.name] = copied
        return results
