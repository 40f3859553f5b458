"""The weights as they are in memory, for an engine whose files do not identify them."""

from __future__ import annotations

from typing import Any

import transformers
from sglang.srt import runtime_context

from .._identity import weight_checksum


def is_quantized() -> bool:
    """Whether kernels may keep weights or scales outside the model's parameters."""
    return runtime_context.process_model_config().quantization not in (None, "fp8")


def is_plain(models: list[Any]) -> bool:
    """Whether a checksum certainly covers all weights."""
    return bool(models) and not is_quantized() and weight_checksum.hidden_weight(models) is None


def loaded_checksum(models: list[Any]) -> bytes | None:
    """None if it may miss a weight."""
    found, hidden = weight_checksum.loaded_checksum(models, is_quantized())
    return found if models and hidden is None else None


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
