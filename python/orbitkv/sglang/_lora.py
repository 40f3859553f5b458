"""Keys the pages of a LoRA adapter by its name and contents.

SGLang seeds a request's page hashes with its adapter's id. That id is random for an adapter that is
loaded at run time, and covers only the name and the path of one from --lora-paths.
"""

from __future__ import annotations

import hashlib
import logging
from typing import Any

import torch
from sglang.srt import runtime_context

from .._adapter.store import or_else
from .._identity.model import digest, portable
from ._internals.scheduler import SchedulerView, from_control_group
from ._weights import WEIGHTS

# It precedes a content id in extra_key. SGLang joins a client's own key to the id as it is.
_MARKER = "|orbitkv-lora:"


class AdapterKeys:
    """One for each process. Only the scheduler's thread may call it."""

    def __init__(self) -> None:
        self._content_ids: dict[str, str] = {}  # By SGLang's id.
        self._covers_startup_adapters = False

    def attach(self) -> list[str]:
        """Returns the content ids of the startup adapters, which must be equal on all ranks."""
        settings = runtime_context.get_lora()
        if not settings.enable_lora or not settings.lora_paths:
            return []
        if self._covers_startup_adapters:
            return []
        if WEIGHTS.scheduler is None or WEIGHTS.has_started:
            # The radix tree may hold pages under SGLang's ids already.
            WEIGHTS.distrust(
                "the adapters of --lora-paths cannot be keyed by their contents in a running "
                "engine (choose the backend at start-up)"
            )
            return []
        manager = WEIGHTS.scheduler.lora_manager()
        self._content_ids = {each: _content_id(manager, each) for each in manager.loras}
        self._covers_startup_adapters = True
        return sorted(self._content_ids.values())

    def after_update(self, scheduler: SchedulerView, lora_id: str) -> None:
        """All ranks of the control group have loaded or unloaded this adapter."""
        manager = scheduler.lora_manager()
        if lora_id not in manager.loras:
            self._content_ids.pop(lora_id, None)
            return
        if WEIGHTS.controls_all_ranks:
            own = or_else(lambda: _content_id(manager, lora_id), None)
            if set(from_control_group(own)) == {own} and own is not None:
                self._content_ids[lora_id] = own
                return
        logging.getLogger("orbitkv").warning(
            "the LoRA adapter %r shares no pages with other engines, because the ranks cannot "
            "confirm that they loaded the same contents (pass it in --lora-paths)",
            manager.lora_refs[lora_id].lora_name,
        )

    def rekey(self, request: Any) -> None:
        """No client's key may pass as an adapter's, also on an engine without that adapter."""
        if request.extra_key:
            request.extra_key = request.extra_key.replace(_MARKER, _MARKER + "-")
        if content_id := self._content_ids.get(request.lora_id):
            before, _, after = request.extra_key.rpartition(request.lora_id)
            request.extra_key = before + _MARKER + content_id + after


def _content_id(manager: Any, lora_id: str) -> str:
    """Hashes the tensors that were loaded, so it does not matter where they came from."""
    adapter = manager.loras[lora_id]
    groups = [layer.weights for layer in adapter.layers]
    groups += [adapter.embedding_layers, adapter.added_tokens_embeddings]
    tensors = []
    for weights in groups:
        for name in sorted(weights):
            # A tensor may map its file, and would change if that were overwritten.
            tensor = weights[name] = weights[name].clone(memory_format=torch.contiguous_format)
            contents = hashlib.sha256(tensor.detach().flatten().view(torch.uint8).numpy().data)
            tensors.append([name, tensor.dtype, tensor.shape, contents.hexdigest()])
    description = [
        manager.lora_refs[lora_id].lora_name,  # KV events find the name by the key.
        adapter.config.hf_config,
        adapter.config.added_tokens_config,
        # These decide which of the tensors the engine applies, and how.
        manager.target_modules,
        manager.experts_shared_outer_loras,
        tensors,
    ]
    return digest(portable(description))


ADAPTERS = AdapterKeys()
