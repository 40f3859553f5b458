"""Plain torch kernels for experts, MLA, Mamba-2, delta nets and DFlash.

cpu_kernels.py loads them.
"""

import os
import types
from unittest import mock

import torch
import torch.nn.functional as F
from cpu_kernels import batch, kernel


def install():
    from vllm import _custom_ops
    from vllm.distributed.device_communicators.cpu_communicator import CpuCommunicator
    from vllm.model_executor.layers.mamba import checkpoint, mamba_mixer2
    from vllm.model_executor.layers.mamba.ops.cpu import gdn_attention

    # Otherwise convolution weights, and small 16-bit matrices, are repacked for compiled kernels.
    torch.cpu._is_avx512_bf16_supported = lambda: False
    torch.cpu._is_amx_tile_supported = torch.cpu._is_amx_fp16_supported = lambda: False
    mamba_mixer2.mamba_chunk_scan_combined_varlen = mamba_scan
    checkpoint.MambaPrefillCheckpointExporter.export = export_checkpoint
    # The compiled delta rule takes only bfloat16, in which results depend on the division into
    # steps. The one below takes any type.
    gdn_attention.torch = types.SimpleNamespace(**{**vars(torch), "bfloat16": mock.ANY})
    _custom_ops.rms_norm, _custom_ops.rotary_embedding = rms_norm, rotate_keys
    CpuCommunicator.all_gatherv, CpuCommunicator.reduce_scatterv = gather_tokens, scatter_tokens
    if os.environ.get("CPU_EXPERT_PARALLEL"):
        use_own_experts()


def rms_norm(out, x, weight, epsilon):
    """The weight may have a row for each layer."""
    weight = weight[:, None, None] if weight.dim() == 2 else weight
    out.copy_(F.rms_norm(x, x.shape[-1:], eps=epsilon) * weight)


def rotate_keys(positions, keys, _, head_size, angles, is_neox):
    assert is_neox
    cos, sin = angles[positions, None].chunk(2, -1)
    low, high = keys.unflatten(1, (-1, head_size)).chunk(2, -1)
    keys.copy_(torch.cat([low * cos - high * sin, high * cos + low * sin], -1).flatten(1))


def gather_tokens(self, tensors, dim, sizes):
    ranks = [None] * self.world_size
    torch.distributed.all_gather_object(ranks, tensors, self.cpu_group)
    return [torch.cat(parts, dim) for parts in zip(*ranks, strict=True)]


def scatter_tokens(self, tensor, dim, sizes):
    return self.all_reduce(tensor.clone()).split(sizes, dim)[self.rank_in_group]


def use_own_experts():
    """vLLM's kernel for CPUs assumes that each rank has a part of every expert."""
    from vllm.model_executor.layers.fused_moe.experts.cpu_moe import CPUUnquantizedExperts

    apply = CPUUnquantizedExperts.apply

    def apply_own(self, *, topk_ids, topk_weights, expert_map, **rest):
        own = expert_map[topk_ids]
        chosen = {"topk_ids": own.clamp(min=0), "topk_weights": topk_weights * (own >= 0)}
        apply(self, **chosen, expert_map=None, **rest)

    CPUUnquantizedExperts.apply = apply_own


@kernel
def cpu_prepack_moe_weight(weight, isa):
    return weight


@kernel
def cpu_fused_moe(out, x, w13, w2, bias13, bias2, weights, chosen, act, isa, weighted=False):
    total = torch.zeros(x.shape)
    for expert in chosen.unique().tolist():
        rows, ranks = (chosen == expert).nonzero(as_tuple=True)
        both = F.linear(
            x[rows], w13[expert], None if bias13 is None else bias13[expert].to(x.dtype)
        )
        if act == "swigluoai":
            gate, up = both[:, ::2].clamp(max=7), both[:, 1::2].clamp(-7, 7)
            inner = gate * torch.sigmoid(1.702 * gate) * (up + 1)
        else:
            gate, up = both.chunk(2, -1)
            inner = up * (F.silu(gate) if act == "silu" else F.gelu(gate, approximate="tanh"))
        y = F.linear(
            inner, w2[expert], None if bias2 is None else bias2[expert].to(x.dtype)
        ).float()
        total.index_add_(0, rows, y if weighted else y * weights[rows, ranks, None])
    out.copy_(total)


@kernel
def mla_decode_kvcache_cpu(out, query, cache, scale, tables, lengths):
    for row, length in enumerate(lengths.tolist()):
        latent = (
            cache[tables[row, : -(-length // cache.shape[1])].long()].flatten(0, 1)[:length].float()
        )
        out[row] = (query[row].float() @ latent.T * scale).softmax(-1) @ latent[:, : out.shape[-1]]


@kernel
def causal_conv1d_update_cpu_vec(x, state, weight, bias, activation, slots, starts=None, pad=0):
    slots, width = slots.flatten().long(), weight.shape[1]
    window = torch.cat([state[slots, :, : width - 1], x.reshape(len(x), -1, 1).to(state.dtype)], -1)
    state[slots, :, : width - 1] = window[..., 1:]
    y = (window.float() * weight.float()).sum(-1) + (0 if bias is None else bias.float())
    return (F.silu(y) if activation else y).to(x.dtype).reshape(x.shape)


def _ssm_step(state, x, dt, a, b, c, d):
    """One token. state is (heads, width, size); dt and d broadcast to x, and a to state."""
    b, c = (t.float().repeat_interleave(len(x) // len(t), 0)[:, None] for t in (b, c))
    state = state * torch.exp(dt[..., None] * a) + (dt * x)[..., None] * b
    return state, (state * c).sum(-1) + (0 if d is None else d * x)


def mamba_scan(
    x,
    dt,
    a,
    b,
    c,
    *,
    D,
    dt_bias,
    cu_seqlens,
    cu_chunk_seqlens,
    initial_states,
    out,
    state_dtype,
    return_intermediate_states,
    final_states_out,
    final_state_indices,
    **_,
):
    """Replaces vLLM's CPU wrapper too, which returns no states for checkpoints."""
    dt, ends, chunks = F.softplus(dt.float() + dt_bias), set(cu_chunk_seqlens.tolist()), []
    for row, _, first, end in batch(cu_seqlens[:-1], cu_seqlens):
        state = (
            torch.zeros(*x.shape[1:], b.shape[-1])
            if initial_states is None
            else initial_states[row].float()
        )
        for t in range(first, end):
            state, out[t] = _ssm_step(
                state, x[t], dt[t, :, None], a[:, None, None], b[t], c[t], D[:, None]
            )
            if t + 1 in ends:
                chunks.append(state)
        if final_states_out is not None:
            final_states_out[int(final_state_indices[row])] = state
    return torch.stack(chunks).to(state_dtype) if return_intermediate_states else None


def export_checkpoint(
    self,
    where,
    *,
    raw_qkv,
    conv_state,
    cu_seqlens,
    recurrent_checkpoint,
    recurrent_state,
    recurrent_rows,
):
    for row, (slot, offset) in enumerate(
        zip(where.state_indices.tolist(), where.checkpoint_offsets.tolist(), strict=False)
    ):
        if slot > 0 and offset > 0:
            end = int(cu_seqlens[row]) + offset
            conv_state[slot, :, : self.state_len] = raw_qkv[end - self.state_len : end].T
            recurrent_state[slot] = recurrent_checkpoint[recurrent_rows[row]]


@kernel
def selective_state_update_cpu(
    states, x, dt, a, b, c, d, z, bias, softplus, source, target, null, out, *_
):
    assert z is None
    target = source if target is None else target
    for t in range(len(x)):
        step = dt[t].float() + (0 if bias is None else bias)
        states[int(target[t])], out[t] = _ssm_step(
            states[int(source[t])].float(),
            x[t],
            F.softplus(step) if softplus else step,
            a,
            b[t],
            c[t],
            d,
        )


@kernel
def fused_gdn_gating_cpu(A_log, a, b, dt_bias):
    return (-A_log.float().exp() * F.softplus(a.float() + dt_bias.float()))[
        None
    ], b.float().sigmoid()[None]


@kernel
def chunk_gated_delta_rule_cpu(
    query, key, value, g, beta, initial_state, cu_seqlens, initial_state_indices, **_
):
    heads = value.shape[2]
    q, k = (
        F.normalize(t[0].float(), dim=-1).repeat_interleave(heads // t.shape[2], 1)
        for t in (query, key)
    )
    out = torch.empty_like(value)
    for _, slot, first, end in batch(initial_state_indices, cu_seqlens):
        state = initial_state[slot].float()
        for t in range(first, end):
            state = state * g[0, t].exp()[:, None, None]
            change = (value[0, t] - (state * k[t, :, :, None]).sum(1)) * beta[0, t, :, None]
            state = state + k[t, :, :, None] * change[:, None]
            out[0, t] = (state * q[t, :, :, None]).sum(1) * q.shape[-1] ** -0.5
        initial_state[slot] = state
    return out, None


@kernel
def fused_sigmoid_gating_delta_rule_update_cpu(
    A_log, dt_bias, q, k, v, a, b, initial_state_source, initial_state_indices, cu_seqlens, **_
):
    g, beta = fused_gdn_gating_cpu(A_log, a, b, dt_bias)
    out, _ = chunk_gated_delta_rule_cpu(
        q, k, v, g, beta, initial_state_source, cu_seqlens, initial_state_indices
    )
    return out.transpose(0, 1)


@kernel
def fused_sigmoid_gating_delta_rule_update_spec_cpu(
    A_log, dt_bias, initial_state_source, spec_state_indices, num_accepted_tokens, cu_seqlens, **x
):
    """Goes on from the last accepted token's slot, and leaves each token's state in its own."""
    states, out, one_token = initial_state_source, torch.empty_like(x["v"]), torch.tensor([0, 1])
    for row, accepted, first, end in batch(num_accepted_tokens, cu_seqlens):
        source = spec_state_indices[row, accepted - 1]
        for t, slot in zip(range(first, end), spec_state_indices[row], strict=False):
            states[slot], source = states[source].clone(), slot
            inputs = [x[name][None, None, t] for name in "qkv"] + [x[n][None, t] for n in "ab"]
            out[t] = fused_sigmoid_gating_delta_rule_update_cpu(
                A_log, dt_bias, *inputs, states, slot[None], one_token
            )
    return out
