"""Allocates HiCache's host pools, and opens the stored pages of each in full mode."""

from __future__ import annotations

import math
from typing import Any

import torch
from sglang.srt import runtime_context
from sglang.srt.mem_cache.hicache_storage import l3_page_span
from sglang.srt.mem_cache.pool_host.common import HostTensorAllocator

from .._adapter.options import Options
from .._client.cache import Cache
from .._client.layout import Piece
from ._exact import ExactPool, pieces_of, refuse
from ._identity import is_of_deepseek_v4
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


def _markers(what: str, pool: Any) -> Piece:
    """DeepSeek V4's first pool only numbers the pages of the others. Each is stored as zeros."""
    if type(pool).__name__ != "LogicalHostPool":
        refuse(f"{what}, which has no pages of its own")
    if runtime_context.get_device().device == "npu":
        refuse("DeepSeek V4 on an NPU, where its pools have pages of different lengths")
    return Piece(bytearray(_MARKER_BYTES * (pool.size // pool.page_size)), _MARKER_BYTES)


def _pieces(name: str, pool: Any) -> list[Piece]:
    what = f"the host pool '{name}' ({type(pool).__name__})"
    if pool.layout == "page_unified" and is_of_deepseek_v4(pool):
        refuse(f"{what} in the layout page_unified (use --hicache-mem-layout page_first)")
    if pool.allocator is None:
        return [_markers(what, pool)]
    if getattr(pool, "slot_state_buffers", None):
        refuse(f"{what} with side states, whose addresses SGLang does not give")
    if pool.layout == "layer_first" and name.endswith("indexer") and not is_of_deepseek_v4(pool):
        refuse(f"{what} in the layout layer_first (use --hicache-mem-layout page_first)")
    return pieces_of(what, pool, l3_page_span(pool))


def exact_host_pool(
    cache: Cache, options: Options, identity: dict[str, object], name: str, pool: Any
) -> ExactPool:
    copier = None
    if isinstance(pool.allocator, RegisteredAllocator):
        copier = pool.allocator.cache
    return ExactPool(cache, options, identity, _pieces(name, pool), l3_page_span(pool), copier)
