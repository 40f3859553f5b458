"""Limits how far into vLLM's queue requests search for their hits.

A search leases its blocks in the manager, whose budget all engines share. So a request may search
only if those ahead of it leave some of vLLM's blocks free. Requests that have proved slow are
counted apart, so that a slow disk or peer does not stop the queue at once.
"""

from __future__ import annotations

from .batching import Batching
from .request import Queue, State, TrackedRequest

# So many may wait with a search, whatever their size. Freed blocks then do not stand empty.
_MIN_NEXT, _MIN_SLOW = 2, 4
# vLLM may ask about so many more requests in a step, because some need no search.
_MAX_REFUSALS = 4
# The same for requests without an adapter slot. Those behind them may be able to run.
_MAX_SKIPS = 64
# Of the requests that vLLM has not asked about for so many steps, only so many keep their search.
_UNASKED_STEPS, _MAX_UNASKED = 8, 32


class _Tally:
    """Requests, and the blocks of vLLM that they will take."""

    def __init__(self) -> None:
        self._by_request: dict[TrackedRequest, int] = {}
        self._blocks = 0

    def add(self, request: TrackedRequest) -> None:
        self.discard(request)
        prompt = request.prompt
        blocks = prompt.rules.block_count(range(request.own_hit, prompt.request.num_tokens))
        self._by_request[request] = blocks
        self._blocks += blocks

    def discard(self, request: TrackedRequest) -> None:
        self._blocks -= self._by_request.pop(request, 0)

    def leaves_room(self, min_requests: int, blocks: float) -> bool:
        return len(self._by_request) < min_requests or self._blocks < blocks


class Lookahead:
    def __init__(self, queue: Queue, batching: Batching) -> None:
        self._queue, self._batching = queue, batching
        # The requests that wait with a search, each with the step in which vLLM last asked.
        self._asked: dict[TrackedRequest, int] = {}
        self._all = _Tally()  # the same requests
        self._next, self._slow = _Tally(), _Tally()  # that vLLM has passed over in this step
        self._refusals = self._skips = 0  # in this step

    @property
    def is_exhausted(self) -> bool:
        """Whether it is of no use to ask about further requests in this step."""
        return self._refusals >= _MAX_REFUSALS or self._skips >= _MAX_SKIPS

    def follow(self, request: TrackedRequest) -> None:
        """The request has entered another state."""
        if request.search and request.state in (State.SEARCHING, State.ANSWERED):
            self._asked.setdefault(request, self._queue.step - 1)
            self._all.add(request)
            return
        self._asked.pop(request, None)
        for tally in self._all, self._next, self._slow:
            tally.discard(request)

    def note_question(self, request: TrackedRequest) -> None:
        if request in self._asked:
            self._asked[request] = self._queue.step

    def note_refusal(self) -> None:
        """vLLM has asked about a request that may not search."""
        self._refusals += 1

    def note_skip(self) -> None:
        """vLLM has asked about a request whose adapter has no slot."""
        self._skips += 1

    def pass_over(self, request: TrackedRequest, is_slow: bool) -> None:
        awaits_handoff = request.handoff is not None and request.handoff.tokens > 0
        if not is_slow:
            self._next.add(request)
        elif not awaits_handoff:  # That leases nothing, and may last as long as a prefill.
            self._slow.add(request)

    def has_room(self) -> bool:
        """For the search of the request that vLLM is asking about."""
        if not self._slow.leaves_room(_MIN_SLOW, self._batching.total_blocks):
            return False
        return self._next.leaves_room(_MIN_NEXT, self._batching.free_blocks())

    def has_room_on_arrival(self) -> bool:
        return self._all.leaves_room(_MIN_NEXT, self._batching.free_blocks())

    def newly_unasked(self) -> list[TrackedRequest]:
        """vLLM has stopped before these in this step, but not for long."""
        first = self._queue.step - _UNASKED_STEPS
        return [
            request for request, step in self._asked.items() if first <= step < self._queue.step
        ]

    def fallen_back(self) -> list[TrackedRequest]:
        """These must end their searches, because other requests have taken their room."""
        first = self._queue.step - _UNASKED_STEPS
        if min(self._asked.values(), default=first) >= first:
            return []
        ahead, free, found = _Tally(), self._batching.free_blocks(), []
        for place, request in enumerate(sorted(self._asked, key=lambda each: each.rank)):
            if place < _MAX_UNASKED and ahead.leaves_room(_MIN_NEXT, free):
                ahead.add(request)
            elif self._asked[request] < first:
                found.append(request)
        return found

    def end_step(self) -> None:
        self._next, self._slow = _Tally(), _Tally()
        self._refusals = self._skips = 0
