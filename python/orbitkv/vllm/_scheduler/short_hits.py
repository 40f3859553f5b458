"""Spares a hit the steps that an asynchronous load waits.

A hit in the pool is copied in its request's first step, for which the whole batch waits. So the
copies of one step have a budget. If the pass can wait for each layer, what fits under the request's
own prefill is free, and a longer hit is admitted as soon as the rest of it fits.
Where a copy in the step is not possible, a hit whose prefill takes less time than those steps is
recomputed.
"""

from __future__ import annotations

import collections
import logging
import math
import time
from collections.abc import Sequence

from .._common.messages import Overlap
from .._common.rules import Rules
from .._start.config import Options
from .request import Path, TrackedRequest
from .step_times import StepTimes, end_of_media

# An asynchronous load makes its request so many decode steps late. This is also the budget.
_STEPS = 2
_GUESSED_DECODE_S = 0.01
# The budget until a copy has been measured. Even a large model's copy of it takes about 50 ms.
_UNMEASURED_TOKENS = 2048
# A copy shorter than this shows mostly its latency. It can raise the rate, but not lower it.
_MIN_SAMPLE_S = 0.002
# The fastest of so many counts, because copies can share the link.
_SAMPLES = 8
# A copy is late after twice its budget and this part of orbitkv.timeout_ms.
_TIMEOUT_PART = 0.05
# The last layers of a pass follow the copy.
_OVERLAPPED_PART = 7 / 8
# After a late or failed copy has ended, loads are asynchronous for so long.
_PAUSE_S = 10


class ShortHits:
    def __init__(self, options: Options, times: StepTimes, rules: Rules) -> None:
        self._options, self._times, self._rules = options, times, rules
        self._may_copy = rules.loads_in_step
        self._rates: collections.deque[float] = collections.deque(maxlen=_SAMPLES)  # tokens per s
        self._spent = 0.0  # the part of this step's budget
        self._paused_until_s = -math.inf
        self._link_busy_until_s = -math.inf  # with the loads of requests that wait
        self._has_logged = False

    @property
    def _step_s(self) -> float:
        return self._times.decode_s or _GUESSED_DECODE_S

    @property
    def _budget_s(self) -> float:
        return _STEPS * self._step_s

    @property
    def patience_s(self) -> float:
        """For how long a worker waits for the copies of one step."""
        return 2 * self._budget_s + _TIMEOUT_PART * self._options.timeout_s

    def path_of(self, request: TrackedRequest, load: range) -> Path:
        if request.announcement or request.repeats_load:
            return Path.ASYNCHRONOUS
        is_on = self._may_copy and time.monotonic() >= self._paused_until_s
        if is_on and request.is_hit_in_pool:
            return self._path_from_pool(request, load)
        if self._is_faster_to_recompute(request, load):
            return Path.RECOMPUTED
        return Path.ASYNCHRONOUS

    def _path_from_pool(self, request: TrackedRequest, load: range) -> Path:
        backlog_s = max(self._link_busy_until_s - time.monotonic(), 0)
        if self._spent + self._cost_in_step(request, load, backlog_s) <= 1:
            return Path.IN_STEP
        if request.has_raced or self._copy_cost(load) <= 1:  # The latter only waits for others.
            return Path.ASYNCHRONOUS
        # A step that waits for no load can be measured, which the next such hit then knows.
        if self._prefill_under(request, load) is None:
            return Path.ASYNCHRONOUS
        return Path.EARLY

    def _prefill_under(self, request: TrackedRequest, load: range) -> float | None:
        """The seconds of prefill during which the load can go on. None if none can, or is known."""
        if not self._can_overlap(load):
            return None
        return self._times.first_prefill_s(range(load.stop, request.prompt.request.num_tokens))

    def _can_overlap(self, load: range) -> bool:
        """A pass writes its keys and values before a layer's hook, so not into a loaded block."""
        return self._rules.waits_for_layers and load.stop % self._rules.step == 0

    def overlap_of(self, request: TrackedRequest, load: range) -> Overlap | None:
        if not self._can_overlap(load):
            return None
        return Overlap(self._copy_s(load), self._prefill_under(request, load) or 0, self._step_s)

    def _cost_in_step(self, request: TrackedRequest, load: range, backlog_s: float = 0) -> float:
        """The part of a step's budget that the batch would wait."""
        free_s = _OVERLAPPED_PART * (self._prefill_under(request, load) or 0) if self._rates else 0
        return max(self._copy_cost(load) + (backlog_s - free_s) / self._budget_s, 0)

    def _is_faster_to_recompute(self, request: TrackedRequest, load: range) -> bool:
        if not self._options.recompute_slow_hits or request.always_loads:
            return False
        if not self._times.decode_s or self._spent + self._prefill_cost(load) >= 1:
            return False
        if load.start < end_of_media(request.prompt.request):  # An encoder's time is unknown.
            return False
        # An idle engine has no steps to wait for, and behind other prefills the wait is hidden.
        backlog_tokens, is_running = self._times.other_work(request)
        return is_running and backlog_tokens < self._times.min_tokens

    def _copy_cost(self, load: range) -> float:
        if not self._rates:
            return len(load) / _UNMEASURED_TOKENS
        return self._copy_s(load) / self._budget_s

    def _copy_s(self, load: range) -> float:
        """0 until a copy has been measured."""
        return len(load) / max(self._rates, default=math.inf)

    def _prefill_cost(self, load: range) -> float:
        return self._times.prefills.seconds(load) / self._budget_s

    def admit(self, request: TrackedRequest) -> None:
        if request.path is Path.IN_STEP and request.load:
            self._spent += self._cost_in_step(request, request.load)
            if not self._has_logged:
                self._has_logged = True
                logging.getLogger("orbitkv").info("OrbitKV loads short hits in their first step")
        elif request.load and self._rules.waits_for_layers and request.is_hit_in_pool:
            begins_s = max(self._link_busy_until_s, time.monotonic())
            self._link_busy_until_s = begins_s + self._copy_s(request.load)
        elif request.path is Path.RECOMPUTED and request.hit:
            self._spent += self._prefill_cost(range(request.own_hit, request.hit.tokens))

    def end_step(self) -> None:
        self._spent = 0

    def note_copies(self, copies: Sequence[tuple[int, float]]) -> None:
        """The blocks and seconds that the ranks have reported together. The slowest counts."""
        blocks, seconds = min(copies, key=lambda each: each[0] / each[1])
        rate = blocks * self._rules.step / seconds
        if seconds >= _MIN_SAMPLE_S or rate > max(self._rates, default=0):
            self._rates.append(rate)

    def pause(self) -> None:
        """A copy has failed, is late, or has ended late."""
        self._paused_until_s = time.monotonic() + _PAUSE_S
        self._rates.clear()
