"""On a release that it does not know, the connector picks a mode, and the engine always serves.

vllm_name_checks.py removes every name in turn. test_vllm_basic_mode.py has real older releases.
"""

import pytest
from forked import applying

BASIC = "later_release:knowing_only_0_35"
STATS = {"disable_log_stats": False}
# Its cache has room for one prompt of 300 tokens.
TIGHT = {"max_model_len": 320, "num_gpu_blocks_override": 12, "before_start": BASIC}
REQUIRED = {"orbitkv.require_full_mode": True}


def two_starts(in_turn, kind, change, **options):
    """Returns the mode and the hit of the second engine, whose reply must be the first one's."""
    engine = applying("mode_cases:mode_and_hit")
    options = {**STATS, "before_start": f"later_release:{change}", **options}
    (first,), (second,) = in_turn(kind, engine, engine, **options)
    assert first[::2] == second[::2] and first[1] == 0
    return second[:2]


def ci(*values):
    return pytest.param(*values, marks=pytest.mark.ci)


@pytest.mark.parametrize(
    ("kind", "change", "options", "mode", "cause"),
    [
        ("dense", "with_every_name", {}, "full", "but this is vLLM 0.99.0"),
        ("dense", "built_without_tags", {}, "full", "but this is vLLM 0.1.dev7"),
        ("dense", "called_0_32", {}, "basic", "supports vLLM 0.33 to 0.36, but this is vLLM 0.32"),
        ("dense", "called_0_23", {}, "off", "it needs vLLM 0.24 or later"),
        ("dense", "without_CONNECTOR", {}, "basic", "removed_name"),
        ("dense", "without_PREEMPTIONS", {}, "basic", "removed_name"),
        ci("dense", "without_CONNECTOR_WORKER", {}, "off", "removed_name"),
        ("dense", "without_WORKER", {}, "off", "removed_name"),
        ("dense", "without_LORA_FILES", {"enable_lora": True}, "off", "removed_name"),
        ("dense", "without_MULTI_CONNECTOR", {"adapter": "multi"}, "off", "removed_name"),
        ("gemma3", "without_HYBRIDS", {}, "off", "removed_name"),
        ("dense", "with_every_name", {"kv_sharing_fast_prefill": True}, "off", "fast-prefill"),
        ("dense", "with_a_new_required_hook", {}, "off", "vLLM requires new_hook"),
        # What basic mode refuses.
        ("dense", "with_a_new_setting", {}, "off", "unknown setting CacheConfig.share_layers"),
        ("gemma3", "knowing_only_0_35", {}, "off", "a sliding window"),
        ("chunked", "knowing_only_0_35", {}, "off", "basic mode does not support"),
        ("mamba", "knowing_only_0_35", {}, "off", "model_config.is_hybrid"),
        ("dense", "knowing_only_0_35", {"adapter": "multi"}, "off", "no MultiConnector"),
        ("dense", "knowing_only_0_35", {"enable_prefix_caching": False}, "off", "prefix-caching"),
        ("dense", "knowing_only_0_35", {"scheduling_policy": "priority"}, "off", "priority"),
        ("dense", "knowing_only_0_35", {"load_format": "dummy"}, "off", "load format 'dummy'"),
    ],
)
def test_the_first_mode_that_works_is_used(call, in_turn, kind, change, options, mode, cause):
    assert two_starts(in_turn, kind, change, **options) == [[mode], 0 if mode == "off" else 256]
    lines = [line for line in call.log.splitlines() if "OrbitKV is in " in line]
    assert len(lines) == 2, "one for each engine"
    assert all(f"is in {mode} mode" in line and cause in line for line in lines)


@pytest.mark.parametrize(
    ("change", "options", "message"),
    [
        ("knowing_only_0_35", {"extra": REQUIRED}, "and orbitkv.require_full_mode is set"),
        ("without_WORKER", {"extra": REQUIRED}, "and orbitkv.require_full_mode is set"),
        ("knowing_only_0_35", {"extra": {"orbitkv.typo": 1}}, "unknown option 'orbitkv.typo'"),
        ("with_every_name", {"extra": {"orbitkv.timeout_ms": "1"}}, "must be an int"),
        ("with_a_new_required_hook", {"extra": {"orbitkv.typo": 1}}, "unknown option"),
    ],
)
def test_what_still_fails_at_startup(call, change, options, message):
    options = {"before_start": f"later_release:{change}", **options}
    result = call("in_turn", "dense", options, engines=[{"calls": []}], through_peer=False)
    assert message in result["failure"]


def test_a_later_release_names_the_features_that_are_off(call, in_turn):
    engine = applying("mode_cases:features_off")
    later = {**engine, "before_start": "later_release:with_every_name"}
    (known,), (effects,) = in_turn("dense", engine, later, **STATS)
    assert known == [] and len(effects) == 3 and "every load takes two more steps" in effects
    (line,) = (line for line in call.log.splitlines() if "features are off" in line)
    assert all(effect in line for effect in effects)


def test_basic_mode_has_its_own_identity(in_turn):
    engine = applying("mode_cases:mode_and_hit")
    results = in_turn("dense", engine, {**engine, "before_start": BASIC}, engine, **STATS)
    assert [result[0][:2] for result in results] == [[["full"], 0], [["basic"], 0], [["full"], 256]]


def test_basic_mode_turns_off_when_the_prefix_cache_is_reset(call, in_turn):
    assert in_turn("dense", applying("mode_cases:new_weights"), before_start=BASIC) == [[[0, 0]]]
    assert "its weights may have changed" in call.log


def test_basic_mode_turns_off_if_the_weights_change_before_the_first_request(call, in_turn):
    engine = applying("mode_cases:new_weights_at_once")
    assert in_turn("dense", engine, before_start=BASIC, **STATS) == [[[["off"], 0, 0]]]
    assert "weights have changed" in call.log


@pytest.mark.parametrize("was_preempted", [False, True])
def test_basic_mode_neither_waits_for_nor_overtakes_a_skipped_request(in_turn, was_preempted):
    engine = applying("mode_cases:behind_a_skipped_request", was_preempted=was_preempted)
    assert in_turn("dense", engine, **TIGHT) == [[[0] * 10]]


def test_basic_mode_ends_a_save_before_its_blocks_are_overwritten(in_turn):
    assert in_turn("dense", applying("mode_cases:slow_saves"), **TIGHT) == [[[288] * 3]]


def test_the_requests_that_basic_mode_caches(in_turn):
    ((hits,),) = in_turn("dense", applying("mode_cases:requests"), **TIGHT)
    assert hits == {
        "plain": 256,
        "one salt": 256,
        "two salts": 0,
        "save limit": 96,
        "load limit": 64,
        "unknown parameter": 0,
    }
