"""Cheap signs that a model's weights have changed. Each is a reason to compute their checksum.

None identifies the weights. A write through `.data` moves no version counter, and the sample can
miss a change of a few rows, so a write that is both needs a reset of the engine's cache.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import torch

from .weight_checksum import plain_tensors

# Of each tensor. A training step in bfloat16 may change only one number in a hundred.
_SAMPLED_NUMBERS = 128


class Signs(NamedTuple):
    versions: list[int]
    sample: bytes


def tensors_of(models: Iterable[Any], persistent_buffers: bool = False) -> list[Any]:
    """Those of checksum(), or of state_checksum(). torch's own walk takes ten times as long."""
    found, modules = [], list(models)
    for module in modules:
        modules += [each for each in module._modules.values() if each is not None]
        found += module._parameters.values()
        for name, buffer in module._buffers.items():
            is_persistent = persistent_buffers and name not in module._non_persistent_buffers_set
            if is_persistent or name.endswith("scale"):
                found.append(buffer)
    return plain(each for each in found if each is not None)


def plain(tensors: Iterable[Any]) -> list[Any]:
    return [inner for each in tensors for _, inner in plain_tensors("", each)]


def signs_of(tensors: Sequence[Any]) -> Signs:
    """The cost depends on the number of tensors, not on their sizes. It waits for their device."""
    return Signs(versions_of(tensors), _sample(tensors))


def versions_of(tensors: Iterable[Any]) -> list[int]:
    """Each tensor's address, and torch's count of its writes. It does not wait for a device."""
    versions = []
    with torch._C.DisableTorchFunctionSubclass():  # Engines' parameters intercept every call.
        for tensor in tensors:
            versions.append(tensor.data_ptr())
            if not tensor.is_inference():
                versions.append(tensor._version)
    return versions


def _sample(tensors: Iterable[Any]) -> bytes:
    parts: dict[tuple[Any, Any], list[Any]] = {}
    with torch.no_grad(), torch._C.DisableTorchFunctionSubclass():
        for tensor in tensors:
            if tensor.numel() == 0 or tensor.is_meta:
                continue
            numbers = tensor.as_strided(*_spacing(tensor.shape, tensor.stride()))
            if numbers.element_size() == 1:  # Not every such type can be concatenated.
                numbers = numbers.view(torch.uint8)
            parts.setdefault((numbers.device, numbers.dtype), []).append(numbers)
        joined = (torch.cat(each).contiguous().view(torch.uint8) for each in parts.values())
        return b"".join(each.cpu().numpy().tobytes() for each in joined)


@functools.lru_cache(4096)
def _spacing(shape: tuple[int, ...], strides: tuple[int, ...]) -> tuple[list[int], list[int]]:
    """The size and the stride of evenly spaced numbers in a tensor's memory."""
    span = 1 + sum((size - 1) * stride for size, stride in zip(shape, strides, strict=True))
    step = span // _SAMPLED_NUMBERS | 1  # An even step could stay in one column.
    return [(span - 1) // step + 1], [step]
