"""The caches of models whose kernels need a GPU, for tensor_ranks.py.

Each function returns a few layers with the specs, managers and kernel block sizes that vLLM gives
that model. Entries whose size does not affect the layout are smaller than the real ones.
"""

import dataclasses
import sys
from unittest import mock

import torch
from vllm.models.kimi_k3.common.dsa_cache import SelfAddressedMLASpec
from vllm.v1.attention.backend import MultipleOf
from vllm.v1.core.single_type_kv_cache_manager import (
    CircularBufferManager,
    DFlashSlidingWindowManager,
    FullAttentionManager,
    MambaManager,
    SlidingWindowManager,
)
from vllm.v1.kv_cache_interface import AttentionSpec, MambaSpec, MLAAttentionSpec, get_kv_quant_mode

full, window = FullAttentionManager.layer_config, SlidingWindowManager.layer_config


def heads(block, kind=AttentionSpec, **fields):
    sizes = {"num_kv_heads": 2, "head_size": 32, "dtype": torch.bfloat16}
    return kind(block_size=block, **{**sizes, **fields})


def latent(block, nbytes, kind=MLAAttentionSpec, kernel_block=None, **fields):
    if kernel_block:
        fields["block_stride_alignment"] = MultipleOf(kernel_block)
    fields |= {"num_kv_heads": 1, "max_tp_shards": 1, "head_size": nbytes, "dtype": torch.uint8}
    return heads(block, kind, **fields)


def state(block):
    spec = MambaSpec(block, shapes=((3, 96), (2, 32, 32)), dtypes=(torch.bfloat16, torch.float32))
    return MambaManager.layer_config(spec, enable_prefix_caching=True)


def ring():
    return CircularBufferManager.layer_config(heads(8, head_size_v=0, dcp_sharded=False))


def draft_window(block):
    return DFlashSlidingWindowManager.layer_config(
        heads(block, dcp_sharded=False),
        sliding_window=200,
        num_speculative_tokens=2,
        max_in_flight_steps=2,
    )


def qwen3(block):
    return [full(heads(block))] * 2


def dflash(block):
    return [*qwen3(block), draft_window(block)]


def kimi_k2(block):
    return [full(latent(block, 576))] * 2


def deepseek_v32(block):
    return [full(latent(block, 656)), full(latent(block, 132))] * 2


def minimax_m3(block):
    index = dataclasses.replace(latent(block, 128), max_tp_shards=None)
    return [full(heads(block)), full(index)] * 2


def _compressed(block, nbytes, ratio, kernel_block):
    fields = {"kernel_block": kernel_block, "tokens_per_state": ratio, "alignment": 576}
    return full(latent(block, nbytes, **fields))


def deepseek_v4(block):
    """The last three are the compressors' states."""
    return [
        *(_compressed(block, *each, 256) for each in [(584, 4), (132, 4), (584, 128)]),
        *[window(latent(64, 584, alignment=576), sliding_window=128)] * 2,
        window(latent(4, 512, alignment=576), sliding_window=8),
        window(latent(4, 128, alignment=576), sliding_window=8),
        window(latent(8, 256, alignment=576), sliding_window=128),
    ]


def deepseek_v41(block):
    replayed = window(latent(32, 584, alignment=576), sliding_window=128, bounded_replay=True)
    return [_compressed(block, 584, 2, 128), _compressed(block, 132, 2, 128), replayed, ring()]


def kimi_k3(block):
    """With index layers and a draft of MLA layers."""
    index, draft = (latent(block, n, SelfAddressedMLASpec, 64) for n in (132, 576))
    return [state(block), state(block), full(latent(block, 656)), full(index), full(draft)]


def kimi_k3_dspark(block):
    return [state(block), full(latent(block, 576)), draft_window(64)]


def glm5next(block):
    index = latent(block, 132, tokens_per_state=4)
    return [state(block), full(latent(block, 656)), full(index), ring()]


def fp8(block):
    spec = heads(block, dtype=torch.uint8, kv_quant_mode=get_kv_quant_mode("fp8"))
    return [full(spec), window(spec, sliding_window=96)]


def nvfp4(block):
    kernels = ("flashinfer", "flashinfer.decode", "flashinfer.prefill", "flashinfer.utils")
    sys.modules.update(dict.fromkeys(kernels, mock.MagicMock()))
    from vllm.v1.attention.backends.flashinfer import FlashInferBackend

    for name in kernels:
        del sys.modules[name]
    spec = heads(block, dtype=torch.uint8, kv_quant_mode=get_kv_quant_mode("nvfp4"))
    spec = FlashInferBackend.customize_spec(spec)
    return [full(spec), window(spec, sliding_window=96)]


class FutureSpec(MLAAttentionSpec):
    pass


def unknown(block):
    return [full(latent(block, 576, FutureSpec))]
