"""Which lists of names.py an engine needs, beyond those that its adapter has checked on import."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ..._portable.format import ENGINES, EXACT
from . import names
from .names import Names
from .release import cache_groups

_OF_MANAGER = {
    "SlidingWindowManager": [names.WINDOWS],
    "DFlashSlidingWindowManager": [names.WINDOWS, names.DRAFT_WINDOWS],
    "ChunkedLocalAttentionManager": [names.CHUNKS],
    "MambaManager": [names.STATES],
}


def of_tier(config: Any) -> Iterator[Names]:
    yield from _of_model(config)
    yield names.STORED_CONFIG
    if config.scheduler_config.policy != "fcfs":
        yield names.PREEMPTIONS


def of_connector(config: Any) -> Iterator[Names]:
    """Those that vLLM's flags show."""
    yield from _of_model(config)
    yield names.PREEMPTIONS
    if config.lora_config:
        yield names.LORA_FILES
    if config.model_config.multimodal_config:
        yield names.CONNECTOR_MEDIA
    if config.parallel_config.decode_context_parallel_size > 1:
        yield names.CONTEXT_RANKS
    if config.kv_events_config:
        yield names.EVENTS
    if config.kv_events_config or config.speculative_config:
        yield names.TOKENS


def of_options(share: str) -> Iterator[Names]:
    if share != EXACT:
        yield names.PORTABLE
    if share == ENGINES:
        yield from (names.STORED_CONFIG, names.TOKENS)


def of_layers(kv_cache_config: Any) -> Iterator[Names]:
    """The connector's, once the model is loaded."""
    managers = {group.manager for group in cache_groups(kv_cache_config).values()}
    if len(kv_cache_config.kv_cache_groups) > 1 or managers != {"FullAttentionManager"}:
        yield names.HYBRIDS
    for manager in sorted(managers):
        yield from _OF_MANAGER.get(manager, ())


def of_worker(config: Any, has_connector: bool) -> Iterator[Names]:
    yield names.WORKER
    model = config.model_config
    if model.is_hybrid or model.is_attention_free or model.has_inner_state:
        yield names.STATES_WORKER
    if has_connector:
        yield names.CONNECTOR_WORKER
    if has_connector and config.lora_config:
        yield names.LORA_WORKER


def _of_model(config: Any) -> Iterator[Names]:
    model = config.model_config
    if model.model_weights or config.load_config.load_format != "auto":
        yield names.OTHER_LOADERS
    if model.is_moe:
        yield names.EXPERTS
    if model.multimodal_config:
        yield names.MEDIA
    if config.lora_config:
        yield names.LORA
    if config.speculative_config:
        yield from (names.DRAFTS, names.STORED_CONFIG)
