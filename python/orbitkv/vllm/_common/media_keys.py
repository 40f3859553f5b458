"""When equal keys from a media item on would not mean equal blocks."""

from __future__ import annotations

from typing import Any

from ..._adapter.reasons import Reason
from .._internals.release import numbers_media


def prunes_positions(vllm_config: Any) -> bool:
    """vLLM then derives the positions from the items that it encodes, and a hit skips some."""
    model = vllm_config.model_config
    media = model.multimodal_config
    return bool(media and media.is_multimodal_pruning_enabled() and model.uses_mrope)


def item_gap_tokens(vllm_config: Any) -> int:
    """A hit must end so many tokens before an item that is not shared.

    vLLM's pruner looks for the token that opens an item among those that it still has to compute.
    After a hit that includes that token, it fails, or gives the positions to the next item.
    """
    return 1 if prunes_positions(vllm_config) else 0


def why_not_share(vllm_config: Any) -> Reason | None:
    """For keys with vLLM's own names of the items. None if they may be shared."""
    if prunes_positions(vllm_config):
        return Reason.PRUNED_MEDIA
    if numbers_media(vllm_config):
        return Reason.NUMBERED_MEDIA
    return None
