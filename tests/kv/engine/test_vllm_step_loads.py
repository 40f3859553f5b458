"""Short hits are loaded in their first step, or recomputed. step_load_cases.py has the cases."""

import kinds
import pytest
from engines import model, private_network, tokens
from kvharness import Deployment, wait_for

CHUNKS = {"max_num_batched_tokens": 64, "block_size": 32}
OLDER = {"environment": "vllm-0.35.0"}


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.fixture
def case(run):
    def case(name, kind="dense", options=None, **arguments):
        return run("apply", kind, options or {}, function=f"step_load_cases:{name}", **arguments)

    return case


@pytest.mark.parametrize(
    ("kind", "options", "waits"),
    [
        ("dense", {}, False),
        long("dense", {"extra": {"orbitkv.share": "ranks"}}, False),
        long("mla", {}, False),
        long("dense", {"outer_role": "kv_producer"}, False),
        long("dense", OLDER, True),
        long("gemma3", {}, True),
    ],
)
def test_a_hit_waits_no_step_where_vllm_can_take_that_step_back(case, kind, options, waits):
    assert case("steps_of_a_hit", kind, options) == {"waited": waits, "cached": 128}


def test_the_copies_of_a_step_have_a_budget(case):
    result = case("burst", options={"max_num_seqs": 8})
    assert result == {"in_step": 3, "asynchronous": 2, "cached": [64] * 5}


@pytest.mark.parametrize("real_model", [False, long(True)], ids=["tiny", "smollm2"])
@pytest.mark.parametrize(
    ("fault", "then", "next_step"),
    [
        ("half", "", "prefill"),
        ("half", "", "decode"),
        ("half", "", "none"),
        ("half", "abort", "prefill"),
        ("half", "preempt", "prefill"),
        ("late", "", "decode"),
        ("late", "abort", "prefill"),
        ("killed", "", "decode"),
    ],
)
def test_a_failed_copy_changes_no_reply(case, fault, then, next_step, real_model):
    options = CHUNKS | ({"model": model()} if real_model else {})
    result = case("failure", options=options, fault=fault, then=then, next_step=next_step)
    assert result == {"wrong": 0}


@pytest.mark.parametrize("aborts", [False, True], ids=["preempted", "aborted"])
def test_a_request_that_vllm_admits_beside_a_failed_copy_leaves_no_wrong_block(case, aborts):
    assert case("ignored_answer", options={"block_size": 32}, aborts=aborts) == {"wrong": 0}


def test_a_request_that_vllm_admits_without_asking_leaves_no_wrong_block(case):
    options = {"block_size": 32, "outer_role": "kv_both"}
    assert case("ignored_answer", options=options, aborts=True, is_asked=False) == {"wrong": 0}


def test_a_hit_on_the_newest_blocks_of_a_loading_request_depends_on_its_load(case):
    assert case("hit_on_newest_blocks") == {"is_reader": True}


def test_a_failure_that_is_not_reported_changes_replies(case):
    arguments = {"fault": "half", "then": "", "next_step": "decode", "hidden": True}
    assert case("failure", options=CHUNKS, **arguments)["wrong"] > 0


def test_a_stalled_manager_delays_the_batch_once(case):
    assert case("stalled_manager") == {"late": 1, "cached": [128] * 3}


def test_a_hybrid_model_recomputes_a_hit_that_is_shorter_than_its_wait(case):
    result = case("short_hit_beside_a_decode", "gemma3", {"disable_log_stats": False})
    assert result == {"idle": 128, "short": 0, "long": 256, "always": 128, "declined": 128}


@pytest.mark.long
def test_a_copy_that_fails_on_one_tensor_rank_changes_no_reply(tmp_path):
    with private_network(), Deployment(tmp_path) as kv:
        options = {"processes": True, "tensor_parallel_size": 2, **CHUNKS}
        # The test sends functions to the workers.
        env = {"CPU_ASYNC_SCHEDULING": "1", "VLLM_ALLOW_INSECURE_SERIALIZATION": "1"}
        engine = kinds.start(kv, "dense", kv.manager(), env=env, **options)

        def replies(*prompts, **arguments):
            return [each["tokens"] for each in engine.generate(*prompts, **arguments)]

        def forget():
            wait_for(lambda: engine.call("reset"), "the saves to end")

        prefix = tokens(1, 128)
        prompts = [prefix + tokens(10 + n, length) for n, length in enumerate((150, 5, 40))]
        right = replies(*prompts, salt="computed")
        replies([*prefix, 5], max_tokens=1)
        forget()
        engine.call("zero_kv_cache")
        engine.call("halve_next_load_of_last_rank")
        assert replies(*prompts) == right
        assert engine.call("metric", "num_preemptions") == 1, "the copy was in its step"
        assert replies(*prompts) == right
        forget()
        assert replies(*prompts) == right
