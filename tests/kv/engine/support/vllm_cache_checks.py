"""Checks identities on the cache specs of running vLLM engines. usage: FOLDER"""

import json
import multiprocessing
import os
import sys

import tiny_models
import vllm
from vllm.config import KVTransferConfig
from vllm.distributed.kv_transfer.kv_connector.v1.offloading.config import build_offloading_config
from vllm.plugins import load_general_plugins

from orbitkv._adapter.options import Options
from orbitkv.vllm._start.identity import cache_identity, has_only_attention


def tier_identities(config, caches):
    from released.vllm._tier import secondary as released

    from orbitkv.vllm._tier import secondary as tier

    config.kv_transfer_config = KVTransferConfig("OffloadingConnector", kv_role="kv_both")
    rest = build_offloading_config(config, caches), Options("test", {}, "test")
    both = released._identity(config, caches, *rest), tier._identity(config, caches, *rest)
    return [json.dumps(identity, default=str) for identity in both]


def describe(kind, env, arguments):
    os.environ.update(env, VLLM_ENABLE_V1_MULTIPROCESSING="0")
    llm = vllm.LLM(
        str(tiny_models.make(kind, sys.argv[1])),
        dtype="float32",
        enforce_eager=True,
        max_model_len=256,
        max_num_seqs=1,
        block_size=32,
        kv_cache_memory_bytes=32 << 20,
        skip_tokenizer_init=True,
        **arguments,
    )
    (caches,) = llm.collective_rpc(lambda worker: worker.model_runner.kv_cache_config)
    core = llm.llm_engine.engine_core.engine_core
    assert has_only_attention(caches) == (kind != "nemotron_h")
    released, current = tier_identities(core.vllm_config, core.scheduler.kv_cache_config)
    assert released == current, (released, current)
    return json.dumps(cache_identity(caches))


def start(kind, env=None, **arguments):
    """Each engine gets a process, which does not have to import vLLM again."""
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.apply_async(describe, (kind, env or {}, arguments)).get(300)


load_general_plugins()
assert start("qwen3") == "{}"
assert start("gemma3", disable_hybrid_kv_cache_manager=True) == "{}"
others = [
    start("gemma3"),
    start("deepseek_v3"),
    start("nemotron_h", mamba_ssm_cache_dtype="bfloat16"),
    start("nemotron_h", {"VLLM_SSM_CONV_STATE_LAYOUT": "DS"}, mamba_ssm_cache_dtype="float16"),
    start("nemotron_h", mamba_ssm_cache_dtype="float16"),
]
assert len({"{}", *others}) == 1 + len(others)
assert start("nemotron_h", mamba_ssm_cache_dtype="float16", seed=1) == others[-1]
print("passed")
