"""Gathers the debug line of each request. It only observes, and keeps nothing at other levels."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass

from ..._adapter.reasons import Reason
from ..._adapter.request_line import RequestLine, Stop, never_raises
from .._common.overlap import Start
from .._start.config import Options
from .declined import declined_loads
from .request import State, TrackedRequest

# Below vLLM's own logger, so that it has vLLM's level.
_logger = logging.getLogger("vllm.orbitkv.requests")

# These end a hit wherever its search has ended. The others only shorten the search.
_DECISIVE = (
    Reason.ROLE,
    Reason.REQUEST,
    Reason.UNALIGNED_HIT,
    Reason.SHORT_HIT,
    Reason.SLOW_SOURCE,
    Reason.MIN_LOAD_TOKENS,
)


@dataclass
class _Entry:
    line: RequestLine
    waits_since_s: float | None = None  # while it searches or loads
    search_has_failed: bool = False  # the latest one
    promised_tokens: int = 0  # where its longest load should have ended
    stop: Stop | Reason = Stop.CANCELLED  # if its latest load succeeds


class RequestLog:
    def __init__(self, options: Options) -> None:
        self._options = options
        self._lines: dict[TrackedRequest, RequestLine] = {}
        self._before_first_step: dict[TrackedRequest, _Entry] = {}

    @never_raises
    def add(self, request: TrackedRequest) -> None:
        if _logger.isEnabledFor(logging.DEBUG):
            line = RequestLine(request.id, request.prompt.request.num_prompt_tokens)
            line.block_tokens = request.source_block_tokens
            self._lines[request], self._before_first_step[request] = line, _Entry(line)

    def begin_search(self, request: TrackedRequest) -> None:
        if entry := self._before_first_step.get(request):
            _end_wait(entry)
            entry.waits_since_s, entry.search_has_failed = time.monotonic(), False

    def fail_search(self, request: TrackedRequest) -> None:
        if entry := self._before_first_step.get(request):
            entry.search_has_failed = True

    @never_raises
    def admit(self, request: TrackedRequest) -> None:
        """vLLM has given it blocks for `request.load`. That repeats after a discarded load."""
        if entry := self._before_first_step.get(request):
            _end_wait(entry)
            entry.line.sources = request.load_sources()
            entry.promised_tokens = max(entry.promised_tokens, request.load.stop)
            entry.stop = self._why_no_more(request, entry)
            if request.start is not Start.AT_ONCE:
                entry.waits_since_s = time.monotonic()

    def join_batch(self, request: TrackedRequest) -> None:
        if entry := self._before_first_step.get(request):
            _end_wait(entry)

    @never_raises
    def add_tail(self, request: TrackedRequest) -> None:
        """It has computed the head of a raced hit, and `request.load` is the rest."""
        if line := self._lines.get(request):
            tail = request.new_after_race(len(request.load))
            sources = request.load_sources()[(len(request.load) - tail) // line.block_tokens :]
            line.sources = line.sources[: line.loaded // line.block_tokens] + sources
            line.loaded += tail

    @never_raises
    def follow(self, request: TrackedRequest) -> None:
        """The request has entered another state."""
        entry = self._before_first_step.get(request)
        if entry and request.state not in (State.SEARCHING, State.LOADING):
            _end_wait(entry)
            entry.line.engine_hit = request.own_hit
            if request.state is State.RUNNING:
                self._conclude(request, self._before_first_step.pop(request))

    @never_raises
    def finish(self, request: TrackedRequest) -> None:
        """Call it before the request's state is ENDED."""
        line, entry = self._lines.pop(request, None), self._before_first_step.pop(request, None)
        if entry:
            _end_wait(entry)
            entry.line.engine_hit = request.own_hit
            # A request can end in the very step of its load.
            if request.is_in_batch and request.prompt.request.status.name != "FINISHED_ABORTED":
                self._conclude(request, entry)
        if line:
            line.log(_logger)

    def _conclude(self, request: TrackedRequest, entry: _Entry) -> None:
        line, load = entry.line, request.load
        line.loaded, line.stop = request.loaded_tokens, entry.stop
        if load.start + line.loaded < entry.promised_tokens:
            line.stop = Stop.LOAD_FAILED

    def _why_no_more(self, request: TrackedRequest, entry: _Entry) -> Stop | Reason:
        prompt, cached = request.prompt, request.load.stop
        loadable = prompt.rules.last_point(prompt.request.num_tokens)
        if loadable == 0:
            return Reason.SHORT_PROMPT
        if cached >= loadable:
            return Stop.COMPLETE
        declined = [why for why, n in declined_loads(self._options, request, cached) if n > 0]
        for reason in _DECISIVE:
            if reason in declined:
                return reason
        search, hit = request.search, request.hit
        if search is None or hit is None or hit.tokens >= search.tokens.stop:
            return declined[0] if declined else Stop.ENGINE_CHOICE
        if hit.tokens > cached:  # For example, another connector supplies the request.
            return Stop.ENGINE_CHOICE
        if search.timed_out:
            return Stop.DEADLINE
        if entry.search_has_failed:
            return Stop.UNAVAILABLE
        if search.was_limited:
            return Stop.BUDGET
        if hit.seen_tokens > cached:
            return Stop.NO_WINDOW_OR_STATE
        return Stop.NOT_CACHED


def _end_wait(entry: _Entry) -> None:
    if entry.waits_since_s is not None:
        entry.line.wait_s += time.monotonic() - entry.waits_since_s
        entry.waits_since_s = None
