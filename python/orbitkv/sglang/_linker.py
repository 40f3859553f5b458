"""SGLang's external linker, with which the manager copies straight from and to the device pools.

Loads use SGLang's mode `prefetch`, in which a failure is a miss. _internals/linking.py decides when
they begin.
"""

from __future__ import annotations

import collections
import logging
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import torch
from sglang.srt import runtime_context
from sglang.srt.mem_cache.hicache_storage import PoolTransfer
from sglang.srt.mem_cache.unified_cache.linker_factory import get_startup_linker_config
from sglang.srt.mem_cache.unified_cache.unified_cache_linker import UnifiedCacheLinker

from .._adapter.store import or_else
from .._client.cache import Registration
from .._client.chains import Chain
from .._client.errors import Error
from ._device import (
    STATE_POOL,
    TRAILING_POOLS,
    WINDOW_POOL,
    device_pools,
    rank_config,
    window_pages,
)
from ._exact import ExactPool
from ._fallbacks import turn_linker_off
from ._identity import pool_identity, settings_with_pools
from ._internals.registry import check_hooks, check_linker_hooks, check_plugin
from ._internals.release import UnsupportedRelease
from ._mode import if_incompatible
from ._options import SGLangOptions, linker_options_of
from ._pages import FIRST_POOL, MAX_QUEUED_S, PageCache, encoded
from ._weights import WEIGHTS

# Saves have one thread, so that a check for lost pages runs after the earlier saves of its prefix.
_LOOKUP_THREADS, _LOAD_THREADS, _SAVE_THREADS = 2, 4, 1

_logger = logging.getLogger("orbitkv")


class OrbitKVLinker(PageCache, UnifiedCacheLinker):  # type: ignore[misc]
    """SGLang makes one for each rank, and calls it from the scheduler's thread."""

    # In the mode layer_wise, SGLang aborts a request whose load fails.
    load_mode = "prefetch"
    supported_load_modes = ("prefetch",)
    prefetch_async_lookup = True
    layer_done_counter = None  # A request runs once all its layers are loaded.

    def __init__(
        self,
        _server_args: object,
        params: Any,
        *,
        components: set[Any],
        extra_config: dict[str, Any] | None = None,
        forward_stream: Any = None,
        **_kwargs: object,
    ) -> None:
        options = linker_options_of(extra_config or {})
        self.forward_stream = forward_stream
        with if_incompatible(lambda reason: turn_linker_off(self, options, reason)):
            if reason := check_plugin():
                raise Error(f"OrbitKVLinker cannot start, because {reason}")
            if reason := check_hooks() or check_linker_hooks():
                raise UnsupportedRelease(reason)
            _check_policy()
            self._start(params, components, options)

    def _start(self, params: Any, components: set[Any], options: SGLangOptions) -> None:
        self.pools: dict[Any, Any] = device_pools(params, components)
        first = self.pools[FIRST_POOL]
        super().__init__(rank_config(first), options)
        # A GPU copy can block its connection, which must not delay lookups and hints.
        self._copier = self._options.connect("pool")
        self._open_pools()
        self._registrations = self._register()
        self._has_warned_of_staging = False
        self.window_pages = 0
        if WINDOW_POOL in self.pools:
            self.window_pages = self._hints.reaches[WINDOW_POOL] = window_pages(params)
        if STATE_POOL in self.pools:
            self._hints.reaches[STATE_POOL] = 1
        self._chained_pools = frozenset(self.pools).difference(TRAILING_POOLS)
        # It publishes nothing, but only with this does SGLang count the free state slots before an
        # admission. Otherwise it would crash once pending copies have locked them.
        self.publishes_inserted_kv = STATE_POOL in self.pools
        self.is_hybrid = bool(self._hints.reaches)
        self._device = device = first.buffers[0].device
        self._device_module = torch.get_device_module(device)
        self._stream = None
        if device.type == "cuda":
            # Copies must not queue behind forward passes. torch reuses the streams of a priority,
            # so with the default this could be the scheduler's or the model's.
            self._stream = self._device_module.Stream(device, priority=-1)
        self._parent = b""
        self._saves: collections.deque[Future[None]] = collections.deque()
        self._start_threads()
        if not WEIGHTS.has_started:
            self.drops.engine_is_empty()

    # Loads.

    def lookup(self, rid: str, transfers: Sequence[Any]) -> list[int]:
        (keys,) = (encoded(each.keys) for each in transfers if each.name == FIRST_POOL)
        others = [each for each in self._for_all_pools(transfers) if each.name != FIRST_POOL]
        self.drops.looked_up(keys)
        # SGLang looks up a shorter prefix again if the ranks differ. That must not be cut further.
        lookup = self.lookups.pop(rid, None)
        found = self._look_up(rid, keys, others, lookup)
        if lookup is not None:
            pools = found.extra_pool_hit_pages
            lookup.attention_pages = min(pools.get(name, 0) for name in self._chained_pools)
        return list(found.restorable_prefix_pages)

    def submit_lookup(
        self, rid: str, transfers: Sequence[Any], peer_hint: str | None = None
    ) -> Future[Any]:
        return self._lookups.submit(self.lookup, rid, list(transfers))

    def prefetch(self, transfers: Sequence[Any]) -> Future[bool]:
        """SGLang frees no slot until the result is done, and cannot cancel a running load."""
        copies = [_pages_of(each, b"") for each in self._for_all_pools(transfers)]
        ready = self.record_transfer_ready()

        def load() -> bool:
            return all(self._copy_when(ready, *each, load=True) for each in copies)

        return self._loads.submit(or_else, load, False)

    # Saves.

    def set_parent(self, key: str | None) -> None:
        """The page before those of the next offload()."""
        self._parent = key.encode() if key else b""

    def offload(self, transfers: Sequence[Any], session_id: str | None = None) -> bool:
        copies = [_pages_of(each, self._parent) for each in self._for_all_pools(transfers)]
        ready, parent = self.record_transfer_ready(), self._parent

        def save() -> None:
            self.drops.link(Chain((key for _, keys, _ in copies for key in keys), parent))
            for each in copies:
                self._copy_when(ready, *each, load=False)

        self._queue_save(save)
        return True

    def save_lost_pages(self, keys: Sequence[str], slots: dict[str, Any]) -> None:
        """It completes like an offload(). `slots` has each pool's slots of the prefix's end."""
        slots = dict.fromkeys(sorted(self._chained_pools), slots[FIRST_POOL]) | slots
        ready = self.record_transfer_ready()

        def save() -> None:
            intact = self.intact_pages(keys)
            if intact == len(keys):
                return
            self.expect_again(keys[intact:])
            for name, held in slots.items():
                page = self.pools[name].page_size
                count = min(len(keys) - intact, len(held) // page)
                lost = _linked(name, encoded(keys), b"").cut(len(keys) - count, len(keys))
                self._copy_when(ready, name, lost, held[len(held) - count * page :], load=False)

        self._queue_save(save)

    def num_completed_offloads(self) -> int:
        return next((n for n, save in enumerate(self._saves) if not save.done()), len(self._saves))

    def pop_completed_offload(self) -> bool:
        """After a failure SGLang would offer the pages again, even if they were dropped since."""
        self._saves.popleft()
        return True

    # The mode layer_wise, which SGLang refuses for this class at startup.

    def load(self, rid: str, transfers: Sequence[Any]) -> bool:
        return False

    def cancel_queued_load(self, rid: str) -> bool:
        return False

    def start_layer_wise_loading(self) -> int:
        return -1  # SGLang asks before each prefill, and this means that nothing is loading.

    def finish_layer_wise_loading(self, counter_index: int) -> bool:
        return True

    def draft_layer_counter(self) -> Any:
        return None

    # Start and end.

    def reset(self) -> None:
        """SGLang empties its radix tree next."""
        self._stop_threads()
        self._start_threads()
        self.drops.engine_is_empty()

    def close(self) -> None:
        self._stop_threads()
        super().close()
        self._copier.close()

    def _open_pools(self) -> None:
        identity = self._identify(self.pools[FIRST_POOL])
        settings = None
        if len(self.pools) > 1:
            settings = settings_with_pools(identity, WEIGHTS.loaded_after_ns)
        for name, pool in self.pools.items():
            own = dict(identity)
            if settings is not None:
                own |= pool_identity(self._config, name, pool, settings)
            pieces, span = pool.pieces(), pool.page_size
            self._add(name, ExactPool(self._cache, self._options, own, pieces, span, self._copier))
        self._report_start()

    def _for_all_pools(self, transfers: Sequence[Any]) -> list[Any]:
        """SGLang names no transfers for the pools that use the slots of the first."""
        (first,) = (each for each in transfers if each.name == FIRST_POOL)
        followers = [
            PoolTransfer(name, keys=first.keys, device_indices=first.device_indices)
            for name in sorted(self._chained_pools - {FIRST_POOL})
        ]
        return [*transfers, *followers]

    def _register(self) -> list[Registration]:
        buffers = [buffer for pool in self.pools.values() for buffer in pool.buffers]
        if buffers[0].device.type != "cuda":
            return []
        if runtime_context.get_context().config_leaf("enable_memory_saver"):
            # After a release and a resume, the manager would still map the earlier memory.
            _logger.warning("with --enable-memory-saver, each page is copied twice")
            return []
        return [self._copier.register(buffer) for buffer in buffers]

    def _start_threads(self) -> None:
        """linking.py limits the waiting lookups and loads. Each waiting save locks its pages."""
        self._lookups = ThreadPoolExecutor(_LOOKUP_THREADS, "orbitkv-lookup")
        self._loads = ThreadPoolExecutor(_LOAD_THREADS, "orbitkv-load")
        self._saver = ThreadPoolExecutor(_SAVE_THREADS, "orbitkv-store")

    def _stop_threads(self) -> None:
        for threads in self._lookups, self._loads, self._saver:
            threads.shutdown(cancel_futures=True)
        self._saves.clear()

    # In the linker's threads.

    def _queue_save(self, save: Callable[[], None]) -> None:
        """Every rank queues every save, because SGLang unlocks the pages when all have ended it."""
        deadline_s = time.monotonic() + MAX_QUEUED_S

        def run() -> None:
            if not any(map(self._saves_pool, self.pools)):
                return
            if time.monotonic() > deadline_s:
                self._log.warn("a save is skipped, because it has queued for %d s", MAX_QUEUED_S)
                return
            or_else(save, None)

        self._saves.append(self._saver.submit(run))

    def _saves_pool(self, name: str) -> bool:
        """The first rank saves what all ranks hold, unless they have different keys."""
        is_replicated = self._config.is_rank_replicated and self.pools[name].is_mla
        return not is_replicated or self._config.tp_rank == 0 or self.requires_rank_local_backup

    def _copy_when(self, ready: Any, name: str, keys: Chain, slots: Any, load: bool) -> bool:
        """A forward pass in flight may still fill a saved page, or use one that was just freed."""
        if not load and not self._saves_pool(name):
            return True
        self._device_module.set_device(self._device)  # A new thread would use the first GPU.
        ready.synchronize()
        with self._device_module.stream(self._stream):
            slots = self.pools[name].slots_on_host(slots)
            is_complete = all(self._copy(name, keys, slots, load))
        self._warn_of_staging()
        return is_complete

    def _warn_of_staging(self) -> None:
        """A refusal by the manager is known only after a copy."""
        if self._has_warned_of_staging or not self._registrations:
            return
        if reason := self._registrations[-1].staging_reason:
            self._has_warned_of_staging = True
            _logger.warning("each page is copied twice: %s", reason)


def _check_policy() -> None:
    """SGLang sets the attribute only after the constructor."""
    if (get_startup_linker_config() or {}).get("prefetch_policy") == "best_effort":
        raise Error(
            "OrbitKVLinker does not support the prefetch_policy 'best_effort', which cancels every "
            "load (use 'timeout' or 'wait_complete')"
        )


def _linked(name: str, keys: list[bytes], parent: bytes) -> Chain:
    """A window or a state is useful without those before it."""
    return Chain.unlinked(keys) if name in TRAILING_POOLS else Chain(keys, parent)


def _pages_of(transfer: Any, parent: bytes) -> tuple[str, Chain, Any]:
    name = str(transfer.name)
    return name, _linked(name, encoded(transfer.keys), parent), transfer.device_indices
