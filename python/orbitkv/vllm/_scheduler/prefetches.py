"""Reads the hits of queued requests into the pools, in the order in which vLLM will ask for them.

A prefetch pins nothing. So that its blocks are still there when they are needed, only a limited
number of bytes is read ahead. So that it sees what earlier requests have saved, only a limited
number of requests is.
"""

from __future__ import annotations

import bisect
import math
from collections.abc import Callable

from ..._adapter.hints import Hint
from ..._client.errors import Error, RateLimitedLog
from .._common.hosts import Answer
from .._common.messages import Question
from .batching import Batching
from .managers import Managers
from .request import State, TrackedRequest
from .search import NO_HANDOFF, Search

_MAX_OPEN = 8
# Or as many as a batch has, if that is more.
_REQUESTS_AHEAD = 64
# All engines on one manager together read this part of its pool ahead.
_READ_AHEAD_DIVISOR = 4
# While the local manager is away and others serve. This suits eight engines on 8 GiB.
_DEFAULT_READ_AHEAD_BYTES = 256 << 20


def _read_ahead_bytes(managers: Managers) -> int:
    """This engine's limit for prefetches. It changes as managers and other engines come and go."""
    capacity = managers.local.cache.capacity()
    if capacity is None:
        return _DEFAULT_READ_AHEAD_BYTES if managers.are_several else 0
    own = 1 + len(managers.geometry.first_slots)  # connections, of the scheduler and each rank
    return capacity.pool_bytes // _READ_AHEAD_DIVISOR * own // max(capacity.connections, own)


def _rank(request: TrackedRequest) -> tuple[int, int]:
    return request.rank


class Prefetches:
    """`wanted` gives the tokens that a request would load after an own hit of so many."""

    def __init__(
        self,
        managers: Managers,
        batching: Batching,
        timeout_s: float,
        wanted: Callable[[TrackedRequest, int], range],
    ) -> None:
        self._managers, self._batching = managers, batching
        self._timeout_s = _MAX_OPEN * timeout_s  # The manager reads one after another.
        self._wanted = wanted
        self._waiting: list[TrackedRequest] = []  # by rank
        places = 0 if math.isinf(batching.places) else int(batching.places)
        self._max_ahead = max(places, _REQUESTS_AHEAD)
        self._open: dict[TrackedRequest, Search] = {}
        self._bytes_ahead: dict[TrackedRequest, int] = {}  # of open and of ended prefetches
        # The bytes for which the next request found no room. It is not measured in every step.
        self._needs_room = 0
        self._log = RateLimitedLog()

    def add(self, request: TrackedRequest) -> None:
        bisect.insort(self._waiting, request, key=_rank)
        self._needs_room = 0

    def follow(self, request: TrackedRequest) -> None:
        """The request has entered another state. Its search, if any, has joined the reads."""
        if request.state is not State.QUEUED:
            self._stop_waiting(request)
            self._bytes_ahead.pop(request, None)
            self._needs_room = 0
            if search := self._open.pop(request, None):
                search.close()

    def _stop_waiting(self, request: TrackedRequest) -> None:
        place = bisect.bisect_left(self._waiting, request.rank, key=_rank)
        if self._waiting[place : place + 1] == [request]:
            del self._waiting[place]

    def step(self) -> None:
        for request in list(self._open):
            self._poll(request)
        count = min(_MAX_OPEN - len(self._open), self._max_ahead - len(self._bytes_ahead))
        if not self._waiting or count == 0:
            return
        limit = _read_ahead_bytes(self._managers)
        if not self._has_room(self._needs_room, limit):
            return
        for request in self._waiting[:count]:
            if request.prompt.awaits_adapter():
                continue
            tokens = self._tokens_within(request, limit)
            nbytes = self._managers.bytes_of(request.prompt.rules, tokens) if tokens else 0
            if not self._has_room(nbytes, limit):
                self._needs_room = nbytes
                return
            self._start(request, tokens)

    def _has_room(self, nbytes: int, limit: int) -> bool:
        return limit > 0 and sum(self._bytes_ahead.values()) + min(nbytes, limit) <= limit

    def _tokens_within(self, request: TrackedRequest, limit: int) -> range:
        """Of a prompt that exceeds the whole limit, only the beginning is read ahead."""
        prompt, rules = request.prompt, request.prompt.rules
        tokens = self._wanted(request, rules.floor(self._batching.own_hit_of(prompt.request)))
        tokens = range(tokens.start, rules.floor(tokens.stop))
        if not tokens or self._managers.bytes_of(rules, tokens) <= limit:
            return tokens
        lengths = range(rules.step, len(tokens), rules.step)
        steps = bisect.bisect(
            lengths, limit, key=lambda n: self._managers.bytes_of(rules, tokens[:n])
        )
        return tokens[: steps * rules.step]

    def _start(self, request: TrackedRequest, tokens: range) -> None:
        self._stop_waiting(request)
        self._bytes_ahead[request] = 0
        self._needs_room = 0
        prompt, rules = request.prompt, request.prompt.rules
        if not tokens:
            return
        self._open[request] = Search(
            self._ask, prompt, tokens, self._timeout_s, NO_HANDOFF, sliding=False
        )
        self._bytes_ahead[request] = self._managers.bytes_of(rules, tokens)
        self._poll(request)

    def _ask(self, question: Question) -> Answer:
        """A search finds a hybrid model's windows and states. Its leases become prefetches."""
        if question.lease:
            question = question._replace(hint=Hint("prefetch"))
        return self._managers.ask(question)

    def _poll(self, request: TrackedRequest) -> None:
        try:
            hit = self._open[request].poll()
            if hit is None:
                return
        except Error as error:
            self._log.warn("a prefetch failed: %s", error)
            hit = None
        self._open.pop(request).close()
        self._bytes_ahead[request] = 0
        if hit and hit.seen_tokens > hit.start:
            request.prefetched = hit
            tokens = range(hit.start, hit.seen_tokens)
            self._bytes_ahead[request] = self._managers.bytes_of(request.prompt.rules, tokens)
