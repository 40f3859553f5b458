"""Notices new weights, which no hook of vLLM reports."""

from __future__ import annotations

import gc
import multiprocessing
import time
import weakref

import torch

from ..._client.errors import Error
from ..._identity.weight_checksum import tensor_checksum
from ..._identity.weight_signs import plain, signs_of, versions_of

# A sample waits for the GPU, so a busy server takes one only after this many times its duration.
# An update that takes longer than that is always followed by one.
_SAMPLE_SPACING = 200
_MAX_SPACING_S = 1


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
        tensors = [each for each in plain(found) if not each.is_meta]
        if not tensors:
            raise Error("basic mode cannot find the weights")
        self._references = [weakref.ref(each) for each in tensors]
        self._checksums = list(map(tensor_checksum, tensors))
        self._signs = signs_of(tensors)
        # vLLM's own processes are children. Any other can write to the model between two steps.
        self.is_exposed = multiprocessing.parent_process() is None
        self._next_sample_s = 0.0
        self._is_verified = False  # Before the first transfer, the scheduler cannot see a reset.
        self.have_changed = False  # It stays true.

    def suspect(self) -> None:
        """The engine has been idle, which is when programs update it."""
        self._next_sample_s = 0

    def check(self) -> None:
        """Call it in each step that starts a request or a transfer, and in all if `is_exposed`."""
        if self.have_changed:
            return
        tensors = [tensor for each in self._references if (tensor := each()) is not None]
        if len(tensors) < len(self._references):
            self.have_changed = True
        elif not self._is_verified or self._have_signs(tensors):
            self.have_changed = list(map(tensor_checksum, tensors)) != self._checksums
            self._signs, self._is_verified = signs_of(tensors), True

    def _have_signs(self, tensors: list[torch.Tensor]) -> bool:
        start_s = time.monotonic()
        if start_s < self._next_sample_s and not self.is_exposed:
            return versions_of(tensors) != self._signs.versions
        signs = signs_of(tensors)
        spacing_s = (time.monotonic() - start_s) * _SAMPLE_SPACING
        self._next_sample_s = start_s + min(spacing_s, _MAX_SPACING_S)
        return signs != self._signs
