"""Times vLLM's steps, and estimates the work that lies ahead of a request."""

from __future__ import annotations

import collections
import itertools
import math
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from ..._adapter.break_even import PrefillTimes
from .batching import Batching
from .request import IN_BATCH, LOADERS, State, TrackedRequest

if TYPE_CHECKING:
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.request import Request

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


@dataclass
class _Step:
    planned_s: float
    prefill_tokens: int
    position: float  # the mean of those tokens
    is_measured: bool


class OtherWork(NamedTuple):
    backlog_tokens: int  # that other requests have yet to prefill
    is_running: bool  # whether any of them is


class StepTimes:
    def __init__(
        self, batching: Batching, requests: Mapping[str, TrackedRequest], prefills: PrefillTimes
    ) -> None:
        self._requests = requests
        self.prefills = prefills  # without the fixed time of a step
        self.min_tokens = _MIN_MEASURED_TOKENS
        self._passes, self._step_tokens = PrefillTimes(), _GUESSED_STEP_TOKENS
        if math.isfinite(batching.step_tokens):
            self._step_tokens = int(batching.step_tokens)
            self.min_tokens = min(self.min_tokens, self._step_tokens // 2 + 1)
        self.prefill_s = 0.0  # of the latest step whose prefill was measured
        self._decodes_s: collections.deque[float] = collections.deque(maxlen=_DECODE_SAMPLES)
        self._open_steps: collections.deque[_Step] = collections.deque()
        self._ended_s = 0.0  # of the latest step

    @property
    def decode_s(self) -> float:
        """Of a step without a prefill. It is 0 until one has ended."""
        return min(self._decodes_s, default=0)

    def first_prefill_s(self, tokens: range) -> float | None:
        """What these tokens add to their first step. None if such a step has yet to be measured."""
        tokens = tokens[: self._step_tokens]
        token_s = self._passes.token_s_near((tokens.start + tokens.stop) / 2)
        if token_s is None:
            return 0 if len(tokens) < _MIN_PASS_TOKENS else None
        return len(tokens) * token_s

    def begin_step(self, step: SchedulerOutput, waits_for_loads: bool) -> None:
        scheduled = step.num_scheduled_tokens
        tokens, positions, has_media = 0, 0.0, False
        if sum(scheduled.values()) > len(scheduled):
            for request_id, count in scheduled.items():
                if count == 1 or request_id not in self._requests:
                    continue
                request = self._requests[request_id].prompt.request
                if request.num_computed_tokens + 1 < request.num_tokens:  # Others verify drafts.
                    tokens += count
                    positions += count * (request.num_computed_tokens + count / 2)
                    has_media |= request.num_computed_tokens < end_of_media(request)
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
        if step.prefill_tokens >= self.min_tokens:
            self.prefills.note(step.prefill_tokens, step.position, seconds - fixed_s)
            self.prefill_s = seconds
        elif not step.prefill_tokens:
            self._decodes_s.append(seconds)

    def other_work(self, judged: TrackedRequest) -> OtherWork:
        tokens, is_running = 0, False
        for each in itertools.islice(self._requests.values(), _MAX_COUNTED_REQUESTS):
            if each is not judged:
                tokens += max(each.prompt.request.num_tokens - _tokens_in_hand(each), 0)
                is_running |= each.state in IN_BATCH
        return OtherWork(tokens, is_running)


def _tokens_in_hand(tracked: TrackedRequest) -> int:
    """Those that are computed, or will be loaded."""
    request = tracked.prompt.request
    if tracked.state in LOADERS:
        return tracked.load.stop
    if tracked.state is State.RUNNING:
        return int(request.num_computed_tokens - request.num_in_flight_tokens)
    return max(tracked.own_hit, tracked.search.expected_tokens if tracked.search else 0)


def end_of_media(request: Request) -> int:
    places = (feature.mm_position for feature in request.mm_features or ())
    return max((place.offset + place.length for place in places), default=0)
