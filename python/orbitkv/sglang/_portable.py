"""Maps the host pools of one SGLang rank to portable blocks."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from sglang.srt import runtime_context
from sglang.srt.environ import envs

from .._adapter.options import Options
from .._client.cache import Cache
from .._client.chains import Chain
from .._portable.engines import (
    BLOCK_SIZES,
    check_listed,
    check_model,
    common_identity,
    refuse_for,
    stored_config,
)
from .._portable.format import ENGINES, Form, cells_of, heads_of_rank, refuse, total_kv_heads
from .._portable.staged_store import StagedStore
from .._portable.tensors import gather, hold, sample_states
from ._internals.controller import CallingController
from ._internals.release import SUPPORTED
from ._weights import WEIGHTS

# The axes of K, of V or of MLA's state in each host layout: Page, Head, Layer, Token, Element.
_AXES = {
    "layer_first": "LPTHE",
    "page_first": "PTLHE",
    "page_first_direct": "PLTHE",
    "page_head": "PHTLE",
}
_MHA, _MLA = "MHATokenToKVPoolHost", "MLATokenToKVPoolHost"
# These store K and V through their kv_layers, whose order is checked at start.
_KERNELS = ("torch_native", "triton", "flashinfer", "fa3")
# The entries of the exact identity that describe the division into ranks and the host layout.
_DIVISION = ("layout", "layers", "tensor_rank", "pipeline_rank", "context_rank", "pool", "stages")


class PortablePool(StagedStore):
    """The stored pages of one host pool. `exact` is the identity that it has in that mode."""

    def __init__(
        self,
        cache: Cache,
        options: Options,
        config: Any,
        name: str,
        pool: Any,
        exact: dict[str, Any],
    ) -> None:
        mode, runner = options.share, _model_runner(options.share)
        model = runner.model
        _check_supported(mode, config, name, pool)
        states, layers = states_of(pool), _layers_of(name)
        attention = _attention_modules(model, layers)
        if len(attention) != pool.layer_num:
            refuse(mode, f"a pool of {pool.layer_num} layers for {len(attention)} of attention")
        model_heads = {total_kv_heads(model, module) for module in attention.values()}
        if type(pool).__name__ == _MLA:
            model_heads = {1}
        if len(model_heads) != 1:
            refuse(mode, "layers with different numbers of KV heads in one pool")
        heads, total = heads_of_rank(
            mode, states[0].shape[1], model_heads.pop(), config.tp_rank, config.tp_size
        )
        modules = [model.get_submodule(each) for each in attention.values()]
        _check_scales(mode, pool, modules)
        if mode == ENGINES:
            identity = _common_identity(model, pool, exact)
            _prove_order(runner.attn_backend.kv_layers, pool, states, modules)
        else:
            identity = {entry: value for entry, value in exact.items() if entry not in _DIVISION}
            identity["block_tokens"] = pool.page_size
        cell_bytes = sum(state[0, 0, 0].nbytes for state in states)
        form = Form(mode, dict.fromkeys(cells_of(range(total), layers), cell_bytes))
        super().__init__(cache, options, identity, form, cells_of(heads, list(attention)), states)
        self._page_tokens = pool.page_size

    def copy(self, keys: list[bytes], slots: Any, load: bool, drop_mark: int | None = None) -> int:
        """Returns how many pages were copied. `slots` has the pool's index of each token."""
        pages = (slots[:: self._page_tokens] // self._page_tokens).tolist()
        if load:
            return self.restore_pages(keys, pages)
        return self.save_pages(keys, pages, drop_mark)

    def _named(self, keys: Sequence[bytes]) -> Chain:
        """SGLang's hashes are in hex."""
        chain = keys if isinstance(keys, Chain) else Chain(keys)
        hashes = (bytes.fromhex(key.decode()) for key in chain)
        parents = (bytes.fromhex(key.decode()) for key in chain.parents)
        return super()._named(Chain.linked(hashes, parents))


def states_of(pool: Any) -> list[Any]:
    """Views of the pool with the axes (page, head, layer, token, element)."""
    sizes = {"P": pool.size // pool.page_size, "L": pool.layer_num, "T": pool.page_size}
    if type(pool).__name__ == _MLA:
        buffers, sizes["H"], sizes["E"] = [pool.kv_buffer], 1, pool.kv_cache_dim
    else:
        buffers, sizes["H"], sizes["E"] = list(pool.kv_buffer), pool.head_num, pool.head_dim
    axes = _AXES[pool.layout]
    shape, order = [sizes[axis] for axis in axes], [axes.index(axis) for axis in "PHLTE"]
    return [buffer.view(shape).permute(order) for buffer in buffers]


def _model_runner(mode: str) -> Any:
    if WEIGHTS.scheduler is None:
        refuse(mode, "a backend that SGLang's scheduler has not started")
    runner = WEIGHTS.scheduler.model_runner()
    if runner is None:
        remedy = f"use SGLang {SUPPORTED}"
        refuse(mode, "an SGLang without Scheduler.tp_worker.model_runner", remedy)
    return runner


def _check_supported(mode: str, config: Any, name: str, pool: Any) -> None:
    setting = runtime_context.get_context().config_leaf
    kind = type(pool).__name__
    unsupported = {
        f"the host pool '{name}' ({kind})": name not in ("kv", "swa") or kind not in (_MHA, _MLA),
        "SGLang on several hosts": setting("nnodes") > 1,
        "context parallelism": config.attn_cp_size > 1 or config.dcp_size > 1,
        "pages that are divided among ranks": config.kv_sharded_store,
        "draft models": setting("speculative_algorithm") not in (None, "NGRAM"),
        "packed data types": "fp4" in setting("kv_cache_dtype")
        or getattr(pool, "k_scale_host", None) is not None,
        f"pages in the order '{pool.storage_format_tag}'": pool.storage_format_tag,
        "SGLANG_AITER_KV_CACHE_LAYOUT": envs.SGLANG_AITER_KV_CACHE_LAYOUT.get().lower() != "nhd",
    }
    for feature, present in unsupported.items():
        if present:
            refuse(mode, feature)
    if pool.layout not in _AXES:
        refuse(mode, f"the host layout {pool.layout}", "use --hicache-mem-layout page_first")


def _check_scales(mode: str, pool: Any, layers: list[Any]) -> None:
    """They lie outside the pages, and a stage cannot put those of the others into its identity."""
    if pool.dtype.itemsize != 1:
        return  # Only 8-bit caches are scaled.
    for layer in layers:
        for scale in (layer.k_scale, layer.v_scale):
            if scale is not None and (torch.as_tensor(scale) != 1).any():
                refuse(mode, "an FP8 cache with scales other than 1")


def _layers_of(pool_name: str) -> list[int]:
    """The model's layers that use this pool, on all pipeline stages."""
    model = runtime_context.process_model_config()
    if pool_name == "swa":
        return sorted(model.swa_attention_layer_ids or ())
    return sorted(model.full_attention_layer_ids or range(model.num_hidden_layers))


def _attention_modules(model: Any, layers: list[int]) -> dict[int, str]:
    """The module's name for each of those layers that this stage has, in their order."""
    from sglang.srt.layers.radix_attention import RadixAttention

    names = {m.layer_id: name for name, m in model.named_modules() if isinstance(m, RadixAttention)}
    return {layer: names[layer] for layer in layers if layer in names}


def _common_identity(model: Any, pool: Any, exact: dict[str, Any]) -> dict[str, Any]:
    args, loaded = runtime_context.get_model(), runtime_context.process_model_config()
    config = loaded.hf_config.to_dict()
    check_model("sglang", type(model).__name__, config, loaded.dtype)
    if loaded.quantization or pool.dtype != loaded.dtype:
        refuse_for("sglang", "quantized weights or a quantized cache")
    if runtime_context.get_context().config_leaf("decrypted_config_file"):
        refuse_for("sglang", "--decrypted-config-file")
    for kernel in filter(None, exact["attention"]):
        check_listed("sglang", "the attention backend", kernel, _KERNELS)
    if pool.page_size not in BLOCK_SIZES:
        refuse(ENGINES, f"pages of {pool.page_size} token(s)", "pass --page-size 64")
    (weights, version), settings = exact["weights"], dict(exact.get("settings", {}))
    if version != "default":
        settings["weight_version"] = version
    if "code" in exact:
        settings["code"] = exact["code"]
    return common_identity(
        weights=weights,
        stored=stored_config(args.model_path, args.revision, args.download_dir),
        overrides=json.loads(args.json_model_override_args),
        config=config,
        dtype=loaded.dtype,
        block_tokens=pool.page_size,
        settings=settings,
    )


def _prove_order(kv_layers: Any, pool: Any, states: list[Any], layers: list[Any]) -> None:
    """SGLang's kernels store a known page and copy it to the host, where it is read as cells."""
    from sglang.srt.mem_cache.memory_pool import KVWriteLoc

    controller, size = CallingController(), pool.page_size
    with (
        _spare_page(pool, size) as slots,
        _spare_page(controller.device_allocator, size) as tokens,
    ):
        shape = (len(layers), size, pool.head_num, pool.head_dim)
        keys, values = sample_states(shape, pool.dtype, tokens.device)
        for layer, key, value in zip(layers, keys, values, strict=True):
            kv_layers.layer(layer.layer_id).store(layer, KVWriteLoc(tokens), key, value)
        controller.copy_to_host(slots, tokens)
        cells = states[0].new_empty(*states[0].shape[1:-1], 2 * pool.head_dim)
        gather(cells, [state[int(slots[0]) // size] for state in states])
    if not all(hold(cells[:, index], keys[index], values[index]) for index in range(len(layers))):
        refuse(ENGINES, "these kernels, which stored a test page in another order")


@contextlib.contextmanager
def _spare_page(allocator: Any, tokens: int) -> Iterator[Any]:
    slots = allocator.alloc(tokens)
    if slots is None:
        refuse(ENGINES, "a start with a full cache", "flush the cache first")
    try:
        yield slots
    finally:
        allocator.free(slots)
