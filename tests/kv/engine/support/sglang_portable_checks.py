"""Portable blocks on SGLang's real host pools: every layout, MLA, and pipeline stages.

SGLang runs none of these with a model on a CPU. Arguments: MODEL SOCKET.
"""

import importlib.util
import itertools
import os
from pathlib import Path
from types import SimpleNamespace
from unittest import TestCase

import torch
from sglang_pools import PAGE, attach, refused, slots

from orbitkv.sglang._internals.scheduler import SchedulerView
from orbitkv.sglang._portable import _KERNELS, states_of
from orbitkv.sglang._weights import WEIGHTS

LAYERS, HEADS, SIZE = 30, 4, 8  # SmolLM2 has as many layers.


class Scheduler:
    """The part that exists when SGLang makes the backend."""

    def __init__(self, layers):
        from sglang.srt.layers.radix_attention import RadixAttention

        model = torch.nn.ModuleList(RadixAttention(1, SIZE, 1, 1, layer) for layer in layers)
        self.tp_worker = SimpleNamespace(model_runner=SimpleNamespace(model=model))


def start(mla, layout, shards=1, stages=1):
    """Yields each rank's backend, and its heads and layers."""
    from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool, MLATokenToKVPool

    kind = MLATokenToKVPool if mla else MHATokenToKVPool
    own, depth = HEADS if mla else HEADS // shards, LAYERS // stages
    for shard, stage in itertools.product(range(shards), range(stages)):
        layers = range(stage * depth, (stage + 1) * depth)
        WEIGHTS.scheduler = SchedulerView(Scheduler(layers))
        rank = {"tp_rank": shard, "tp_size": shards, "pp_rank": stage, "pp_size": stages}
        backend = attach(
            mla,
            rank={**rank, "attn_cp_size": 1},
            extra={"orbitkv.share": "ranks"},
            device=kind(16 * PAGE, PAGE, torch.float16, own, SIZE, depth, "cpu", False),
            hicache_mem_layout=layout,
        )
        yield backend, range(1) if mla else range(shard * own, (shard + 1) * own), layers


def row(pool, page, layer, token):
    """(K or V, head, element), by the indices that SGLang documents for the layout."""
    buffer = pool.kv_buffer if hasattr(pool, "head_num") else pool.kv_buffer[None]
    return {
        "layer_first": lambda: buffer[:, layer, page * PAGE + token],
        "page_first": lambda: buffer[:, page * PAGE + token, layer],
        "page_first_direct": lambda: buffer[:, page, layer, token],
        "page_head": lambda: buffer[:, page, :, token, layer],
    }[pool.layout]().view(torch.int16)


def check(mla, layout):
    ((whole, _, _),) = start(mla, "page_first_direct")
    ranks = list(start(mla, layout, shards=2, stages=3))
    down, up = ([os.urandom(32).hex() for _ in range(2)] for _ in range(2))
    assert whole.batch_set_v1(down, slots(1, 0)) == [True, True]
    for backend, heads, layers in ranks:
        assert backend.batch_get_v1(down, slots(2, 5)) == [True, True]
        for layer, token in itertools.product(layers, range(PAGE)):
            found = row(backend.mem_pool_host, 2, layer - layers.start, token)
            assert torch.equal(found, row(whole.mem_pool_host, 1, layer, token)[:, heads])
        assert backend.batch_set_v1(up, slots(2, 5)) == [True, True]
    assert whole.batch_get_v1(up, slots(4, 3)) == [True, True]
    for state in states_of(whole.mem_pool_host):
        assert torch.equal(state[3:5].view(torch.int16), state[:2].view(torch.int16))


def check_that_the_listed_kernels_store_as_the_proof_does():
    folder = Path(importlib.util.find_spec("sglang").origin).parent / "srt/layers/attention"
    for kernel in _KERNELS:
        source = (folder / f"{kernel.replace('fa3', 'flashattention')}_backend.py").read_text()
        assert "self.kv_layers.layer(layer.layer_id).store(" in source, kernel
        assert ".set_kv_buffer(" not in source, kernel


check_that_the_listed_kernels_store_as_the_proof_does()
attach()  # The device pools need SGLang's settings.
for name in ("layer_first", "page_first", "page_first_direct"):
    check(False, name)
    check(True, name)
check(False, "page_head")
stage, _, _ = next(start(False, "page_first", stages=2))
stage.clear()
with TestCase().assertLogs("orbitkv", "WARNING") as logs:
    assert stage.batch_set_v1([os.urandom(32).hex()], slots(0)) == [False]
assert "each rank has private keys" in logs.output[0]
WEIGHTS.scheduler = None
assert refused(lambda: attach(extra={"orbitkv.share": "ranks"}), "has not started")
print("passed")
