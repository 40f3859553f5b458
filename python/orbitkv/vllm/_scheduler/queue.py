"""The requests in each state, and whose turn it is. It keeps the order of vLLM's queue.

In each step with a free place, vLLM first runs the requests whose loads have ended. It then walks
its queue from the most urgent request on, and passes over those without an answer. Hits take longer
to admit than misses, so a request must leave three things to those that vLLM has passed over:

1. Places in the batch. A load takes none, so vLLM would start one for every queued hit. Those would
   fill its cache, and run before any later arrival. So only the loads for the next step and a few
   more may be under way, and a long miss waits for earlier loads from the pool.
2. vLLM's blocks. A search leases its hit from a budget that all engines share, so a request may
   search only if those ahead of it leave some blocks free.
3. The slots of --max-loras. vLLM counts only the adapters of running requests. If a later request
   took the last slot, the hit would wait without a limit until that adapter has no request left.

A request that proves slow loses its place, and its blocks are counted apart, so that a slow disk or
peer does not stop the queue at once. It keeps its slot, because searches and loads have timeouts.
"""

from __future__ import annotations

import bisect
import math
import operator
from collections.abc import Collection
from dataclasses import dataclass, field

from .._common.overlap import Start
from .batching import Batching
from .request import IN_BATCH, LOADERS, State, TrackedRequest
from .shared_loads import should_wait

# Searches beyond the batch's free places, so that a freed place is filled at once.
_SPARE_LOADS = 2
_SPARE_SEARCHES = 8
# These begin in the order of arrival, so they may precede a more urgent request.
_EARLY_SEARCHES = 8
# A search in the pool, or a short load from it, takes fewer steps than this.
_RESERVED_STEPS = 8
# This many requests may wait with a search, whatever their size, to use freed blocks at once.
_MIN_NEXT, _MIN_SLOW = 2, 4
# Each takes some of the connection's requests.
_MAX_LEASES = 64
# vLLM may ask about so many more requests in a step, because some need no search.
_MAX_REFUSALS = 4
# The same for requests without an adapter slot. Later requests may be able to run.
_MAX_SKIPS = 64
# Of the requests that vLLM has not asked about for so many steps, only so many keep their search.
_UNASKED_STEPS, _MAX_UNASKED = 8, 32

_WITHOUT_BLOCKS = State.QUEUED, State.SEARCHING, State.ANSWERED
_rank = operator.attrgetter("rank")


@dataclass
class _Walk:
    """What vLLM has passed over in this step."""

    next: set[TrackedRequest] = field(default_factory=set)  # Each reserves a place.
    slow: set[TrackedRequest] = field(default_factory=set)
    adapters: set[int] = field(default_factory=set)  # of all that it has asked about
    expects_hit: bool = False  # whether one of `next` may soon have one
    refusals: int = 0  # the requests that may not search
    skips: int = 0  # and those whose adapter has no slot


class Queue:
    def __init__(self, batching: Batching, timeout_s: float) -> None:
        self.step = 0
        self.requests: dict[str, TrackedRequest] = {}  # by id, in the order of arrival
        self.batching, self._timeout_s = batching, timeout_s
        self._by_state: dict[State, list[TrackedRequest]] = {state: [] for state in State}
        self._walk = _Walk()
        self._has_backlog = False  # whether the last step left any request without blocks

    def __getitem__(self, state: State) -> list[TrackedRequest]:
        """The most urgent first. Unlike the result of of(), it changes with their states."""
        return self._by_state[state]

    def of(self, *states: State) -> list[TrackedRequest]:
        return [request for state in states for request in self._by_state[state]]

    def count(self, *states: State) -> int:
        return sum(len(self._by_state[state]) for state in states)

    def add(self, request: TrackedRequest) -> None:
        self.requests[request.id] = request
        bisect.insort(self[request.state], request, key=_rank)

    def move(self, request: TrackedRequest, state: State) -> None:
        requests = self[request.state]
        removed = requests.pop(bisect.bisect_left(requests, request.rank, key=_rank))
        assert removed is request
        request.state = state
        if state is State.ENDED:
            del self.requests[request.id]
        else:
            self.add(request)

    def end_step(self) -> None:
        self.step += 1
        self._walk = _Walk()
        self._has_backlog = self.count(*_WITHOUT_BLOCKS) > 0

    def wants_questions(self) -> bool:
        """Whether a request further back in vLLM's queue could search or start in this step."""
        if self._walk.refusals >= _MAX_REFUSALS or self._walk.skips >= _MAX_SKIPS:
            return False
        return self._open_places() + _SPARE_SEARCHES > 0

    def claim_adapter_slot(self, request: TrackedRequest) -> bool:
        """Whether other requests leave a slot for its adapter. It keeps that for this step."""
        adapter, slots = request.prompt.model.adapter, self.batching.adapter_slots
        if slots is None or not adapter or adapter in self._walk.adapters:
            return True
        running = {each.prompt.model.adapter for each in self[State.RUNNING]} - {0}
        # Without a hit, these would be running. Only a higher priority takes their slots.
        loaders = (each for each in self.of(*LOADERS) if each.rank[0] <= request.rank[0])
        reserved = self._walk.adapters | {each.prompt.model.adapter for each in loaders}
        reserved -= running | {0}
        # vLLM asks only if it has one. We count a request that awaits more input as running.
        free = max(slots - len(running), 1)
        if adapter not in running | reserved and len(reserved) >= free:
            self._walk.skips += 1
            return False
        self._walk.adapters.add(adapter)
        return True

    # Searches.

    def may_search_on_arrival(self) -> bool:
        """Only a few requests may, about which vLLM will probably ask in its next step."""
        batching, waiting = self.batching, self.count(*_WITHOUT_BLOCKS)
        if math.isinf(batching.places) or self._has_backlog or waiting > _EARLY_SEARCHES:
            return False
        if self.count(*IN_BATCH, State.LOADING) + waiting > batching.places or batching.is_paused():
            return False
        return _leave_room(self._searchers(), _MIN_NEXT, batching.free_blocks())

    def may_search(self) -> bool:
        """A request further back would lease its blocks long before it can use them."""
        if (
            self._open_places() + _SPARE_SEARCHES > 0
            and _leave_room(self._walk.slow, _MIN_SLOW, self.batching.total_blocks)
            and _leave_room(self._walk.next, _MIN_NEXT, self.batching.free_blocks())
            and self._count_leases() < _MAX_LEASES
        ):
            return True
        self._walk.refusals += 1
        return False

    def _count_leases(self) -> int:
        """A search that polls for a handoff holds nothing most of the time."""
        requests = self.of(State.SEARCHING, State.ANSWERED, *LOADERS)
        return sum(1 for each in requests if each.search and each.search.holds_lease)

    def is_unasked(self, request: TrackedRequest) -> bool:
        """Whether the request has a search, but vLLM has not asked about it for many steps."""
        return self.step - request.asked_step > _UNASKED_STEPS

    def fallen_back(self) -> list[TrackedRequest]:
        """These must end their searches, because other requests have taken their room."""
        searchers = self._searchers()
        if not any(map(self.is_unasked, searchers)):
            return []
        searchers.sort(key=_rank)
        free = self.batching.free_blocks()
        for place, request in enumerate(searchers):
            if place == _MAX_UNASKED or (place >= _MIN_NEXT and free <= 0):
                return list(filter(self.is_unasked, searchers[place:]))
            free -= _blocks_of(request)
        return []

    def _searchers(self) -> list[TrackedRequest]:
        return [each for each in self.of(State.SEARCHING, State.ANSWERED) if each.search]

    # Places.

    def pass_over(self, request: TrackedRequest) -> None:
        """The request waits for its search or for another request's load, or was requeued."""
        request.slow_steps += 1
        if request.slow_steps <= _RESERVED_STEPS:
            self._walk.expects_hit = True
            self._walk.next.add(request)
        # One that waits for a load will share its blocks. A wait for a handoff leases nothing, and
        # may last as long as a prefill.
        elif request.state is State.SEARCHING and not (request.handoff and request.handoff.tokens):
            self._walk.slow.add(request)

    def is_its_turn(self, request: TrackedRequest, load: range) -> bool:
        """For a request whose hit is known. `load` begins at vLLM's own hit, and may be empty."""
        may_share = load and self.batching.caches_prefixes
        if may_share and should_wait(request, load, self.of(*LOADERS), self._timeout_s):
            self.pass_over(request)
            return False
        if load and request.start is not Start.AT_ONCE:
            return self._admit_load(request)
        return self._admit_to_batch(request, load.stop)

    def _admit_to_batch(self, request: TrackedRequest, cached: int) -> bool:
        """Whether a request that awaits no load may run now. If not, it reserves the next place."""
        loads = self[State.LOADING]
        ahead = [load for load in loads if load.rank < request.rank and not self._is_slow(load)]
        if self._open_places() > len(ahead) and not self._gives_way(request, cached, ahead):
            return True
        self._walk.next.add(request)
        return False

    def _gives_way(self, miss: TrackedRequest, cached: int, loads: list[TrackedRequest]) -> bool:
        """A long miss takes all tokens of each step, so an earlier hit would wait for its end."""
        if miss.prompt.request.num_tokens - cached <= self.batching.step_tokens:
            return False
        if not self._walk.expects_hit and not any(load.is_hit_in_pool for load in loads):
            return False
        miss.yielded_steps += 1
        return miss.yielded_steps <= _RESERVED_STEPS

    def _admit_load(self, request: TrackedRequest) -> bool:
        """The same for the start of a load. Behind slow loads, it reserves nothing."""
        ahead = self[State.LOADING]
        if request.is_hit_in_pool:  # A slow disk or peer must not hold it up.
            ahead = [load for load in ahead if load.is_hit_in_pool or not self._is_slow(load)]
        if self._has_room_after(ahead):
            return True
        if ahead and all(map(self._is_slow, ahead)):
            self._walk.slow.add(request)
        else:
            self._walk.next.add(request)
        return False

    def _has_room_after(self, loads: list[TrackedRequest]) -> bool:
        limit = self._open_places()
        if not self._walk.next:  # Otherwise a spare load would overtake a request.
            limit += _SPARE_LOADS
        if len(loads) >= limit:
            return False
        # A step may run out of tokens long before it runs out of places.
        tokens = sum(each.prompt.request.num_tokens - each.load.stop for each in loads)
        return len(loads) < _SPARE_LOADS or tokens < 2 * self.batching.step_tokens

    def _open_places(self) -> float:
        """Negative if more are reserved than are free."""
        # vLLM asks only if it has one. We count requests that another connector loads as running.
        free = max(self.batching.places - self.count(*IN_BATCH), 1)
        return free - len(self._walk.next)

    def _is_slow(self, load: TrackedRequest) -> bool:
        return self.step - load.load_step > _RESERVED_STEPS


def _blocks_of(request: TrackedRequest) -> int:
    """That it will take of vLLM's."""
    prompt = request.prompt
    return prompt.rules.block_count(range(request.own_hit, prompt.request.num_tokens))


def _leave_room(requests: Collection[TrackedRequest], min_requests: int, blocks: float) -> bool:
    return len(requests) < min_requests or sum(map(_blocks_of, requests)) < blocks
