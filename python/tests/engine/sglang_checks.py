"""Checks the SGLang backend on real host pools, without a model. usage: MODEL SOCKET"""

import dataclasses
import json
import sys

import sglang_on_cpu  # noqa: F401
import torch
from sglang.srt import runtime_context
from sglang.srt.managers.cache_controller import storage_model_name
from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig, PoolName
from sglang.srt.mem_cache.hybrid_cache.hybrid_pool_assembler import build_kv_host_pool
from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool, MLATokenToKVPool
from sglang.srt.mem_cache.storage import StorageBackendFactory
from sglang.srt.plugins import load_plugins
from sglang.srt.server_args import ServerArgs

import orbitkv

PAGE = 16
KEYS = ["aa", "bb"]
BACKEND = {
    "backend_name": "orbitkv",
    "module_path": "orbitkv.sglang",
    "class_name": "OrbitKVStorage",
    "orbitkv.bootstrap_socket": sys.argv[2],
    "orbitkv.timeout_ms": 30000,
}


def attach(mla=False, dtype=torch.float16, rank=None, extra=None, **settings):
    """A backend on a new pool of random bytes."""
    args = ServerArgs(
        model_path=sys.argv[1],
        device="cpu",
        attention_backend="torch_native",
        hicache_storage_backend="dynamic",
        hicache_storage_backend_extra_config=json.dumps(BACKEND),
    )
    context = runtime_context.publish(args, role="scheduler")
    defaults = {"hicache_mem_layout": "page_first_direct", "hicache_ratio": 2}
    context.override("test", **(defaults | settings))
    kind = MLATokenToKVPool if mla else MHATokenToKVPool
    device = kind(4 * PAGE, PAGE, dtype, 8, 8, 3, "cpu", False)
    pool = build_kv_host_pool(kv_pool=device, page_size=PAGE)
    pool.kv_buffer.view(torch.uint8).random_()
    name = storage_model_name("model", pool, dtype)
    config = HiCacheStorageConfig(0, 2, 0, 2, 0, 2, mla, False, False, name)
    config = dataclasses.replace(config, extra_config=BACKEND | (extra or {}), **(rank or {}))
    backend = StorageBackendFactory.create_backend("dynamic", config, pool)
    backend.register_mem_pool_host(pool)
    return backend


def slots(*pages):
    return torch.cat([torch.arange(PAGE) + page * PAGE for page in pages])


def pages(backend):
    pool = backend.mem_pool_host
    starts = range(0, pool.page_num * PAGE, PAGE)
    return [pool.get_data_page(start).view(torch.uint8).tolist() for start in starts]


def round_trip(reader_rank=None, **settings):
    """Nothing saved before may be found. Only the two destination pages may change."""
    writer, reader = attach(**settings), attach(**{"rank": reader_rank, **settings})
    assert writer.batch_exists(KEYS) == 0, settings
    last = writer.mem_pool_host.page_num - 1
    assert writer.batch_set_v1(KEYS, slots(last, 1)) == [True, True]
    expected = pages(reader)
    expected[2], expected[0] = pages(writer)[last], pages(writer)[1]
    assert reader.batch_exists([*KEYS, "cc"]) == 2
    assert reader.batch_get_v1([*KEYS, "cc"], slots(2, 0, 3)) == [True, True, False]
    assert pages(reader) == expected, settings


def refused(call, text):
    try:
        call()
    except orbitkv.Error as error:
        return text in str(error)
    return False


load_plugins()
for layout in ("page_first_direct", "page_first", "layer_first"):
    round_trip(hicache_mem_layout=layout)
    round_trip(hicache_mem_layout=layout, mla=True, reader_rank={"tp_rank": 1})
round_trip(hicache_mem_layout="page_head")
for dtype in (torch.bfloat16, torch.float8_e4m3fn, torch.float8_e5m2):
    round_trip(dtype=dtype)
for part in ("tp_rank", "pp_rank", "attn_cp_rank", "tp_size"):
    round_trip(rank={part: 1})
for option in ("orbitkv.model_fingerprint", "orbitkv.cache_scope"):
    round_trip(extra={option: "other"})
round_trip(attention_backend="intel_amx")
round_trip(quantization="fp8")
round_trip(weight_version="2")

backend = attach()
assert backend.batch_get_v1(KEYS, slots(0, 99)) == [False, False]
assert backend.batch_set_v1(KEYS, slots(0)) == [False, False]
assert backend.exists(KEYS[0])
backend.clear()
assert not backend.exists(KEYS[0])
backend.close()
assert backend.batch_exists(KEYS) == 0
assert refused(lambda: backend.register_mem_host_pool_v2(None, PoolName.SWA), "second host pool")
assert refused(lambda: attach(enable_lora=True), "LoRA")
assert refused(lambda: attach(extra={"orbitkv.socket": "x"}), "unknown option 'orbitkv.socket'")
print("passed")
