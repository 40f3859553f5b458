"""What the tests of models with several groups of layers share in the tier and in SGLang."""

from engines import tokens
from sharing import FETCHED


def random_prompt(seed):
    return tokens(seed, 700)


def discovery_rounds(manager):
    return manager.metric("orbitkv_remote_stage_duration_seconds_count", stage="discovery_rpc")


def restore_through_a_peer(b, compute_on_a, run_on_b):
    """Returns the prompt and its result on B, whose tokens are those that `compute_on_a` gave."""
    prompt = random_prompt(0)
    expected, before = compute_on_a(prompt), b.metric(FETCHED)
    result = run_on_b(prompt)
    assert result["tokens"] == expected
    assert b.metric(FETCHED) > before
    return prompt, result
