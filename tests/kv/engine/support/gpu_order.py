"""Makes the stand-in kernels keep each token's K and V together, as vLLM's GPU kernels do.

vLLM's own order on a CPU is all K of a head and then all V. CPU_GPU_ORDER=1 selects these kernels.
"""

import cpu_kernels


def views(key_cache):
    """vLLM passes the first half of each head as the keys."""
    blocks, heads, tokens, size = key_cache.shape
    strides = (key_cache.stride(0), key_cache.stride(1), 2 * size, 1)
    return key_cache.as_strided((blocks, heads, tokens, 2 * size), strides).chunk(2, -1)


def cpu_attn_reshape_and_cache(key, value, key_cache, value_cache, *args, **kwargs):
    cpu_kernels.cpu_attn_reshape_and_cache(key, value, *views(key_cache), *args, **kwargs)


def cpu_attention_with_kv_cache(query, key_cache, value_cache, **kwargs):
    cpu_kernels.cpu_attention_with_kv_cache(query, *views(key_cache), **kwargs)


KERNELS = [cpu_attn_reshape_and_cache, cpu_attention_with_kv_cache]
