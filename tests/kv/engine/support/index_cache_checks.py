"""The connector's workers on the cache of DeepSeek V3.2, whose attention cannot run on a CPU.

The index layers, the grouping and the tensor views are vLLM's own. Arguments: the folder of a
DeepSeek V3 model, and the manager's socket.
"""

import sys
from types import SimpleNamespace

import torch
from vllm.config import KVTransferConfig, set_current_vllm_config
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorRole
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.models.deepseek_v2 import DeepseekV32IndexerCache
from vllm.v1.core.kv_cache_config_builder import get_kv_cache_config_builder
from vllm.v1.core.single_type_kv_cache_manager import FullAttentionManager
from vllm.v1.kv_cache_interface import MLAAttentionSpec, get_kv_quant_mode
from vllm.v1.kv_cache_layout import KVCacheLayout
from vllm.v1.worker.utils import allocate_kv_cache

from orbitkv import Chain
from orbitkv.vllm import OrbitKVConnector
from orbitkv.vllm._common.messages import Plan, Transfer
from orbitkv.vllm._start.config import rules_of
from orbitkv.vllm._start.geometry import geometries
from orbitkv.vllm._worker import side as _worker

MODEL, SOCKET = sys.argv[1:]
LAYERS, BLOCKS, TOKENS, RANKS = 3, 8, 64, 2
# An index entry is 128 numbers in FP8 and their scale.
INDEX_BYTES = 128 + 4
FORMATS = {"auto": (torch.bfloat16, None, 2 * 576), "fp8_ds_mla": (torch.uint8, 656, 656)}


def engine_config(layout):
    transfer = KVTransferConfig(
        kv_connector="OrbitKVConnector",
        kv_connector_module_path="orbitkv.vllm",
        kv_role="kv_both",
        kv_connector_extra_config={"orbitkv.bootstrap_socket": SOCKET, "orbitkv.timeout_ms": 60000},
    )
    config = EngineArgs(
        MODEL, skip_tokenizer_init=True, tensor_parallel_size=RANKS, kv_transfer_config=transfer
    ).create_engine_config()
    config.cache_config.block_size, config.cache_config.kv_cache_layout = TOKENS, layout.name
    return config


def cache_config(config, cache_format):
    dtype, packed_bytes, _ = FORMATS[cache_format]
    latent = MLAAttentionSpec(
        block_size=TOKENS,
        num_kv_heads=1,
        max_tp_shards=1,
        head_size=576,
        dtype=dtype,
        cache_dtype_str=cache_format,
        kv_quant_mode=get_kv_quant_mode(cache_format),
        state_content_bytes=packed_bytes,
    )
    layers = {}
    with set_current_vllm_config(config):
        for i in range(LAYERS):
            name = f"model.layers.{i}.self_attn"
            index = DeepseekV32IndexerCache(
                INDEX_BYTES, torch.uint8, f"{name}.indexer.k_cache", config.cache_config
            )
            layers[index.prefix] = index.get_kv_cache_config(config)
            layers[f"{name}.attn"] = FullAttentionManager.layer_config(latent)
        builder = get_kv_cache_config_builder(config)
        groups = builder.get_kv_cache_groups(config, layers)
        return builder.get_kv_cache_config_from_groups(config, groups, BLOCKS)


def start_rank(config, cache, layout, rank):
    _worker.get_pp_group = lambda: SimpleNamespace(rank_in_group=0)
    _worker.get_tp_group = lambda: SimpleNamespace(rank_in_group=rank)
    connector = OrbitKVConnector(config, KVConnectorRole.WORKER, cache)
    with connector.get_mem_pool_context():
        views = allocate_kv_cache(cache, torch.device("cpu"), layout)
    connector.register_kv_caches(views)
    return connector, {name: view.view(torch.uint8) for name, view in views.items()}


def run_step(connector, plan):
    connector.bind_connector_metadata(plan)
    connector.start_load_kv(None)
    connector.wait_for_save()
    connector._worker.unregister()  # This waits for the transfers.
    assert connector.get_transfer_results(set()).finished_recving == set(plan.loads)
    assert not connector.get_block_ids_with_load_errors()
    stats = connector.get_kv_connector_stats()
    return (
        sum(nbytes for samples in stats.data.values() for _, nbytes, _ in samples) if stats else 0
    )


def check(cache_format, layout):
    config = engine_config(layout)
    cache = cache_config(config, cache_format)
    ranks = [start_rank(config, cache, layout, rank) for rank in range(RANKS)]
    handshake = {(0, i): rank.get_handshake_metadata() for i, (rank, _) in enumerate(ranks)}
    rules = rules_of(config, cache, ranks[0][0]._options)
    (geometry,) = geometries({"layout": layout.name}, "", rules, handshake)
    block_bytes = LAYERS * TOKENS * (FORMATS[cache_format][2] + INDEX_BYTES)
    assert geometry.slot_bytes == [block_bytes]

    saved = {name: view.random_().clone() for name, view in ranks[0][1].items()}
    keys = Chain.unlinked([b"first", b"second"])
    save = Plan([geometry], saves={1: Transfer(keys, [5, 2], [(0, 2)])})
    assert [run_step(rank, save) for rank, _ in ranks] == [2 * block_bytes, 0]
    for rank, views in ranks:
        for view in views.values():
            view.zero_()
        load = Plan([geometry], loads={"r": Transfer(keys, [1, 7], [(0, 2)])})
        assert run_step(rank, load) == 2 * block_bytes
        for name, view in views.items():
            expected = torch.zeros_like(view)
            expected[[1, 7]] = saved[name][[5, 2]]
            assert torch.equal(view, expected), (cache_format, layout, name)
        rank.shutdown()


if __name__ == "__main__":
    for cache_format in FORMATS:
        for layout in ("LBHNC", "LBNHC", "BLHNC", "BLNHC"):
            check(cache_format, KVCacheLayout[layout])
    print("passed")
