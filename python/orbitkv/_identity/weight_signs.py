"""Cheap signs that a model's weights have changed. Each is a reason to compute their checksum.

None identifies the weights. A write through `.data` moves no version counter, and the sample can
miss a change of a few rows, so a write that is both needs a reset of the engine's cache.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import operator
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

from .weight_checksum import is_readable, plain_tensors

# Of each tensor. A training step in bfloat16 may change only one number in a hundred.
_SAMPLED_NUMBERS = 128
_MAX_TRAINED_TENSORS = 1 << 20

# A fused optimizer moves no version counter. This has its latest step for each storage's address.
_optimizer_steps: dict[int, int] = {}
_step_numbers = itertools.count(1)


class Signs(NamedTuple):
    versions: list[tuple[int, int, int]]
    samples: list[bytes]


class Sampler:
    """Takes the signs of the same tensors again and again. It keeps their memory alive."""

    def __init__(self, tensors: Sequence[Any]) -> None:
        self.tensors = tensors
        self._state: object = None  # of the tensors, when the views were made
        self._views: list[dict[int, Any]] = []

    @functools.cached_property
    def lacks_counters(self) -> bool:
        return bool(uncounted(self.tensors))

    def signs(self) -> Signs:
        """Its cost depends on the number of tensors, not their sizes. It waits for their device."""
        versions, samples = versions_of(self.tensors), [b""] * len(self.tensors)
        with torch.no_grad(), torch._C.DisableTorchFunctionSubclass():
            state = versions, list(map(operator.attrgetter("shape", "dtype"), self.tensors))
            if state != self._state:
                self._state, self._views = state, _views_of(self.tensors)
            for group in self._views:
                joined = torch.cat(list(group.values())).contiguous().view(torch.uint8)
                data, start = joined.cpu().numpy().tobytes(), 0
                for index, numbers in group.items():
                    end = start + numbers.nbytes
                    samples[index], start = data[start:end], end
        return Signs(versions, samples)


def modules_of(models: Iterable[Any]) -> dict[str, Any]:
    """Each module once, by its path. torch's own walk takes ten times as long."""
    found = [(str(index), model) for index, model in enumerate(models)]
    seen = {id(None), *(id(model) for _, model in found)}
    for path, module in found:
        for name, child in module._modules.items():
            if id(child) not in seen:
                seen.add(id(child))
                found.append((f"{path}.{name}", child))
    return dict(found)


def tensors_of(models: Iterable[Any], all_buffers: bool = False) -> list[Any]:
    """Those of checksum(), and perhaps the other buffers."""
    found = []
    for module in modules_of(models).values():
        found += module._parameters.values()
        for name, buffer in module._buffers.items():
            if all_buffers or name.endswith("scale"):
                found.append(buffer)
    return plain(each for each in found if each is not None)


def plain(tensors: Iterable[Any]) -> list[Any]:
    return [inner for each in tensors for _, inner in plain_tensors("", each)]


def signs_of(tensors: Sequence[Any]) -> Signs:
    return Sampler(tensors).signs()


def versions_of(tensors: Iterable[Any]) -> list[tuple[int, int, int]]:
    """Each tensor's address, count of writes and last training step. It waits for no device."""
    versions = []
    with torch._C.DisableTorchFunctionSubclass():  # Engines' parameters intercept every call.
        for tensor in tensors:
            writes = step = 0
            if not tensor.is_inference():
                writes = tensor._version
            if _optimizer_steps:
                step = _optimizer_steps.get(tensor.untyped_storage().data_ptr(), 0)
            versions.append((tensor.data_ptr(), writes, step))
    return versions


def uncounted(tensors: Iterable[Any]) -> list[Any]:
    """Those made in torch.inference_mode(). Only a checksum shows a sparse write to them."""
    with torch._C.DisableTorchFunctionSubclass():
        return [each for each in tensors if each.is_inference()]


def _note_step(optimizer: Any, *_args: object) -> None:
    if len(_optimizer_steps) > _MAX_TRAINED_TENSORS:
        _optimizer_steps.clear()  # That is a sign too.
    number = next(_step_numbers)
    for group in optimizer.param_groups:
        for tensor in plain(group["params"]):
            with contextlib.suppress(RuntimeError):  # A tensor without storage is in no model.
                _optimizer_steps[tensor.untyped_storage().data_ptr()] = number


register_optimizer_step_post_hook(_note_step)


def _views_of(tensors: Sequence[Any]) -> list[dict[int, Any]]:
    """Of the sampled numbers, by the tensor's index. Each device and data type has a group."""
    groups: dict[tuple[Any, Any], dict[int, Any]] = {}
    for index, tensor in enumerate(tensors):
        if not is_readable(tensor):
            continue
        numbers = tensor.data.as_strided(*_spacing(tensor.shape, tensor.stride()))
        if numbers.element_size() == 1:  # Not every such type can be concatenated.
            numbers = numbers.view(torch.uint8)
        groups.setdefault((numbers.device, numbers.dtype), {})[index] = numbers
    return list(groups.values())


@functools.lru_cache(4096)
def _spacing(shape: tuple[int, ...], strides: tuple[int, ...]) -> tuple[list[int], list[int]]:
    """The size and the stride of evenly spaced numbers in a tensor's memory."""
    span = 1 + sum((size - 1) * stride for size, stride in zip(shape, strides, strict=True))
    step = span // _SAMPLED_NUMBERS | 1  # An even step could stay in one column.
    return [(span - 1) // step + 1], [step]
