"""Applies the rule of _adapter/break_even.py to vLLM's searches."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ..._adapter.break_even import BreakEven, Cut, transfer_s
from ..._adapter.cuts import Located, cuts_of
from ..._adapter.hints import Hint
from .._start.config import Options
from .managers import Managers
from .race import Race
from .races import Races
from .request import TrackedRequest
from .search import Found
from .step_times import StepTimes, end_of_media

# The steps by which a running engine is late for a load: its start, its end and the report of that.
_STEPS_FOR_A_LOAD = 3


class SlowHits:
    def __init__(
        self,
        options: Options,
        managers: Managers,
        rule: BreakEven,
        times: StepTimes,
        races: Races,
    ) -> None:
        # The answers of other hosts have no forecasts.
        self._is_on = options.recompute_slow_hits and not managers.are_several
        self._managers, self._rule, self._times, self.races = managers, rule, times, races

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
        backlog_tokens, is_running = self._times.other_work(request)
        if raced := self._race(request, cuts, found, start, backlog_tokens):
            return raced
        delay_s = self._times.decode_s * (_STEPS_FOR_A_LOAD if is_running else 1)
        if backlog_tokens >= self._times.min_tokens:  # The load may end in a step of a prefill.
            delay_s = max(delay_s, self._times.prefill_s)
        choice = self._rule.choose(cuts, time.monotonic(), backlog_tokens, delay_s)
        skipped = range(choice.tokens, cuts[-1].tokens)
        if choice.probe:
            keys = {}
            for number, group in rules.groups.items():
                blocks = group.blocks(skipped.stop, skipped.start)
                keys[number] = prompt.keys(number, blocks[: math.ceil(choice.probe * len(blocks))])
            self._managers.send_hint(Hint("prefetch"), keys)
        return skipped

    def _race(
        self,
        request: TrackedRequest,
        cuts: Sequence[Cut],
        found: Mapping[int, Found],
        start: int,
        backlog_tokens: int,
    ) -> range:
        """The end of the hit that is both computed and read from here on. It may be empty."""
        near, whole = [cut.tokens for cut in cuts if not cut.reads], cuts[-1]
        if not near or not whole.reads:
            return range(0)
        far, step = range(near[-1], whole.tokens), request.prompt.rules.step
        sources = found[request.prompt.rules.chains[0]].sources[(far.start - start) // step :]
        race = Race(request, far, sources, transfer_s(whole.reads) / len(far))
        wait_s = max(max(read.ready_s for read in whole.reads) - time.monotonic(), 0)
        return far if self.races.start(race, wait_s, backlog_tokens) else range(0)


class Judge(NamedTuple):
    """SlowHits for the search of one request; see search.py."""

    slow_hits: SlowHits
    request: TrackedRequest

    def min_rate(self, tokens: range) -> int:
        return self.slow_hits.min_rate(self.request, tokens)

    def choose(self, start: int, found: Mapping[int, Found], asked_s: float) -> range:
        return self.slow_hits.choose(self.request, start, found, asked_s)
