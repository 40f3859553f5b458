"""Maps SGLang's HiCacheStorage to namespaces.

A model with sliding windows, a recurrent state or an index has several host pools. Each has its own
namespace, and all use the same page hashes as keys.

SGLang allocates its host pools before it loads a backend. So install(), which SGLang calls as a
plug-in, makes it allocate registered memory, to and from which the manager copies directly.
"""

from __future__ import annotations

import itertools
import logging
import math
import os
from collections.abc import Callable, Sequence
from typing import Any, NoReturn, TypeVar

import torch
from sglang.srt import runtime_context
from sglang.srt.mem_cache.hicache_storage import (
    HiCacheStorage,
    PoolHitPolicy,
    PoolTransferResult,
    l3_page_span,
)
from sglang.srt.mem_cache.pool_host.common import HostTensorAllocator
from sglang.srt.plugins.hook_registry import HookRegistry, HookType

from .._adapter.hints import read_hints
from .._adapter.options import Options
from .._adapter.store import Store, find, or_else, view_at
from .._client.cache import Cache
from .._client.chains import Chain
from .._client.errors import Error, RateLimitedLog
from .._client.layout import Layout, Piece
from .._portable.format import EXACT, MODES
from ._hints import PageHints
from ._identity import engine_identity, loaded_files, pool_identity
from ._portable import PortablePool
from ._weights import WEIGHTS

# SGLang's name for the pool whose pages every other pool follows.
_FIRST_POOL = "kv"
_MIN_PAGE_TOKENS = 16

_T = TypeVar("_T")

_logger = logging.getLogger("orbitkv")


def _options(extra_config: dict[str, Any]) -> Options:
    """The other entries are SGLang's own."""
    given = {name: value for name, value in extra_config.items() if name.startswith("orbitkv")}
    where = "--hicache-storage-backend-extra-config"
    return Options(f"sglang-{os.getpid()}", given, where, modes=MODES)


def _startup_config() -> dict[str, Any]:
    from sglang.srt.mem_cache.hybrid_cache.hybrid_cache_controller import HybridCacheController

    text = runtime_context.get_memory().hicache_storage_backend_extra_config
    return dict(HybridCacheController.parse_storage_backend_extra_config(text)[0])


class _Allocator(HostTensorAllocator):  # type: ignore[misc]
    """A connection to pinned memory can block, so nothing but copies uses this one."""

    def __init__(self) -> None:
        super().__init__()
        self.cache = _options(_startup_config()).connect("pool", pinned=True)

    def allocate(self, dims: tuple[int, ...], dtype: Any, device: str) -> Any:
        self.dims, self.dtype = dims, dtype
        if math.prod(dims) == 0:
            return torch.empty(dims, dtype=dtype)
        memory = self.cache.allocate(math.prod(dims) * dtype.itemsize)
        return torch.frombuffer(memory, dtype=dtype).reshape(dims)


def _choose_allocator(chosen: type, allocator_type: str) -> type:
    ours = allocator_type == "dynamic" and _startup_config().get("module_path") == __package__
    # Portable blocks go through a staging buffer.
    return _Allocator if ours and _options(_startup_config()).share == EXACT else chosen


def _ask_for_prefix_keys(parsed: tuple[Any, ...], *_args: object, **_kwargs: object) -> Any:
    """The last value is hicache_storage_pass_prefix_keys, by which a save knows its parent."""
    return (*parsed[:-1], True) if parsed[0].get("module_path") == __package__ else parsed


def _pass_hints(
    tree: Any,
    _request: object,
    _node: object,
    _tokens: object,
    _last_hash: object = None,
    prefix_keys: Sequence[str] | None = None,
    *_args: object,
    kv_hints: object = None,
    **_kwargs: object,
) -> None:
    """SGLang passes hints only with a lookup, and makes none for a short or a cached prompt."""
    backend = kv_hints and getattr(tree.cache_controller, "storage_backend", None)
    if isinstance(backend, OrbitKVStorage):
        backend.apply_hints(kv_hints, prefix_keys or [], [])


def _offload_if_cacheable(offload: Callable[..., bool], manager: Any, req: Any) -> bool:
    """SGLang keeps a request out of its own cache if its tokens do not determine its KV.

    Its decode offloading would still store that request's pages under the hashes of the tokens.
    """
    backend = getattr(manager.cache_controller, "storage_backend", None)
    # A prompt of embeddings has placeholders for tokens.
    is_cacheable = not req.skip_radix_cache_insert and req.input_embeds is None
    if isinstance(backend, OrbitKVStorage) and not is_cacheable:
        return False
    return offload(manager, req)


def install() -> None:
    """The entry point in the group sglang.srt.plugins."""
    pools = "sglang.srt.mem_cache.pool_host.common"
    controller = "sglang.srt.mem_cache.hybrid_cache.hybrid_cache_controller.HybridCacheController"
    HookRegistry.register(
        f"{controller}.parse_storage_backend_extra_config", _ask_for_prefix_keys, HookType.AFTER
    )
    HookRegistry.register(
        f"{pools}._get_allocator_class_from_storage", _choose_allocator, HookType.AFTER
    )
    WEIGHTS.install()
    decoder = "sglang.srt.disaggregation.decode_kvcache_offload_manager.DecodeKVCacheOffloadManager"
    WEIGHTS.add_safeguard(f"{decoder}.offload_kv_cache", _offload_if_cacheable, HookType.AROUND)
    tree = "sglang.srt.mem_cache.unified_radix_cache.UnifiedRadixCache"
    HookRegistry.register(f"{tree}.prefetch_from_storage", _pass_hints, HookType.BEFORE)


def _refuse(feature: str) -> NoReturn:
    raise Error(f"OrbitKVStorage does not support {feature}")


def _regions(pool: Any, page: int) -> list[tuple[int, int]]:
    """The address and size of each part of a page. A pool may group the parts in lists."""
    span = l3_page_span(pool)
    addresses, sizes = (
        list(itertools.chain.from_iterable(v if isinstance(v, list) else [v] for v in values))
        for values in pool.get_page_buffer_meta(torch.arange(span) + page * span)
    )
    return list(zip(addresses, sizes, strict=True))


def _pieces(name: str, pool: Any) -> list[Piece]:
    """The pool describes single pages. Its first, second and last page give the strides."""
    what = f"the host pool '{name}' ({type(pool).__name__})"
    if pool.allocator is None:
        _refuse(f"compressed caches such as DeepSeek V4's: {what} has no pages of its own")
    if getattr(pool, "slot_state_buffers", None):
        _refuse(f"{what} with side states, whose addresses SGLang does not give")
    if pool.layout == "layer_first" and name.endswith("indexer"):
        _refuse(f"{what} in the layout layer_first (use --hicache-mem-layout page_first)")
    last = pool.size // l3_page_span(pool) - 1
    pages = [_regions(pool, page) for page in (0, 1, last)]
    scales = getattr(pool, "k_scale_host", None)
    if scales is not None and scales.data_ptr() not in dict(pages[0]):
        _refuse(f"{what}, whose pages lack their scales (use another --kv-cache-dtype)")
    pieces = []
    for (base, size), (second, _), (final, _) in zip(*pages, strict=True):
        if final != base + last * (second - base):
            _refuse(f"the host layout {pool.layout}, whose pages are not evenly spaced")
        pieces.append(Piece(view_at(base, final - base + size), size, second - base))
    return pieces


class _Pool(Store):
    """The stored pages of one host pool."""

    def __init__(
        self,
        cache: Cache,
        options: Options,
        identity: dict[str, object],
        pool: Any,
        pieces: list[Piece],
    ) -> None:
        copier = pool.allocator.cache if isinstance(pool.allocator, _Allocator) else None
        super().__init__(cache, options, identity, sum(p.nbytes for p in pieces), copier)
        self._layout, self._span = Layout(pieces), l3_page_span(pool)

    def copy(self, keys: list[bytes], slots: Any, load: bool) -> int:
        pages = (slots[:: self._span] // self._span).tolist()
        return (self.restore if load else self.save)(keys, self._layout, pages)


def _encoded(keys: Sequence[str]) -> list[bytes]:
    return [key.encode() for key in keys]


def _chain(keys: Sequence[str], extra_info: object) -> Chain:
    before = getattr(extra_info, "prefix_keys", None) or [""]
    return Chain(_encoded(keys), before[-1].encode())


def _restorable(found: list[bool], reach: int) -> list[int]:
    """The lengths of the prefixes whose last `reach` pages were all found."""
    runs = itertools.accumulate(found, lambda run, hit: run + 1 if hit else 0, initial=0)
    return [length for length, run in enumerate(runs) if length and run >= min(reach, length)]


class OrbitKVStorage(HiCacheStorage):  # type: ignore[misc]
    """SGLang makes one for each rank, and calls the batch methods from threads of its own."""

    # Otherwise only the first rank of an MLA model would save its part of the draft's pages.
    rank_keyed_mha_drafts = True

    def __init__(self, config: Any, _kwargs: object = None) -> None:
        self._config = config
        self._options = _options(config.extra_config)
        # SGLang reads this after it has made the backend.
        config.extra_config["interface_v1"] = 1
        self._cache = self._options.connect(f"rank-{config.pp_rank}-{config.tp_rank}")
        self._log = RateLimitedLog()
        self._pools: dict[str, _Pool | PortablePool] = {}
        self._hints = PageHints(self._cache, self._pools, config.tp_size * config.pp_size)

    def register_mem_pool_host(self, pool: Any) -> None:
        super().register_mem_pool_host(pool)
        self._identity = engine_identity(self._config, pool, self._options, WEIGHTS.loaded_after_ns)
        WEIGHTS.attach(loaded_files(self._identity), bool(self._options.model_fingerprint))
        self._open(_FIRST_POOL, pool, {})
        if self._options.share == EXACT and not isinstance(pool.allocator, _Allocator):
            _logger.warning(
                "the host pool is not registered memory, so each page is copied twice (install "
                "orbitkv with pip, allow it in SGLANG_PLUGINS, and choose the backend at start-up)"
            )
        if pool.page_size < _MIN_PAGE_TOKENS:
            _logger.warning(
                "the page size is %d, and OrbitKV stores and looks up each page on its own "
                "(pass --page-size 64)",
                pool.page_size,
            )

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: Any) -> None:
        if (name := str(host_pool_name)) == _FIRST_POOL:
            return
        pools = {name: host_pool}
        # More settings matter with several pools, also for the first one.
        if len(self._pools) == 1:
            pools[_FIRST_POOL] = self.mem_pool_host
        for name, pool in pools.items():
            own = pool_identity(self._config, name, pool, self._options, WEIGHTS.loaded_after_ns)
            self._open(name, pool, own)

    def on_host_pools_registered(self) -> None:
        for pool in self._pools.values():
            _logger.info("OrbitKV pages have the identity %s", pool.identity)

    def consumes_kv_hints(self) -> bool:
        return True

    def apply_hints(self, envelope: object, before: Sequence[str], keys: Sequence[str]) -> None:
        """SGLang has the pages `before`, and looks up `keys`."""
        pages = _encoded([*before, *keys])
        self._call(lambda: self._hints.apply(read_hints(envelope), pages, len(before)), None)

    def _read_hints(self, keys: Sequence[str], transfers: Any, extra_info: object) -> None:
        for transfer in transfers or ():
            if transfer.hit_policy == PoolHitPolicy.TRAILING_PAGES:
                self._hints.reaches[transfer.name] = max(1, len(transfer.keys or ()))
        if envelope := (getattr(extra_info, "extra_info", None) or {}).get("kv_hints"):
            self.apply_hints(envelope, getattr(extra_info, "prefix_keys", None) or [], keys)

    def batch_exists(self, keys: Sequence[str], extra_info: object = None) -> int:
        self._read_hints(keys, None, extra_info)
        return self._call(lambda: self._pools[_FIRST_POOL].lookup(_encoded(keys)), 0)

    def batch_exists_v2(
        self, keys: Sequence[str], pool_transfers: Any = None, extra_info: object = None
    ) -> Any:
        self._read_hints(keys, pool_transfers, extra_info)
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

    def _open(self, name: str, pool: Any, entries: dict[str, object]) -> None:
        cache, options, identity = self._cache, self._options, {**self._identity, **entries}
        if name in self._pools:
            self._pools.pop(name).close()
        if options.share == EXACT:
            self._pools[name] = _Pool(cache, options, identity, pool, _pieces(name, pool))
        else:
            self._pools[name] = PortablePool(cache, options, self._config, name, pool, identity)
        WEIGHTS.add(self._pools[name])

    def _call(self, call: Callable[[], _T], failed: _T) -> _T:
        if not WEIGHTS.may_use():
            self._log.warn(
                "the weights may have changed, so storage is off until they have a weight version "
                "and the cache is flushed"
            )
            return failed
        return or_else(call, failed)

    def _find(self, keys: list[bytes], transfers: Sequence[Any]) -> Any:
        """SGLang takes the longest prefix that all ranks can restore, so this lists them all."""
        reaches = [(_FIRST_POOL, len(keys))]
        for transfer in transfers:
            if transfer.hit_policy == PoolHitPolicy.TRAILING_PAGES:
                reaches.append((transfer.name, max(1, len(transfer.keys or ()))))
            elif transfer.hit_policy == PoolHitPolicy.ALL_PAGES:
                reaches.append((transfer.name, len(keys)))
            else:
                _refuse(f"the hit policy {transfer.hit_policy} of the pool '{transfer.name}'")
        parts = [self._pools[name].part(keys, reach >= len(keys)) for name, reach in reaches]
        found = find(self._cache, parts)
        pages = sum(found[0])
        common, longest = set(range(1, pages + 1)), {}
        for (name, reach), hits in zip(reaches, found, strict=True):
            lengths = _restorable(hits[:pages], reach)
            common.intersection_update(lengths)
            longest[name] = max(lengths, default=0)
        return PoolTransferResult(max(common, default=0), longest, sorted(common))

    def _copy(self, name: str, keys: Chain, slots: Any, load: bool) -> list[bool]:
        if load:
            WEIGHTS.note_load()
        done = self._call(lambda: self._pools[name].copy(keys, slots, load), 0)
        self._call(lambda: self._hints.copied(name, keys[:done]), None)
        return [index < done for index in range(len(keys))]

    def _copy_pools(
        self, transfers: Sequence[Any], extra_info: object, load: bool
    ) -> dict[str, list[bool]]:
        results: dict[str, list[bool]] = {}
        for transfer in transfers:
            keys = _chain(transfer.keys or [], extra_info)
            if transfer.hit_policy != PoolHitPolicy.ALL_PAGES:
                keys = Chain.unlinked(keys)
            copied = self._copy(transfer.name, keys, transfer.host_indices, load) if keys else []
            # A pool has one result, which must not hide the failure of an earlier transfer.
            if all(results.get(transfer.name, ())):
                results[transfer.name] = copied
        return results
