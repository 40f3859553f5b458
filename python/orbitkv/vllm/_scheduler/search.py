"""Finds and leases the longest hit of one request, a step at a time.

The groups that need the whole prefix come first, so a cold prompt costs one question. The other
groups are usually cached where that prefix ends. Only if not are they searched below it.
Last, a partial block may extend the hit. If a manager finds a source too slow and leases nothing, a
judge says how much of the hit is worth its reads.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import NamedTuple, TypeVar

from ..._adapter.break_even import Cut
from ..._adapter.cuts import Located, cuts_of
from ..._adapter.hints import Hint
from ..._client.cache import HandoffStep, Source
from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from ..._client.forecasts import Forecast
from ..._client.groups import longest_hit
from .._common.hosts import Answer
from .._common.messages import Question
from .managers import Managers, Probe
from .prompt import Prompt

# So many may be open. The manager reads one after another.
MAX_PREFETCHES = 8
# Blocks that were found can be evicted before they are leased.
_MAX_SHORTER_LEASES = 3
# So many keys fit one question.
_MAX_PARTIAL_KEYS = 4096
# Between two searches for blocks that another engine is still saving.
_FIRST_PAUSE_S, _MAX_PAUSE_S = 0.001, 0.05

# vLLM does not poll while it has no room for the request. A pause between two polls counts as at
# most this part of the timeout.
_LONGEST_PAUSE = 0.1

# A save cannot keep a peer's copy warm, so that does not count as stored.
_ON_THIS_HOST = bytes([Source.DRAM, Source.SSD])

_log = RateLimitedLog()

_T = TypeVar("_T")
_Steps = Generator[None, None, _T]


class Hit(NamedTuple):
    start: int  # the engine has the tokens before this one
    tokens: int  # counted from the start of the prompt
    seen_tokens: int  # the hit of the groups that need the whole prefix
    sources: bytes = b""  # of the first such group's blocks, from `start` on
    skipped_tokens: int = 0  # that follow and are cached too, but are faster to recompute


class Judge(NamedTuple):
    min_rate: Callable[[range, int], int]  # as BreakEven.min_rate
    skip: Callable[[Hit, Sequence[Cut]], range]  # as CostModel.skip


class Handoff(NamedTuple):
    """Another engine has announced that it is saving so many tokens."""

    tokens: int
    deadline_s: float
    name: str = ""  # as Announcement.promise


NO_HANDOFF = Handoff(0, 0)


class Search:
    """The engine has the tokens before `tokens`.

    With `overlap`, the prefix may still be arriving when the hit is known. Windows and states are
    read before that, as far as the query budget has room for them. A prefetch leases nothing.
    """

    def __init__(
        self,
        managers: Managers,
        prompt: Prompt,
        tokens: range,
        handoff: Handoff = NO_HANDOFF,
        is_prefetch: bool = False,
        overlap: bool = False,
        judge: Judge | None = None,
        is_first: bool = False,
    ) -> None:
        self.tokens = tokens
        self.expected_tokens = tokens.start  # where the hit will probably end, as far as is known
        self.timed_out = self.has_failed = False
        self.was_limited = False  # by the query budget or a full pool
        self.started_s = time.monotonic()
        self._managers, self._prompt, self._rules = managers, prompt, prompt.rules
        self._start, self._end = tokens.start, prompt.rules.floor(tokens.stop)
        self._reusable = prompt.rules.reusable(prompt.request.num_tokens)
        self._timeout_s = managers.timeout_s * (MAX_PREFETCHES if is_prefetch else 1)
        self._is_prefetch, self._overlap = is_prefetch, overlap
        self._judge = judge  # until it has chosen
        self._is_new_request = is_first  # until its first lease
        self._answers: list[Answer] = []
        self._own_hit = Probe(managers)
        self._steps = self._run(handoff)

    @property
    def holds_lease(self) -> bool:
        return bool(self._answers)

    def ask_about_own_hit(self, tokens: int) -> None:
        """Call it before the first poll(), so that the answer comes first."""
        groups, chains = self._rules.groups, self._rules.chains
        self._own_hit.ask({n: self._prompt.keys(n, groups[n].blocks(tokens)) for n in chains})

    def take_stored_tokens(self) -> int:
        """How much of that hit the managers have too, so that only the rest is saved again.

        Without an answer it is all offered, and they skip the blocks that are in their pools.
        """
        tokens = []
        for number, sources in zip(self._rules.chains, self._own_hit.poll(), strict=False):
            leading_blocks = len(sources) - len(sources.lstrip(_ON_THIS_HOST))
            tokens.append(leading_blocks * self._rules.groups[number].block_tokens)
        self._own_hit.close()
        return min(tokens, default=0)

    def poll(self) -> Hit | None:
        """Do not call it again once it has returned a hit or raised."""
        try:
            next(self._steps)
        except StopIteration as end:
            hit: Hit = end.value
            self.expected_tokens = hit.tokens
            return hit
        return None

    def close(self) -> None:
        """Releases the leases."""
        self._steps.close()
        self._own_hit.close()
        self._release()

    def _run(self, handoff: Handoff) -> _Steps[Hit]:
        hit = yield from self._lease_whole_blocks(handoff)
        if self._rules.partial_blocks and not self.timed_out and not hit.skipped_tokens:
            try:
                return (yield from self._lease_partial_block(hit))
            except Error as error:
                _log.warn("a query failed, so only whole blocks are loaded: %s", error)
        return hit

    def _lease_partial_block(self, hit: Hit) -> _Steps[Hit]:
        """Extends the hit to the last hash in the next block at which an earlier prompt ended."""
        rules, size = self._rules, self._rules.hash_tokens
        stop = min(hit.tokens + rules.step, self.tokens.stop + 1)
        groups = rules.chains + rules.states
        ends = range(hit.tokens + size, stop, size)[-(_MAX_PARTIAL_KEYS // len(groups)) :]
        if not ends:
            return hit
        keys = dict.fromkeys(groups, self._prompt.partial_keys(ends))
        found = yield from self._send(keys, lease=False)
        stored = [end for end, *each in zip(ends, *found, strict=True) if Source.MISS not in each]
        if not stored:
            return hit
        keys = dict.fromkeys(groups, self._prompt.partial_keys(stored[-1:]))
        leased = yield from self._send(keys, lease=True)
        if any(Source.MISS in sources for sources in leased):
            return hit
        place = (hit.tokens - hit.start) // rules.step
        sources = hit.sources[:place] + leased[0] + hit.sources[place + 1 :]
        return hit._replace(tokens=stored[-1], sources=sources)

    def _lease_whole_blocks(self, handoff: Handoff) -> _Steps[Hit]:
        if (yield from self._await_source(handoff)):
            return (yield from self._lease_longest())
        pause_s = _FIRST_PAUSE_S
        while True:
            hit = yield from self._lease_longest()
            if hit.tokens >= handoff.tokens or time.monotonic() >= handoff.deadline_s:
                return hit
            self._release()
            resume_s = time.monotonic() + pause_s
            pause_s = min(2 * pause_s, _MAX_PAUSE_S)
            while time.monotonic() < resume_s:
                yield

    def _await_source(self, handoff: Handoff) -> _Steps[bool]:
        """Waits until no more blocks will come. False if the manager cannot tell."""
        left_s = handoff.deadline_s - time.monotonic()
        if "/" not in handoff.name or handoff.tokens <= self._start or left_s <= 0:
            return False
        blocks = self._needed(self._rules.chains + self._rules.tails, handoff.tokens)
        keys = {number: self._prompt.keys(number, some) for number, some in blocks.items()}
        hint = Hint(HandoffStep.AWAIT, handoff.name, left_s)
        try:
            answer = self._managers.ask(Question(keys, lease=False, hint=hint))
            self._answers.append(answer)
            while answer.poll() is None and time.monotonic() < handoff.deadline_s:
                yield
        except Error:
            return False  # If the manager is away, the search reports that.
        finally:
            self._release()
        return True

    def _lease_longest(self) -> _Steps[Hit]:
        rules = self._rules
        found, forecasts = yield from self._lease_unless_slow(rules.chains, self._end)
        tokens = seen = self._longest(rules.chains, found)
        if any(forecasts) and seen > self._reusable:  # A cut must leave a token to compute.
            self._release()
            self._end, self.tokens = self._reusable, range(self._start, self._reusable)
            return (yield from self._lease_longest())
        if any(forecasts):
            return (yield from self._lease_worthwhile(seen, found, forecasts))
        if rules.tails and tokens > self._start:
            leased, forecasts = yield from self._lease_unless_slow(rules.tails, tokens)
            if any(forecasts):
                return (yield from self._lease_worthwhile(seen, found, [[]] * len(found)))
            if any(Source.MISS in sources for sources in leased):
                tokens = yield from self._lease_shorter(tokens - rules.step)
        return Hit(self._start, tokens, seen, found[0])

    def _lease_unless_slow(
        self, numbers: list[int], tokens: int
    ) -> _Steps[tuple[list[bytes], list[list[Forecast]]]]:
        """If there are forecasts, the blocks were only found."""
        wanted, min_rate = range(self._start, tokens), 0
        if self._judge:
            min_rate = self._judge.min_rate(wanted, self._managers.bytes_of(self._rules, wanted))
        sources = yield from self._question(self._needed(numbers, tokens), min_rate=min_rate)
        return sources, self._answers[-1].forecasts() if min_rate and any(sources) else []

    def _lease_worthwhile(
        self, seen: int, found: list[bytes], forecasts: list[list[Forecast]]
    ) -> _Steps[Hit]:
        """A hit can be cut only where its windows and states are cached, so it finds them all."""
        rules, judge, self._judge = self._rules, self._judge, None
        assert judge is not None
        self._release()
        if seen == self._start:
            return Hit(seen, seen, seen)
        if rules.tails:
            below = {number: self._all(number, seen) for number in rules.tails}
            found = found + (yield from self._question(below, lease=False))
            forecasts = forecasts + self._answers[-1].forecasts()
            self._release()
        groups = rules.chains + rules.tails
        located = [
            Located(rules.groups[number], self._managers.block_bytes(number), sources, forecast)
            for number, sources, forecast in zip(groups, found, forecasts, strict=True)
        ]
        # The time of an encoder is not measured, so the tokens of media are always loaded.
        shortest = self._prompt.end_of_media()
        cuts = cuts_of(located, self._start, rules.step, self.started_s, shortest)
        skipped = judge.skip(Hit(self._start, cuts[-1].tokens, seen, found[0]), cuts)
        self._end = self.expected_tokens = skipped.start if skipped else seen
        hit = yield from self._lease_longest()
        if skipped and skipped.stop < seen:  # The prompt branches off there.
            hit = hit._replace(seen_tokens=seen)
        return hit._replace(skipped_tokens=len(skipped))

    def _lease_shorter(self, tokens: int) -> _Steps[int]:
        """The tails come first in these leases, so a full budget shortens the prefix instead."""
        rules = self._rules
        below = {number: self._all(number, tokens) for number in rules.tails}
        found = yield from self._question(below, lease=False)
        for _ in range(_MAX_SHORTER_LEASES):
            sizes = [len(self._all(number, tokens)) for number in rules.tails]
            tokens = self._longest(rules.tails, [f[:n] for f, n in zip(found, sizes, strict=True)])
            if tokens == self._start:
                break
            self._release()
            leased = yield from self._question(self._needed(rules.tails + rules.chains, tokens))
            if not any(Source.MISS in sources for sources in leased):
                return tokens
            prefix = self._longest(rules.chains, leased[len(rules.tails) :])
            tokens = min(prefix, tokens - rules.step)
        return self._start

    def _longest(self, numbers: list[int], found: list[bytes]) -> int:
        groups = [self._rules.groups[number] for number in numbers]
        return longest_hit(groups, found, self._start, self._rules.step)

    def _needed(self, numbers: list[int], tokens: int) -> dict[int, range]:
        return {n: self._rules.groups[n].blocks(tokens, self._start) for n in numbers}

    def _all(self, number: int, end: int) -> range:
        size = self._rules.groups[number].block_tokens
        return range(self._start // size, end // size)

    def _question(
        self, blocks: Mapping[int, range], lease: bool = True, min_rate: int = 0
    ) -> _Steps[list[bytes]]:
        """A lease ends at a group's first miss. At the timeout it gets what has arrived."""
        if not any(blocks.values()):
            return [b""] * len(blocks)
        keys = {number: self._prompt.keys(number, some) for number, some in blocks.items()}
        overlap = self._overlap and self._rules.chains[0] in blocks
        return (yield from self._send(keys, lease, overlap, min_rate))

    def _send(
        self, keys: dict[int, Chain], lease: bool, overlap: bool = False, min_rate: int = 0
    ) -> _Steps[list[bytes]]:
        if self._is_prefetch:
            hint = Hint("prefetch") if lease else None
            answer = self._managers.ask(Question(keys, lease, hint=hint))
        else:
            # Leases that held a part of the budget and waited for more could block each other.
            wait = not self._answers
            question = Question(keys, lease, sliding=True, wait=wait, within_s=self._timeout_s)
            if lease and self._is_new_request:
                question, self._is_new_request = question._replace(new_request=True), False
            question = question._replace(overlap=overlap, min_rate=min_rate)
            answer = self._managers.ask_urgently(question)
        self._answers.append(answer)
        if (sources := (yield from self._await(answer))) is None:
            self.timed_out = True
            answer.finish()
            if (sources := (yield from self._await(answer))) is None:
                raise Error(f"no result within orbitkv.query_timeout_ms ({self._timeout_s} s)")
        self.was_limited |= answer.is_limited()
        return sources

    def _await(self, answer: Answer) -> _Steps[list[bytes] | None]:
        left_s, polled_s = self._timeout_s, time.monotonic()
        while (sources := answer.poll()) is None and left_s > 0:
            yield
            before_s, polled_s = polled_s, time.monotonic()
            left_s -= min(polled_s - before_s, _LONGEST_PAUSE * self._timeout_s)
        return sources

    def _release(self) -> None:
        while self._answers:
            self._answers.pop().close()
