"""Sees a worker load a LoRA adapter, so that no block is keyed by other files than the loaded ones.

Missing hook: a call of the connector with each adapter that is loaded.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable
from typing import Any

from ..._adapter.frames import from_caller

Load = Callable[[Any], Any]  # takes a LoRARequest, and returns the adapter


def wrap_adapter_loads(
    wrapper: Callable[[Any], Any], distrust: Callable[[Iterable[int]], None]
) -> Load | None:
    """Puts `wrapper` in the place of vLLM's function, and returns that.

    None if no model runner is calling.
    """
    from .lora_watch import watch_adapters  # The scheduler's side needs no torch.

    runner = from_caller("LoRAModelRunnerMixin")
    if runner is None:
        return None
    manager = runner.lora_manager
    load: Load = manager._load_adapter
    manager._load_adapter = wrapper
    watch_adapters(manager, distrust)
    return load


def with_local_path(lora: Any, path: str) -> Any:
    """A copy of a LoRARequest, with the folder that vLLM finds or downloads for `path` now."""
    from vllm.lora.utils import get_adapter_absolute_path

    resolved = copy.copy(lora)
    resolved.lora_path = get_adapter_absolute_path(path)
    return resolved
