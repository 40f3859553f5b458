"""The engines that may store portable blocks, and their identity in the mode "engines"."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..._portable.engines import (
    BLOCK_SIZES,
    check_model,
    check_release,
    common_identity,
    refuse_for,
    stored_config,
)
from ..._portable.format import BLOCK_TOKENS, ENGINES, EXACT, refuse
from .._internals.release import cache_groups
from .config import Options
from .settings import has_draft_layers


def stored_parts(mode: str, block_tokens: int) -> int:
    """The stored blocks in one of vLLM's."""
    if mode != ENGINES or block_tokens in BLOCK_SIZES:
        return 1
    if block_tokens % BLOCK_TOKENS:
        refuse(mode, f"blocks of {block_tokens} tokens", "pass --block-size 64")
    return block_tokens // BLOCK_TOKENS


def check_shared_layers(kv_cache_config: Any, mode: str) -> None:
    """The workers check their tensors and kernels."""
    managers = [group.manager for group in cache_groups(kv_cache_config).values()]
    if mode != EXACT and "MambaManager" in managers:
        refuse(mode, "recurrent states")
    if mode == ENGINES and managers != ["FullAttentionManager"]:
        refuse_for("vllm", "layers other than full attention")


def check_sharing(vllm_config: Any, options: Options) -> None:
    """What the flags show."""
    mode, model = options.share, vllm_config.model_config
    if mode == EXACT:
        return
    if has_draft_layers(vllm_config):
        refuse(mode, "draft models")
    if vllm_config.parallel_config.decode_context_parallel_size > 1:
        refuse(mode, "context parallelism")
    if mode != ENGINES:
        return
    check_model("vllm", model.architecture, model.hf_config.to_dict(), model.dtype)
    if model.using_transformers_backend():  # It does for Llama.
        check_release("vllm", "transformers")
    cache_dtype = vllm_config.cache_config.cache_dtype
    unsupported = {
        "quantized weights": model.quantization or model.quantization_config,
        f"a cache of the type {cache_dtype}": cache_dtype != "auto"
        and f"torch.{cache_dtype}" != str(model.dtype),
        "another implementation of the model": model.model_impl != "auto"
        or model.model_class_overrides,
        # Its text may be the same in two processes, although it does something else.
        "a function as hf_overrides": callable(model.hf_overrides),
    }
    for feature, present in unsupported.items():
        if present:
            refuse_for("vllm", feature)


def identity_among_engines(vllm_config: Any, own: Mapping[str, Any]) -> dict[str, Any]:
    """`own` is the identity that the engine has among its own kind."""
    model, tokens = vllm_config.model_config, vllm_config.cache_config.block_size
    settings = dict(own.get("settings", {}))
    settings |= {name: own[name] for name in ("code", "weights_of_hosts") if name in own}
    source, download_dir = model.hf_config_path or model.model, vllm_config.load_config.download_dir
    return common_identity(
        weights=own["weights"],
        stored=stored_config(source, model.revision, download_dir),
        overrides=model.hf_overrides,
        config=model.hf_config.to_dict(),
        dtype=model.dtype,
        block_tokens=tokens // stored_parts(ENGINES, tokens),
        settings=settings,
    )
