"""Empties vLLM's prefix cache while requests run, which its own reset refuses to do."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from vllm.v1.core.block_pool import BlockPool


def evict_all(pool: BlockPool) -> None:
    """Requests keep their blocks, and no new request finds those."""
    pool.evict_blocks({block.block_id for block in pool.blocks if block.block_hash is not None})
