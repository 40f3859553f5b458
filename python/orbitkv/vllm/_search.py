"""Finds and leases the longest hit of one request, a step at a time.

The groups that need the whole prefix come first, so a cold prompt costs one question. The other
groups are usually cached where that prefix ends. Only if not are they searched below it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Mapping
from typing import NamedTuple, TypeVar

from .._errors import Error
from .._groups import longest_hit
from ._hosts import Answer
from ._messages import Question
from ._rules import Rules

# Blocks that were found can be evicted before they are leased.
_MAX_TAIL_LEASES = 4
# Between two searches for blocks that another engine is still saving.
_FIRST_PAUSE_S, _MAX_PAUSE_S = 0.001, 0.05

_T = TypeVar("_T")
_Steps = Generator[None, None, _T]


class Hit(NamedTuple):
    tokens: int  # counted from the start of the prompt
    seen_tokens: int  # the hit of the groups that need the whole prefix
    sources: bytes = b""  # of the first such group's blocks


class Handoff(NamedTuple):
    """Another engine has announced that it is saving so many tokens."""

    tokens: int
    deadline_s: float


class Search:
    """`keys` gives the keys of a group's blocks. The engine has the tokens before `tokens`."""

    def __init__(
        self,
        ask: Callable[[Question], Answer],
        rules: Rules,
        keys: Callable[[int, range], list[bytes]],
        tokens: range,
        timeout_s: float,
        handoff: Handoff,
    ) -> None:
        self.started_s = time.monotonic()
        self._ask, self._rules, self._keys = ask, rules, keys
        self._start, self._end = tokens.start, tokens.stop
        self._timeout_s = timeout_s
        self._deadline_s = 0.0
        self._answers: list[Answer] = []
        self._steps = self._run(handoff)

    def poll(self) -> Hit | None:
        """Do not call it again once it has returned a hit or raised."""
        try:
            next(self._steps)
        except StopIteration as end:
            hit: Hit = end.value
            return hit
        return None

    def close(self) -> None:
        """Releases the leases."""
        self._steps.close()
        self._release(0)

    def _run(self, handoff: Handoff) -> _Steps[Hit]:
        pause_s = _FIRST_PAUSE_S
        while True:
            self._deadline_s = time.monotonic() + self._timeout_s
            hit = yield from self._lease_longest()
            if hit.tokens >= handoff.tokens or time.monotonic() >= handoff.deadline_s:
                return hit
            self._release(0)
            resume_s = time.monotonic() + pause_s
            pause_s = min(2 * pause_s, _MAX_PAUSE_S)
            while time.monotonic() < resume_s:
                yield

    def _lease_longest(self) -> _Steps[Hit]:
        rules, start = self._rules, self._start
        chains = {number: self._all(number, self._end) for number in rules.chains}
        found = yield from self._question(chains, prefix=True, lease=True)
        groups = [rules.groups[number] for number in chains]
        tokens = seen = longest_hit(groups, found, start, rules.step)
        if rules.tails:
            tokens = yield from self._lease_tails(seen)
        return Hit(tokens, seen, found[0])

    def _lease_tails(self, tokens: int) -> _Steps[int]:
        groups = {number: self._rules.groups[number] for number in self._rules.tails}
        for _ in range(_MAX_TAIL_LEASES):
            if tokens <= self._start:
                break
            needed = {number: group.blocks(tokens, self._start) for number, group in groups.items()}
            leased = yield from self._question(needed, prefix=True, lease=True)
            if not any(0 in sources for sources in leased):
                return tokens
            self._release(1)
            below = {number: self._all(number, tokens - self._rules.step) for number in groups}
            found = yield from self._question(below, prefix=False, lease=False)
            self._release(1)
            tokens = longest_hit(list(groups.values()), found, self._start, self._rules.step)
        return self._start

    def _all(self, number: int, end: int) -> range:
        size = self._rules.groups[number].block_tokens
        return range(self._start // size, end // size)

    def _question(
        self, blocks: Mapping[int, range], prefix: bool, lease: bool
    ) -> _Steps[list[bytes]]:
        if not any(blocks.values()):
            return [b""] * len(blocks)
        keys = {number: self._keys(number, some) for number, some in blocks.items()}
        answer = self._ask(Question(keys, prefix, lease))
        self._answers.append(answer)
        while (sources := answer.poll()) is None:
            if time.monotonic() > self._deadline_s:
                raise Error(f"no result within orbitkv.query_timeout_ms ({self._timeout_s} s)")
            yield
        return sources

    def _release(self, keep: int) -> None:
        while len(self._answers) > keep:
            self._answers.pop().close()
