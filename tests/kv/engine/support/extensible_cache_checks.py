"""The connector's worker on vLLM's own ExtensibleKVCache, in the fake driver's memory.

Arguments: a model's folder and a scratch folder.
"""

import os
import sys
from types import SimpleNamespace

import torch
from fake_gpu_connector import CudaTensor
from kvharness import Deployment, hashes, wait_for
from vllm.config import KVTransferConfig
from vllm.engine.arg_utils import EngineArgs
from vllm.utils import vmm_driver
from vllm.utils.extensible_tensor import uint8_tensor_from_ptr
from vllm.v1 import kv_cache_interface as kvi
from vllm.v1.core.single_type_kv_cache_manager import FullAttentionManager
from vllm.v1.kv_cache_layout import KVCacheLayout
from vllm.v1.worker.extensible_kv_cache import ExtensibleKVCache, pad_kv_cache_segments

from orbitkv import Chain
from orbitkv.cli._cuda import Gpu, GpuBuffer
from orbitkv.vllm._common.messages import Plan, Transfer
from orbitkv.vllm._start.config import Options, rules_of
from orbitkv.vllm._start.geometry import geometries
from orbitkv.vllm._worker import side

LAYERS, BLOCKS, CAPACITY, GRANULE = 6, 150, 300, 2 << 20
NAMES = [f"layer{i}" for i in range(LAYERS)]
SPEC = kvi.AttentionSpec(block_size=64, num_kv_heads=2, head_size=64, dtype=torch.uint8)
BLOCK_BYTES = LAYERS * SPEC.page_size_bytes
DIRECT, HANDLES = "orbitkv_gpu_copy_bytes_total", "orbitkv_gpu_open_handles"
OURS = KVTransferConfig(
    kv_connector="OrbitKVConnector", kv_connector_module_path="orbitkv.vllm", kv_role="kv_both"
)
GPU = Gpu(0)

vmm_driver.CudaVmmDriver.dlpack_device_type = 1  # This PyTorch has only the CPU.
torch.accelerator.synchronize = lambda device: GPU.synchronize()
torch.cuda.current_stream = lambda device: SimpleNamespace(cuda_stream=GPU.stream.value)
torch.cuda.get_device_capability = lambda device: (9, 0)
side._own_rank = lambda: (0, 0)


def plan_of(blocks, layout):
    layer, block = kvi.compute_layout_strides(SPEC, blocks, LAYERS, layout)[:2]
    place = kvi.KVCacheTensor(
        size=blocks * BLOCK_BYTES, layers=NAMES, layer_stride=layer, block_stride=block
    )
    group = kvi.KVCacheGroup(dict.fromkeys(NAMES, SPEC), FullAttentionManager.config(), 64)
    return kvi.KVCacheConfig(blocks, [place], [group])


class Rank:
    def __init__(self, manager, plan, views, config=None):
        config = config or CONFIG
        self.views, options = views, Options(config)
        tensors = {name: view.as_subclass(CudaTensor) for name, view in views.items()}
        self.cache = manager.connect()
        self.worker = side.Worker(self.cache, config, options, tensors, plan, lambda *_: None)
        ranks = {(0, 0): self.worker.description}
        self.geometries = geometries({}, "", rules_of(config, plan, options), ranks)

    def block(self, number):
        return torch.stack([view[number] for view in self.views.values()])

    def save(self, key):
        for view in self.views.values():
            view[BLOCKS - 1].random_()
        transfer = Transfer(Chain(hashes(1, key)), [BLOCKS - 1], [(0, 1)])
        self.worker.start_saves(Plan(self.geometries, saves={0: transfer}))
        wait_for(lambda: getattr(self.worker.take_report(), "saves", ()), "the save")
        return self.block(BLOCKS - 1)

    def load(self, key):
        transfer = Transfer(Chain(hashes(1, key)), [3], [(0, 1)])
        self.worker.start_loads(Plan(self.geometries, loads={"r": transfer}))
        wait_for(lambda: self.worker.take_ended_loads()[0], "the load")
        return self.block(3)


def extensible_rank(manager, layout):
    """The steps of vLLM's warm-up and of extend_kv_cache()."""
    plan = pad_kv_cache_segments(plan_of(CAPACITY, layout), layout, GRANULE, registers_memory=True)
    kind = vmm_driver.MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR
    memory = ExtensibleKVCache(plan, torch.device("cuda", 0), layout, kind)
    memory.allocate(memory.size)
    memory.commit(BLOCKS, defragment=True, shrink=True)
    plan.num_blocks = BLOCKS
    return memory, Rank(manager, plan, memory.committed_views(plan, layout))


def ipc_rank(manager, layout):
    plan, memory = plan_of(BLOCKS, layout), GpuBuffer(GPU, BLOCKS * BLOCK_BYTES)
    raw = uint8_tensor_from_ptr(memory.address, memory.nbytes, 0)
    views = kvi.create_kv_cache_views(raw, SPEC, BLOCKS, layout, plan.kv_cache_tensors[0])
    return Rank(manager, plan, dict(zip(NAMES, views, strict=True)))


def check_direct_copies(manager, layout, segments):
    memory, rank = extensible_rank(manager, layout)
    saved = rank.save("a")
    assert manager.metric(HANDLES) == segments
    open_files = len(os.listdir("/proc/self/fd"))

    rank.worker.unregister()  # a sleep
    assert manager.metric(HANDLES) == 0
    memory.release_physical()
    memory.recommit()
    rank.worker.slots.reregister()
    assert torch.equal(rank.load("a"), saved)
    assert len(os.listdir("/proc/self/fd")) == open_files
    assert torch.equal(ipc_rank(manager, layout).load("a"), saved), "both have one identity"
    assert manager.metric(DIRECT) == 3 * BLOCK_BYTES

    manager.kill()
    manager.start()
    wait_for(lambda: rank.cache.namespace("probe", 1).save([b"a"], b"a"), "a connection")
    assert torch.equal(rank.save("b"), rank.load("b"))
    assert (manager.metric(DIRECT), manager.metric(HANDLES)) == (2 * BLOCK_BYTES, segments)
    rank.worker.close()
    assert manager.metric(HANDLES) == 0


def check_without_descriptors(manager):
    """Basic mode asks for nothing, so a segment is several allocations that cannot be exported."""
    layout = KVCacheLayout.LBNHC
    plan = pad_kv_cache_segments(plan_of(CAPACITY, layout), layout, GRANULE, registers_memory=False)
    memory = ExtensibleKVCache(plan, torch.device("cuda", 0), layout)
    memory.allocate(memory.size)
    memory.commit(2)
    memory.commit(BLOCKS, shrink=True)
    plan.num_blocks = BLOCKS
    rank = Rank(manager, plan, memory.committed_views(plan, layout))
    assert torch.equal(rank.save("a"), rank.load("a"))
    assert manager.metric(DIRECT) == 0
    rank.worker.close()


if __name__ == "__main__":
    arguments = EngineArgs(sys.argv[1], skip_tokenizer_init=True, kv_transfer_config=OURS)
    CONFIG = arguments.create_engine_config()
    with Deployment(sys.argv[2]) as kv:
        check_direct_copies(kv.manager(), KVCacheLayout.LBNHC, LAYERS)
        check_direct_copies(kv.manager(), KVCacheLayout.BLNHC, 1)
        check_without_descriptors(kv.manager())
    print("passed")
