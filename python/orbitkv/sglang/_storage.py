"""The HiCache storage backend, which copies between SGLang's host pools and the manager."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Sequence
from typing import Any

from sglang.srt.mem_cache.hicache_storage import HiCacheStorage, PoolHitPolicy

from .._client.chains import Chain
from .._portable.format import EXACT
from ._fallbacks import basic_storage
from ._host_pools import RegisteredAllocator, exact_host_pool
from ._identity import pool_identity, settings_with_pools
from ._internals.registry import missing_hooks
from ._internals.release import UnsupportedRelease
from ._mode import if_incompatible
from ._options import options_of
from ._pages import FIRST_POOL, PageCache, encoded, trailing_pages
from ._portable import PortablePool
from ._weights import WEIGHTS

_logger = logging.getLogger("orbitkv")


def _chain(keys: Sequence[str], extra_info: object) -> Chain:
    """The keys, linked to the page before them if SGLang names one."""
    if before := getattr(extra_info, "prefix_keys", None):
        return Chain(encoded(keys), before[-1].encode())
    return Chain(encoded(keys))


def _metadata(extra_info: object) -> dict[str, Any]:
    return getattr(extra_info, "extra_info", None) or {}


class OrbitKVStorage(PageCache, HiCacheStorage):  # type: ignore[misc, override, unused-ignore]
    """SGLang makes one for each rank, and calls the batch methods from threads of its own."""

    # Otherwise only the first rank of an MLA model would save its part of the draft's pages.
    rank_keyed_mha_drafts = True

    def __init__(self, config: Any, *_args: object, **_kwargs: object) -> None:
        options = options_of(config.extra_config)
        # SGLang reads this after it has made the backend.
        config.extra_config["interface_v1"] = 1
        self._config = config
        self._host_pools: dict[str, Any] = {}
        with if_incompatible(self.fall_back):
            if reason := missing_hooks():
                raise UnsupportedRelease(reason)
            super().__init__(config, options)

    def register_mem_pool_host(self, pool: Any) -> None:
        super().register_mem_pool_host(pool)
        self._host_pools[FIRST_POOL] = pool
        with if_incompatible(self.fall_back):
            self._open_first_pool(pool)

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: Any) -> None:
        self._host_pools.setdefault(str(host_pool_name), host_pool)
        with if_incompatible(self.fall_back):
            self._open_further_pool(host_pool, str(host_pool_name))

    def fall_back(self, reason: str) -> None:
        """SGLang already holds this object, so it becomes a backend in basic mode."""
        config, pools = self._config, self._host_pools
        WEIGHTS.detach()
        if hasattr(self, "_pools"):
            self.close()
        backend: Any = self
        vars(backend).clear()
        backend.__class__ = basic_storage()
        backend.begin(config, reason, pools)

    def _open_first_pool(self, pool: Any) -> None:
        self.page_tokens = pool.page_size  # Lookups arrive even if storage stays off.
        if not WEIGHTS.check_safeguards(self._options):
            return
        self._identity = self._identify(pool)
        self._open(FIRST_POOL, pool, {})
        is_direct = pool.allocator is None or isinstance(pool.allocator, RegisteredAllocator)
        if self._options.share == EXACT and not is_direct:
            _logger.warning(
                "the host pool is not registered memory, so each page is copied twice (choose "
                "the backend at start-up)"
            )

    def _open_further_pool(self, host_pool: Any, name: str) -> None:
        if not self._pools:
            return  # A safeguard is missing, so storage is off.
        if name == FIRST_POOL:
            return
        if len(self._pools) == 1:
            # More settings matter with several pools, so the first one gets a new identity too.
            self._settings = settings_with_pools(self._identity, WEIGHTS.loaded_after_ns)
            self._open_one_of_several(FIRST_POOL, self.mem_pool_host)
        self._open_one_of_several(name, host_pool)

    def on_host_pools_registered(self) -> None:
        self._report_start()

    def consumes_kv_hints(self) -> bool:
        return True

    def _note_lookup(self, keys: Sequence[str], transfers: Any, extra_info: object) -> None:
        self.drops.looked_up(encoded(keys))
        reaches = self._hints.reaches
        for transfer in transfers or ():
            if transfer.hit_policy == PoolHitPolicy.TRAILING_PAGES:
                # A short lookup names only a part of a window.
                known = reaches.get(transfer.name, 0)
                reaches[transfer.name] = max(known, trailing_pages(transfer))
            else:
                self._chained_pools |= {transfer.name}
        if envelope := _metadata(extra_info).get("kv_hints"):
            self.apply_hints(envelope, getattr(extra_info, "prefix_keys", None) or [], keys)

    def batch_exists(self, keys: Sequence[str], extra_info: object = None) -> int:
        return int(self.batch_exists_v2(keys, None, extra_info).kv_hit_pages)

    def batch_exists_v2(
        self, keys: Sequence[str], pool_transfers: Any = None, extra_info: object = None
    ) -> Any:
        self._note_lookup(keys, pool_transfers, extra_info)
        request_id = _metadata(extra_info).get("request_id")
        if lookup := self.lookups.get(request_id):
            before = getattr(extra_info, "prefix_keys", None) or ()
            lookup = dataclasses.replace(lookup, start_tokens=len(before) * self.page_tokens)
        return self._look_up(request_id, encoded(keys), pool_transfers or [], lookup)

    def batch_get_v1(
        self, keys: Sequence[str], host_indices: Any, extra_info: object = None
    ) -> list[bool]:
        return self._copy(FIRST_POOL, _chain(keys, extra_info), host_indices, load=True)

    def batch_set_v1(
        self, keys: Sequence[str], host_indices: Any, extra_info: object = None
    ) -> list[bool]:
        chain = _chain(keys, extra_info)
        self.drops.link(chain)
        return self._copy(FIRST_POOL, chain, host_indices, load=False)

    def batch_get_v2(self, transfers: Any, extra_info: object = None) -> dict[str, list[bool]]:
        return self._copy_pools(transfers, extra_info, load=True)

    def batch_set_v2(self, transfers: Any, extra_info: object = None) -> dict[str, list[bool]]:
        return self._copy_pools(transfers, extra_info, load=False)

    def exists(self, key: str) -> bool:
        return self.batch_exists([key]) == 1

    def clear(self) -> None:
        """Weights that are not shown to be known get private keys.

        A switch of the P/D role calls it too, so the drop is in the hook of the HTTP call.
        """
        WEIGHTS.clear()

    # The older interface, which SGLang does not call once interface_v1 is set.

    def get(self, *_args: object, **_kwargs: object) -> None:
        return None

    def batch_get(self, keys: Sequence[str], *_args: object, **_kwargs: object) -> list[Any]:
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
            self._add(name, exact_host_pool(cache, options, identity, name, pool))
        else:
            self._add(name, PortablePool(cache, options, self._config, name, pool, identity))

    def _copy_pools(
        self, transfers: Sequence[Any], extra_info: object, load: bool
    ) -> dict[str, list[bool]]:
        results: dict[str, list[bool]] = {}
        for transfer in transfers:
            keys = _chain(transfer.keys or [], extra_info)
            if not load:
                self.drops.link(keys)
            if transfer.hit_policy != PoolHitPolicy.ALL_PAGES:
                keys = Chain.unlinked(keys)  # These are useful without the pages before them.
            copied = []
            if keys:
                copied = self._copy(transfer.name, keys, transfer.host_indices, load)
            # A pool has one result, which must not hide the failure of an earlier transfer.
            if all(results.get(transfer.name, ())):
                results[transfer.name] = copied
        return results
