"""How vLLM fills its batch, as far as the order and the number of loads depend on it."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from .._internals import names
from .._internals.name_checks import is_available
from .._internals.release import has_load_limit, max_running_requests, own_hit_of

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.request import Request


@dataclass
class Batching:
    """The defaults describe an engine without limits and without a prefix cache."""

    # The requests and tokens of one step. They are also infinite if vLLM limits the loads itself.
    places: float = math.inf
    step_tokens: float = math.inf
    by_priority: bool = False
    caches_prefixes: bool = False
    own_hit_of: Callable[[Request], int] = lambda request: 0
    is_paused: Callable[[], bool] = lambda: False
    total_blocks: float = math.inf  # of vLLM's cache
    free_blocks: Callable[[], float] = lambda: math.inf
    adapter_slots: int | None = None


def batching_of(
    vllm_config: VllmConfig, block_manager: KVCacheManager, is_paused: Callable[[], bool]
) -> Batching:
    scheduler, lora = vllm_config.scheduler_config, vllm_config.lora_config
    batching = Batching(
        by_priority=scheduler.policy == "priority",
        caches_prefixes=vllm_config.cache_config.enable_prefix_caching,
        is_paused=is_paused,
        total_blocks=block_manager.block_pool.num_gpu_blocks,
        free_blocks=block_manager.block_pool.get_num_free_blocks,
        adapter_slots=lora.max_loras if lora else None,
    )
    if is_available(names.STEP_SIZE) and not has_load_limit(scheduler):
        batching.places = max_running_requests(scheduler)
        batching.step_tokens = (
            scheduler.max_num_scheduled_tokens or scheduler.max_num_batched_tokens
        )
    if batching.caches_prefixes and is_available(names.OWN_HITS):
        batching.own_hit_of = functools.partial(own_hit_of, block_manager)
    return batching
