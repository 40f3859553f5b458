"""Applies the rule of _adapter/break_even.py to SGLang's lookups.

Each rank decides alone, because SGLang takes the shortest hit of all ranks.
"""

from __future__ import annotations

import collections
import threading
import time
from collections.abc import Sequence
from typing import NamedTuple

from .._adapter.break_even import BreakEven, Choice
from .._adapter.cuts import Located, cuts_of
from .._client.cache import Source

# A step with fewer tokens shows mostly its fixed cost, unless half a chunk is less.
_MIN_STEP_TOKENS = 1024
# Pages between their lookup and their load. Beyond these, the oldest load at any rate.
_MAX_WATCHED_PAGES = 1 << 17


class Workload(NamedTuple):
    """The scheduler's totals since its start, and what it has yet to prefill for other requests."""

    prefill_steps: int
    prefill_tokens: int
    prefill_s: float
    backlog_tokens: int


class SlowHits:
    """One for each rank. Any thread may call it."""

    def __init__(self, chunk_tokens: int | None) -> None:
        self._min_step_tokens = _MIN_STEP_TOKENS
        if chunk_tokens is not None and chunk_tokens > 0:
            self._min_step_tokens = min(_MIN_STEP_TOKENS, chunk_tokens // 2 + 1)
        self._rule, self._lock = BreakEven(), threading.Lock()
        self._workload = Workload(0, 0, 0, 0)
        # SGLang's totals lack the tokens' positions, so these come from the latest lookups: the
        # number of tokens that those have left to prefill, and the sum of their positions.
        self._planned_tokens, self._planned_positions = 0, 0.0
        self._position = 0.0
        self._min_rates: collections.OrderedDict[bytes, int] = collections.OrderedDict()

    def observe(self, workload: Workload) -> None:
        """A lookup is about to begin."""
        with self._lock:
            before, self._workload = self._workload, workload
            steps = workload.prefill_steps - before.prefill_steps
            if steps == 0:
                return
            if self._planned_tokens:
                self._position = self._planned_positions / self._planned_tokens
                self._planned_tokens, self._planned_positions = 0, 0.0
            tokens = workload.prefill_tokens - before.prefill_tokens
            if self._position and tokens >= steps * self._min_step_tokens:
                seconds = workload.prefill_s - before.prefill_s
                self._rule.prefills.note(tokens, self._position, seconds)

    def choose(self, located: Sequence[Located], prompt: range, keys: Sequence[bytes]) -> Choice:
        """`prompt` has the tokens that were looked up, and `keys` their pages in the first pool."""
        now_s = time.monotonic()
        cuts = cuts_of(located, prompt.start, 1, now_s)
        with self._lock:
            choice = self._rule.choose(cuts, now_s, self._workload.backlog_tokens)
            self._planned_tokens += prompt.stop - choice.tokens
            self._planned_positions += (prompt.stop**2 - choice.tokens**2) / 2
            self._watch(located[0], range(prompt.start, choice.tokens), keys)
        return choice

    def _watch(self, first: Located, load: range, keys: Sequence[bytes]) -> None:
        """SGLang loads later, and in batches. Each gets the rate below which it should stop."""
        page_tokens = first.group.block_tokens
        sources = first.sources[: len(load) // page_tokens]
        far = [key for key, source in zip(keys, sources, strict=False) if source > Source.DRAM]
        if not far:
            return
        token_s = self._rule.prefills.seconds(load) / len(load)
        wait_s = (len(far) * page_tokens + self._workload.backlog_tokens) * token_s
        rates = [each.bytes_per_s // 2 for each in first.forecasts if each.bytes_per_s]
        rate = min([int(len(far) * first.block_bytes / wait_s), *rates])
        self._min_rates.update(dict.fromkeys(far, rate))
        while len(self._min_rates) > _MAX_WATCHED_PAGES:
            self._min_rates.popitem(last=False)

    def take_min_rate(self, keys: Sequence[bytes]) -> int:
        """For the load of these pages, or 0. Also call it for a lookup that may skip nothing."""
        with self._lock:
            if not self._min_rates:
                return 0
            return min(filter(None, [self._min_rates.pop(key, 0) for key in keys]), default=0)
