"""The kernels of Qwen3.5 for SGLang on a CPU, one token at a time. sglang_on_cpu installs them."""

import itertools

import torch
import torch.nn.functional as F
from sglang_mamba_on_cpu import conv_decode, conv_prefill

CHUNK = 64


def gates(a_log, a, b, dt_bias):
    return (-a_log.exp() * F.softplus(a + dt_bias))[None], b.sigmoid()[None]


def step(state, q, k, v, g, beta):
    """`state` is (heads, value width, key width)."""
    q, k = (F.normalize(t, dim=-1).repeat_interleave(len(v) // len(t), 0)[:, None] for t in (q, k))
    state = state * g.exp()[:, None, None]
    state = state + (beta[:, None] * (v - (state * k).sum(-1)))[..., None] * k
    return state, (state * q).sum(-1) * q.shape[-1] ** -0.5


def run(states, slots, starts, *inputs):
    """Returns the outputs, and for each sequence its first state and that after each token."""
    outputs, histories = [], []
    for slot, (first, end) in zip(slots, itertools.pairwise(starts.tolist()), strict=False):
        history = [states[slot].clone()]
        for t in range(first, end):
            state, output = step(history[-1], *(each[0, t] for each in inputs))
            history.append(state)
            outputs.append(output)
        histories.append(history)
    return torch.stack(outputs)[None], histories


def prefill(*, q, k, v, g, beta, initial_state, initial_state_indices, cu_seqlens, **_):
    """Also returns the state before each chunk."""
    outputs, histories = run(initial_state, initial_state_indices, cu_seqlens, q, k, v, g, beta)
    initial_state[initial_state_indices] = torch.stack([history[-1] for history in histories])
    before = [state for history in histories for state in history[:-1:CHUNK]]
    return outputs, None, torch.stack(before)[None]


def decode(*, A_log, dt_bias, q, k, v, a, b, initial_state_source, initial_state_indices, **rest):
    """A verification of draft tokens keeps every step's state instead."""
    states, slots = initial_state_source, initial_state_indices
    inputs = q, k, v, *gates(A_log, a, b, dt_bias)
    outputs, histories = run(states, slots, rest["cu_seqlens"], *inputs)
    for row, history in enumerate(histories):
        if rest.get("disable_state_update"):
            place = rest["intermediate_state_indices"][row]
            rest["intermediate_states_buffer"][place] = torch.stack(history[1:])
        else:
            states[slots[row]] = history[-1]
    return outputs


def conv_update(x, states, weight, bias, activation, conv_state_indices, **verification):
    if not verification:
        return conv_decode(x, states, weight, bias, activation, conv_state_indices)
    states, outputs = states[conv_state_indices], []
    windows = verification["intermediate_conv_window"]
    for t in range(x.shape[2]):
        outputs.append(conv_decode(x[..., t], states, weight, bias, activation, slice(None)))
        windows[verification["intermediate_state_indices"], t] = states
    return torch.stack(outputs, 1).transpose(1, 2)


def keep_accepted_states(caches, slots, steps, track_slots, track_steps, **_):
    pairs = (
        (caches.temporal, caches.intermediate_ssm),
        (caches.conv[0], *caches.intermediate_conv_window),
    )
    for targets, chosen in (slots, steps), (track_slots, track_steps):
        for row in () if targets is None else (chosen >= 0).nonzero().flatten():
            for states, candidates in pairs:
                states[:, targets[row]] = candidates[:, row, chosen[row]]


def split_projections(qkvz, ba, k_heads, v_heads, k_width, v_width):
    qkv, z = qkvz.split([2 * k_heads * k_width + v_heads * v_width, v_heads * v_width], -1)
    b, a = ba.chunk(2, -1)
    return [each.contiguous() for each in (qkv, z.unflatten(-1, (v_heads, v_width)), b, a)]


def norm_with_gate(q_and_gate, k, q_weight, k_weight, eps, width, heads):
    q, gate = q_and_gate.unflatten(-1, (heads, 2 * width)).chunk(2, -1)
    q = F.rms_norm(q, [width], 1 + q_weight, eps)
    k = F.rms_norm(k.unflatten(-1, (-1, width)), [width], 1 + k_weight, eps)
    return q.contiguous(), k.contiguous(), gate.contiguous()


def gated_norm(self, x, z):
    return F.rms_norm(x, x.shape[-1:], self.weight, self.eps) * F.silu(z)


def provide_kernels(mamba):
    """SGLang takes these when it is imported."""
    mamba.causal_conv1d_fn_cpu, mamba.causal_conv1d_update_cpu = conv_prefill, conv_update
    mamba.chunk_gated_delta_rule_cpu = prefill
    ops = torch.ops.sgl_kernel
    ops.fused_gdn_gating_cpu, ops.fused_sigmoid_gating_delta_rule_update_cpu = gates, decode
    ops.fused_qkvzba_split_reshape_cat_contiguous_cpu = split_projections
    ops.fused_qk_gemma_rmsnorm_with_gate_cpu, ops.fused_qk_gemma_rmsnorm_cpu = norm_with_gate, None
    ops.fused_sigmoid_mul_cpu = lambda x, gate: x.mul_(gate.sigmoid())


def install():
    from sglang.kernels.ops.attention.fla.layernorm_gated import RMSNorm
    from sglang.srt.arg_groups import platform_hook
    from sglang.srt.layers.attention import hybrid_linear_attn_backend

    # On x86, SGLang 1.0.2 would choose a backend that needs AMX.
    platform_hook.is_host_cpu_arm64 = lambda: True
    RMSNorm.forward = gated_norm
    hybrid_linear_attn_backend.scatter_mamba_states_after_mtp_verify = keep_accepted_states
