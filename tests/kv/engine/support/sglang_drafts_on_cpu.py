"""EAGLE and MTP for SGLang on a CPU, with one draft token. sglang_on_cpu installs them."""

import copy

import torch


def assign_slots(rows, req_to_token, starts, ends, out, _width):
    parts = [req_to_token[row, a:b] for row, a, b in zip(rows, starts, ends, strict=True)]
    slots = torch.cat(parts)
    out[: len(slots)] = slots


def store_slots(rows, req_to_token, starts, ends, slots, _width):
    parts = slots[: int((ends - starts).sum())].split((ends - starts).tolist())
    for row, start, part in zip(rows, starts, parts, strict=True):
        req_to_token[row, start : start + len(part)] = part


def assign_draft_slots(rows, req_to_token, lengths, out, width, topk, steps):
    assign_slots(rows, req_to_token, lengths, lengths + topk * steps, out, width)


def build_chain(_parents, _chosen, lengths, _mask, positions, index, following, sibling, topk, *_):
    assert topk == 1
    count = index.shape[1]
    positions.copy_((lengths[:, None] + torch.arange(count)).flatten())
    index.copy_(torch.arange(index.numel()).view_as(index))
    following.copy_(torch.arange(1, count + 1))
    following[:, -1] = -1
    sibling.fill_(-1)


def verify_chain(*, predicts, accept_index, accept_token_num, candidates, target_predict, **rest):
    for row, places in enumerate(rest["retrive_index"]):
        count = int((candidates[row, 1:] == target_predict[row, :-1]).cumprod(0).sum())
        accept_token_num[row] = count
        accept_index[row, : count + 1] = places[: count + 1]
        predicts[places[: count + 1]] = target_predict[row, : count + 1].to(predicts.dtype)


def fill_bonus_tokens(accepted, lengths, out, stride):
    out.copy_(accepted.flatten()[torch.arange(len(lengths)) * stride + lengths - 1])


def with_verification(extend):
    """A chain of draft tokens is verified like a short prefill."""

    def forward(self, q, k, v, layer, batch, *args, **kwargs):
        if batch.forward_mode.is_target_verify():
            batch, count = copy.copy(batch), batch.spec_info.draft_token_num
            batch.extend_prefix_lens, batch.seq_lens = batch.seq_lens, batch.seq_lens + count
            batch.extend_seq_lens = torch.full_like(batch.seq_lens, count)
        return extend(self, q, k, v, layer, batch, *args, **kwargs)

    return forward


def provide_kernels(kernels):
    """SGLang takes these when it is imported."""
    kernels.assign_extend_cache_locs_cpu = assign_slots
    kernels.assign_draft_cache_locs_contiguous_cpu = assign_draft_slots
    kernels.build_tree_kernel_efficient_cpu = build_chain
    kernels.verify_tree_greedy_cpu = verify_chain
    kernels.copy_all_layer_kv_cache_cpu = lambda *_: None  # A chain needs only its warm-up.
    kernels.assign_req_to_token_pool_cpu = store_slots
    kernels.fill_bonus_tokens_cpu = fill_bonus_tokens


def install():
    from sglang.srt.layers.attention.torch_native_backend import TorchNativeAttnBackend as Backend
    from sglang.srt.speculative.draft_utils import DraftBackendFactory

    Backend.forward_extend = with_verification(Backend.forward_extend)
    DraftBackendFactory._create_backend = lambda self, *_: Backend(self.draft_model_runner)
