"""What a dense model needs besides cpu_kernels.py in vLLM 0.24 to 0.32, for basic mode."""

import contextlib
import os

import cpu_kernels
import torch


def platform():
    """The first of these releases ignore VLLM_TARGET_DEVICE."""
    return "vllm.platforms.cpu.CpuPlatform"


def install(operations):
    torch.cpu._is_avx512_bf16_supported = torch.cpu._is_amx_tile_supported = lambda: False
    torch.ops._C.silu_and_mul = None  # The activation looks it up, but does not call it.
    torch.ops._C.compute_slot_mapping_kernel_impl = map_slots
    operations.cpu_attention_with_kv_cache = attend_to_all
    if os.environ.get(
        "CPU_ASYNC_SCHEDULING"
    ):  # This runner's own stand-ins for streams lack calls.
        from vllm.v1.worker import cpu_model_runner
        from vllm.v1.worker.cpu import shm  # noqa: F401

        cpu_model_runner._torch_cuda_wrapper = contextlib.nullcontext


def attend_to_all(**arguments):
    cpu_kernels.cpu_attention_with_kv_cache(**arguments | {"sliding_window": -1})


def map_slots(starts, positions, tables, out, block_size):
    bounds = starts.tolist()
    for table, first, end in zip(tables, bounds, bounds[1:], strict=False):
        tokens = positions[first:end]
        out[first:end] = table[tokens // block_size].long() * block_size + tokens % block_size
