"""The check of a kernel's order, on vLLM's own code for its GPU kernels.

Triton's interpreter runs Triton's kernel, which also takes the place of the CUDA kernel that the
other two call with the same arguments.
"""

import ast
import functools
from pathlib import Path
from types import SimpleNamespace

import torch
from vllm.plugins import load_general_plugins

import orbitkv
from orbitkv.vllm._worker.cell_slots import prove_order

load_general_plugins()

from vllm.v1.attention.backends import triton_attn  # noqa: E402

STORE = triton_attn.triton_reshape_and_cache_flash
MODULES = {
    "FlashAttentionImpl": "flash_attn",
    "FlashInferImpl": "flashinfer",
    "TritonAttentionImpl": "triton_attn",
}


def layer_with(kernel, store):
    """The modules import CUDA libraries, so only the one method is compiled."""
    tree = ast.parse(Path(triton_attn.__file__).with_stem(MODULES[kernel]).read_text())
    for name in (kernel, "do_kv_cache_update"):
        (tree,) = (node for node in tree.body if getattr(node, "name", "") == name)
    names = {**vars(triton_attn), "reshape_and_cache_flash": store, STORE.__name__: store}
    torch.ops._C_cache_ops.reshape_and_cache_flash = store
    exec(ast.unparse(tree), names)
    impl = SimpleNamespace(
        attn_type="decoder", head_size=32, kv_cache_dtype="auto", cache_dtype="auto"
    )
    off = "_is_per_token_head_quant _set_kv_ptr_range kv_sharing_target_layer_name"
    vars(impl).update(dict.fromkeys(off.split()), nvfp4_fa2=False, is_kvcache_nvfp4=False)
    impl.do_kv_cache_update = functools.partial(names["do_kv_cache_update"], impl)
    return SimpleNamespace(impl=impl, _k_scale=torch.tensor(1.0), _v_scale=torch.tensor(1.0))


def is_proved(kernel, store):
    try:
        prove_order(layer_with(kernel, store), torch.empty(3, 2, 16, 64))
    except orbitkv.Error as error:
        assert "in another order" in str(error)
        return False
    return True


torch.cuda.get_device_capability = lambda device=None: (9, 0)
for each in MODULES:
    assert is_proved(each, STORE), each
    assert not is_proved(each, lambda key, value, *rest: STORE(value, key, *rest)), each
    assert not is_proved(each, lambda key, value, *rest: STORE(key.flip(1), value.flip(1), *rest))
print("passed")
