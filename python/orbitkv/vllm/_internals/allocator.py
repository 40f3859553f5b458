"""Makes vLLM allocate a KV cache in host memory that the manager can map.

The cache cannot be moved there afterwards, because vLLM and other connectors keep its addresses.
So this intercepts torch.zeros. Missing hook: a memory pool for the CPU, as vLLM has for GPUs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

from ..._client.cache import Cache


class HostAllocator(TorchFunctionMode):  # type: ignore[misc]
    """vLLM's cache is one tensor of zeroed bytes. Any other memory works too, through staging."""

    def __init__(self, cache: Cache) -> None:
        super().__init__()
        self._cache = cache

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: object,
        args: Sequence[Any] = (),
        kwargs: dict[str, Any] | None = None,
    ) -> Any:
        kwargs = kwargs or {}
        is_cache = func is torch.zeros and kwargs.get("dtype") is torch.int8
        if is_cache and len(args) == 1 and isinstance(args[0], int) and args[0] > 0:
            return torch.frombuffer(self._cache.allocate(args[0]), dtype=torch.int8)
        return func(*args, **kwargs)
