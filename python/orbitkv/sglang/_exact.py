"""Stores the pages of a pool as they lie in memory, for engines with equal settings."""

from __future__ import annotations

import math
from typing import Any, NoReturn

import torch
from sglang.srt import runtime_context
from sglang.srt.mem_cache.hicache_storage import l3_page_span
from sglang.srt.mem_cache.pool_host.common import HostTensorAllocator

from .._adapter.options import Options
from .._adapter.store import Store, view_at
from .._client.cache import Cache
from .._client.layout import Layout, Piece
from ._identity import is_of_deepseek_v4
from ._internals.release import UnsupportedFeature
from ._options import options_of, startup_config

_MARKER_BYTES = 64


class RegisteredAllocator(HostTensorAllocator):  # type: ignore[misc]
    """Allocates host pools to and from which the manager copies directly.

    A connection to pinned memory can block, so nothing but copies uses this one.
    """

    def __init__(self) -> None:
        super().__init__()
        self.cache = options_of(startup_config()).connect("pool", pinned=True)

    def allocate(self, dims: tuple[int, ...], dtype: Any, device: str) -> Any:
        self.dims, self.dtype = dims, dtype
        if math.prod(dims) == 0:
            return torch.empty(dims, dtype=dtype)
        memory = self.cache.allocate(math.prod(dims) * dtype.itemsize)
        return torch.frombuffer(memory, dtype=dtype).reshape(dims)


def refuse(feature: str) -> NoReturn:
    raise UnsupportedFeature(f"OrbitKVStorage does not support {feature}")


def _flattened(values: list[Any]) -> list[int]:
    flat = []
    for value in values:
        if isinstance(value, list):
            flat.extend(value)
        else:
            flat.append(value)
    return flat


def _regions(pool: Any, page: int) -> list[tuple[int, int]]:
    """The address and size of each part of a page. A pool may group the parts in lists."""
    span = l3_page_span(pool)
    addresses, sizes = pool.get_page_buffer_meta(torch.arange(span) + page * span)
    return list(zip(_flattened(addresses), _flattened(sizes), strict=True))


def _markers(what: str, pool: Any) -> Piece:
    """DeepSeek V4's first pool only numbers the pages of the others. Each is stored as zeros."""
    if type(pool).__name__ != "LogicalHostPool":
        refuse(f"{what}, which has no pages of its own")
    if runtime_context.get_device().device == "npu":
        refuse("DeepSeek V4 on an NPU, where its pools have pages of different lengths")
    return Piece(bytearray(_MARKER_BYTES * (pool.size // pool.page_size)), _MARKER_BYTES)


def _pieces(name: str, pool: Any) -> list[Piece]:
    """The pool describes single pages. Its first, second and last page give the strides."""
    what = f"the host pool '{name}' ({type(pool).__name__})"
    if pool.layout == "page_unified" and is_of_deepseek_v4(pool):
        refuse(f"{what} in the layout page_unified (use --hicache-mem-layout page_first)")
    if pool.allocator is None:
        return [_markers(what, pool)]
    if getattr(pool, "slot_state_buffers", None):
        refuse(f"{what} with side states, whose addresses SGLang does not give")
    if pool.layout == "layer_first" and name.endswith("indexer") and not is_of_deepseek_v4(pool):
        refuse(f"{what} in the layout layer_first (use --hicache-mem-layout page_first)")
    last = pool.size // l3_page_span(pool) - 1
    pages = [_regions(pool, page) for page in (0, 1, last)]
    scales = getattr(pool, "k_scale_host", None)
    if scales is not None and scales.data_ptr() not in dict(pages[0]):
        refuse(f"{what}, whose pages lack their scales (use another --kv-cache-dtype)")
    pieces = []
    for (base, size), (second, _), (final, _) in zip(*pages, strict=True):
        if final != base + last * (second - base):
            refuse(f"the host layout {pool.layout}, whose pages are not evenly spaced")
        pieces.append(Piece(view_at(base, final - base + size), size, second - base))
    return pieces


class ExactPool(Store):
    """The stored pages of one pool. Each takes `span` of its slots."""

    def __init__(
        self,
        cache: Cache,
        options: Options,
        identity: dict[str, object],
        pieces: list[Piece],
        span: int,
        copier: Cache | None,
    ) -> None:
        self.page_bytes = sum(piece.nbytes for piece in pieces)
        self.is_per_rank = identity["tensor_rank"] is not None
        super().__init__(cache, options, identity, self.page_bytes, copier)
        self._layout, self._span = Layout(pieces), span

    def copy(
        self,
        keys: list[bytes],
        slots: Any,
        load: bool,
        drop_mark: int | None = None,
        min_rate: int = 0,
    ) -> int:
        """Returns how many pages were copied. `slots` has the pool's index of each token."""
        pages = (slots[:: self._span] // self._span).tolist()
        if load:
            return self.restore(keys, self._layout, pages, min_rate)
        return self.save(keys, self._layout, pages, drop_mark)


def exact_host_pool(
    cache: Cache, options: Options, identity: dict[str, object], name: str, pool: Any
) -> ExactPool:
    copier = None
    if isinstance(pool.allocator, RegisteredAllocator):
        copier = pool.allocator.cache
    return ExactPool(cache, options, identity, _pieces(name, pool), l3_page_span(pool), copier)
