"""Compares an engine's settings with their defaults, by the lists of settings.py."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ..._identity.model import digest, fields_of, portable
from ..._identity.named_files import NamedFiles
from .settings import CONFIGS, ENVIRONMENT
from .weight_sources import configured_ns

if TYPE_CHECKING:
    from _typeshed import DataclassInstance
    from vllm.config import VllmConfig

# What vLLM reads for these variables when they are not set. For the others it is false or empty.
_ENVIRONMENT_DEFAULTS = {
    "VLLM_FP8_MOE_REQUANT": "none",
    "VLLM_FP8_MOE_REQUANT_ACT": "a8w4",
    "VLLM_ROCM_USE_AITER_MHA": True,
    "VLLM_ROCM_USE_AITER_MLA": True,
    "VLLM_VIDEO_LOADER_BACKEND": "opencv",
}

# Settings of vLLM 0.24 to 0.32 that change no block. vLLM may set them by itself.
_HARMLESS_IN_OLDER_RELEASES = """
    enable_bf16x3_router_gemm max_long_partial_prefills max_num_partial_prefills sd_worker_cls
    use_prefill_decode_attention
"""


def changed_settings(vllm_config: VllmConfig, conditions: list[str]) -> dict[str, str]:
    """A digest of each that enters the identity."""
    files = NamedFiles(configured_ns(vllm_config))
    changed = ENVIRONMENT.changed(_environment(conditions), conditions, files)
    for name, config in _sections(vllm_config):
        fields = CONFIGS[name].changed(fields_of(config), conditions, files)
        changed.update({f"{name}.{field}": value for field, value in fields.items()})
    return dict(sorted(changed.items()))


def named_files(vllm_config: VllmConfig) -> list[str]:
    """A digest of each file that a setting names, such as FP8 scales, as this host has it."""
    files = NamedFiles(configured_ns(vllm_config))
    return [
        digest(files.contents_of(value))
        for name, config in _sections(vllm_config)
        for field, value, _ in fields_of(config)
        if field in CONFIGS[name].paths and value
    ]


def unknown_settings(vllm_config: VllmConfig) -> Iterator[str]:
    """Those that are in no list and differ from their defaults, if a user can set them."""
    for name, config in _sections(vllm_config):
        known = {*CONFIGS[name].kinds, *_HARMLESS_IN_OLDER_RELEASES.split()}
        known |= {f.name for f in dataclasses.fields(config) if not f.init or f.name[0] == "_"}
        for field, value, default in fields_of(config):
            if field not in known and portable(value) != portable(default):
                yield f"{name}.{field}"


def _sections(vllm_config: VllmConfig) -> Iterator[tuple[str, DataclassInstance]]:
    sections = [value for _, value, _ in fields_of(vllm_config)]
    for config in (vllm_config, *sections, vllm_config.model_config.multimodal_config):
        # A platform may have put a subclass in its place.
        name = next((c.__name__ for c in type(config).__mro__ if c.__name__ in CONFIGS), None)
        if name and config:
            yield name, config


def _environment(conditions: list[str]) -> Iterator[tuple[str, object, object]]:
    """vLLM does not give the default of a variable, so an unknown one counts whenever it is set."""
    from vllm.envs import environment_variables

    for name, read in environment_variables.items():
        if name in os.environ and ENVIRONMENT.matters(name, conditions):
            value = (read() or None) if name in ENVIRONMENT.kinds else os.environ[name]
            yield name, value, _ENVIRONMENT_DEFAULTS.get(name)
