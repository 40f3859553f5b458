"""After a drop, vLLM saves nothing that it has computed from older blocks, and starts afresh."""

import pytest
from forked import applying

SMALL = {"max_model_len": 320, "num_gpu_blocks_override": 21, "max_num_batched_tokens": 32}
MODES = {
    "full": SMALL,
    "no_overlap": {**SMALL, "extra": {"orbitkv.layerwise_loads": False}},
    "basic": {**SMALL, "before_start": "later_release:knowing_only_0_35"},
}


@pytest.mark.parametrize(
    "mode", [pytest.param("full", marks=pytest.mark.ci), "no_overlap", "basic"]
)
def test_a_running_request_saves_nothing_and_the_next_one_saves(in_turn, mode):
    engine = applying("drop_cases:request_during_a_drop")
    assert in_turn("dense", engine, **MODES[mode]) == [[[0, 256]]]


@pytest.mark.parametrize("mode", MODES)
def test_its_later_blocks_reach_no_save_through_another_request(in_turn, mode):
    engine = applying("drop_cases:requests_beside_an_older_one")
    assert in_turn("dense", engine, **MODES[mode]) == [[256]]


def test_a_conversation_that_began_on_its_blocks_saves_again(in_turn):
    assert in_turn("dense", applying("drop_cases:turns_after_an_heir"), **SMALL) == [[True]]


@pytest.mark.parametrize("mode", ["full", "basic"])
def test_a_drop_of_another_namespace_costs_nothing(in_turn, mode):
    engine = applying("drop_cases:drop_of_another_namespace")
    assert in_turn("dense", engine, **MODES[mode]) == [[[256, 256]]]
