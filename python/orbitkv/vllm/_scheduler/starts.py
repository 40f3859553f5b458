"""Measures and estimates the costs of a hit, from which _common/overlap.py chooses when it runs."""

from __future__ import annotations

import collections
import logging
import math
import time
from collections.abc import Sequence

from .._common.overlap import BUDGET_STEPS, Choice, Costs, Start, choose
from .._common.rules import Rules
from .._start.config import Options
from .request import TrackedRequest
from .step_times import StepTimes, end_of_media

_GUESSED_DECODE_S = 0.01
# So many fill a step's budget until a copy has been measured. A large model takes about 50 ms.
_UNMEASURED_TOKENS = 2048
# A copy shorter than this shows mostly its latency. It can raise the rate, but not lower it.
_MIN_SAMPLE_S = 0.002
# The fastest of so many counts, because copies can share the link.
_SAMPLES = 8
# A copy is late after twice its budget and this part of orbitkv.timeout_ms.
_TIMEOUT_PART = 0.05
# After a late or failed copy has ended, requests wait for their whole loads for so long.
_PAUSE_S = 10


class Starts:
    def __init__(self, options: Options, times: StepTimes, rules: Rules) -> None:
        self._options, self._times, self._rules = options, times, rules
        self._rates: collections.deque[float] = collections.deque(maxlen=_SAMPLES)  # tokens per s
        self._spent_s = 0.0  # of this step's budget
        self._paused_until_s = -math.inf if rules.loads_in_step else math.inf
        self._link_busy_until_s = -math.inf  # with the loads of requests that wait
        self._has_logged = False

    @property
    def _step_s(self) -> float:
        return self._times.decode_s or _GUESSED_DECODE_S

    @property
    def _budget_s(self) -> float:
        return BUDGET_STEPS * self._step_s

    @property
    def patience_s(self) -> float:
        """For how long a worker waits for the copies of one step."""
        return 2 * self._budget_s + _TIMEOUT_PART * self._options.timeout_s

    def choose(self, request: TrackedRequest, load: range) -> Choice:
        if request.announcement or request.repeats_load:
            return Choice(Start.AT_END)
        now_s = time.monotonic()
        costs = Costs(self._copy_s(load), self._step_s, may_run_early=False)
        if now_s >= self._paused_until_s and request.is_hit_in_pool:
            # Without the time of the prefill it waits. Its step can then be measured.
            prefill_s = self._prefill_s(request, load)
            if prefill_s and not self._rates:  # A guessed copy must fit the budget by itself.
                prefill_s = 0
            costs = costs._replace(prefill_s=prefill_s, may_run_early=True)
        elif self._may_recompute(request, load):
            costs = costs._replace(recompute_s=self._recompute_s(load))
        return choose(costs, self._spent_s, max(self._link_busy_until_s - now_s, 0))

    def costs_of_overlap(self, request: TrackedRequest) -> Costs | None:
        """For the workers. None if its load must end before its pass begins."""
        if not self._can_overlap(request.load):
            return None
        copy_s = self._copy_s(request.load) if self._rates else 0
        return Costs(copy_s, self._step_s, self._prefill_s(request, request.load))

    def _can_overlap(self, load: range) -> bool:
        """A pass writes its keys and values before a layer's hook, so not into a loaded block."""
        return self._rules.waits_for_layers and load.stop % self._rules.step == 0

    def _prefill_s(self, request: TrackedRequest, load: range) -> float | None:
        if not self._can_overlap(load):
            return None
        return self._times.first_prefill_s(range(load.stop, request.prompt.request.num_tokens))

    def _copy_s(self, load: range) -> float:
        return len(load) / max(self._rates, default=_UNMEASURED_TOKENS / self._budget_s)

    def _recompute_s(self, load: range) -> float:
        return self._times.prefills.seconds(load)

    def _may_recompute(self, request: TrackedRequest, load: range) -> bool:
        if not self._options.recompute_slow_hits or request.always_loads:
            return False
        if not self._times.decode_s or self._recompute_s(load) >= self._budget_s:
            return False
        if load.start < end_of_media(request.prompt.request):  # An encoder's time is unknown.
            return False
        # An idle engine has no steps to wait for, and behind other prefills the wait is hidden.
        backlog_tokens, is_running = self._times.other_work(request)
        return is_running and backlog_tokens < self._times.min_tokens

    def admit(self, request: TrackedRequest) -> None:
        if request.load or request.start is Start.RECOMPUTED:
            self._spent_s += request.delay_s
        if not request.load:
            return
        if request.start is Start.AT_ONCE:
            if not self._has_logged:
                self._has_logged = True
                logging.getLogger("orbitkv").info("OrbitKV loads short hits in their first step")
        elif self._rates and self._rules.waits_for_layers and request.is_hit_in_pool:
            begins_s = max(self._link_busy_until_s, time.monotonic())
            self._link_busy_until_s = begins_s + self._copy_s(request.load)

    def end_step(self) -> None:
        self._spent_s = 0

    def note_copies(self, copies: Sequence[tuple[int, float]]) -> None:
        """The blocks and seconds that the ranks have reported together. The slowest counts."""
        blocks, seconds = min(copies, key=lambda each: each[0] / each[1])
        rate = blocks * self._rules.step / seconds
        if seconds >= _MIN_SAMPLE_S or rate > max(self._rates, default=0):
            self._rates.append(rate)

    def pause(self) -> None:
        """A copy has failed, is late, or has ended late."""
        self._paused_until_s = max(self._paused_until_s, time.monotonic() + _PAUSE_S)
        self._rates.clear()
