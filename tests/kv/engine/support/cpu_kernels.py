"""A vLLM plug-in that lets the published CUDA wheel run on a CPU, for tests and the demo.

That wheel has vLLM's Python code for the CPU but not its kernels. These plain torch versions cover
the model runner, with greedy decoding, and attention; cpu_layers.py has the rest. The scheduler,
the block manager and the model remain vLLM's own. `tools/engines run` loads the plug-in into every
process of an engine.
"""

import os

import torch

KERNELS = []


def kernel(function):
    KERNELS.append(function)
    return function


def install():
    from vllm.platforms import CpuArchEnum
    from vllm.platforms.cpu import CpuPlatform

    # On x86 vLLM requires triton-cpu. Other CPUs get a model runner without Triton.
    CpuPlatform.get_cpu_architecture = classmethod(lambda cls: CpuArchEnum.OTHER)
    CpuPlatform.import_kernels = classmethod(lambda cls: None)
    torch.ops._C.init_cpu_memory_env = lambda nodes: None
    torch.ops._C.gelu_quick = None  # Qwen2-VL looks it up, but calls it only on POWER.
    torch.ops._C.apply_logit_bias_cpu = enforce_min_tokens
    torch.ops._C.greedy_argmax = lambda logits: logits.argmax(-1)  # for the older model runner

    import cpu_layers
    import cpu_older
    import gpu_order
    import last_logits
    import vllm
    from vllm.model_executor.custom_op import CustomOp

    from orbitkv._identity.code_identity import LIBRARIES

    # These two plug-ins stand in for vLLM's own kernels, so engines keep the published identity.
    LIBRARIES.update([__name__, cpu_older.__name__])
    CustomOp.dispatch_forward = lambda self, *args, **kwargs: self.forward_native
    older = vllm.__version__ < "0.35"
    try:
        from vllm import _cpu_ops as operations
    except ImportError:
        from vllm import _custom_ops as operations
    for function in KERNELS + (gpu_order.KERNELS if os.environ.get("CPU_GPU_ORDER") else []):
        assert older or hasattr(operations, function.__name__), f"no kernel {function.__name__}"
        setattr(operations, function.__name__, function)
    if vllm.__version__ < "0.33":
        cpu_older.install(operations)
    else:
        cpu_layers.install()
    last_logits.install()
    if os.environ.get("TRITON_INTERPRET"):
        accept_integer_masks()
    if os.environ.get("CPU_ASYNC_SCHEDULING"):
        schedule_asynchronously(CpuPlatform)
    if os.environ.get("CPU_PREFIX_CACHING"):
        keep_prefix_caching(CpuPlatform)


def accept_integer_masks():
    """Triton 3.9's interpreter rejects masks that its own operators have widened to integers."""
    from triton.runtime.interpreter import InterpreterBuilder as Builder
    from triton.runtime.interpreter import TensorHandle

    def cast(mask):
        return TensorHandle(mask.data.astype(bool), mask.dtype)

    load, store = Builder.create_masked_load, Builder.create_masked_store
    Builder.create_masked_load = lambda self, at, mask, *rest: load(self, at, cast(mask), *rest)
    Builder.create_masked_store = lambda self, at, value, mask, *rest: store(
        self, at, value, cast(mask), *rest
    )


def schedule_asynchronously(platform):
    """That is the default on a GPU, but vLLM's CPU platform turns it off."""
    update = platform.check_and_update_config.__func__

    def update_then_enable(cls, config):
        update(cls, config)
        config.scheduler_config.async_scheduling = os.environ.get("CPU_ASYNC_SCHEDULING") != ""

    platform.check_and_update_config = classmethod(update_then_enable)


def keep_prefix_caching(platform):
    """For MLA, vLLM's CPU platform turns that off, and chunked prefill too."""
    update = platform.check_and_update_config.__func__

    def update_then_enable(cls, config):
        update(cls, config)
        config.cache_config.enable_prefix_caching = True

    platform.check_and_update_config = classmethod(update_then_enable)


def enforce_min_tokens(logits, requests, positions, *settings):
    """vllm-router sets min_tokens for a prefill. The kernel's other jobs are left out."""
    allowed, _, biased, _, _, min_lengths, stop_counts, _, stop_tokens, _ = settings
    for row, request in enumerate(requests.tolist()):
        assert not allowed[request] and not biased[request], "there is no kernel for a logit bias"
        if positions[row] + 1 < min_lengths[request]:
            logits[row, stop_tokens[request, : stop_counts[request]].long()] = -torch.inf


def batch(values, starts):
    """Yields (row, the row's value, first token, end token) for each request of the step."""
    bounds = starts.tolist()
    for row, value in enumerate(values.tolist()):
        yield row, value, bounds[row], bounds[row + 1]


@kernel
def cpu_attn_get_scheduler_metadata(*args, **kwargs):
    return torch.empty(0)


@kernel
def cpu_attn_reshape_and_cache(key, value, key_cache, value_cache, slots, *args, **kwargs):
    live = (slots[: len(key)] >= 0).nonzero()[:, 0]
    block, position = slots[live] // key_cache.shape[2], slots[live] % key_cache.shape[2]
    key_cache[block, :, position] = key[live]
    value_cache[block, :, position] = value[live]


@kernel
def cpu_attention_with_kv_cache(
    query, key_cache, value_cache, output, query_start_loc, seq_lens, scale, block_table, **kwargs
):
    window, cap, sinks = kwargs["sliding_window"], kwargs["softcap"], kwargs["s_aux"]
    size = key_cache.shape[2]
    for row, length, first, end in batch(seq_lens, query_start_loc):
        past = length - (end - first)
        # Blocks before the window have been freed, and must not be read.
        start = max(0, past - window + 1) if window > 0 else 0
        blocks = block_table[row, start // size : -(-length // size)].long()
        keys, values = (
            cache[blocks]
            .transpose(0, 1)
            .flatten(1, 2)[None, :, start % size :][:, :, : length - start]
            for cache in (key_cache, value_cache)
        )
        queries = query[first:end].transpose(0, 1)[None]
        mask = None
        if past or window > 0 or cap or sinks is not None:
            mask = torch.ones(end - first, length - start, dtype=torch.bool).tril(past - start)
            mask = mask.triu(past - start - window + 1) if window > 0 else mask
        if cap or sinks is not None:
            result = attend(queries, keys, values, mask, scale, cap, sinks)
        else:
            result = torch.nn.functional.scaled_dot_product_attention(
                queries, keys, values, mask, is_causal=mask is None, scale=scale, enable_gqa=True
            )
        output[first:end] = result[0].transpose(0, 1)


def attend(queries, keys, values, mask, scale, cap, sinks):
    """Attention with a soft cap or with sinks, which torch's own function lacks."""
    keys, values = (
        part.float().repeat_interleave(queries.shape[1] // part.shape[1], 1)
        for part in (keys, values)
    )
    scores = queries.float() @ keys.transpose(2, 3) * scale
    scores = (cap * torch.tanh(scores / cap) if cap else scores).masked_fill(~mask, -torch.inf)
    if sinks is not None:
        scores = torch.cat([scores, sinks.float()[:, None, None].expand_as(scores[..., :1])], -1)
    return scores.softmax(-1)[..., : keys.shape[2]] @ values


@kernel
def gather_block_table_cpu(tables, out, requests, counts, row_count):
    for row, request in enumerate(requests.tolist()):
        count = int(counts[request])
        out[row, :count] = tables[request, :count]


@kernel
def compute_slot_mapping_cpu(tables, out, requests, starts, positions, block_size, enabled, pad):
    out.fill_(pad)
    for _, request, first, end in batch(requests, starts) if enabled else ():
        tokens = positions[first:end]
        out[first:end] = tables[request][tokens // block_size] * block_size + tokens % block_size


@kernel
def prepare_prefill_inputs_cpu(input_ids, lookahead, requests, starts, tokens, prefill, computed):
    for _, request, first, end in batch(requests, starts):
        if computed[request] < prefill[request]:
            input_ids[first:end] = tokens[request, int(computed[request]) :][: end - first]


@kernel
def prepare_pos_seq_lens_cpu(requests, starts, computed, positions, seq_lens):
    seq_lens.zero_()
    for row, request, first, end in batch(requests, starts):
        positions[first:end] = computed[request] + torch.arange(end - first)
        seq_lens[row] = computed[request] + end - first


@kernel
def combine_sampled_and_draft_tokens_cpu(input_ids, requests, last, starts, lengths, prefill, *_):
    for row, request, _first, end in batch(requests, starts):
        if lengths[row] > prefill[request]:
            input_ids[end - 1] = int(last[request])
    return starts[1 : len(requests) + 1].long() - 1


@kernel
def gumbel_sample_cpu(logits, *args):
    return logits.argmax(-1)


@kernel
def post_update_cpu(
    requests, computed, last, bins, sampled, sampled_counts, rejected, starts, tokens, total
):
    if starts is None:  # An earlier pipeline stage has already counted the step's tokens.
        starts = torch.zeros(len(requests) + 1, dtype=torch.long)
    for row, request, first, end in batch(requests, starts):
        if request >= 0:
            computed[request] += end - first - rejected[row]
            if sampled_counts[row]:
                last[request] = tokens[request, int(total[request])] = int(sampled[row, 0])
                total[request] += 1


@kernel
def prepare_mrope_positions_cpu(positions, of_prompts, deltas, requests, starts, prompts, computed):
    """Within a prompt, each axis has the positions that vLLM has prepared. Then all count on."""
    axes = len(positions)
    for row, request in enumerate(requests.tolist()):
        start, end, first = int(starts[row]), int(starts[row + 1]), int(computed[request])
        tokens = torch.arange(first, first + end - start)
        if first < prompts[request]:
            positions[:, start:end] = of_prompts[axes * request : axes * (request + 1), tokens]
        else:
            positions[:, start:end] = tokens + deltas[request]
