"""Backends on SGLang's real host pools, for scripts whose arguments are MODEL SOCKET."""

import dataclasses
import json
import sys

import sglang_on_cpu  # noqa: F401
import torch
from sglang.srt import runtime_context
from sglang.srt.managers.cache_controller import storage_model_name
from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig
from sglang.srt.mem_cache.hybrid_cache.hybrid_pool_assembler import build_kv_host_pool
from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool, MLATokenToKVPool
from sglang.srt.mem_cache.storage import StorageBackendFactory
from sglang.srt.plugins import load_plugins
from sglang.srt.server_args import ServerArgs

import orbitkv

PAGE = 16
BACKEND = {
    "backend_name": "orbitkv",
    "module_path": "orbitkv.sglang",
    "class_name": "OrbitKVStorage",
    "orbitkv.bootstrap_socket": sys.argv[2],
    "orbitkv.timeout_ms": 30000,
}


def attach(mla=False, dtype=torch.float16, rank=None, extra=None, device=None, **settings):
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
    device = device or kind(4 * PAGE, PAGE, dtype, 8, 8, 3, "cpu", False)
    pool = build_kv_host_pool(kv_pool=device, page_size=device.page_size)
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


def refused(call, text):
    try:
        call()
    except orbitkv.Error as error:
        return text in str(error)
    return False


load_plugins()
