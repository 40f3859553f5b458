"""Applies the rule of _adapter/break_even.py to vLLM: times its steps, and judges its searches."""

from __future__ import annotations

import collections
import itertools
import math
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

from ..._adapter.break_even import BreakEven
from ..._adapter.cuts import Located, cuts_of
from ..._adapter.hints import Hint
from .._common.request_params import always_loads
from .._start.config import Options
from .batching import Batching
from .managers import Managers
from .request import State, TrackedRequest
from .search import Found

if TYPE_CHECKING:
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.request import Request

# A step with fewer prefill tokens shows mostly its fixed cost, unless half its budget is less.
_MIN_MEASURED_TOKENS = 1024
# vLLM has a few steps under way. More than this means that it has dropped some without a result.
_MAX_OPEN_STEPS = 64
# The steps by which a running engine is late for a load: its start, its end and the report of that.
_STEPS_FOR_A_LOAD = 3
# So many requests keep a GPU busy for longer than any load takes.
_MAX_COUNTED_REQUESTS = 1024


class _Step(NamedTuple):
    planned_s: float
    requests: int
    prefill_tokens: int
    position: float  # the mean of those tokens
    has_media: bool


class SlowHits:
    def __init__(
        self,
        options: Options,
        batching: Batching,
        managers: Managers,
        requests: Mapping[str, TrackedRequest],
    ) -> None:
        # The answers of other hosts have no forecasts.
        self._is_on = options.recompute_slow_hits and not managers.are_several
        self._managers, self._requests = managers, requests
        self._rule = BreakEven()
        self._min_tokens = _MIN_MEASURED_TOKENS
        if batching.step_size:
            self._min_tokens = min(self._min_tokens, batching.step_size.tokens // 2 + 1)
        self._open_steps: collections.deque[_Step] = collections.deque()
        self._ended_s = 0.0  # of the latest step
        self._decode_s = 0.0  # of the latest step without a prefill
        self._prefill_s = 0.0  # of the latest one that was measured

    def begin_step(self, step: SchedulerOutput) -> None:
        if not self._is_on:
            return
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
                    has_media |= request.num_computed_tokens < _end_of_media(request)
        if len(self._open_steps) == _MAX_OPEN_STEPS:
            self._open_steps.clear()
        position = positions / max(tokens, 1)
        self._open_steps.append(
            _Step(time.monotonic(), len(scheduled), tokens, position, has_media)
        )

    def end_step(self) -> None:
        """Steps end in their order. One that was planned early began when the one before ended."""
        if not self._open_steps:
            return
        step, now_s = self._open_steps.popleft(), time.monotonic()
        seconds, self._ended_s = now_s - max(step.planned_s, self._ended_s), now_s
        if step.prefill_tokens >= self._min_tokens and not step.has_media:
            self._rule.prefills.note(step.prefill_tokens, step.position, seconds)
            self._prefill_s = seconds
        elif step.requests and not step.prefill_tokens:
            self._decode_s = seconds

    def judge_of(self, request: TrackedRequest) -> Judge | None:
        """None if the request loads whatever it finds."""
        if not self._is_on or request.announcement or always_loads(request.prompt.request):
            return None
        return Judge(self, request)

    def min_rate(self, request: TrackedRequest, tokens: range) -> int:
        return self._rule.min_rate(tokens, self._managers.bytes_of(request.prompt.rules, tokens))

    def choose(
        self, request: TrackedRequest, start: int, found: Mapping[int, Found], asked_s: float
    ) -> range:
        prompt, rules = request.prompt, request.prompt.rules
        located = [
            Located(rules.groups[number], self._managers.block_bytes(number), *each)
            for number, each in found.items()
        ]
        # The time of an encoder is not measured, so the tokens of media are always loaded.
        shortest = _end_of_media(prompt.request)
        cuts = cuts_of(located, start, rules.step, asked_s, shortest)
        backlog_tokens, is_running = self._other_work(request)
        delay_s = self._decode_s * (_STEPS_FOR_A_LOAD if is_running else 1)
        if backlog_tokens >= self._min_tokens:  # The load may end in a step of a prefill.
            delay_s = max(delay_s, self._prefill_s)
        choice = self._rule.choose(cuts, time.monotonic(), backlog_tokens, delay_s)
        skipped = range(choice.tokens, cuts[-1].tokens)
        if choice.probe:
            keys = {}
            for number, group in rules.groups.items():
                blocks = group.blocks(skipped.stop, skipped.start)
                keys[number] = prompt.keys(number, blocks[: math.ceil(choice.probe * len(blocks))])
            self._managers.send_hint(Hint("prefetch"), keys)
        return skipped

    def _other_work(self, judged: TrackedRequest) -> tuple[int, bool]:
        """The tokens that other requests have yet to prefill, and whether any is running."""
        tokens, is_running = 0, False
        for each in itertools.islice(self._requests.values(), _MAX_COUNTED_REQUESTS):
            if each is not judged:
                tokens += max(each.prompt.request.num_tokens - _tokens_in_hand(each), 0)
                is_running |= each.state is State.RUNNING
        return tokens, is_running


class Judge(NamedTuple):
    """SlowHits for the search of one request; see search.py."""

    slow_hits: SlowHits
    request: TrackedRequest

    def min_rate(self, tokens: range) -> int:
        return self.slow_hits.min_rate(self.request, tokens)

    def choose(self, start: int, found: Mapping[int, Found], asked_s: float) -> range:
        return self.slow_hits.choose(self.request, start, found, asked_s)


def _tokens_in_hand(tracked: TrackedRequest) -> int:
    """Those that are computed, or will be loaded."""
    request = tracked.prompt.request
    if tracked.state in (State.LOADING, State.LOAD_ENDED):
        return tracked.load.stop
    if tracked.state is State.RUNNING:
        return int(request.num_computed_tokens - request.num_in_flight_tokens)
    return max(tracked.own_hit, tracked.search.expected_tokens if tracked.search else 0)


def _end_of_media(request: Request) -> int:
    places = (feature.mm_position for feature in request.mm_features or ())
    return max((place.offset + place.length for place in places), default=0)
