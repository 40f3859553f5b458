"""Describes SGLang's device pools for the linker, and refuses those that it cannot copy."""

from __future__ import annotations

from typing import Any, NamedTuple, NoReturn

import torch
from sglang.srt import runtime_context
from sglang.srt.environ import envs
from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig

from .._client.errors import Error
from .._client.layout import Piece

WINDOW_POOL = "swa"
# Subclasses of these keep scales or indexes beside the pages, or place the pages differently.
_MHA, _MLA, _WINDOWED = "MHATokenToKVPool", "MLATokenToKVPool", "SWAKVPool"
_ALLOCATORS = ("TokenToKVPoolAllocator", "PagedTokenToKVPoolAllocator", "SWATokenToKVPoolAllocator")
# The settings that the linker supports only with these values.
_SETTINGS: dict[str, tuple[str, tuple[object, ...]]] = {
    "speculative_algorithm": ("speculative decoding", (None,)),
    "disaggregation_mode": ("disaggregated prefill", ("null",)),
    "dllm_algorithm": ("diffusion models", (None,)),
    "pp_size": ("pipeline parallelism", (1,)),
    "attn_dp_size": ("data-parallel attention", (1,)),
    "attn_cp_size": ("context parallelism", (1,)),
    "dcp_size": ("decode context parallelism", (1,)),
}


def refuse(feature: str) -> NoReturn:
    raise Error(
        f"OrbitKVLinker does not support {feature} (use the HiCache backend, OrbitKVStorage)"
    )


class DevicePool(NamedTuple):
    """A page is `page_rows` rows of each buffer. The identity reads the fields before those."""

    layout: list[object]
    dtype: Any
    page_size: int
    start_layer: int
    layer_num: int
    buffers: list[Any]
    page_rows: int
    is_mla: bool

    def pieces(self) -> list[Piece]:
        return [Piece(buffer, buffer[0].nbytes * self.page_rows) for buffer in self.buffers]

    def slots_on_host(self, slots: Any) -> Any:
        """Checks that the slots of these tokens form whole pages."""
        slots = slots.cpu()
        pages = slots.reshape(-1, self.page_size)
        starts = pages[:, :1] - pages[:, :1] % self.page_size
        if not torch.equal(pages, starts + torch.arange(self.page_size)):
            raise Error("SGLang has passed slots that do not form whole pages")
        return slots


def _described(pool: Any, kinds: tuple[str, ...]) -> DevicePool:
    kind = type(pool).__name__
    if kind not in kinds:
        refuse(f"the KV pool {kind}")
    if pool.post_capture_active:
        refuse("SGLANG_ENABLE_POST_CAPTURE_KV_SIZING")
    if kind == _MLA:
        buffers, order = list(pool.kv_buffer), "mla"
        has_scales = pool.kv_scale_buffer is not None
    else:
        buffers, order = [*pool.k_buffer, *pool.v_buffer], pool.kv_cache_layout
        has_scales = pool.is_quantized_kv_cache
    if has_scales:
        refuse("a KV cache with scales for each token")
    if order not in ("mla", "nhd", "hnd"):
        refuse(f"the KV cache layout {order}")
    if not buffers:
        refuse("a model without full attention layers or with an empty pool")
    device = buffers[0].device.type
    if device not in ("cpu", "cuda") or torch.version.hip:
        refuse("devices other than NVIDIA GPUs and CPUs")
    rows = sorted({(str(buffer.dtype), *buffer.shape[1:]) for buffer in buffers})
    return DevicePool(
        layout=["device", order, pool.page_size, rows],
        dtype=pool.dtype,
        page_size=pool.page_size,
        start_layer=pool.start_layer,
        layer_num=pool.layer_num,
        buffers=buffers,
        page_rows=1 if order == "hnd" else pool.page_size,
        is_mla=kind == _MLA,
    )


def device_pools(params: Any, components: set[Any]) -> dict[str, DevicePool]:
    """By SGLang's names for them. The arguments are those of a linker's constructor."""
    for name, (feature, supported) in _SETTINGS.items():
        if runtime_context.get_context().config_leaf(name) not in supported:
            refuse(feature)
    if envs.SGLANG_VIT_ENABLE_CUDA_GRAPH.get():
        # It captures graphs while serving, which a wait in another thread can invalidate.
        refuse("SGLANG_VIT_ENABLE_CUDA_GRAPH")
    names = {component.name for component in components}
    if "MAMBA" in names:
        refuse("recurrent (Mamba) state")
    allocator = params.token_to_kv_pool_allocator
    cache = allocator.get_kvcache()
    if type(cache).__name__ == _WINDOWED:
        if not params.swa_gates_prefix_match or params.decoder_swa_bounded_replay:
            refuse("sliding windows that the radix tree does not keep")
        pools = {
            "kv": _described(cache.full_kv_pool, (_MHA,)),
            WINDOW_POOL: _described(cache.swa_kv_pool, (_MHA,)),
        }
        expected = {"FULL", "SWA"}
    else:
        pools, expected = {"kv": _described(cache, (_MHA, _MLA))}, {"FULL"}
    if type(allocator).__name__ not in _ALLOCATORS:
        refuse(f"the allocator {type(allocator).__name__}")
    if names != expected:
        refuse(f"a radix tree with the components {', '.join(sorted(names))}")
    if any(pool.page_size != params.page_size for pool in pools.values()):
        refuse("a KV pool whose page size differs from the radix tree's")
    return pools


def window_pages(params: Any) -> int:
    """How many pages at the end of a prefix the sliding window needs."""
    (tokens,) = (slot.window for slot in params.tree_slots if slot.window)
    return int(-(-tokens // params.page_size))


def rank_config(first_pool: DevicePool) -> Any:
    """This rank, as SGLang would describe it to a HiCache backend."""
    parallel = runtime_context.get_parallel()
    return HiCacheStorageConfig(
        tp_rank=parallel.tp_rank,
        tp_size=parallel.tp_size,
        pp_rank=0,
        pp_size=1,
        attn_cp_rank=0,
        attn_cp_size=1,
        is_mla_model=first_pool.is_mla,
        enable_storage_metrics=False,
        is_page_first_layout=False,
        model_name=f"dtype_{first_pool.dtype}",
    )
