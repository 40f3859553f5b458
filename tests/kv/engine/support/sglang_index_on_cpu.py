"""Sparse attention as in DeepSeek V3.2 for SGLang on a CPU. sglang_on_cpu installs it.

The indexer's keys are in SGLang's index cache, but are made from the token ids. Learned keys would
let rounding change the selection.
"""

import torch

PRIME = 1009


def select(self, *, positions, forward_batch, layer_id, **_):
    """Returns the slots to which each token attends. A short prefix is padded with -1."""
    from sglang.srt.model_executor.forward_context import get_attn_backend

    backend, batch = get_attn_backend(), forward_batch
    pool = backend.token_to_kv_pool
    keys = pool.index_k_with_scale_buffer[layer_id].view(torch.int32)
    keys = keys.view(len(keys) * pool.page_size, -1)
    keys[batch.out_cache_loc] = (batch.input_ids + layer_id + 1).int()[:, None]
    rows = batch.req_pool_indices
    if batch.forward_mode.is_extend():
        rows = rows.repeat_interleave(batch.extend_seq_lens)
    selected = torch.full([len(rows), self.index_topk], -1)
    for t, (row, position) in enumerate(zip(rows, positions, strict=True)):
        slots = backend.req_to_token_pool.req_to_token[row, : position + 1].long()
        scores = keys[slots].sum(1) * (batch.input_ids[t] + 1) % PRIME
        best = slots[scores.argsort(stable=True)[: self.index_topk]]
        selected[t, : len(best)] = best
    return selected


def with_selection(attend):
    def forward(self, q, k, v, layer, *args, topk_indices=None, **kwargs):
        output = attend(self, q, k, v, layer, *args, **kwargs)  # This also stores the new KV.
        if topk_indices is None:
            return output
        latents = self.kv_layers.read(layer.layer_id).key()[topk_indices, 0]
        scores = q.view(len(q), -1, layer.qk_head_dim) @ latents.mT * layer.scaling
        weights = scores.masked_fill(topk_indices[:, None] < 0, -torch.inf).softmax(-1)
        return (weights @ latents[..., : layer.v_head_dim]).view_as(output)

    return forward


def install():
    from sglang.srt.arg_groups import model_hook
    from sglang.srt.layers.attention.dsa.dsa_indexer import Indexer
    from sglang.srt.layers.attention.torch_native_backend import TorchNativeAttnBackend as Backend

    def keep_settings(_view):
        """SGLang would choose the cache's data type and the kernels by the GPU."""
        return {}

    model_hook._dsa_kv_cache_dtype_default = model_hook._dsa_split_backend_resolution = (
        keep_settings
    )
    Indexer.forward = select
    Backend.forward_extend = with_selection(Backend.forward_extend)
    Backend.forward_decode = with_selection(Backend.forward_decode)
