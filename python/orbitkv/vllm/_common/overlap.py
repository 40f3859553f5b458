"""The rule for when a request runs: as soon as the rest of its copy fits under its pass.

The scheduler applies it to a new hit, and each worker to a copy under way. Nothing here reads a
clock. A hit on an SSD or a peer has been cut before, by ../../_adapter/break_even.py.
"""

from __future__ import annotations

import enum
import math
from typing import NamedTuple

# A request that waits for its load is so many decode steps late. So the batch may wait as long.
BUDGET_STEPS = 2
# The last layers of a pass follow the copy.
_OVERLAPPED_PART = 7 / 8
# A request runs one to two steps after a worker has reported its load.
_LEAD_STEPS = 1.5


class Start(enum.Enum):
    """When a request runs."""

    AT_ONCE = enum.auto()  # The load is a part of its first step.
    IN_MID_COPY = enum.auto()  # When every rank finds that the rest fits.
    AT_END = enum.auto()  # After its load, if it has one. vLLM knows of a failure by then.
    RECOMPUTED = enum.auto()  # At once, without a load.


class Costs(NamedTuple):
    """Of one hit."""

    copy_s: float  # if it has the link to itself
    step_s: float  # without a prefill
    # What the request adds to its first pass. None if that pass cannot begin during the copy.
    prefill_s: float | None = None
    may_run_early: bool = True  # whether vLLM can take that pass back, and the hit is in the pool
    recompute_s: float = math.inf  # of the hit's own tokens, if the request may compute them


class Choice(NamedTuple):
    start: Start
    delay_s: float = 0  # of the whole batch


def choose(costs: Costs, spent_s: float = 0, backlog_s: float = 0) -> Choice:
    """Earlier hits delay this step by `spent_s`, and keep the link busy for `backlog_s`."""
    budget_s = BUDGET_STEPS * costs.step_s
    if not costs.may_run_early:
        if spent_s + costs.recompute_s < budget_s:
            return Choice(Start.RECOMPUTED, costs.recompute_s)
        return Choice(Start.AT_END)
    exposed_s = costs.copy_s - _OVERLAPPED_PART * (costs.prefill_s or 0)
    if spent_s + max(backlog_s + exposed_s, 0) <= budget_s:
        return Choice(Start.AT_ONCE, max(exposed_s, 0))
    if costs.prefill_s is None or costs.copy_s <= budget_s:  # The latter only waits for others.
        return Choice(Start.AT_END)
    return Choice(Start.IN_MID_COPY)


class Progress(NamedTuple):
    """Of a copy whose stages have equal sizes."""

    stages: int
    ended: int
    busy_s: float  # for which the link has served those
    quiet_s: float  # since the latest one ended


def rest_fits(costs: Costs, progress: Progress) -> bool:
    """Whether the request could run from the next step on without delaying the batch."""
    stages, ended, busy_s, quiet_s = progress
    if ended == 0:
        return False
    stage_s = max(busy_s / ended, costs.copy_s / stages)
    if quiet_s > 2 * stage_s:  # The manager has stalled, or serves another load.
        return False
    left_s = (stages - ended) * stage_s - min(quiet_s, stage_s)
    pass_s = costs.step_s + (costs.prefill_s or 0)
    return left_s <= pass_s * (stages - 1) / stages + _LEAD_STEPS * costs.step_s
