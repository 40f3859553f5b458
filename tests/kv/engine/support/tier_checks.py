"""Checks the secondary tier with vLLM's real configuration, without a model. usage: MODEL SOCKET"""

import dataclasses
import sys
import threading
import time
from unittest import mock

import numpy
from vllm import EngineArgs
from vllm.v1.kv_offload import config as offloading
from vllm.v1.kv_offload.base import LookupResult, ReqContext, make_offload_key
from vllm.v1.kv_offload.tiering import base, manager
from vllm.v1.kv_offload.tiering.base import TransferJob
from vllm.v1.kv_offload.tiering.factory import SecondaryTierFactory
from vllm.v1.kv_offload.tiering.spec import TieringOffloadingSpec

HIT, MISS = LookupResult.HIT, LookupResult.MISS
TIER = {
    "type": "OrbitKVTier",
    "module_path": "orbitkv.vllm.tier",
    "orbitkv.bootstrap_socket": sys.argv[2],
    "orbitkv.timeout_ms": 30000,
}
CONFIG = offloading.OffloadingConfig(
    groups=(
        offloading.OffloadingGroupConfig(128, ("full",), 0),
        offloading.OffloadingGroupConfig(128, ("windowed",), 1, 2),
    ),
    worker_kv_bytes_per_block=4096,
    enable_kv_cache_events=False,
    extra_config={"cpu_bytes_to_use": 8 * 4096},
    engine_id="test",
    model=offloading.OffloadingModelConfig("model", "float16"),
    cache=offloading.OffloadingCacheConfig(128, 1),
    parallel=offloading.OffloadingParallelConfig(0, 1, 1, 1, 1, 1, 1, 0, 1, None, False),
)


def attach(options=None, changes=None, **engine):
    """Returns a tier and its primary tier of random bytes."""
    arguments = {"model": sys.argv[1], "dtype": "float16", "enforce_eager": True, **engine}
    vllm_config = EngineArgs(**arguments).create_engine_config()  # noqa: F841 (the tier finds it)
    chunks = numpy.random.default_rng().integers(0, 255, (8, 4096), numpy.uint8)
    spec = TieringOffloadingSpec(dataclasses.replace(CONFIG, **(changes or {})))
    tier = TIER | (options or {})
    primary = memoryview(chunks)
    if hasattr(base, "ParentContext"):  # from vLLM 0.36 on
        primary = base.ParentContext(threading.Lock(), primary)
    made = SecondaryTierFactory.create_secondary_tier(tier, primary, spec)
    assert not made._saves, "without an EngineCore, the tier cannot see weight updates"
    made._saves = True
    return made, chunks


def step_until(tier, condition):
    deadline_s = time.monotonic() + 60
    while not (result := condition()):
        assert time.monotonic() < deadline_s
        tier.on_schedule_end(None)
        time.sleep(0.001)
    return result


def lookup(tier, keys, request=None):
    request = request or ReqContext("request")
    step_until(tier, lambda: LookupResult.RETRY not in [tier.lookup(k, request) for k in keys])
    return [tier.lookup(key, request) for key in keys]


def make_job(keys, chunk_ids, load, request):
    if dataclasses.is_dataclass(TransferJob):  # before vLLM 0.36
        return TransferJob(1, keys, chunk_ids, load, request)
    chunks = {"alloc_fn": lambda *_: (keys, chunk_ids)} if load else {"chunk_ids": chunk_ids}
    return manager.TieringTransferJob(
        job_id=1, req_context=request, is_promotion=load, keys=keys, **chunks
    )


def transfer(tier, keys, chunk_ids, load=False, request=None):
    job = make_job(keys, numpy.array(chunk_ids), load, request or ReqContext("request"))
    (tier.submit_load if load else tier.submit_store)(job)
    (result,) = step_until(tier, tier.get_finished_jobs)
    return result


full, windowed = ([make_offload_key(bytes([i]), group) for i in range(8)] for group in (0, 1))
(writer, written), (reader, read) = attach(), attach()
assert transfer(writer, [full[0], full[1], windowed[6]], [7, 1, 2]).success
assert lookup(reader, full[:3] + windowed) == [HIT, HIT, MISS, *[MISS] * 6, HIT, MISS]

partial = transfer(reader, full[:3], [3, 0, 5], load=True)
assert (partial.success, partial.successful_keys) == (False, full[:2])
assert (read[[3, 0]] == written[[7, 1]]).all()

# What was loaded is not stored again, until a miss shows that vLLM computes it.
(loader, held), keys = attach({"orbitkv.cache_scope": "drops"}), full[5:7]
assert transfer(loader, keys[:1], [0]).success and transfer(loader, keys[:1], [0], True).success
loader._store._queries.drop()
assert transfer(loader, keys, [0, 1]).success
assert [lookup(loader, [key], ReqContext(key.hex())) for key in keys] == [[MISS], [HIT]]
assert transfer(loader, keys, [0, 1]).success
assert lookup(loader, keys, ReqContext("computed")) == [HIT, HIT]
assert transfer(loader, keys, [4, 5], load=True).success
assert (held[[4, 5]] == held[[0, 1]]).all(), "a store that skips a key has taken another chunk"

# Nor is what a request computes from a chunk that was loaded before a drop.
loader._store._queries.drop()
heir, unrelated = ReqContext("heir"), ReqContext("unrelated")
chunks = {"heir": [keys[0], full[7]], "unrelated": [full[4]]}
with mock.patch("orbitkv.vllm._tier.secondary.chunk_ends", lambda request: chunks[request.req_id]):
    assert transfer(loader, full[7:], [2], request=heir).success
    assert transfer(loader, full[4:5], [2], request=unrelated).success
assert [lookup(loader, [full[n]], ReqContext(str(n))) for n in (7, 4)] == [[MISS], [HIT]]

request = ReqContext("a load that fails")
assert lookup(reader, full[:1], request) == [HIT]
assert not transfer(reader, full[:1], [99], load=True, request=request).success
assert lookup(reader, full[:1], request) == [MISS]

request = ReqContext("a request that is preempted")
assert lookup(writer, full[4:5], request) == [MISS]
assert transfer(writer, full[4:5], [0], request=request).success
assert lookup(writer, full[4:5], request) == [HIT]

for difference in (
    {"dtype": "bfloat16"},
    {"hf_overrides": {"rms_norm_eps": 1e-3}},
    {"options": {"orbitkv.model_fingerprint": "other"}},
    {"options": {"orbitkv.cache_scope": "other"}},
    {"changes": {"kv_cache_layout": "other"}},
    {"changes": {"parallel": dataclasses.replace(CONFIG.parallel, tp_size=2)}},
):
    assert lookup(attach(**difference)[0], full[:1]) == [MISS], difference
print("passed")
