"""What decides the bytes of a block, although neither its spec nor its tensor shows it.

Workers call these at their start, and only where they apply.
"""

from __future__ import annotations

import importlib
import importlib.util
from typing import Any, NamedTuple

import torch


class CpuKernel(NamedTuple):
    module: str
    instruction_set: str
    has_amx: bool


def cpu_kernel() -> CpuKernel:
    """The CPU's kernels order the bytes within a block differently, in the same shape.

    Missing hook: a name for that order in the layer's spec.
    """
    # vLLM 0.33 keeps the CPU's kernels with the GPU's.
    name = "vllm._cpu_ops" if importlib.util.find_spec("vllm._cpu_ops") else "vllm._custom_ops"
    return CpuKernel(
        importlib.import_module(name).cpu_attn_reshape_and_cache.__module__,
        torch.backends.cpu.get_cpu_capability(),
        torch.cpu._is_amx_tile_supported(),
    )


def kv_scales(attention: Any) -> list[float] | None:
    """The scales of a layer's FP8 cache, or None if each head has its own.

    Some kernels read the tensors and others the floats, so both count.
    Missing hook: a public property of the attention layer.
    """
    tensors = [attention._k_scale, attention._v_scale]
    if any(tensor.numel() != 1 for tensor in tensors):
        return None
    return [*map(float, tensors), attention._k_scale_float, attention._v_scale_float]
