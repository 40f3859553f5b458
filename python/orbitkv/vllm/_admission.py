"""Keeps the order of vLLM's queue, although hits take longer to admit than misses.

In each step with a free place, vLLM asks about its queue from the most urgent request on, and
passes over those without an answer. A load takes no place, so vLLM would start one for every queued
hit. Those requests would fill its cache, and run before any that arrives later.

So only the loads for the next step and a few more may wait to run. A request that is passed over
reserves a place, which later ones may not take. If it proves slow, they go ahead after all.
"""

from __future__ import annotations

from ._batching import StepSize
from ._request import State, TrackedRequest

# Beyond the free places. With these, the next place that is freed does not stand empty.
_SPARE_LOADS = 2
_SPARE_SEARCHES = 8
# A hit in the pool is searched and loaded in fewer steps than this.
_RESERVED_STEPS = 8


class Admission:
    """Without a `step_size`, it holds nothing back."""

    def __init__(self, step_size: StepSize | None) -> None:
        self._step_size = step_size
        self._running: set[TrackedRequest] = set()
        # The requests with a load that have not run yet, and the tokens that each must compute.
        self._loads: dict[TrackedRequest, int] = {}
        self._tokens_after_loads = 0
        self._steps_since_a_load = 0  # began or ended
        self._reserved_places = 0  # in this step

    @property
    def has_running_requests(self) -> bool:
        return bool(self._running)

    def follow(self, request: TrackedRequest) -> None:
        """The request has entered another state."""
        if request.state is State.RUNNING:
            self._running.add(request)
        else:
            self._running.discard(request)
        if request in self._loads:
            self._tokens_after_loads -= self._loads.pop(request)
            self._steps_since_a_load = 0
        if request.state in (State.LOADING, State.LOADED):
            self._loads[request] = request.prompt.request.num_tokens - request.load.stop
            self._tokens_after_loads += self._loads[request]
            self._steps_since_a_load = 0

    def end_step(self) -> None:
        self._reserved_places = 0
        self._steps_since_a_load += 1

    def may_search(self) -> bool:
        """A request further back would lease its blocks long before it can use them."""
        if self._step_size is None:
            return True
        return self._open_places(self._step_size) + _SPARE_SEARCHES > 0

    def pass_over(self, request: TrackedRequest) -> None:
        """The request waits for its search, or for another request's load."""
        request.slow_steps += 1
        if request.slow_steps <= _RESERVED_STEPS:
            self._reserved_places += 1

    def admit_miss(self) -> bool:
        """Whether a request that loads nothing may run now. If not, it reserves the next place."""
        if self._step_size is None or self._open_places(self._step_size) > 0:
            return True
        self._reserved_places += 1
        return False

    def admit_load(self) -> bool:
        """The same for the start of a load."""
        if self._step_size is None or self._has_room_for_load(self._step_size):
            return True
        if self._steps_since_a_load <= _RESERVED_STEPS:
            self._reserved_places += 1
        return False

    def _has_room_for_load(self, size: StepSize) -> bool:
        if len(self._loads) >= self._open_places(size) + _SPARE_LOADS:
            return False
        # A step may run out of tokens long before it runs out of places.
        return len(self._loads) < _SPARE_LOADS or self._tokens_after_loads < 2 * size.tokens

    def _open_places(self, size: StepSize) -> int:
        """Negative if more are reserved than are free."""
        # vLLM asks only if it has one. We count requests that another connector loads as running.
        free = max(size.requests - len(self._running), 1)
        return free - self._reserved_places
