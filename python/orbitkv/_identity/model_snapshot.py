"""Finds the models of a process, and compares them in each step without walking them."""

from __future__ import annotations

import gc
import operator
from typing import Any

import torch

from .weight_signs import modules_of, signs_of, tensors_of, uncounted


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
