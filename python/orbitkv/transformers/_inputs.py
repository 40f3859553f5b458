"""Records the token ids of each forward pass, and whether its keys and values follow from them.

Only the model sees its masks, positions and embeddings, so its decoder gets a forward pre-hook.
The hook leaves its findings on the pass's cache, and a copy of that cache has them too.
It also starts that cache's check of the model, where a graph break costs least.
"""

from __future__ import annotations

import itertools
from typing import Any

import torch

from .._client.errors import InvalidArgumentError
from ._state import WatchedCache

_IS_CUSTOM = "_orbitkv_is_custom"  # a bool, or a tensor with one, so that no step waits for a GPU
# A tensor with the ids of the cache's tokens. Until the first pass, it has the whole prompt.
_IDS = "_orbitkv_ids"
_POSITIONS = ("cache_position", "position_ids")
# Any other argument may change keys and values, as `is_causal` and `inputs_embeds` do.
_PLAIN_ARGUMENTS = (
    *_POSITIONS,
    "attention_mask",
    "input_ids",
    "labels",
    "logits_to_keep",
    "num_items_in_batch",
    "output_attentions",
    "output_hidden_states",
    "output_router_logits",
    "return_dict",
    "shift_labels",
    "use_cache",
)


def watch_inputs(model: Any) -> None:
    decoder = model.get_decoder()
    if _before_pass not in decoder._forward_pre_hooks.values():
        decoder.register_forward_pre_hook(_before_pass, with_kwargs=True)


def mark_restored(past: WatchedCache, prompt: list[int]) -> None:
    setattr(past, _IDS, torch.tensor(prompt, dtype=torch.long))


def computed_from(past: WatchedCache, tokens: list[int]) -> list[int]:
    """The first of these tokens, as far as they are those that the model was given."""
    given = getattr(past, _IDS)[: past.get_seq_length()].tolist()
    pairs = zip(tokens, given, strict=False)
    return [token for token, _ in itertools.takewhile(lambda pair: pair[0] == pair[1], pairs)]


def has_custom_inputs(past: Any) -> bool:
    return bool(getattr(past, _IS_CUSTOM, False))


def _before_pass(decoder: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    # The name of the cache depends on the version of transformers.
    for each in (*args, *kwargs.values()):
        if isinstance(each, WatchedCache):
            _check_that_needs_a_graph_break(decoder, each, args, kwargs)


@torch.compiler.disable  # type: ignore[untyped-decorator]
def _check_that_needs_a_graph_break(
    decoder: Any, past: WatchedCache, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> None:
    ids = kwargs.get("input_ids", args[0] if args else None)
    if ids is not None and _starts_over(past, ids, kwargs):
        past.crop(-past.get_seq_length())
    start = past.get_seq_length()
    has_others = ids is None or _has_other_arguments(past, args, kwargs)
    is_custom = has_others or _has_own_layout(kwargs, start, ids)
    if start > 0 and past.recompute is not None:
        _check_first_pass_of_hit(past, ids, is_custom)
    setattr(past, _IS_CUSTOM, is_custom | getattr(past, _IS_CUSTOM, False))
    if ids is not None:
        common = torch.where((ids == ids[0]).all(0), ids[0], -1)  # to all sequences of a batch
        setattr(past, _IDS, torch.cat([getattr(past, _IDS)[:start].to(ids.device), common]))
    past.begin_pass(decoder, is_one_token=ids is not None and ids.shape[-1] == 1)


def _starts_over(past: WatchedCache, ids: Any, kwargs: dict[str, Any]) -> bool:
    """generate() passes the cached tokens again with use_cache=False, and in assisted decoding."""
    held, known = past.get_seq_length(), getattr(past, _IDS)
    is_first_pass = past.recompute is not None
    if not is_first_pass:
        known = known[:held]  # The cache has lost the draft tokens that were rejected.
    if not 0 < held < ids.shape[-1] or not _begins_with(ids, known):
        return False
    if (positions := kwargs.get("position_ids")) is not None:
        return bool((positions[..., 0] == 0).all())
    if kwargs.get("use_cache") is False:
        return True
    if is_first_pass and _begins_with(ids, known[held:]):
        raise InvalidArgumentError(
            "these input_ids begin both with the whole prompt and with the part that "
            "PrefixCache.restore() left to compute (run this call without that cache)"
        )
    return is_first_pass


def _begins_with(ids: Any, prefix: Any) -> bool:
    count = len(prefix)
    return count <= ids.shape[-1] and bool((ids[:, :count] == prefix.to(ids.device)).all())


def _check_first_pass_of_hit(past: WatchedCache, ids: Any, is_custom: Any) -> None:
    if is_custom:
        raise InvalidArgumentError(
            "the prefix from PrefixCache.restore() fits only plain token ids, but this call has "
            "padding, positions, embeddings or other inputs (run it without that cache; "
            "generate() takes pad tokens for padding unless it gets an attention_mask)"
        )
    if len(ids) != len(past.layers[0].keys):
        raise InvalidArgumentError(
            f"the prefix from PrefixCache.restore() has one sequence, and this call {len(ids)} "
            f"(for beams or samples of that prompt, call past.batch_repeat_interleave({len(ids)}))"
        )


def _has_other_arguments(past: WatchedCache, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    others = (each for name, each in kwargs.items() if name not in _PLAIN_ARGUMENTS)
    return any(each is not None and each is not past for each in (*args[1:], *others))


def _has_own_layout(kwargs: dict[str, Any], start: int, ids: Any) -> Any:
    """Whether a mask or positions differ from those that the model would make."""
    mask = kwargs.get("attention_mask")
    if mask is not None and (not isinstance(mask, torch.Tensor) or mask.dim() != 2):
        return True
    found: Any = False
    if mask is not None:
        found |= (mask == 0).any().to(ids.device)
    for positions in map(kwargs.get, _POSITIONS):
        if positions is not None:
            plain = torch.arange(start, start + ids.shape[-1], device=ids.device)
            found |= (positions.to(ids.device) != plain).any()
    return found
