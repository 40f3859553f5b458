"""Runs in a worker, and examines what a program has changed in its models and LoRA adapters."""

from __future__ import annotations

import functools
import logging
import re
import weakref
from collections.abc import Callable
from typing import Any, NamedTuple

from ..._identity.code_identity import Code, describe_code
from ..._identity.model_edits import ModelEdits, Writer
from ..._identity.model_parts import Parts
from ..._identity.moving_weights import EXPERTS, MovingWeights
from ..._identity.unknown import REPORTED, Unknown
from ..._identity.weight_checksum import checksum, covers_all_weights
from ..._identity.weight_signs import Signs
from .lora_watch import adapter_watches

_edits: weakref.WeakKeyDictionary[Any, ModelEdits] = weakref.WeakKeyDictionary()
_moving: weakref.WeakKeyDictionary[Any, MovingWeights] = weakref.WeakKeyDictionary()
_unreadable: weakref.WeakSet[Any] = weakref.WeakSet()  # workers


class Look(NamedTuple):
    signs: Signs
    writes_to_constants: int
    has_foreign_code: bool
    lacks_counters: bool  # If so, equal signs say little.


def _or_else(answer: object) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """From a failure on, the worker gives answers with which nothing is loaded or saved."""

    def decorate(inspect: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(inspect)
        def guarded(worker: Any, *args: object) -> object:
            try:
                return answer if worker in _unreadable else inspect(worker, *args)
            except Exception:  # A model can have layers and tensors of any kind.
                _unreadable.add(worker)
                forget_walk(worker)
                REPORTED.add(Unknown.MODEL)
                logging.getLogger("orbitkv").warning(
                    "OrbitKV cannot inspect the model, so it loads and saves no blocks",
                    exc_info=True,
                )
                return answer

        return guarded

    return decorate


def models_of(worker: Any) -> list[Any]:
    return [model for model in (worker.get_model(), worker.get_draft_model()) if model is not None]


def forget_walk(worker: Any) -> None:
    if worker in _edits:
        _edits[worker].forget_walk()


def code(worker: Any, is_built_in: bool) -> Code:
    return describe_code(models_of(worker), is_built_in)


@_or_else(None)
def hand_over(
    worker: Any, past: Writer, upcoming: Writer, is_idle: bool, is_shared: bool, is_in_loop: bool
) -> None:
    """If `is_shared`, a program may have written to the weights even during the engine's steps."""
    for watch in adapter_watches(worker):
        watch.hand_over(past, upcoming, is_idle)
    _edits_of(worker).note(models_of(worker), past, keeps_walk=is_in_loop and not is_idle)
    if worker in _moving:
        writer = Writer.PROGRAM if is_shared and past is Writer.ENGINE else past
        _moving[worker].note(models_of(worker), writer)


@_or_else(Look(Signs([], []), 0, has_foreign_code=True, lacks_counters=False))
def look(worker: Any) -> Look:
    """Call hand_over() first."""
    edits = _edits_of(worker)
    parts = edits.parts(models_of(worker))
    has_code = edits.has_foreign_code(parts)
    return Look(parts.weights.signs(), edits.writes, has_code, parts.weights.lacks_counters)


@_or_else((b"", False, True))
def checksum_with_edits(worker: Any) -> tuple[bytes, bool, bool]:
    """Also whether it covers all weights, and whether the model has foreign code."""
    models, edits = models_of(worker), _edits_of(worker)
    found = _moving[worker].checksum(models) if worker in _moving else checksum(models)
    found += edits.checksum(models)
    return found, covers_all_weights(models), edits.has_foreign_code(Parts(models))


def _edits_of(worker: Any) -> ModelEdits:
    if worker not in _edits:
        _edits[worker] = ModelEdits(models_of(worker))
        if names := "|".join(_written_in_steps(worker.vllm_config)):
            _moving[worker] = MovingWeights(models_of(worker), re.compile(names))
    return _edits[worker]


def _written_in_steps(config: Any) -> list[str]:
    """Patterns for the names of such weights."""
    parallel, media, found = config.parallel_config, config.model_config.multimodal_config, []
    if parallel.enable_eplb or parallel.enable_elastic_ep:
        found.append(EXPERTS)
    if media and media.mm_encoder_attn_dtype == "fp8" and not media.mm_encoder_fp8_scale_path:
        found.append(r"\._fp8_[qkv]_scale$")  # An image encoder calibrates these as it runs.
    return found
