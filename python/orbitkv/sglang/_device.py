"""Describes SGLang's device pools for the linker, and refuses those that it cannot copy."""

from __future__ import annotations

from typing import Any, NamedTuple, NoReturn

import torch
from sglang.srt import runtime_context
from sglang.srt.environ import envs
from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig

from .._client.errors import Error
from .._client.layout import Piece
from ._internals.release import UnsupportedFeature

# These have slots of their own, and a hit needs only their last pages. All other pools use the
# slots of the first, and a hit needs each of their pages.
WINDOW_POOL, STATE_POOL = TRAILING_POOLS = "swa", "mamba"
# Subclasses of these keep scales or indexes beside the pages, or place the pages differently.
_MHA, _MLA, _WINDOWED = "MHATokenToKVPool", "MLATokenToKVPool", "SWAKVPool"
_SPARSE, _RECURRENT = "DSATokenToKVPool", "HybridLinearKVPool"
_ALLOCATORS = ("TokenToKVPoolAllocator", "PagedTokenToKVPoolAllocator", "SWATokenToKVPoolAllocator")
_EAGLE = ("EAGLE", "EAGLE3")  # SGLang resolves NEXTN, its name for MTP, to the first.
# The settings that the linker supports only with these values.
_SETTINGS: dict[str, tuple[str, tuple[object, ...]]] = {
    "speculative_algorithm": ("speculative decoding other than EAGLE and MTP", (None, *_EAGLE)),
    "enable_multi_layer_eagle": ("--enable-multi-layer-eagle", (False,)),
    "enable_linear_replayssm": ("--enable-linear-replayssm", (False,)),
    "enable_linear_replayssm_spec": ("--enable-linear-replayssm-spec", (False,)),
    "disaggregation_mode": ("disaggregated prefill", ("null",)),
    "dllm_algorithm": ("diffusion models", (None,)),
    "pp_size": ("pipeline parallelism", (1,)),
    "attn_cp_size": ("context parallelism", (1,)),
    "dcp_size": ("decode context parallelism", (1,)),
}


def refuse(feature: str) -> NoReturn:
    raise UnsupportedFeature(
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
    is_mla: bool  # If so, all tensor ranks hold the same bytes.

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
    if kind in (_MLA, _SPARSE):
        buffers, order = [buffer for buffer in pool.kv_buffer if len(buffer)], "mla"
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
        is_mla=order == "mla",
    )


def device_pools(params: Any, components: set[Any]) -> dict[str, DevicePool]:
    """By SGLang's names for them. The arguments are those of a linker's constructor."""
    for name, (feature, supported) in _SETTINGS.items():
        if runtime_context.get_context().config_leaf(name) not in supported:
            refuse(feature)
    if envs.SGLANG_VIT_ENABLE_CUDA_GRAPH.get():
        # It captures graphs while serving, which a wait in another thread can invalidate.
        refuse("SGLANG_VIT_ENABLE_CUDA_GRAPH")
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
    elif type(cache).__name__ == _RECURRENT:
        pools, expected = {"kv": _described(cache.full_kv_pool, (_MHA, _MLA))}, {"FULL", "MAMBA"}
    else:
        pools, expected = _with_index(cache, "kv", "indexer"), {"FULL"}
    if type(allocator).__name__ not in _ALLOCATORS:
        refuse(f"the allocator {type(allocator).__name__}")
    if (names := {component.name for component in components}) != expected:
        refuse(f"a radix tree with the components {', '.join(sorted(names))}")
    pools |= _draft_pools(params)
    if any(pool.page_size != params.page_size for pool in pools.values()):
        refuse("a KV pool whose page size differs from the radix tree's")
    if "MAMBA" in names:
        pools[STATE_POOL] = _states(allocator.state)
    return pools


def _with_index(pool: Any, name: str, index_name: str) -> dict[str, DevicePool]:
    """A sparse attention keeps an index, with one row for each of the pool's pages."""
    pages = _described(pool, (_MHA, _MLA, _SPARSE))
    if type(pool).__name__ != _SPARSE:
        return {name: pages}
    if pool.index_kpool != 1:
        refuse("an index cache with pooled keys")
    # A layer that reuses the selection or the KV of another has a buffer without rows.
    rows = [buffer for buffer in pool.index_k_with_scale_buffer if len(buffer)]
    formats = [pool.kv_scale_ue8m0, pool.fp8_cast_on_write, pool.use_fp4_indexer]
    layout = [*pages.layout, formats, pool.skip_kv_layers, pool.skip_topk_layers]
    pools = {name: pages._replace(layout=layout)}
    if rows:
        pools[index_name] = pages._replace(layout=layout, buffers=rows, page_rows=1)
    return pools


def _draft_pools(params: Any) -> dict[str, DevicePool]:
    """A draft model keeps its KV in the slots of the target's."""
    if runtime_context.get_spec().speculative_algorithm is None:
        return {}
    drafts = [*params.mtp_draft_device_pools, *params.sidecar_draft_device_pools]
    if len(drafts) != 1:
        refuse(f"speculative decoding with {len(drafts)} draft KV pools")
    if params.mtp_draft_mamba_pools:
        refuse("a draft model with recurrent state")
    (draft,) = drafts
    if type(draft).__name__ == _RECURRENT:
        draft = draft.full_kv_pool
    if getattr(draft, "follows_target_swa_ids", False):
        refuse("a draft model that uses the slots of the sliding window")
    return _with_index(draft, "draft", "draft_indexer")


def _states(state: Any) -> DevicePool:
    """A state is a page of one row. Each rank has its own part of it, even beside MLA."""
    if state.ckpt_pool is not None:
        refuse("--enable-int8-mamba-checkpoint")
    if state.short_conv_pool.enabled or state.ngram_pool.enabled:
        refuse("recurrent state with side states")
    tensors = [state.pool.mamba_cache.temporal, *state.pool.mamba_cache.conv]
    if not all(tensor.is_contiguous() for tensor in tensors):
        refuse("recurrent state in a strided layout")
    buffers = [layer for tensor in tensors if tensor.numel() for layer in tensor]
    return DevicePool(
        layout=["device", [(str(tensor.dtype), *tensor.shape[2:]) for tensor in tensors]],
        dtype=buffers[0].dtype,
        page_size=1,
        start_layer=0,
        layer_num=len(tensors[0]),
        buffers=buffers,
        page_rows=1,
        is_mla=False,
    )


def window_pages(params: Any) -> int:
    """How many pages at the end of a prefix the sliding window needs."""
    (tokens,) = (slot.window for slot in params.tree_slots if slot.window)
    return int(-(-tokens // params.page_size))


def rank_config(first_pool: DevicePool) -> Any:
    """This rank, as SGLang would describe it to a HiCache backend."""
    parallel = runtime_context.get_parallel()
    return HiCacheStorageConfig(
        tp_rank=parallel.attn_tp_rank,
        tp_size=parallel.attn_tp_size,
        pp_rank=0,
        pp_size=1,
        attn_cp_rank=0,
        attn_cp_size=1,
        is_mla_model=first_pool.is_mla,
        enable_storage_metrics=False,
        is_page_first_layout=False,
        model_name=f"dtype_{first_pool.dtype}",
    )
