"""A load goes on during its request's first pass. overlap_cases.py has the cases."""

import pytest
from engines import model

OPTIONS = {
    "max_num_batched_tokens": 64,
    "block_size": 32,
    "disable_log_stats": False,
    "before_start": "layer_loads:divide_layers",
}


def ci(*values):
    return pytest.param(*values, marks=pytest.mark.ci)


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.fixture
def case(run):
    def case(name, kind="dense", options=None, **arguments):
        function = name if ":" in name else f"overlap_cases:{name}"
        return run("apply", kind, OPTIONS | (options or {}), function=function, **arguments)

    return case


@pytest.mark.parametrize(
    ("admission", "kind", "options"),
    [
        ci("at once", "dense", {}),
        ci("early", "dense", {}),
        ("early", "dense", {"async_scheduling": False}),
        ("early", "mla", {"max_num_batched_tokens": 1024}),
    ],
)
def test_a_pass_waits_for_each_layer(case, admission, kind, options):
    result = case("hit", kind, options, admission=admission)
    assert result == {"cached": 128, "is_right": True, "overlaps": 1, "preemptions": 0}


@pytest.mark.ci
def test_a_full_graph_waits_for_the_whole_load(case):
    result = case("hit", admission="early", hooks="full graph")
    assert result == {"cached": 128, "is_right": True, "overlaps": 0, "preemptions": 0}


@pytest.mark.ci
def test_a_pass_that_has_skipped_the_hooks_is_discarded(case):
    result = case("hit", admission="early", hooks="model")
    assert result == {"cached": 128, "is_right": True, "overlaps": 1, "preemptions": 1}


def test_a_pass_that_reads_too_early_changes_the_reply(case):
    assert not case("hit", admission="early", hooks="bug")["is_right"]


@pytest.mark.parametrize("real_model", [False, long(True)], ids=["tiny", "smollm2"])
@pytest.mark.parametrize(
    ("admission", "fault", "then"),
    [
        ("at once", "lost", ""),
        ("at once", "late", "abort"),
        ("early", "lost", ""),
        ("early", "lost", "abort"),
        ("early", "lost", "preempt"),
        ("early", "late", ""),
        ("early", "late", "preempt"),
        ("early", "killed", ""),
    ],
)
def test_a_failed_layer_changes_no_reply(case, admission, fault, then, real_model):
    options = {"model": model()} if real_model else {}
    result = case("failure", options=options, admission=admission, fault=fault, then=then)
    assert result == {"wrong": 0, "failed": 1}


@pytest.mark.parametrize("then", [ci(""), "abort"])
def test_a_layer_that_fails_before_the_step_changes_no_reply(case, then):
    assert case("failure_before_the_step", then=then) == {"wrong": 0}


def test_a_request_that_vllm_admits_beside_a_failed_layer_leaves_no_wrong_block(case):
    options = {"max_num_batched_tokens": 512}
    assert case("step_load_cases:ignored_answer", options=options, aborts=True) == {"wrong": 0}


def test_the_blocks_of_an_aborted_request_outlast_its_copy(case):
    assert case("abort_while_waiting") == {"held": [4, 0], "wrong": 0}


def test_a_stalled_load_does_not_delay_the_batch(case):
    assert case("stalled_manager") == {"waiting": 1, "cached": 128, "is_right": True}


@pytest.mark.parametrize("in_step", [ci(True), False])
def test_the_last_block_of_a_prompt_is_loaded_too(case, in_step):
    assert case("last_block", in_step=in_step) == {"cached": 127, "saves": 0}


@pytest.mark.parametrize(
    ("kind", "options"), [("gemma3", {}), ("dense", {"outer_role": "kv_both"})]
)
def test_other_engines_load_as_without_the_option(case, kind, options):
    assert case("last_block", kind, options, in_step=False)["cached"] == 96


@pytest.mark.parametrize(
    ("moment", "cached", "files"), [ci("before", 0, "new"), ("during", 192, "old")]
)
def test_a_hit_has_the_blocks_of_the_adapter_that_vllm_runs(case, moment, cached, files):
    result = case("replaced_adapter", options={"enable_lora": True}, moment=moment)
    assert result == {"cached": cached, "files": files}


@pytest.mark.parametrize(("in_place", "files"), [(False, "old"), (True, "new")])
def test_a_program_may_add_an_adapter_during_the_load_of_its_first_hit(case, in_place, files):
    result = case("added_adapter", options={"enable_lora": True}, in_place=in_place)
    assert result == {"files": files}


@pytest.mark.parametrize("admission", ["at once", "early"])
def test_a_pass_with_ngram_speculation_waits_for_each_layer(case, admission):
    result = case("hit", "ngram", {"environment": "triton"}, admission=admission)
    assert result == {"cached": 128, "is_right": True, "overlaps": 1, "preemptions": 0}


@pytest.mark.parametrize("fault", ["lost", "late"])
def test_a_failed_layer_changes_no_reply_with_ngram_speculation(case, fault):
    options = {"environment": "triton"}
    result = case("failure", "ngram", options, admission="early", fault=fault, then="")
    assert result == {"wrong": 0, "failed": 1}


@pytest.mark.parametrize("admission", ["at once", "early"])
def test_ngram_speculation_samples_no_token_from_a_failed_layer(case, admission):
    """vLLM then asks for a step's failed loads before it calls wait_for_save()."""
    options = {"environment": "triton", "async_scheduling": False}
    result = case("failure_in_the_last_pass", "ngram", options, admission=admission)
    assert result == {"is_right": True, "failed": 1}
