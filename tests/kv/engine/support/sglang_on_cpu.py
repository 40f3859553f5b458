"""Lets the published SGLang wheel run a model with HiCache on a CPU, for tests and the demo.

It replaces the absent sgl_kernel package, CUDA's page pinning and the copies between device and
host. The scheduler, the radix tree, the host pools and the storage threads remain SGLang's own.
`python -m sglang_on_cpu ARGS...` is `python -m sglang.launch_server ARGS...`.
"""

import collections
import importlib.machinery
import importlib.metadata
import os
import sys
import types

import sglang_delta_net_on_cpu
import sglang_drafts_on_cpu
import sglang_index_on_cpu
import sglang_mamba_on_cpu
import torch


class Absent(types.ModuleType):
    """Any name can be imported from it, and fails when it is called."""

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)

        def fail(*args, **kwargs):
            raise NotImplementedError(f"{self.__name__}.{name} has no CPU version")

        return fail


def to_host(src_ptrs, dst_ptrs, src_indices, dst_indices, page_size):
    layers = len(src_ptrs) // len(
        dst_ptrs
    )  # all K layers, then all V layers; MLA has only one kind
    pages, tokens = dst_indices // page_size, dst_indices % page_size
    for index, source in enumerate(src_ptrs):
        dst_ptrs[index // layers][pages, index % layers, tokens] = source[src_indices]


def to_device(src_ptrs, dst_ptrs, src_indices, dst_indices, layer_id, page_size):
    for source, destination in zip(src_ptrs, dst_ptrs, strict=True):
        destination[dst_indices] = source[
            src_indices // page_size, layer_id, src_indices % page_size
        ]


def with_window_slots(attend):
    """SGLang's torch_native backend reads a window's pool at the slots of the full pool."""
    from sglang.srt.layers.attention.torch_native_backend import IdSpaceKind

    def corrected(self, query, output, keys, values, slots, *args, **kwargs):
        if self.use_sliding_window_kv_pool and kwargs["sliding_window_size"] is not None:
            slots = self.runner_ids.ids_in(IdSpaceKind.SLIDING_WINDOW, slots.flatten().long())
            slots = slots.view_as(self.req_to_token_pool.req_to_token)
        return attend(self, query, output, keys, values, slots, *args, **kwargs)

    return corrected


def allocate(starts, ends, last_slots, free_pages, out, _batch_size, page_size):
    pages, slots = iter(free_pages.tolist()), []
    for start, end, last in zip(starts.tolist(), ends.tolist(), last_slots.tolist(), strict=True):
        slot = last
        for position in range(start, end):
            slot = slot + 1 if position % page_size else next(pages) * page_size
            slots.append(slot)
    out.copy_(torch.tensor(slots))


def allocate_without_triton():
    """SGLang 0.5 has only kernels for that, which are indexed by their grid."""
    from sglang.srt.mem_cache.allocator import paged

    def allocate_one(ends, *others):
        allocate(ends - 1, ends, *others)

    paged.alloc_extend_kernel = collections.defaultdict(lambda: allocate)
    paged.alloc_decode_kernel = collections.defaultdict(lambda: allocate_one)


def install():
    os.environ["SGLANG_USE_CPU_ENGINE"] = "1"
    for name in ("sgl_kernel", "sgl_kernel.kvcacheio", "sgl_kernel.mamba"):
        module = sys.modules[name] = Absent(name)
        module.__path__, module.__spec__ = [], importlib.machinery.ModuleSpec(name, None)
    sglang_delta_net_on_cpu.provide_kernels(sys.modules["sgl_kernel.mamba"])
    sglang_drafts_on_cpu.provide_kernels(sys.modules["sgl_kernel"])
    torch.Tensor.pin_memory = lambda self: self
    torch.cpu.Stream.synchronize = lambda self: None

    from sglang.srt.layers.attention.torch_native_backend import TorchNativeAttnBackend as Backend
    from sglang.srt.mem_cache.pool_host import common, mha, mla

    Backend.get_cpu_graph_seq_len_fill_value = lambda self: 1  # DP attention pads its batches.
    common._cuda_host_register = common._cuda_host_unregister = lambda *args, **kwargs: None
    for pools in mha, mla:
        pools._cuda_host_unregister = common._cuda_host_unregister
        pools.transfer_kv_all_layer_direct_lf_pf = to_host
        pools.transfer_kv_per_layer_direct_pf_lf = to_device
    if importlib.metadata.version("sglang").startswith("0."):
        allocate_without_triton()
        return  # Basic mode caches none of the models below.
    Backend._run_sdpa_forward_extend = with_window_slots(Backend._run_sdpa_forward_extend)
    Backend._run_sdpa_forward_decode = with_window_slots(Backend._run_sdpa_forward_decode)
    sglang_mamba_on_cpu.install(to_device)
    sglang_delta_net_on_cpu.install()
    sglang_drafts_on_cpu.install()
    sglang_index_on_cpu.install()


# SGLang's child processes import the main module again, and so run this too.
install()

if __name__ == "__main__":
    from sglang.launch_server import run_server
    from sglang.srt.plugins import load_plugins
    from sglang.srt.server_args import prepare_server_args

    load_plugins()
    run_server(prepare_server_args(sys.argv[1:]))
