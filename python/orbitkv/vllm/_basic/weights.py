"""Notices new weights, which no hook of vLLM reports."""

from __future__ import annotations

import gc
import weakref

import torch

from ..._client.errors import Error


class Weights:
    """Every parameter in this process, because a connector has no public way to the model."""

    def __init__(self) -> None:
        gc.collect()  # A parameter that is freed later would count as changed.
        was_frozen = gc.get_freeze_count() > 0  # vLLM hides its objects from the collector.
        gc.unfreeze()
        objects = gc.get_objects()
        if was_frozen:
            gc.freeze()
        found = [each for each in objects if issubclass(type(each), torch.nn.Parameter)]
        self._sums = [(weakref.ref(each), _checksum(each)) for each in found if not each.is_meta]
        if not self._sums:
            raise Error("basic mode cannot find the weights")

    def have_changed(self) -> bool:
        """It reads all of them."""
        return any((now := ref()) is None or _checksum(now) != then for ref, then in self._sums)


def _checksum(parameter: torch.Tensor) -> int:
    """A sum in the storage's own words needs no memory on the device."""
    words = torch.empty(0, dtype=torch.int64, device=parameter.device)
    return int(words.set_(parameter.untyped_storage()).sum())
