"""When the connector names media items itself, and what those names say about the encoder."""

from __future__ import annotations

from concurrent.futures import Future, wait
from typing import Any

from ..._adapter.reasons import Reason
from .._common.adapters import Adapters
from .._common.media_keys import prunes_positions
from .._internals import names
from .._internals.name_checks import warn_if_lost
from .._internals.release import has_encoder_events
from .._start.identity import encoder_identity

# Of a query's timeout. No request arrives while an adapter is awaited.
_WAITED_PART = 0.05


def why_not_rename(vllm_config: Any, is_only_connector: bool) -> Reason | None:
    """For a model that takes media. None if the connector can name the items."""
    if prunes_positions(vllm_config):
        return Reason.PRUNED_MEDIA
    if warn_if_lost(names.MEDIA_NAMES):
        return Reason.UNSEEN_MEDIA
    events = vllm_config.kv_events_config
    if (events and events.enable_kv_cache_events) or has_encoder_events(vllm_config):
        return Reason.MEDIA_NAMES_IN_USE
    has_others = vllm_config.ec_transfer_config or vllm_config.aux_output_config.enabled
    if has_others or not is_only_connector:
        return Reason.MEDIA_NAMES_IN_USE
    media = vllm_config.model_config.multimodal_config
    if media.mm_processor_cache_type != "lru" and media.mm_processor_cache_gb > 0:
        return Reason.UNSEEN_MEDIA  # An item then has only the address of its tensors.
    return None


class Encoders:
    def __init__(self, vllm_config: Any, adapters: Adapters, timeout_s: float) -> None:
        self._settings = encoder_identity(vllm_config)
        lora = vllm_config.lora_config
        self._has_adapters = bool(lora and lora.enable_tower_connector_lora)
        self._adapters, self._timeout_s = adapters, timeout_s * _WAITED_PART
        # The first id of each adapter, by its name. `adapters` limits the number of ids.
        self._ids: dict[tuple[str, bytes], int] = {}
        self._reading: Future[bytes | None] | None = None

    def name(self, lora: Any) -> str | None:
        """None if the contents of an adapter that changes the encoder are unknown."""
        if lora is None or not self._has_adapters:
            return self._settings
        contents = self._contents(lora)
        if contents is None:
            return None
        # A worker may have loaded other files for an id. It then saves nothing for that id, but
        # vLLM's encoder cache would pass its outputs on to another id with the same name.
        if self._ids.setdefault((lora.lora_name, contents), lora.lora_int_id) != lora.lora_int_id:
            return None
        return f"{self._settings} {contents.hex()} {lora.lora_name}"

    def _contents(self, lora: Any) -> bytes | None:
        """A slow disk holds up the arriving requests once, and not for each of them."""
        if self._reading is not None and not self._reading.done():
            return None
        self._reading = self._adapters.identify(lora)
        wait([self._reading], self._timeout_s)
        return self._reading.result() if self._reading.done() else None
