"""Finds the models of a process, and compares them in each step without walking them."""

from __future__ import annotations

import contextlib
import gc
import operator
import time
from collections.abc import Iterator
from typing import Any

import torch

from .weight_signs import modules_of, signs_of, tensors_of, uncounted

# A sample waits for the GPU, so a busy server takes one only after this many times its duration.
# An update that takes longer than that is always followed by one.
_SAMPLE_SPACING = 200
_MAX_SPACING_S = 1


class SampleTimer:
    def __init__(self) -> None:
        self._next_s = 0.0

    def is_due(self) -> bool:
        return time.monotonic() >= self._next_s

    def expire(self) -> None:
        self._next_s = 0.0

    @contextlib.contextmanager
    def sampling(self) -> Iterator[None]:
        start_s = time.monotonic()
        yield
        spacing_s = (time.monotonic() - start_s) * _SAMPLE_SPACING
        self._next_s = start_s + min(spacing_s, _MAX_SPACING_S)


class Snapshot:
    """It keeps the tensors and layers alive, but not the models themselves."""

    def __init__(self, models: list[Any], constants: list[Any]) -> None:
        tensors = tensors_of(models)
        self.lacks_counters = bool(uncounted(tensors))
        self.tensors = [each for each in tensors + constants if each.dim() > 0]
        self._scales = [each for each in tensors + constants if each.dim() == 0]
        self.signs, self._scale_signs = signs_of(self.tensors), signs_of(self._scales)
        watched = set(map(id, tensors + constants))
        slots = [
            (table, name, member)
            for module in modules_of(models).values()
            for table in (module._parameters, module._modules, module._buffers)
            for name, member in table.items()
            if table is not module._buffers or id(member) in watched
        ]
        self._tables, self._names, self._members = zip(*slots, strict=True)

    def has_other_members(self) -> bool:
        """Whether a tensor or a layer was replaced, even if the old one is unchanged."""
        try:
            found = map(operator.getitem, self._tables, self._names)
            return any(map(operator.is_not, found, self._members))
        except KeyError:
            return True

    def has_other_samples(self) -> bool:
        return (signs_of(self.tensors), signs_of(self._scales)) != (self.signs, self._scale_signs)


def find_models() -> list[Any]:
    """The modules that have parameters, and are no part of another."""
    gc.collect()  # A model that is freed later would count as changed.
    was_frozen = gc.get_freeze_count() > 0  # vLLM hides its objects from the collector.
    gc.unfreeze()
    objects = gc.get_objects()
    if was_frozen:
        gc.freeze()
    found = [each for each in objects if issubclass(type(each), torch.nn.Module)]
    modules = [each for each in found if "_modules" in vars(each)]
    children = {id(child) for each in modules for child in each._modules.values()}
    return [each for each in modules if id(each) not in children and tensors_of([each])]
