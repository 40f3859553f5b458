"""Warnings about the room that an engine's blocks need in a manager's pool."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .._common.messages import Geometry, Rank, RankId

_MIB = 1 << 20


def pool_warnings(
    geometries: Sequence[Geometry], ranks: Mapping[RankId, Rank], engine_blocks: int
) -> Iterator[str]:
    """One for each host whose manager would evict blocks before the engine does."""
    capacities = {rank.host: rank.capacity for rank in ranks.values() if rank.capacity}
    for host, capacity in capacities.items():
        # Each of vLLM's blocks holds one group. Bytes that several ranks have are stored once.
        sizes = [each.parts * sum(each.slot_bytes) for each in geometries if each.host == host]
        own_bytes = engine_blocks * max(sizes, default=0)
        if capacity.pool_bytes < own_bytes and not capacity.has_other_tier:
            yield (
                f"OrbitKV will add few hits: this engine may use {capacity.pool_bytes / _MIB:,.1f} "
                f"MiB of the manager's pool on {host.split()[0]}, but its own cache there holds "
                f"{own_bytes / _MIB:,.1f} MiB (raise the manager's --pool-size or the tenant's "
                "quota well above that, or add --ssd-cache-path)"
            )


def repeated_heads_warning(vllm_config: Any, ranks: Mapping[RankId, Rank]) -> str | None:
    """For the mode "exact", whose blocks of plain attention have a part for every rank."""
    model, parallel = vllm_config.model_config, vllm_config.parallel_config
    # Context ranks that have the same head hold different tokens.
    holders = parallel.tensor_parallel_size // parallel.decode_context_parallel_size
    heads = model.get_total_num_kv_heads()
    if not 0 < heads < holders:
        return None
    if any(count > 1 for rank in ranks.values() for count in rank.replicas.values()):
        return None
    return (
        f"OrbitKV stores each of the {heads} KV head(s) {holders // heads} times, because tensor "
        "ranks repeat them (set orbitkv.share to 'ranks' if it supports the model, or use fewer "
        "tensor ranks)"
    )
