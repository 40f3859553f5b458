"""The connector's options, the engines that it refuses, and the identity of an engine's blocks."""

from __future__ import annotations

import json
from typing import Any, NoReturn

from .. import _options
from .._errors import Error
from .._identity import digest
from ._identity import model_identity
from ._messages import Geometry, Rank

LAYERWISE_LOADS = "orbitkv.layerwise_loads"
_DROP_ON_RESET = "orbitkv.drop_on_reset"


class Options(_options.Options):
    """The entries of kv_connector_extra_config."""

    def __init__(self, vllm_config: Any) -> None:
        config = vllm_config.kv_transfer_config
        engine = f"vllm-{config.engine_id:.64}"
        # vLLM's sleep() resets the connector too, and a connector cannot tell the two apart.
        sleeps = vllm_config.model_config.enable_sleep_mode
        switches = {LAYERWISE_LOADS: False, _DROP_ON_RESET: not sleeps}
        given = config.kv_connector_extra_config
        super().__init__(engine, given, "kv_connector_extra_config", switches)
        self.layerwise_loads: bool = self._switches[LAYERWISE_LOADS]
        self.drop_on_reset: bool = self._switches[_DROP_ON_RESET]
        # The next step would already compute on a failed load, and vLLM would keep its result.
        if self.layerwise_loads and (
            vllm_config.scheduler_config.async_scheduling
            or vllm_config.parallel_config.pipeline_parallel_size > 1
        ):
            refuse(f"{LAYERWISE_LOADS} with pipeline parallelism or without --no-async-scheduling")


def refuse(feature: str) -> NoReturn:
    raise Error(f"OrbitKVConnector does not support {feature}")


def check_supported(vllm_config: Any, kv_cache_config: Any) -> None:
    """Refuses engines whose state is not whole blocks of causal attention."""
    model, parallel = vllm_config.model_config, vllm_config.parallel_config
    device = vllm_config.device_config.device_type
    groups = kv_cache_config.kv_cache_groups
    context_ranks = parallel.decode_context_parallel_size * parallel.prefill_context_parallel_size
    unsupported = {
        f"KV caches on the device '{device}'": device not in ("cpu", "cuda"),
        "hybrid or attention-free models": len(groups) != 1,
        "pooling models": model.runner_type != "generate",
        "diffusion models": vllm_config.diffusion_config is not None,
        "non-causal attention": vllm_config.attention_config.use_non_causal,
        "speculative decoding": vllm_config.speculative_config is not None,
        "context parallelism": context_ranks > 1,
        "weight transfer": vllm_config.weight_transfer_config is not None,
        "sleep mode on a CPU": model.enable_sleep_mode and device == "cpu",
        "kv_sharing_fast_prefill": vllm_config.cache_config.kv_sharing_fast_prefill,
    }
    for feature, present in unsupported.items():
        if present:
            refuse(feature)
    kinds = {groups[0].manager_cls.__name__, *(type(s).__name__ for s in groups[0].distinct_specs)}
    if others := sorted(kinds - {"FullAttentionManager", "AttentionSpec"}):
        refuse(f"layers other than full attention ({', '.join(others)})")
    if kv_cache_config.has_mixed_precision_kv_cache:
        refuse("KV caches of mixed precision")
    if kv_cache_config.hash_block_size not in (None, groups[0].block_size):
        refuse("a prefix_match_unit that differs from the block size")


def geometry(vllm_config: Any, options: Options, ranks: dict[tuple[int, int], Rank]) -> Geometry:
    """vLLM's block hashes add the tokens, the cache salt and the name of the LoRA adapter."""
    if not all(isinstance(rank, Rank) for rank in ranks.values()):
        refuse("running beside another connector that has a handshake")
    if len({rank.host for rank in ranks.values()}) > 1:
        refuse("an engine whose ranks are on several hosts")
    order = sorted(ranks)
    identity = {
        **model_identity(vllm_config, options),
        "ranks": digest([[rank, ranks[rank].description] for rank in order]),
        "scope": options.cache_scope,
    }
    shared = Geometry(json.dumps(identity), {}, [])
    for rank in order:
        shared.first_slots[rank] = len(shared.slot_bytes)
        shared.slot_bytes += ranks[rank].slot_bytes
    return shared
