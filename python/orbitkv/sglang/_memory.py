"""The weights as they are in memory, for an engine whose files do not identify them."""

from __future__ import annotations

import re
from typing import Any

import transformers
from sglang.srt import runtime_context

from .._identity import weight_checksum
from .._identity.moving_weights import EXPERTS
from .._identity.weight_signs import Signs, signs_of


def is_quantized() -> bool:
    """Whether kernels may keep weights or scales outside the model's parameters."""
    return runtime_context.process_model_config().quantization not in (None, "fp8")


def _pages_experts() -> bool:
    """The parameters then hold only the experts in use, and SGLang refuses to update them."""
    return bool(getattr(runtime_context.get_exec().moe, "enable_paged_experts", False))


def is_plain(models: list[Any]) -> bool:
    """Whether a checksum certainly covers all weights."""
    if not models or is_quantized() or _pages_experts():
        return False
    return weight_checksum.hidden_weight(models) is None


def loaded_checksum(models: list[Any]) -> bytes | None:
    """None if it may miss a weight."""
    if _pages_experts():
        return None
    found, hidden = weight_checksum.loaded_checksum(models, is_quantized())
    return found if models and hidden is None else None


def current_checksum(models: list[Any]) -> bytes | None:
    """It changes with every update. None if it would miss one."""
    if not weight_checksum.covers_all_weights(models):
        return None
    return weight_checksum.checksum(models, _stays_in_place)


def current_signs(models: list[Any]) -> Signs:
    weights = weight_checksum.named_weights(models)
    return signs_of([tensor for name, tensor in weights if _stays_in_place(name)])


def _stays_in_place(name: str) -> bool:
    return not (_pages_experts() and re.search(EXPERTS, name))


def has_second_source(models: list[Any]) -> bool:
    """Whether a model has loaded weights from another folder, as LLaVA does its vision tower."""
    own = {"", runtime_context.get_model().model_path}
    for model in models:
        for source in getattr(model, "secondary_weights", ()):
            if source.model_or_path not in own:
                return True
        for module in model.modules():
            if isinstance(module, transformers.PreTrainedModel) and module.name_or_path not in own:
                return True
    return False
