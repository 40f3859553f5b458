"""Mamba-2's kernels for SGLang on a CPU, one token at a time. sglang_on_cpu installs them."""

import itertools

import torch
import torch.nn.functional as F


def convolve(window, weight, bias):
    """`window` is (channels, earlier and new tokens). The result has the new tokens."""
    return F.silu(F.conv1d(window.to(weight.dtype), weight[:, None], bias, groups=len(weight)))


def conv_prefill(
    x, weight, bias, *, conv_states, has_initial_state, cache_indices, query_start_loc, **_
):
    results = []
    for row, (first, end) in enumerate(itertools.pairwise(query_start_loc.tolist())):
        state = conv_states[cache_indices[row]]
        if not has_initial_state[row]:
            state.zero_()
        window = torch.cat([state, x[:, first:end]], 1)
        state.copy_(window[:, -state.shape[1] :])
        results.append(convolve(window, weight, bias))
    return torch.cat(results, 1).T.contiguous().T


def conv_decode(x, states, weight, bias, activation, conv_state_indices):
    window = torch.cat([states[conv_state_indices], x[..., None]], 2)
    states[conv_state_indices] = window[..., 1:].to(states.dtype)
    return convolve(window, weight, bias)[..., 0]


def step(state, x, dt, a, b, c, d):
    """`state` is (heads, width, size). `dt` and `d` broadcast to `x`, and `a` to `state`."""
    b, c = (t.repeat_interleave(len(x) // len(t), 0)[:, None] for t in (b, c))
    state = state * torch.exp(dt[..., None] * a) + (dt * x)[..., None] * b
    return state, (state * c).sum(-1) + d * x


def scan(x, dt, a, b, c, *, chunk_size, D, dt_bias, cu_seqlens, initial_states, out, **rest):
    """Returns the states before each chunk, after each sequence, and at the tracked positions."""
    dt, before, finals = F.softplus(dt[0] + dt_bias)[..., None], [], []
    for row, (first, end) in enumerate(itertools.pairwise(cu_seqlens.tolist())):
        state = torch.zeros(*x.shape[2:], b.shape[-1])
        if initial_states is not None:
            state = initial_states[row].float()
        for t in range(first, end):
            before.append(state)
            state, out[0, t] = step(
                state, x[0, t], dt[t], a[:, None, None], b[0, t], c[0, t], D[:, None]
            )
        finals.append(state)
    before, ends = torch.stack(before)[None], rest["track_end_locs"]
    tracked = None if ends is None else before[:, ends]
    return before[:, ::chunk_size], torch.stack(finals).to(rest["state_dtype"]), tracked


def update(states, x, dt, a, b, c, d, *, dt_bias, state_batch_indices, out, **_):
    for t, slot in enumerate(state_batch_indices.tolist()):
        states[slot], out[t] = step(
            states[slot].float(), x[t], F.softplus(dt[t] + dt_bias), a, b[t], c[t], d
        )


def track(conv_states, ssm_states, slots, mask, targets, *_, **__):
    """Copies the states that the radix tree keeps from a decoding request."""
    for states in (conv_states, ssm_states):
        states[targets[mask]] = states[slots[mask]]


def track_all_layers(conv_states, ssm_states, *args, **_):
    track(conv_states.transpose(0, 1), ssm_states.transpose(0, 1), *args)


def to_host(src_ptrs, dst_ptrs, src_indices, dst_indices, page_size):
    for layer, source in enumerate(src_ptrs):
        dst_ptrs[0][dst_indices, layer, 0] = source[src_indices]


def install(to_device):
    from sglang.srt.arg_groups import mamba_hook
    from sglang.srt.layers.attention import hybrid_linear_attn_backend
    from sglang.srt.layers.attention.mamba import mamba
    from sglang.srt.mem_cache.pool_host import mamba as pool

    mamba_hook._platform_supports_mamba_cache_extra_buffer = lambda: True
    hybrid_linear_attn_backend.track_mamba_states_if_needed = track
    hybrid_linear_attn_backend.track_mamba_states_all_layers = track_all_layers
    mamba.causal_conv1d_fn_triton, mamba.causal_conv1d_update_triton = conv_prefill, conv_decode
    mamba.mamba_chunk_scan_combined, mamba.selective_state_update = scan, update
    pool.transfer_kv_all_layer_direct_lf_pf = to_host
    pool.transfer_kv_per_layer_direct_pf_lf = to_device
