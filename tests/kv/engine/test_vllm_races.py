"""vLLM prefills the head of a hit while its tail is read. race_cases.py has the cases."""

import pytest
from engines import TOKEN_BYTES, model
from forked import passed

OPTIONS = {"max_num_batched_tokens": 96, "block_size": 32, "disable_log_stats": False}
# The tiny model has 4 layers, and 2 KV heads of 32 numbers in float32.
TINY_TOKEN_BYTES = 4 * 2 * 2 * 32 * 4
MODELS = pytest.mark.parametrize(
    "real_model", [False, pytest.param(True, marks=pytest.mark.long)], ids=["tiny", "smollm2"]
)


@pytest.fixture
def case(call):
    def case(name, real_model=False, **arguments):
        options = OPTIONS | ({"model": model()} if real_model else {})
        disk = 256 * (TOKEN_BYTES if real_model else TINY_TOKEN_BYTES)
        arguments |= {"case": "apply", "function": f"race_cases:{name}", "disk_bytes_per_s": disk}
        return passed(call("run", "dense", options, **arguments))

    return case


@pytest.mark.parametrize("failures", [0, 1])
def test_the_tail_of_a_race_may_overlap_its_pass(call, failures):
    options = OPTIONS | {"before_start": "layer_loads:divide_layers"}
    arguments = {"function": "overlap_cases:raced_tail", "disk_bytes_per_s": 256 * TINY_TOKEN_BYTES}
    result = passed(call("run", "dense", options, case="apply", failures=failures, **arguments))
    assert result == {"start": "IN_MID_COPY", "is_right": True}


@MODELS
@pytest.mark.parametrize("in_pool", [0, 64])
def test_a_raced_hit_has_the_logits_of_a_prefill_and_true_counts(case, in_pool, real_model):
    assert case("counts", real_model, in_pool=in_pool) == {}


@MODELS
@pytest.mark.parametrize(
    ("phase", "event"),
    [
        ("COMPUTING", "abort"),
        ("COMPUTING", "preempt"),
        ("COMPUTING", "failed_copy"),
        ("COMPUTING", "stall"),
        ("COMPUTING", "kill"),
        ("JOINED", "abort"),
        ("JOINED", "preempt"),
        ("JOINED", "kill"),
    ],
)
def test_a_disturbed_race_changes_no_reply(case, phase, event, real_model):
    assert case("disturbed", real_model, phase=phase, event=event) == {"wrong": 0}


def test_a_request_that_always_loads_does_not_race(case):
    assert case("always_loads") == {"cached": 512}


def test_a_race_ends_if_another_connector_loads_the_request(case):
    assert case("sibling_loads") == {"races": 0}


def test_a_race_ends_if_its_request_has_searched_again_and_missed(case):
    assert case("new_keys") == {"cached": 0, "requeues": 0, "declined": 0}


def test_a_tail_that_does_not_arrive_does_not_count_as_cached(case):
    assert case("lost_tail") == {"cached": 0, "killed": True}


@pytest.mark.long
def test_a_head_that_is_evicted_before_the_join_counts_once(case):
    assert case("lost_head") == {"cached": 512, "hits": 512, "logged": [512, 512]}
