"""The cost model: it times vLLM's steps and the copies, and applies two pure rules to a hit.

_adapter/break_even.py says how much of a hit on a slow source is worth its reads, and
_common/overlap.py when the request runs.
"""

from __future__ import annotations

import collections
import itertools
import logging
import math
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..._adapter.break_even import BreakEven, Cut, PrefillTimes
from ..._adapter.hints import Hint
from .._common.overlap import BUDGET_STEPS, Choice, Costs, Start, choose
from .._common.request_params import always_loads
from .._common.rules import Rules
from .._start.config import Options
from .managers import Managers
from .queue import Queue
from .request import IN_BATCH, LOADERS, State, TrackedRequest
from .search import Hit

if TYPE_CHECKING:
    from vllm.v1.core.sched.output import SchedulerOutput

# A step with fewer prefill tokens shows mostly its fixed cost, unless half its budget is less.
_MIN_MEASURED_TOKENS = 1024
# The same for the estimate of a single pass, which may be rougher.
_MIN_PASS_TOKENS = 256
# If vLLM's own limit is not known.
_GUESSED_STEP_TOKENS = 2048
# vLLM has a few steps under way. More than this means that it has dropped some without a result.
_MAX_OPEN_STEPS = 64
# The fastest of so many decode steps counts, so that one pause does not.
_DECODE_SAMPLES = 3
# So many requests keep a GPU busy for longer than any load takes.
_MAX_COUNTED_REQUESTS = 1024
# The steps by which a running engine is late for a load: its start, its end and the report of that.
_STEPS_FOR_A_LOAD = 3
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


@dataclass
class _Step:
    planned_s: float
    prefill_tokens: int
    position: float  # the mean of those tokens
    is_measured: bool


class CostModel:
    def __init__(self, options: Options, rules: Rules, managers: Managers, queue: Queue) -> None:
        self._options, self._rules, self._managers, self._queue = options, rules, managers, queue
        self.break_even = BreakEven()
        self.prefills = self.break_even.prefills  # without the fixed time of a step
        self._passes, self._step_tokens = PrefillTimes(), _GUESSED_STEP_TOKENS
        if math.isfinite(queue.batching.step_tokens):
            self._step_tokens = int(queue.batching.step_tokens)
        self._min_tokens = min(_MIN_MEASURED_TOKENS, self._step_tokens // 2 + 1)
        self._long_step_s = 0.0  # of the latest step whose prefill was measured
        self._decodes_s: collections.deque[float] = collections.deque(maxlen=_DECODE_SAMPLES)
        self._open_steps: collections.deque[_Step] = collections.deque()
        self._ended_s = 0.0  # of the latest step
        self._rates: collections.deque[float] = collections.deque(maxlen=_SAMPLES)  # tokens per s
        self._spent_s = 0.0  # of this step's budget
        self._paused_until_s = -math.inf if rules.loads_in_step else math.inf
        self._link_busy_until_s = -math.inf  # with the loads of requests that wait
        self._has_logged = False

    # Measurements.

    def begin_step(self, step: SchedulerOutput, waits_for_loads: bool) -> None:
        self._spent_s = 0
        scheduled = step.num_scheduled_tokens
        tokens, positions, has_media = 0, 0.0, False
        if sum(scheduled.values()) > len(scheduled):
            for request_id, count in scheduled.items():
                if count == 1 or request_id not in self._queue.requests:
                    continue
                prompt = self._queue.requests[request_id].prompt
                request = prompt.request
                if request.num_computed_tokens + 1 < request.num_tokens:  # Others verify drafts.
                    tokens += count
                    positions += count * (request.num_computed_tokens + count / 2)
                    has_media |= request.num_computed_tokens < prompt.end_of_media()
        if len(self._open_steps) == _MAX_OPEN_STEPS:
            self._open_steps.clear()
        is_measured = bool(scheduled) and not has_media
        self._open_steps.append(
            _Step(time.monotonic(), tokens, positions / max(tokens, 1), is_measured)
        )
        if waits_for_loads:  # A worker in this process also delays the results of earlier steps.
            for each in self._open_steps:
                each.is_measured = False

    def end_step(self) -> None:
        """Steps end in their order. One that was planned early began when the one before ended."""
        if not self._open_steps:
            return
        step, now_s = self._open_steps.popleft(), time.monotonic()
        seconds, self._ended_s = now_s - max(step.planned_s, self._ended_s), now_s
        if not step.is_measured:
            return
        fixed_s = min(self.decode_s, seconds / 2)
        if step.prefill_tokens >= _MIN_PASS_TOKENS:
            self._passes.note(step.prefill_tokens, step.position, seconds - fixed_s)
        if step.prefill_tokens >= self._min_tokens:
            self.prefills.note(step.prefill_tokens, step.position, seconds - fixed_s)
            self._long_step_s = seconds
        elif not step.prefill_tokens:
            self._decodes_s.append(seconds)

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

    # Estimates.

    @property
    def decode_s(self) -> float:
        """Of a step without a prefill. It is 0 until one has ended."""
        return min(self._decodes_s, default=0)

    @property
    def _step_s(self) -> float:
        return self.decode_s or _GUESSED_DECODE_S

    @property
    def _budget_s(self) -> float:
        return BUDGET_STEPS * self._step_s

    @property
    def patience_s(self) -> float:
        """For how long a worker waits for the copies of one step."""
        return 2 * self._budget_s + _TIMEOUT_PART * self._options.timeout_s

    def first_prefill_s(self, tokens: range) -> float | None:
        """What these tokens add to their first step. None if such a step has yet to be measured."""
        tokens = tokens[: self._step_tokens]
        token_s = self._passes.token_s_near((tokens.start + tokens.stop) / 2)
        if token_s is None:
            return 0 if len(tokens) < _MIN_PASS_TOKENS else None
        return len(tokens) * token_s

    def _copy_s(self, load: range) -> float:
        return len(load) / max(self._rates, default=_UNMEASURED_TOKENS / self._budget_s)

    def _recompute_s(self, load: range) -> float:
        return self.prefills.seconds(load)

    def backlog_tokens(self, judged: TrackedRequest) -> int:
        """Those that other requests have yet to prefill."""
        requests = itertools.islice(self._queue.requests.values(), _MAX_COUNTED_REQUESTS)
        return sum(_tokens_to_prefill(each) for each in requests if each is not judged)

    # Decisions.

    def may_decline(self, request: TrackedRequest) -> bool:
        """Otherwise it loads whatever it finds."""
        if request.announcement or always_loads(request.prompt.request):
            return False
        return self._options.recompute_slow_hits

    def skip(self, request: TrackedRequest, hit: Hit, cuts: Sequence[Cut]) -> range:
        """The end of a hit on a slow source that should be recomputed. It may be empty."""
        backlog_tokens, is_running = self.backlog_tokens(request), self._queue.count(*IN_BATCH) > 0
        delay_s = self.decode_s * (_STEPS_FOR_A_LOAD if is_running else 1)
        if backlog_tokens >= self._min_tokens:  # The load may end in a step of a prefill.
            delay_s = max(delay_s, self._long_step_s)
        choice = self.break_even.choose(cuts, time.monotonic(), backlog_tokens, delay_s)
        skipped, prompt = range(choice.tokens, hit.tokens), request.prompt
        if choice.probe:
            keys = {}
            for number, group in prompt.rules.groups.items():
                blocks = group.blocks(skipped.stop, skipped.start)
                keys[number] = prompt.keys(number, blocks[: math.ceil(choice.probe * len(blocks))])
            self._managers.send_hint(Hint("prefetch"), keys)
        return skipped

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
        return self.first_prefill_s(range(load.stop, request.prompt.request.num_tokens))

    def _may_recompute(self, request: TrackedRequest, load: range) -> bool:
        if not self.may_decline(request) or not self.decode_s:
            return False
        if self._recompute_s(load) >= self._budget_s:
            return False
        if load.start < request.prompt.end_of_media():  # An encoder's time is unknown.
            return False
        # An idle engine has no steps to wait for, and after other prefills the wait is hidden.
        return self._queue.count(*IN_BATCH) > 0 and self.backlog_tokens(request) < self._min_tokens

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


def _tokens_to_prefill(tracked: TrackedRequest) -> int:
    """Those that are not computed, and will not be loaded."""
    request = tracked.prompt.request
    if tracked.state in LOADERS:
        in_hand = tracked.load.stop
    elif tracked.state is State.RUNNING:
        in_hand = request.num_computed_tokens - request.num_in_flight_tokens
    else:
        in_hand = max(tracked.own_hit, tracked.search.expected_tokens if tracked.search else 0)
    return max(int(request.num_tokens - in_hand), 0)
