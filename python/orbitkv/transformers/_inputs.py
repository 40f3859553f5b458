"""Notices forward passes whose keys and values do not follow from the token ids alone.

Only the model sees its masks, positions and embeddings, so its decoder gets a forward hook. The
hook leaves its findings on the pass's cache, and a copy of that cache has them too.
"""

from __future__ import annotations

from typing import Any

import torch
from transformers.cache_utils import DynamicCache

from .._client.errors import InvalidArgumentError

_IS_CUSTOM = "_orbitkv_is_custom"  # a bool, or a tensor with one, so that no step waits for a GPU
_IS_HIT = "_orbitkv_is_hit"  # until the first pass


def watch_inputs(model: Any) -> None:
    decoder = model.get_decoder()
    if _after_pass not in decoder._forward_hooks.values():
        decoder.register_forward_hook(_after_pass, with_kwargs=True)


def mark_restored(past: Any) -> None:
    setattr(past, _IS_HIT, past.get_seq_length() > 0)


def has_custom_inputs(past: Any) -> bool:
    return bool(getattr(past, _IS_CUSTOM, False))


def _after_pass(_decoder: Any, args: tuple[Any, ...], kwargs: dict[str, Any], output: Any) -> None:
    results = output.values() if isinstance(output, dict) else output
    # The name of the cache depends on the version of transformers.
    caches = [each for each in (*kwargs.values(), *results) if isinstance(each, DynamicCache)]
    if not caches:
        return
    past = caches[0]
    ids = args[0] if args else kwargs.get("input_ids")
    is_custom = ids is None or _is_custom(kwargs, past.get_seq_length() - ids.shape[-1], ids)
    setattr(past, _IS_CUSTOM, is_custom | getattr(past, _IS_CUSTOM, False))
    if vars(past).pop(_IS_HIT, False) and is_custom:
        raise InvalidArgumentError(
            "the prefix from PrefixCache.restore() fits only plain token ids, but this call has "
            "padding, positions, token types or embeddings of its own (run it without that cache)"
        )


def _is_custom(kwargs: dict[str, Any], start: int, ids: Any) -> Any:
    mask, positions = kwargs.get("attention_mask"), kwargs.get("position_ids")
    if kwargs.get("inputs_embeds") is not None or kwargs.get("token_type_ids") is not None:
        return True
    if mask is not None and (not isinstance(mask, torch.Tensor) or mask.dim() != 2):
        return True
    found: Any = False
    if mask is not None:
        found |= (mask == 0).any().to(ids.device)
    if positions is not None:
        plain = torch.arange(start, start + ids.shape[-1], device=ids.device)
        found |= (positions.to(ids.device) != plain).any()
    return found
