"""The HiCache storage backend for SGLang. Pass --hicache-storage-backend dynamic, and this to
--hicache-storage-backend-extra-config:

{"backend_name": "orbitkv", "module_path": "orbitkv.sglang", "class_name": "OrbitKVStorage"}

SGLang allocates its host pool before it loads a backend. So install(), which SGLang calls as a
plug-in, makes it allocate registered memory, to and from which the manager copies directly.
"""

from __future__ import annotations

import importlib.metadata
import logging
import math
import os
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

import torch
from sglang.srt import runtime_context
from sglang.srt.mem_cache.hicache_storage import HiCacheStorage
from sglang.srt.mem_cache.pool_host.common import HostTensorAllocator
from sglang.srt.plugins.hook_registry import HookRegistry, HookType

from ._errors import Error, RateLimitedLog
from ._identity import digest, model_digest, portable_config, rope_depends_on_length
from ._layout import Layout, Piece
from ._options import Options
from ._store import Store, or_else, view_at

__all__ = ["OrbitKVStorage", "install"]

# Formats that read nothing but the weight files of the model's folder.
_FILE_FORMATS = ("auto", "safetensors", "fastsafetensors", "mistral", "pt")

_logger = logging.getLogger("orbitkv")
_weight_updates = 0


def _options(extra_config: dict[str, Any]) -> Options:
    """The other entries are SGLang's own."""
    given = {name: value for name, value in extra_config.items() if name.startswith("orbitkv")}
    return Options(f"sglang-{os.getpid()}", given, "--hicache-storage-backend-extra-config")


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
    ours = allocator_type == "dynamic" and _startup_config().get("module_path") == __name__
    return _Allocator if ours else chosen


def _count_weight_update(*_args: object) -> None:
    global _weight_updates
    _weight_updates += 1


def install() -> None:
    """The entry point in the group sglang.srt.plugins."""
    pools = "sglang.srt.mem_cache.pool_host.common"
    updater = "sglang.srt.managers.scheduler_components.weight_updater"
    HookRegistry.register(
        f"{pools}._get_allocator_class_from_storage", _choose_allocator, HookType.AFTER
    )
    HookRegistry.register(
        f"{updater}.SchedulerWeightUpdaterManager._observe_weight_load",
        _count_weight_update,
        HookType.BEFORE,
    )


def _refuse(feature: str) -> NoReturn:
    raise Error(f"OrbitKVStorage does not support {feature}")


def _pieces(pool: Any) -> list[Piece]:
    """The pool describes single pages. Its first, second and last page give the strides."""
    last = pool.page_num - 1
    (bases, sizes), (seconds, _), (lasts, _) = (
        pool.get_page_buffer_meta(torch.arange(pool.page_size) + page * pool.page_size)
        for page in (0, 1, last)
    )
    pieces = []
    for base, size, second, final in zip(bases, sizes, seconds, lasts, strict=True):
        if final != base + last * (second - base):
            _refuse(f"the host layout {pool.layout}, whose pages are not evenly spaced")
        pieces.append(Piece(view_at(base, final - base + size), size, second - base))
    return pieces


def _logical_dtype(config: Any) -> str:
    """The pool holds all 8-bit types as uint8. The real one ends the model's name."""
    return str(config.model_name).rpartition("dtype_")[2]


def _identity(config: Any, pool: Any, options: Options) -> dict[str, object]:
    """SGLang's page hashes add the tokens, the cache salt and the id of the LoRA adapter."""
    model, kernel = runtime_context.get_model(), runtime_context.get_exec().kernel
    draft = runtime_context.get_spec()
    if runtime_context.get_lora().enable_lora and not options.model_fingerprint:
        _refuse("LoRA unless orbitkv.model_fingerprint names the weights and all adapters")
    other_format = None if model.load_format in _FILE_FORMATS else model.load_format
    weights = options.model_fingerprint or model_digest(
        model.model_path, model.revision, model.download_dir, other_format
    )
    settings = portable_config(runtime_context.process_model_config().hf_config.to_dict())
    return {
        "engine": f"sglang {importlib.metadata.version('sglang')}",
        "weights": [weights, runtime_context.get_serving().weight_version],
        "config": digest(settings),
        "max_tokens": model.context_length if rope_depends_on_length(settings) else None,
        "implementation": [model.model_impl, runtime_context.get_device().device],
        "dtype": [model.dtype, model.kv_cache_dtype, pool.dtype, _logical_dtype(config)],
        "quantization": [model.quantization, model.quantization_param_path],
        "attention": [
            kernel.attention_backend,
            kernel.prefill_attention_backend,
            kernel.decode_attention_backend,
        ],
        "draft": [draft.speculative_algorithm, draft.speculative_draft_model_path],
        "layout": [type(pool).__name__, pool.layout, pool.storage_format_tag, pool.page_size],
        "layers": [pool.start_layer, pool.layer_num],
        # Where all ranks hold the same bytes, only the first one saves them.
        "tensor_rank": None if config.is_rank_replicated else [config.tp_rank, config.tp_size],
        "pipeline_rank": [config.pp_rank, config.pp_size],
        "context_rank": [config.attn_cp_rank, config.attn_cp_size],
    }


class OrbitKVStorage(HiCacheStorage):  # type: ignore[misc]
    """SGLang makes one for each rank, and calls the batch methods from threads of its own."""

    def __init__(self, config: Any, _kwargs: object = None) -> None:
        self._config = config
        self._options = _options(config.extra_config)
        # SGLang reads this after it has made the backend.
        config.extra_config["interface_v1"] = 1
        self._cache = self._options.connect(f"rank-{config.pp_rank}-{config.tp_rank}")
        self._log = RateLimitedLog()
        self._known_updates = 0

    def register_mem_pool_host(self, pool: Any) -> None:
        super().register_mem_pool_host(pool)
        pieces = _pieces(pool)
        self._layout = Layout(pieces)
        direct = isinstance(pool.allocator, _Allocator)
        self._store = Store(
            self._cache,
            self._options,
            _identity(self._config, pool, self._options),
            sum(piece.nbytes for piece in pieces),
            pool.allocator.cache if direct else None,
        )
        _logger.info("OrbitKV pages have the identity %s", self._store.identity)
        if not direct:
            _logger.warning(
                "the host pool is not registered memory, so each page is copied twice (install "
                "orbitkv with pip, allow it in SGLANG_PLUGINS, and choose the backend at start-up)"
            )

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: Any) -> None:
        if host_pool_name != "kv":
            _refuse(f"models with a second host pool ({host_pool_name})")

    def batch_exists(self, keys: Sequence[str], extra_info: object = None) -> int:
        return self._call(keys, self._store.lookup)

    def batch_get_v1(
        self, keys: Sequence[str], host_indices: Any, extra_info: object = None
    ) -> list[bool]:
        return self._copy(self._store.restore, keys, host_indices)

    def batch_set_v1(
        self, keys: Sequence[str], host_indices: Any, extra_info: object = None
    ) -> list[bool]:
        return self._copy(self._store.save, keys, host_indices)

    def exists(self, key: str) -> bool:
        return self.batch_exists([key]) == 1

    def clear(self) -> None:
        """Other engines keep their pages. This one shares none until it restarts."""
        self._store.forget()
        self._known_updates = _weight_updates

    def close(self) -> None:
        self._cache.close()
        if hasattr(self, "_store"):
            self._store.close()

    # The older interface, which SGLang does not call once interface_v1 is set.

    def get(self, *_args: object, **_kwargs: object) -> None:
        return None

    def batch_get(self, keys: Sequence[str], *_args: object, **_kwargs: object) -> list[None]:
        return [None] * len(keys)

    def set(self, *_args: object, **_kwargs: object) -> bool:
        return False

    batch_set = set

    def _call(self, keys: Sequence[str], call: Callable[[list[bytes]], int]) -> int:
        if self._known_updates != _weight_updates:
            self._log.warn("the weights have changed, so storage is off until it is cleared")
            return 0
        return or_else(lambda: call([key.encode() for key in keys]), 0)

    def _copy(
        self, copy: Callable[[list[bytes], Layout, list[int]], int], keys: Sequence[str], slots: Any
    ) -> list[bool]:
        size = self.mem_pool_host.page_size
        done = self._call(
            keys, lambda names: copy(names, self._layout, (slots[::size] // size).tolist())
        )
        return [index < done for index in range(len(keys))]
