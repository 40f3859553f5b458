"""Names each image, audio or video by the tensors that the model gets.

vLLM's own name may come from a client or a counter. It is replaced before the scheduler sees the
request, so vLLM's prefix and encoder caches cannot supply another item's results either.
Missing hook: a function for the identifiers of a request's items.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from ..._identity.model import digest
from .media_hashes import MediaHashes

_NAMED, _UNSEEN = "orbitkv:", "unseen:"


def rename_media(core: Any, encoder_of: Callable[[Any], str | None]) -> None:
    """`encoder_of` names the encoder that a LoRARequest or None runs with, if it is known.

    In a server, all this runs on the thread that receives requests.
    """
    prepare = core.preprocess_add_request
    hashes = MediaHashes(core.vllm_config.model_config.multimodal_config.mm_hasher_algorithm)

    def prepare_and_rename(*args: Any, **kwargs: Any) -> Any:
        request, *_ = result = prepare(*args, **kwargs)
        if request.mm_features:
            encoder = encoder_of(request.lora_request)
            request.mm_features = list(_renamed(request.mm_features, encoder, hashes))
            request.block_hashes.clear()
            request.update_block_hashes()
        request.orbitkv_has_renamed = True  # Otherwise a client could have written our prefix.
        return result

    core.preprocess_add_request = prepare_and_rename


def named_tokens(request: Any) -> int:
    """Those before the first item that is not named by its contents."""
    is_renamed = getattr(request, "orbitkv_has_renamed", False)
    for item in request.mm_features:
        if not is_renamed or not item.identifier.startswith(_NAMED):
            return int(item.mm_position.offset)
    return int(request.num_tokens)


def _renamed(items: Sequence[Any], encoder: str | None, hashes: MediaHashes) -> Iterator[Any]:
    """Copies, because the samples of one prompt can share their items."""
    for run in _overlapping(items):
        contents = hashes.contents(run) if encoder else None
        for index, item in enumerate(run):
            if contents:
                name = _NAMED + digest([encoder, contents, index])
            else:
                name = _UNSEEN + item.identifier
            yield dataclasses.replace(item, identifier=name)


def _overlapping(items: Sequence[Any]) -> list[list[Any]]:
    """A video and its sound can share their tokens. vLLM's hash of a block then has one name."""
    runs: list[list[Any]] = []
    end = 0
    for item in items:
        if item.mm_position.offset >= end:
            runs.append([])
        runs[-1].append(item)
        end = max(end, item.mm_position.offset + item.mm_position.length)
    return runs


def has_shifted_positions(request: Any) -> bool:
    """Whether vLLM may compute it at other positions than its hashes say.

    That is meant for a decode engine that gets a prompt of an M-RoPE model without its images.
    Missing hook: the shift as a part of the hashes.
    """
    extra = getattr(getattr(request, "sampling_params", None), "extra_args", None)
    params = extra.get("kv_transfer_params") if extra else None
    if not isinstance(params, dict) or not params.get("mrope_position_delta"):
        return False
    return all(item.modality == "prompt_embeds" for item in request.mm_features or ())
