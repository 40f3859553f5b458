"""Shows that nothing in a model was replaced or written, at a fiftieth of an inspection's cost.

It reads no tensor's contents, so it waits for no GPU, and misses a write through `.data`.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any

import torch
from torch.nn.modules import module as torch_module

from .weight_signs import last_optimizer_step, modules_of, tensors_of, uncounted

_TABLES = ("_parameters", "_buffers", "_modules", "_forward_hooks", "_forward_pre_hooks")


class Stillness:
    """It keeps all that the models refer to alive."""

    def __init__(self, models: Sequence[Any]) -> None:
        self._modules = list(modules_of(models).values())
        self._tensors = tensors_of(models, all_buffers=True)
        self._has_counters = not uncounted(self._tensors)
        self._tables = [vars(module) for module in self._modules]
        self._tables += [fields[name] for fields in self._tables for name in _TABLES]
        self._tables += [torch_module._global_forward_hooks, torch_module._global_forward_pre_hooks]
        self._copies = [dict(table) for table in self._tables]
        self._classes = set(map(type, self._modules))
        self._signs = self._read_signs() if self._has_counters else None

    def holds(self) -> bool:
        """Python compares by identity first, so only a value that was replaced is examined."""
        try:
            is_same = self._has_counters and self._tables == self._copies
        except (RuntimeError, ValueError):  # Two tensors or arrays have no single truth value.
            return False
        return is_same and self._read_signs() == self._signs

    def _read_signs(self) -> list[object]:
        with torch._C.DisableTorchFunctionSubclass():  # Engines' parameters intercept every call.
            return [
                list(map(type, self._modules)),
                [getattr(each, "forward", None) for each in self._classes],
                list(map(torch.Tensor.data_ptr, self._tensors)),
                list(map(operator.attrgetter("_version"), self._tensors)),
                last_optimizer_step(),
            ]
