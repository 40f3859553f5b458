"""What the tests of models with several groups of layers share in the tier and in SGLang."""

from engines import tokens
from sharing import FETCHED, MISSES


def random_prompt(seed):
    return tokens(seed, 700)


def discovery_rounds(manager):
    return manager.metric("orbitkv_remote_stage_duration_seconds_count", stage="discovery_rpc")


def restore_through_a_peer(b, compute_on_a, run_on_b):
    """Returns the prompt and its result on B, whose tokens are those that `compute_on_a` gave.

    A manager reports a miss if its peer stalls for 200 ms. Only then is another prompt needed.
    """

    def stalls():
        return b.metric(MISSES) - b.metric(MISSES, reason="not_found")

    for prompt in map(random_prompt, range(10)):
        expected = compute_on_a(prompt)
        before = stalls(), b.metric(FETCHED)
        result = run_on_b(prompt)
        assert result["tokens"] == expected
        if stalls() == before[0]:
            assert b.metric(FETCHED) > before[1]
            return prompt, result
    raise AssertionError("ten fetches from the peer failed")
