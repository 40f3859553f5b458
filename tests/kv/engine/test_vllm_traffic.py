"""Bursts, queues and conversations on real vLLM. traffic_driver.py has the cases."""

import operator

import kinds
import pytest
from engines import tokens
from forked import asking, passed

CHUNKS = {"max_num_batched_tokens": 256}
FINE = {"prefix_match_unit": 16}


def ci(value):
    return pytest.param(value, marks=pytest.mark.ci)


def long(value):
    return pytest.param(value, marks=pytest.mark.long)


@pytest.mark.parametrize("kind", ["dense", "gemma3", "mamba"])
@pytest.mark.ci
def test_a_burst_loads_its_prefix_once(run, kind):
    assert run("burst", kind, {"max_num_seqs": 8}) == {"at_once": 1, "copies": 1}


def test_another_request_loads_in_place_of_an_aborted_one(run):
    assert run("burst", "dense", {"max_num_seqs": 8}, aborts=True) == {"at_once": 1, "copies": 2}


def test_without_a_prefix_cache_no_request_waits_for_another(run):
    options = {"max_num_seqs": 8, "enable_prefix_caching": False}
    assert run("burst", "dense", options) == {"at_once": 8, "copies": 8}


@pytest.mark.parametrize(("kind", "at_once"), [("dense", 1), ("gemma3", 4), ("mamba", 4)])
@pytest.mark.ci
def test_a_hybrid_prompt_that_branches_before_the_loaded_state_does_not_wait(run, kind, at_once):
    assert run("branches", kind, {"max_num_seqs": 8}) == {"at_once": at_once, "cached": [704] * 4}


@pytest.mark.parametrize(("failures", "cached"), [(1, 640), (5, 0)])
def test_a_hybrid_model_tries_a_failed_load_once_more(run, failures, cached):
    assert run("failing_loads", "mamba", {}, failures=failures) == {"loads": 2, "cached": cached}


@pytest.mark.parametrize(
    ("kind", "requests", "options"),
    [("gemma3", 1, {}), ("mamba", 3, {}), ("gemma3", 3, {"environment": "vllm-0.33.0"})],
)
def test_a_second_load_needs_no_more_room_than_the_first(run, kind, requests, options):
    result = run("failing_loads_in_full_cache", kind, options, requests=requests, failures=requests)
    assert result == {"loads": 2 * requests, "cached": [640] * requests}


@pytest.mark.parametrize(("kind", "loads"), [("dense", 3), ("gemma3", 6)])
def test_a_full_engine_computes_the_prompts_if_every_load_fails(run, kind, loads):
    result = run("failing_loads_in_full_cache", kind, CHUNKS, requests=3, failures=100)
    assert result == {"loads": loads, "cached": [0] * 3}


def test_only_two_queued_hits_precede_an_urgent_request(run):
    result = run("urgent_arrival", "dense", {"max_num_seqs": 4, "scheduling_policy": "priority"})
    assert result["waiting"] <= 2
    assert result["started"] <= 4 + 2
    assert result["cached"] == [128]


def settings_of(kind, **changes):
    return {"additional_config": {**kinds.options_of(kind)["additional_config"], **changes}}


@pytest.mark.parametrize("kind", kinds.FAMILIES)
def test_a_conversation_hits_after_a_restart_as_offloading_does_without_one(call, run, kind):
    options = dict(CHUNKS)
    if kind == "images":
        options |= {"extra": {"orbitkv.share_multimodal": True}, "image_at": 40}
    hits = passed(call("restart", kind, options))["hits"]
    assert "handoff is ignored" not in call.log and "announced tokens" not in call.log
    extra = {**kinds.OFFLOADING["kv_connector_extra_config"], "spec_name": "HitsOnlySpec"}
    offloading = {**kinds.OFFLOADING, "kv_connector_extra_config": extra}
    theirs = run("all_turns", kind, options, transfer=offloading)["hits"]
    assert min(hits) >= 512  # the system prompt
    assert all(map(operator.ge, hits, theirs)), (hits, theirs)


@pytest.mark.parametrize(
    ("kind", "shared", "cached"),
    [
        ("deepseek_v41", 128, 896),  # vLLM discards this hit.
        ("deepseek_v41", 384, 896),
        ("kimi_k3_context", 256, 896),
    ],
)
def test_a_document_after_a_known_prefix_is_saved_whole(run, kind, shared, cached):
    assert run("document", kind, {"max_num_batched_tokens": 96}, shared=shared)["cached"] == cached


def test_a_branch_inside_a_block_does_not_cost_the_prompts_last_state(run):
    options = {"max_num_batched_tokens": 1024}
    assert run("document", "kimi_k3_context", options, shared=384)["cached"] == 896


@pytest.mark.parametrize("kind", [ci("mamba"), long("kimi_k3_context")])
def test_partial_blocks_hit_after_a_restart(call, kind):
    """The turns have 764 and 893 tokens. The reply between them fills a block, at 768."""
    assert passed(call("restart", kind, CHUNKS | FINE))["hits"] == [752, 768, 880, 512]


@pytest.mark.parametrize("kind", [ci("mamba"), "kimi_k3_context"])
def test_a_partial_block_serves_only_prompts_with_all_of_its_tokens(run, kind):
    result = run("partial_blocks", kind, FINE)
    assert result["hits"] == [0, 48, 544, 512, 528, 544, 592, 624]
    assert result["superseded_in_each_group"] == 4  # at 48, 528, 544 and 592


@pytest.mark.parametrize(
    ("rest", "expected"),
    [
        (1, {"at_once": 1, "cached": [592] * 4}),
        (40, {"at_once": 2, "cached": [592, 512, 592, 592]}),
    ],
)
def test_a_burst_after_a_partial_block_loads_its_prefix_at_most_twice(run, rest, expected):
    assert run("forks", "kimi_k3_context", FINE, rest=rest) == expected


def test_a_partial_block_is_left_out_where_whole_blocks_serve_better(run):
    assert run("partial_loads", "kimi_k3_context", FINE) == {
        "questions": [[0, 592], [0, 512], [512, 592]],
        "handoff": [512, 512],
        "retention": [512, 512],
        "queries_after_own_hit": 0,
        "failed_query": [0, 512],
        "lost_state": [0, 544],
    }


def test_a_loaded_partial_block_is_not_saved_again(run):
    result = run("lost_partial_blocks", "kimi_k3_context", FINE)
    assert result == {"in_manager": [0, 0, 0], "in_vllm": 0}


@pytest.mark.parametrize(("failures", "cached"), [(1, 640), (5, 0)])
def test_a_failed_load_of_a_partial_block_is_tried_once_more(run, failures, cached):
    result = run("failing_loads", "kimi_k3_context", {}, failures=failures)
    assert result == {"loads": 2, "cached": cached}


@pytest.mark.parametrize("environment", ["triton", long("vllm-0.35.0")])
def test_partial_blocks_are_right_among_branches_and_preemptions(run, environment):
    options = {**FINE, "max_num_batched_tokens": 300, "environment": environment}
    result = run("crowd", "kimi_k3_context", options, continues=True)
    assert result == {"preempted": True, "loaded": True}


def test_a_foreign_block_under_the_replayed_window_prevents_saves(run):
    assert run("document", "deepseek_v41", {}, shared=384, foreign=True)["cached"] == 384


@pytest.mark.parametrize("retention", [0, None])
@pytest.mark.parametrize("kind", kinds.TENSORS)
def test_every_byte_is_right_among_branches_and_preemptions(run, kind, retention):
    options = {"max_num_batched_tokens": 300, "prefix_cache_retention_interval": retention}
    assert run("crowd", kind, options) == {"preempted": True, "loaded": True}


@pytest.mark.parametrize(
    ("kind", "loads"), [("context", 2), ("deepseek_v41", 1), ("draft_window", 2)]
)
def test_a_load_that_fails_on_one_rank_is_computed(run, kind, loads):
    """A load in a step, or one of several groups, is tried once more."""
    assert run("failing_loads", kind, {}, failures=5)["loads"] == loads


@pytest.mark.parametrize("kind", ["context_heads", "deepseek_v41", "kimi_k3_dspark"])
def test_each_rank_may_have_its_own_manager(call, kind):
    assert passed(call("restart", kind, CHUNKS, hosts=2)) == call("restart", kind, CHUNKS)


@pytest.mark.parametrize("kind", ["context", "deepseek_v41", "draft_window", "kimi_k3_context"])
def test_the_previous_release_has_the_right_bytes_too(call, kind):
    options = {**CHUNKS, "environment": "vllm-0.35.0"}
    assert min(passed(call("restart", kind, options))["hits"]) >= 512


def test_control_context_ranks_that_load_each_others_slots_have_wrong_bytes(call):
    assert "wrong bytes" in call("restart", "context", {}, swapped_ranks=True)["failure"]


@pytest.mark.parametrize("change", ["order", "ranks", "interleave"])
def test_engines_that_divide_the_context_differently_share_nothing(call, change):
    """With recurrent states, vLLM's hashes are the same for any number of ranks."""
    changes = {
        "order": settings_of("kimi_k3_context", reversed_context=True),
        "ranks": {"decode_context_parallel_size": 2},
        "interleave": {"cp_kv_cache_interleave_size": 64},
    }
    options = {"tensor_parallel_size": 4, "decode_context_parallel_size": 4}
    result = passed(call("restart", "kimi_k3_context", options, changes=changes[change]))
    assert result["hits"][0] == 0
    assert "handoff is ignored" in call.log


def test_what_is_not_proven_is_refused_by_name(call):
    refusals = {
        "layers of the kind FutureSpec": settings_of("context", model="unknown"),
        "context parallelism": {"extra": {"orbitkv.share": "ranks"}},
    }
    for feature, options in refusals.items():
        error = call("run", "context", options, case="first_turns")["failure"].splitlines()[-1]
        assert f"does not support {feature}" in error


def test_a_backend_that_declares_no_support_gets_a_warning(call, run):
    run("first_turns", "ring", settings_of("ring", unproven=True))
    assert "UnprovenBackend declares no support for KV connectors" in call.log


@pytest.mark.ci
def test_a_step_looks_up_only_the_head_of_a_long_queue(run):
    result = run("long_queue", "dense", {"max_num_seqs": 4})
    assert result["cached"] == [64]
    assert result["lookups"] <= 64 + 4  # On a slow machine, searches run up to the limit of leases.


@pytest.mark.parametrize("kind", [ci("gemma3"), "only_windows"])
def test_the_next_turn_may_lack_the_end_of_the_template(in_turn, kind):
    requests = []
    for length, dropped in (257, 4), (271, 16):
        turn = {"prompt": tokens(length, length - dropped) + tokens("next", 40)}
        requests += [{"prompt": tokens(length, length)}, turn, {**turn, "salt": "computed"}]
    (results,) = in_turn(kind, asking(*requests))
    assert results[1::3] == [[224, reply] for _, reply in results[2::3]]
