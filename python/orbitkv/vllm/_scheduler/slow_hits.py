"""Applies the rule of _adapter/break_even.py to vLLM's searches."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from typing import NamedTuple

from ..._adapter.break_even import BreakEven
from ..._adapter.cuts import Located, cuts_of
from ..._adapter.hints import Hint
from .._start.config import Options
from .batching import Batching
from .managers import Managers
from .request import TrackedRequest
from .search import Found
from .step_times import StepTimes, end_of_media

# The steps by which a running engine is late for a load: its start, its end and the report of that.
_STEPS_FOR_A_LOAD = 3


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
        self._managers = managers
        self._rule = BreakEven()
        self.times = StepTimes(batching, requests, self._rule.prefills)

    def judge_of(self, request: TrackedRequest) -> Judge | None:
        """None if the request loads whatever it finds."""
        if not self._is_on or request.always_loads:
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
        shortest = end_of_media(prompt.request)
        cuts = cuts_of(located, start, rules.step, asked_s, shortest)
        backlog_tokens, is_running = self.times.other_work(request)
        delay_s = self.times.decode_s * (_STEPS_FOR_A_LOAD if is_running else 1)
        if backlog_tokens >= self.times.min_tokens:  # The load may end in a step of a prefill.
            delay_s = max(delay_s, self.times.prefill_s)
        choice = self._rule.choose(cuts, time.monotonic(), backlog_tokens, delay_s)
        skipped = range(choice.tokens, cuts[-1].tokens)
        if choice.probe:
            keys = {}
            for number, group in rules.groups.items():
                blocks = group.blocks(skipped.stop, skipped.start)
                keys[number] = prompt.keys(number, blocks[: math.ceil(choice.probe * len(blocks))])
            self._managers.send_hint(Hint("prefetch"), keys)
        return skipped


class Judge(NamedTuple):
    """SlowHits for the search of one request; see search.py."""

    slow_hits: SlowHits
    request: TrackedRequest

    def min_rate(self, tokens: range) -> int:
        return self.slow_hits.min_rate(self.request, tokens)

    def choose(self, start: int, found: Mapping[int, Found], asked_s: float) -> range:
        return self.slow_hits.choose(self.request, start, found, asked_s)
