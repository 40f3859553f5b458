"""The layout that vLLM resolves with the connector, and blocks that move between layouts.

The tensors are vLLM's own views, in the memory of the fake driver. Arguments: a model's folder, the
manager's socket, and the driver.
"""

import ctypes
import itertools
import os
import sys
from pathlib import Path
from types import SimpleNamespace

import torch
from vllm.config import KVTransferConfig
from vllm.engine.arg_utils import EngineArgs
from vllm.v1 import kv_cache_interface as kvi
from vllm.v1.attention.backends.utils import resolve_kv_cache_layout
from vllm.v1.core.single_type_kv_cache_manager import FullAttentionManager
from vllm.v1.kv_cache_layout import KVCacheLayout

import orbitkv
from orbitkv.cli._cuda import Gpu, GpuBuffer
from orbitkv.vllm._start.config import Options, rules_of
from orbitkv.vllm._start.geometry import geometries
from orbitkv.vllm._worker.slots import Slots

MODEL, SOCKET, DRIVER = sys.argv[1:]
BY_MANAGER = hasattr(kvi, "KVCacheLayerConfig")  # from vLLM 0.35 on
LAYERS, BLOCKS, KIB = 4, 8, 1024
ANY = ["LBNHC", "LBHNC", "BLNHC", "BLHNC", "BHLNC", "LHBNC"]
OURS = {
    "kv_connector": "OrbitKVConnector",
    "kv_connector_module_path": "orbitkv.vllm",
    "kv_role": "kv_both",
}
CONFIG = EngineArgs(
    MODEL, skip_tokenizer_init=True, kv_transfer_config=KVTransferConfig(**OURS)
).create_engine_config()


def attention(tokens=64, heads=1, size=128, dtype=torch.uint8):
    kind = kvi.AttentionSpec if BY_MANAGER else kvi.FullAttentionSpec
    return kind(block_size=tokens, num_kv_heads=heads, head_size=size, dtype=dtype)


def resolved(specs, supported=ANY, transfer=OURS):
    CONFIG.kv_transfer_config = KVTransferConfig(**transfer)
    CONFIG.cache_config.kv_cache_layout = None
    layers = map(FullAttentionManager.layer_config, specs) if BY_MANAGER else specs
    return resolve_kv_cache_layout(CONFIG, [supported], list(layers)).name


def check_choice():
    small = attention()
    assert small.page_size_bytes == 16 * KIB
    assert resolved([small]) == "BLNHC"
    assert resolved([attention(16, dtype=torch.bfloat16)]) == "BLNHC"
    assert resolved([small], ["LBHNC", "BLHNC"]) == "BLHNC", "FlashInfer on Blackwell"
    assert resolved([small], ["LBNHC", "LBHNC", "BLHNC"]) == "BLHNC"
    assert resolved([small], ["LBHNC"]) == "LBHNC", "the CPU"

    latent = kvi.MLAAttentionSpec(block_size=32, num_kv_heads=1, head_size=576, dtype=torch.uint8)
    state = kvi.MambaSpec(block_size=64, shapes=((16 * KIB,),), dtypes=(torch.uint8,))
    unchanged = {
        "large pieces": [attention(dtype=torch.bfloat16)],
        "blocks that a kernel may divide": [attention(48)],
        "pages of two sizes": [small, attention(size=64)],
        "MLA": [latent],
        "recurrent states": [small, state],
    }
    for kind, specs in unchanged.items():
        assert resolved(specs) == "LBNHC", kind

    portable = {**OURS, "kv_connector_extra_config": {"orbitkv.share": "ranks"}}
    assert resolved([small], transfer=portable) == "BLHNC"
    assert resolved([attention(heads=8)], transfer=portable) == "LBHNC"

    children = [OURS, {"kv_connector": "OffloadingConnector", "kv_role": "kv_both"}]
    multi = {"kv_connector": "MultiConnector", "kv_role": "kv_both"}
    multi["kv_connector_extra_config"] = {"connectors": children}
    assert resolved([small], transfer=multi) == "LBHNC", "the other connector decides"
    CONFIG.kv_transfer_config = KVTransferConfig(**OURS)


class CudaTensor(torch.Tensor):
    @property
    def device(self):
        return torch.device("cuda", 0)


class Rank:
    def __init__(self, cache, gpu, name):
        spec, layout = attention(heads=2, size=64), KVCacheLayout[name]
        names = [f"layer{i}" for i in range(LAYERS)]
        memory = GpuBuffer(gpu, LAYERS * BLOCKS * spec.page_size_bytes)
        array = (ctypes.c_ubyte * memory.nbytes).from_address(memory.address)
        strides = kvi.compute_layout_strides(spec, BLOCKS, LAYERS, layout)
        place = kvi.KVCacheTensor(
            size=memory.nbytes, layers=names, layer_stride=strides[0], block_stride=strides[1]
        )
        raw = torch.frombuffer(array, dtype=torch.int8)
        self.views = kvi.create_kv_cache_views(raw, spec, BLOCKS, layout, place)
        if BY_MANAGER:
            group = kvi.KVCacheGroup(dict.fromkeys(names, spec), FullAttentionManager.config(), 64)
        else:
            group = kvi.KVCacheGroupSpec(names, spec)
        plan = kvi.KVCacheConfig(BLOCKS, [place], [group])
        tensors = {n: v.as_subclass(CudaTensor) for n, v in zip(names, self.views, strict=True)}
        options = Options(CONFIG)
        self.slots = Slots(cache, CONFIG, options, tensors, plan, (0, 0))
        ranks = {(0, 0): self.slots.describe()}
        (geometry,) = geometries({}, "", rules_of(CONFIG, plan, options), ranks)
        self.blocks = cache.namespace(geometry.identity, geometry.slot_bytes)
        (self.layout,) = self.slots.layouts(geometry, range(self.slots.count))


def copies_of(nbytes):
    return (Path(DRIVER).parent / "gpu/log").read_text().split().count(f"{nbytes}-bytes")


def check_blocks():
    os.environ["CUDA_VISIBLE_DEVICES"] = "0"  # Before 0.35, vLLM for the CPU clears it.
    ctypes.CDLL(DRIVER)
    gpu, cache = Gpu(0), orbitkv.connect(SOCKET, timeout=60)
    torch.cuda.current_stream = lambda device: SimpleNamespace(cuda_stream=gpu.stream.value)
    torch.cuda.get_device_capability = lambda device: (9, 0)
    ranks = {name: Rank(cache, gpu, name) for name in ANY[:4]}
    for (old, source), (new, target) in itertools.permutations(ranks.items(), 2):
        keys = [f"{old} {new}".encode()]
        for view in (*source.views, *target.views):
            view.random_()
        assert source.blocks.start_save(keys, source.layout, [5]).wait() == 1
        before = copies_of(LAYERS * 16 * KIB)
        shared = old[2:] == new[2:]
        assert target.blocks.start_restore(keys, target.layout, [2]).wait() == shared, (old, new)
        for was, now in zip(source.views, target.views, strict=True):
            assert torch.equal(was[5], now[2]) == shared, (old, new)
        assert copies_of(LAYERS * 16 * KIB) - before == (shared and new.startswith("BL"))
    for name, rank in ranks.items():
        assert bool(rank.slots.layers) == name.startswith("LB"), "saves by layer would be small"


if __name__ == "__main__":
    check_choice()
    check_blocks()
    print("passed")
