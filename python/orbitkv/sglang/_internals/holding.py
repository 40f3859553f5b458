"""Delays a message in basic mode while only pending transfers would make SGLang refuse it.

SGLang refuses a flush while a transfer is pending. That includes the flush of a weight update,
which has already written the weights, and 0.5.20 then crashes. Running requests delay a message by
two steps at most.

All ranks take the same steps, because they agree on whether they are idle. Importing this module
does not import SGLang. A flush that ends the transfers itself would replace it.
"""

from __future__ import annotations

import collections
import contextlib
import inspect
import logging
import time
from collections.abc import Callable, Iterator
from typing import Any

_PAUSE, _CONTINUE = "PauseGenerationReqInput", "ContinueGenerationReqInput"
# Ranks must release a message in the same step, so a count limits the wait, to at least 30 s.
_MAX_STEPS, _STEP_S = 6000, 0.005
# SGLang counts as busy for a step or two after it has sent the last reply.
_GRACE_STEPS = 2
# What a release that lacks a name raises. SGLang may then refuse a flush in a pause.
_CHANGED = (AttributeError, ImportError, TypeError)


class HeldMessages:
    """Only the scheduler's thread may call it."""

    def __init__(self, may_flush: Callable[[object], bool]) -> None:
        self._may_flush = may_flush
        self._queue: collections.deque[object] = collections.deque()
        self._steps = 0  # of the wait for the pending transfers, which all messages share
        self._grace_steps = 0  # for which the first message has waited
        self._is_paused = False

    def release(self, scheduler: Any, messages: list[object]) -> Iterator[list[object]]:
        """Call it in each step, and let SGLang handle each list before you ask for the next."""
        if self._steps == _MAX_STEPS and not self._has_only_transfers(scheduler):
            self._steps = 0
        self._queue += messages
        ready: list[object] = []
        while self._queue:
            if self._may_flush(self._queue[0]):
                if ready:  # They decide whether it must wait.
                    yield ready
                    ready = []
                if self._waits_for_last_batch(scheduler) or self._waits_for_transfers(scheduler):
                    break
            ready.append(self._queue.popleft())
            self._grace_steps = 0
            if (kind := type(ready[-1]).__name__) in (_PAUSE, _CONTINUE):
                self._is_paused = kind == _PAUSE
        yield ready

    def _waits_for_last_batch(self, scheduler: Any) -> bool:
        if self._is_paused or self._grace_steps == _GRACE_STEPS or scheduler.is_fully_idle():
            return False
        self._grace_steps += 1
        return True

    def _waits_for_transfers(self, scheduler: Any) -> bool:
        if self._is_paused and self._steps == 0:
            with contextlib.suppress(*_CHANGED):
                cancel_loads(scheduler)
        if not self._has_only_transfers(scheduler):
            self._steps = 0
            return False
        if self._steps == _MAX_STEPS:
            logging.getLogger("orbitkv").warning(
                "a copy has not ended within %d s, so SGLang may refuse to flush its cache",
                _MAX_STEPS * _STEP_S,
            )
            return False
        self._steps += 1
        time.sleep(_STEP_S)
        if self._is_paused:  # SGLang then ends no transfer by itself.
            with contextlib.suppress(*_CHANGED):
                scheduler.tree_cache.check_hicache_events()
        return True

    def _has_only_transfers(self, scheduler: Any) -> bool:
        """The test for a health check leaves them out."""
        with contextlib.suppress(*_CHANGED):  # A pause also stops other work, such as a grammar.
            if not scheduler.tree_cache.transfers_in_flight():
                return False
        is_idle, options = scheduler.is_fully_idle, {}
        known = inspect.signature(is_idle).parameters
        if self._is_paused and "ignore_waiting" in known:
            options["ignore_waiting"] = True
        if is_idle(**options):
            return False
        if "for_health_check" in known:
            options["for_health_check"] = True
            return bool(is_idle(**options))
        return True


def cancel_loads(scheduler: Any) -> None:
    """Of the queued requests. Even a complete load holds its memory until the request runs."""
    from sglang.srt.mem_cache.base_prefix_cache import CacheRequestOutcome

    for request in scheduler.waiting_queue:
        scheduler.tree_cache.finish(request.cache_request_handle, CacheRequestOutcome.ABORT)
        request.advance_cache_request_handle()
