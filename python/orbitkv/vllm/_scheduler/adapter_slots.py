"""Reserves one of vLLM's --max-loras slots for a request while it searches for a hit and loads it.

vLLM counts only the adapters of running requests. A later request could take the last slot, and the
hit would then wait until that adapter has no request left. That wait has no limit, so even a slow
search or load keeps its slot. Both have their own timeouts.
"""

from __future__ import annotations

from .request import Queue, State, TrackedRequest


class AdapterSlots:
    """Reserves nothing if `count` is None."""

    def __init__(self, queue: Queue, count: int | None) -> None:
        self._queue, self._count = queue, count
        self._claimed: set[int] = set()  # by the requests that vLLM has asked about in this step

    def claim(self, request: TrackedRequest) -> bool:
        """Whether other requests leave a slot for its adapter. It keeps that for this step."""
        adapter = request.prompt.model.adapter
        if self._count is None or not adapter or adapter in self._claimed:
            return True
        running = {each.prompt.model.adapter for each in self._queue[State.RUNNING]} - {0}
        # Without a hit, these would be running. Only a higher priority takes their slots.
        loaders = (each for each in self._queue.loaders() if each.rank[0] <= request.rank[0])
        reserved = (self._claimed | {each.prompt.model.adapter for each in loaders}) - running - {0}
        # vLLM asks only if it has one. We count a request that awaits more input as running.
        free = max(self._count - len(running), 1)
        if adapter not in running | reserved and len(reserved) >= free:
            return False
        self._claimed.add(adapter)
        return True

    def end_step(self) -> None:
        self._claimed.clear()
