"""When a request runs. A decode step takes 10 ms, so a step's budget is 20 ms."""

import importlib
import sys
from unittest import mock

import pytest
from kvconnector import stand_in_modules

with mock.patch.dict(sys.modules, stand_in_modules()):
    overlap = importlib.import_module("orbitkv.vllm._common.overlap")
Costs, Start = overlap.Costs, overlap.Start


@pytest.mark.parametrize(
    ("costs", "spent", "backlog", "start", "delay"),
    [
        (Costs(20, 10), 0, 0, Start.AT_ONCE, 20),
        (Costs(21, 10), 0, 0, Start.AT_END, 0),
        (Costs(8, 10), 12, 0, Start.AT_ONCE, 8),
        (Costs(8, 10), 13, 0, Start.AT_END, 0),
        # Seven eighths of the request's own prefill hide the copy.
        (Costs(55, 10, 40), 0, 0, Start.AT_ONCE, 20),
        (Costs(56, 10, 40), 0, 0, Start.IN_MID_COPY, 0),
        (Costs(30, 10, 40), 20, 0, Start.AT_ONCE, 0),
        (Costs(30, 10, 0), 0, 0, Start.IN_MID_COPY, 0),
        # It waits behind other loads, but adds only its own copy to the step.
        (Costs(5, 10, 0), 0, 15, Start.AT_ONCE, 5),
        (Costs(5, 10, 0), 0, 16, Start.AT_END, 0),
        (Costs(30, 10, 40), 0, 26, Start.IN_MID_COPY, 0),
        # vLLM cannot take a step back, or the hit is on an SSD or a peer.
        (Costs(1, 10, 40, False), 0, 0, Start.AT_END, 0),
        (Costs(1, 10, None, False, 19), 0, 0, Start.RECOMPUTED, 19),
        (Costs(1, 10, None, False, 19), 1, 0, Start.AT_END, 0),
    ],
)
def test_a_new_hit(costs, spent, backlog, start, delay):
    assert overlap.choose(costs, spent, backlog) == (start, delay)


@pytest.mark.parametrize(
    ("prefill", "stage", "quiet", "stages"),
    [(0, 10, 0, 8), (36, 10, 0, 4), (1000, 10, 0, 1), (36, 20, 0, 6), (1000, 10, 30, 8)],
    ids=["no prefill", "prefill", "long prefill", "slow link", "stalled"],
)
def test_a_request_runs_when_the_rest_of_its_copy_fits_under_its_pass(
    prefill, stage, quiet, stages
):
    """Eight stages should take 10 ms each, and a step 4 ms.

    A pass of 40 ms hides 35 ms of the copy, and 6 ms go by before it begins.
    """
    costs = Costs(80, 4, prefill)
    fits = (overlap.rest_fits(costs, overlap.Progress(8, n, n * stage, quiet)) for n in range(8))
    assert [*fits, True].index(True) == stages
