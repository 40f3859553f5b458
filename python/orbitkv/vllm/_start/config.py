"""The engines that the connector refuses, and the rules of those that it serves."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from ..._adapter.reasons import Reason
from ..._client.groups import Group
from .._common.media_keys import item_gap_tokens, why_not_share
from .._common.options import ConnectorOptions, refuse
from .._common.rules import DraftWindow, Rules
from .._internals import names
from .._internals.name_checks import is_available
from .._internals.release import (
    KNOWN_KINDS,
    CacheGroup,
    block_tokens,
    cache_groups,
    drops_steps_of_failed_loads,
    manager_config,
    replay_tokens,
    takes_hits_at,
)
from .launchers import TORCHRUN, has_scheduler_in_each_rank
from .settings import has_draft_layers

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig

OFFLOADING_FLAG = "--kv-offloading-size, with which vLLM replaces the connector (leave it out)"
_WINDOWS = {"SlidingWindowManager": Group, "DFlashSlidingWindowManager": DraftWindow}


class Options(ConnectorOptions):
    """With what follows from vLLM's own settings."""

    def __init__(self, vllm_config: VllmConfig) -> None:
        assert vllm_config.kv_transfer_config is not None
        super().__init__(vllm_config.kv_transfer_config)
        # Why vLLM's name of a media item must not be part of a key. None if it may.
        self.media_refusal: Reason | None = Reason.MEDIA
        if self.share_multimodal:
            self.media_refusal = why_not_share(vllm_config)


def check_platform() -> None:
    """vLLM and PyTorch call AMD's GPUs "cuda" too."""
    import torch
    from vllm.platforms import current_platform

    if current_platform.is_rocm() or torch.version.hip:
        refuse(
            "AMD GPUs (ROCm); use OrbitKVTier, the secondary tier below vLLM's "
            "OffloadingConnector, which needs only host memory but is untested on ROCm"
        )


def check_flags(vllm_config: VllmConfig) -> None:
    """The refusals that need no loaded model."""
    check_platform()
    model, on_cpu = vllm_config.model_config, vllm_config.device_config.device_type == "cpu"
    fast_prefill = vllm_config.cache_config.kv_sharing_fast_prefill
    prefill_ranks = vllm_config.parallel_config.prefill_context_parallel_size
    unsupported = {
        "prefill context parallelism (leave it out)": prefill_ranks > 1,
        "pooling models": model.runner_type != "generate",
        "diffusion models": vllm_config.diffusion_config is not None,
        TORCHRUN: has_scheduler_in_each_rank(vllm_config),
        "sleep mode on a CPU": model.enable_sleep_mode and on_cpu,
        "--kv-sharing-fast-prefill (leave it out)": fast_prefill,
        OFFLOADING_FLAG: vllm_config.cache_config.kv_offloading_size is not None,
    }
    for feature, present in unsupported.items():
        if present:
            refuse(feature)


def check_supported(vllm_config: VllmConfig, kv_cache_config: KVCacheConfig) -> None:
    """Refuses engines whose state is not whole blocks of causal attention or recurrent states."""
    parallel = vllm_config.parallel_config
    device = vllm_config.device_config.device_type
    groups = cache_groups(kv_cache_config).values()
    unsupported = {
        f"KV caches on the device '{device}'": device not in ("cpu", "cuda"),
        "models without a KV cache": not groups,
        "non-causal attention": vllm_config.attention_config.use_non_causal
        or any(getattr(group.policy, "non_causal", False) for group in groups),
        "decode context parallelism before vLLM 0.35": parallel.decode_context_parallel_size > 1
        and not all(map(manager_config, kv_cache_config.kv_cache_groups)),
        "HiSparse (leave hisparse_config out)": bool(kv_cache_config.host_group_ids),
    }
    for feature, present in unsupported.items():
        if present:
            refuse(feature)
    for group in groups:
        kinds = {group.manager, *(type(spec).__name__ for spec in group.specs)}
        if others := sorted(kinds - {"", *KNOWN_KINDS}):
            refuse(f"layers of the kind {', '.join(others)}")
        if group.manager == "MambaManager" and not vllm_config.cache_config.enable_prefix_caching:
            refuse("Mamba or linear attention without prefix caching (add --enable-prefix-caching)")


def fails_by_block(kv_cache_config: KVCacheConfig) -> bool:
    """Whether vLLM can keep the blocks before a failed one. Otherwise the whole load must fail."""
    managers = [group.manager for group in cache_groups(kv_cache_config).values()]
    return len(kv_cache_config.kv_cache_groups) == 1 and managers == ["FullAttentionManager"]


def rules_of(vllm_config: VllmConfig, kv_cache_config: KVCacheConfig, options: Options) -> Rules:
    if "PrefixLM" in str(vllm_config.scheduler_config.scheduler_cls):
        refuse("PrefixLM models")
    all_sizes = [block_tokens(vllm_config, group) for group in kv_cache_config.kv_cache_groups]
    groups = {n: _rule(group, all_sizes[n]) for n, group in cache_groups(kv_cache_config).items()}
    sizes = [group.block_tokens for group in groups.values()]
    hash_tokens = kv_cache_config.hash_block_size or math.gcd(*sizes)
    if any(size % hash_tokens for size in sizes):
        refuse(f"blocks of {sizes} tokens with a hash for every {hash_tokens}")
    hashed = vllm_config.num_hash_lookahead_tokens
    lookahead = max(hashed, vllm_config.num_prefill_lookahead_tokens)
    retention = kv_cache_config.prefix_cache_retention_interval
    # The groups that vLLM rebuilds after a hit have a block size too.
    step = math.lcm(*all_sizes)
    replay = max(map(replay_tokens, kv_cache_config.kv_cache_groups))
    rules = Rules(groups, hash_tokens, step, lookahead, hashed == lookahead, retention, replay)
    rules.partial_blocks = _has_partial_blocks(vllm_config, kv_cache_config, rules)
    rules.loads_in_step = _may_load_in_step(vllm_config, kv_cache_config, rules)
    if options.layerwise_loads:
        rules.waits_for_layers = _may_wait_for_layers(vllm_config, kv_cache_config, rules)
        # vLLM hands out a block only after the steps that used it have ended, and saves hold
        # theirs. But the kernels that draft tokens outlast their step.
        rules.overlaps_loads = rules.waits_for_layers and vllm_config.speculative_config is None
    rules.item_gap_tokens = item_gap_tokens(vllm_config)
    return rules


def _may_load_in_step(vllm_config: VllmConfig, cache: KVCacheConfig, rules: Rules) -> bool:
    """With several groups, vLLM cannot take back the step of a failed load."""
    if not (drops_steps_of_failed_loads() and is_available(names.STEP_LOADS)):
        return False
    return (
        fails_by_block(cache)
        and rules.hash_tokens == rules.step
        and vllm_config.parallel_config.pipeline_parallel_size == 1
        and not vllm_config.aux_output_config.enabled  # That follows only asynchronous loads.
    )


def _may_wait_for_layers(vllm_config: VllmConfig, cache: KVCacheConfig, rules: Rules) -> bool:
    """With one hash for each block vLLM copies none, but it may zero a new block.

    Draft layers need not call their hooks. Context-parallel ranks may exchange blocks before one.
    """
    if not (rules.loads_in_step and is_available(names.OVERLAP)):
        return False
    return (
        not cache.needs_kv_cache_zeroing
        and not has_draft_layers(vllm_config)
        and vllm_config.parallel_config.decode_context_parallel_size == 1
    )


def may_race(vllm_config: VllmConfig, options: Options, rules: Rules) -> bool:
    """The head of a raced hit is computed in chunks, and then found in vLLM's prefix cache."""
    if not (options.recompute_slow_hits and rules.loads_in_step and is_available(names.RACES)):
        return False
    return (
        vllm_config.cache_config.enable_prefix_caching
        and vllm_config.scheduler_config.enable_chunked_prefill
        and vllm_config.speculative_config is None
    )


def _has_partial_blocks(vllm_config: VllmConfig, cache: KVCacheConfig, rules: Rules) -> bool:
    """Only where vLLM's offloading loads them: states, and full attention of one block size."""
    if not rules.states or rules.tails != rules.states or rules.hash_tokens == rules.step:
        return False
    return (
        set(rules.groups) == set(range(len(cache.kv_cache_groups)))
        and all(rules.groups[number].block_tokens == rules.step for number in rules.chains)
        and rules.hash_tokens % vllm_config.parallel_config.decode_context_parallel_size == 0
        and rules.lookahead == 0
        and vllm_config.speculative_config is None  # Speculative decoding is untested here.
        and takes_hits_at(vllm_config, cache, rules.hash_tokens)
    )


def _rule(group: CacheGroup, size: int) -> Group:
    policy = group.policy
    if group.manager in _WINDOWS:
        # The next token is part of its own window.
        span = policy.sliding_window - 1 + policy.extra_retained_tokens
        return _WINDOWS[group.manager](size, "window", max(span, 1))
    if group.manager == "ChunkedLocalAttentionManager":
        return Group(size, "chunk", policy.attention_chunk_size)
    return Group(size, "state" if group.manager == "MambaManager" else "prefix")
