"""Keeps the order of vLLM's queue, although hits take longer to admit than misses.

In each step with a free place, vLLM first runs the requests whose loads have ended. It then asks
about its queue from the most urgent request on, and passes over those without an answer. A load
takes no place, so vLLM would start one for every queued hit. Those requests would fill its cache,
and run before any that arrives later.

So only the loads for the next step and a few more may be under way. A request that is passed over
or is loading reserves a place, which later ones may not take, and a long miss waits for earlier
loads from the pool. If the request proves slow, they go ahead.
"""

from __future__ import annotations

from .batching import StepSize
from .lookahead import Lookahead
from .request import Queue, State, TrackedRequest

# Beyond the free places. With these, the next place that is freed does not stand empty.
_SPARE_LOADS = 2
_SPARE_SEARCHES = 8
# These begin in the order of arrival, so they may precede a more urgent request.
_EARLY_SEARCHES = 8
# A search in the pool, or a short load from it, takes fewer steps than this.
_RESERVED_STEPS = 8


class Admission:
    """Without a `step_size`, only the `lookahead` holds requests back."""

    def __init__(self, queue: Queue, step_size: StepSize | None, lookahead: Lookahead) -> None:
        self._queue, self._step_size, self._lookahead = queue, step_size, lookahead
        self._has_backlog = False  # whether the last step left any request without blocks
        self._reserved_places = 0  # by the requests that vLLM has passed over in this step
        self._has_passed_over = False  # in this step, a request that may soon have a hit

    def end_step(self) -> None:
        self._reserved_places = 0
        self._has_passed_over = False
        self._has_backlog = self._queue.count_waiting() > 0

    def may_search_on_arrival(self) -> bool:
        """Only a few requests may, about which vLLM will probably ask in its next step."""
        waiting = self._queue.count_waiting()
        if self._step_size is None or self._has_backlog or waiting > _EARLY_SEARCHES:
            return False
        taken = len(self._queue[State.RUNNING]) + len(self._queue[State.LOADING]) + waiting
        return taken <= self._step_size.requests and self._lookahead.has_room_on_arrival()

    def may_search(self) -> bool:
        """A request further back would lease its blocks long before it can use them."""
        return self._has_spare_places() and self._lookahead.has_room()

    def wants_questions(self) -> bool:
        """Whether a request further back in vLLM's queue could search or start in this step."""
        return self._has_spare_places() and not self._lookahead.is_exhausted

    def _has_spare_places(self) -> bool:
        if self._step_size is None:
            return True
        return self._open_places(self._step_size) + _SPARE_SEARCHES > 0

    def pass_over(self, request: TrackedRequest) -> None:
        """The request waits for its search or for another request's load, or was requeued."""
        request.slow_steps += 1
        if request.slow_steps <= _RESERVED_STEPS:
            self._has_passed_over = True
            self._hold_back(request, is_slow=False)
        elif request.state is State.SEARCHING:  # One that waits for a load will share its blocks.
            self._hold_back(request, is_slow=True)

    def _hold_back(self, request: TrackedRequest, is_slow: bool) -> None:
        self._lookahead.pass_over(request, is_slow)
        if not is_slow:
            self._reserved_places += 1

    def admit_to_batch(self, request: TrackedRequest, cached: int) -> bool:
        """Whether a request that awaits no load may run now. If not, it reserves the next place."""
        if self._step_size is None:
            return True
        loads = self._queue.waiting_for_loads
        ahead = [load for load in loads if load.rank < request.rank and not self._is_slow(load)]
        has_place = self._open_places(self._step_size) > len(ahead)
        if has_place and not self._gives_way(request, cached, ahead, self._step_size):
            return True
        self._hold_back(request, is_slow=False)
        return False

    def _gives_way(
        self, miss: TrackedRequest, cached: int, loads: list[TrackedRequest], size: StepSize
    ) -> bool:
        """A long miss takes all tokens of each step, so an earlier hit would wait for its end."""
        if miss.prompt.request.num_tokens - cached <= size.tokens:
            return False
        if not self._has_passed_over and not any(load.is_hit_in_pool for load in loads):
            return False
        miss.yielded_steps += 1
        return miss.yielded_steps <= _RESERVED_STEPS

    def admit_load(self, request: TrackedRequest) -> bool:
        """The same for the start of a load. Behind slow loads, it reserves nothing."""
        if self._step_size is None:
            return True
        ahead = list(self._queue.waiting_for_loads)
        if request.is_hit_in_pool:  # A slow disk or peer must not hold it up.
            ahead = [load for load in ahead if load.is_hit_in_pool or not self._is_slow(load)]
        if self._has_room_after(ahead, self._step_size):
            return True
        self._hold_back(request, is_slow=bool(ahead) and self._is_slow(ahead[-1]))
        return False

    def _has_room_after(self, loads: list[TrackedRequest], size: StepSize) -> bool:
        limit = self._open_places(size)
        if self._reserved_places == 0:  # Otherwise a spare load would overtake a request.
            limit += _SPARE_LOADS
        if len(loads) >= limit:
            return False
        # A step may run out of tokens long before it runs out of places.
        tokens = sum(each.prompt.request.num_tokens - each.load.stop for each in loads)
        return len(loads) < _SPARE_LOADS or tokens < 2 * size.tokens

    def _open_places(self, size: StepSize) -> int:
        """Negative if more are reserved than are free."""
        # vLLM asks only if it has one. We count requests that another connector loads as running.
        free = max(size.requests - self._queue.count_in_batch(), 1)
        return free - self._reserved_places

    def _is_slow(self, load: TrackedRequest) -> bool:
        return self._queue.step - load.load_step > _RESERVED_STEPS
