"""What the connector says about tokens that it does not cache. The test plays vLLM."""

import importlib
import logging
from types import SimpleNamespace

import pytest
from kvharness import hashes, wait_for
from kvrequests import lines
from test_vllm_scheduler import configure, import_parts

IMAGE = [SimpleNamespace(mm_position=SimpleNamespace(offset=13, length=4))]
ADAPTER = SimpleNamespace(lora_int_id=1, lora_name="name", lora_path="/no/such/adapter")


def limits(**params):
    return {"kv_transfer_params": params}


# A prompt has 42 tokens in blocks of 4, and the manager has the first 8.
CASES = {
    "nothing": ({}, {}, []),
    "producer": ({"is_consumer": False}, {}, [("load", "role", 40)]),
    "consumer": ({"is_producer": False}, {}, [("save", "role", 32)]),
    "unsafe": ({"may_save": False}, {}, [("save", "unsafe_engine", 32)]),
    "short": ({}, {"num_tokens": 3}, [("save", "short_prompt", 3)]),
    "image": ({}, {"mm_features": IMAGE}, [("load", "media", 28), ("save", "media", 28)]),
    "shared image": ({"media_refusal": None}, {"mm_features": IMAGE}, []),
    "adapter": ({}, {"lora_request": ADAPTER}, [("load", "adapter", 40), ("save", "adapter", 40)]),
    "logprobs": ({}, {"skip_reading_external_kv": True}, [("load", "request", 40)]),
    "short hit": ({"min_load_tokens": 9}, {}, [("load", "min_load_tokens", 8)]),
    "no search": ({"min_load_tokens": 41}, {}, [("load", "min_load_tokens", 40)]),
    "load limit": ({}, limits(max_load_tokens=7), [("load", "request_limit", 36)]),
    "save limit": ({}, limits(max_offload_tokens=19), [("save", "request_limit", 24)]),
    "malformed limits": ({}, limits(max_load_tokens=-1, max_offload_tokens=True), []),
    "foreign and unaligned own hit": (
        {"own_hit": 14},
        {},
        [("load", "unaligned_hit", 26), ("save", "unknown_origin", 26)],
    ),
}
# In a request's debug line. The others end at the manager's last block, even before an image.
STOPS = {
    "producer": "role",
    "short": "short_prompt",
    "adapter": "adapter",
    "logprobs": "request",
    "short hit": "min_load_tokens",
    "no search": "min_load_tokens",
    "load limit": "request_limit",
    "foreign and unaligned own hit": "unaligned_hit",
}


@pytest.mark.parametrize("case", CASES)
def test_each_request_is_counted_once_and_each_reason_is_logged_once(
    kv, manager, monkeypatch, caplog, case
):
    engine, fields, expected = CASES[case]
    caplog.set_level(logging.DEBUG)
    parts, own_hit = import_parts(monkeypatch), engine.get("own_hit", 0)
    config, options = configure(parts, manager, writes=True)
    config.cache_config.block_size = 4
    vars(options).update(engine)
    table = [SimpleNamespace(block_id=i, is_null=False) for i in range(1, 20)]
    tables = SimpleNamespace(blocks=[table], get_block_ids=lambda: [list(range(1, 20))])
    blocks = SimpleNamespace(get_blocks=lambda _: tables, block_pool=SimpleNamespace(touch=len))
    blocks.kv_cache_config = SimpleNamespace(prefix_cacheable_group_ids=[])
    geometry = parts.Geometry("model", {(0, 0): 0}, [8])
    side = parts.Scheduler(config, options, geometry, blocks, may_save=engine.get("may_save", True))
    kv.callback(side.close)
    assert manager.connect().namespace("model", 8).save(hashes(2), bytes(16)) == 2

    def compute(request):
        wait_for(lambda: side.match(request, own_hit) is not None, "the search")
        loaded = side.match(request, own_hit)
        side.allocated("r", tables, loaded)
        request.num_computed_tokens = own_hit + loaded
        if loaded:
            side.update(SimpleNamespace(finished_recving="r", kv_connector_worker_meta=None))
            side.allocated("r", tables, 0)
        rest = {"r": request.num_tokens - request.num_computed_tokens}
        side.plan(SimpleNamespace(preempted_req_ids=(), num_scheduled_tokens=rest))

    for is_preempted in (False, True):
        request = SimpleNamespace(request_id="r", block_hashes=hashes(10), num_tokens=42)
        vars(request).update({"mm_features": [], "lora_request": None, **limits(), **fields})
        request.num_prompt_tokens = request.num_tokens
        side.add(request)
        compute(request)
        if is_preempted:
            side.plan(SimpleNamespace(preempted_req_ids="r", num_scheduled_tokens={}))
            compute(request)
        side.remove("r")
        assert side.outcomes.take_declined() == expected
    assert caplog.text.count("OrbitKV does not") == len({reason for _, reason, _ in expected})
    assert [line.stop for line in lines(caplog.text)] == [STOPS.get(case, "not_cached")] * 2


@pytest.mark.parametrize(
    ("heads", "context_ranks", "replicas", "copies"),
    [(2, 1, {}, 4), (2, 2, {}, 2), (2, 4, {}, None), (8, 1, {}, None), (1, 1, {0: 8}, None)],
)
def test_heads_that_eight_ranks_repeat(monkeypatch, heads, context_ranks, replicas, copies):
    import_parts(monkeypatch)
    parallel = SimpleNamespace(tensor_parallel_size=8, decode_context_parallel_size=context_ranks)
    model = SimpleNamespace(get_total_num_kv_heads=lambda: heads)
    warning = importlib.import_module("orbitkv.vllm._start.capacity").repeated_heads_warning(
        SimpleNamespace(model_config=model, parallel_config=parallel),
        {(0, 0): SimpleNamespace(replicas=replicas)},
    )
    if copies:
        assert f"{copies} times" in warning
    else:
        assert warning is None
