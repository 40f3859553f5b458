"""Keeps each request's Outcome, and reports it to the metrics, the log and the request's trace.

It only observes. An outcome covers a request's first prefill, with the tail of a raced hit.
"""

from __future__ import annotations

import logging
import time

from ..._adapter.reasons import Reason
from ..._adapter.request_line import Stop, never_raises
from .._common.overlap import Start
from .._internals.traces import add_span, is_traced
from .._start.config import Options
from .declined import DeclinedTokens, declined_loads
from .managers import Managers
from .request import IN_BATCH, State, TrackedRequest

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


class Outcomes:
    def __init__(self, options: Options, managers: Managers, declined: DeclinedTokens) -> None:
        self._options, self._managers, self._declined = options, managers, declined

    def admit(self, request: TrackedRequest) -> None:
        """vLLM has given it blocks for `request.load`. That repeats after a discarded load."""
        outcome = request.outcome
        self._declined.admit(request)
        outcome.end_wait()
        if outcome.is_complete:
            return
        if request.load and request.start is not Start.AT_ONCE:
            outcome.begin_wait("load")
        if not outcome.has_run:
            has_start = request.load or request.start is Start.RECOMPUTED
            outcome.start = request.start if has_start else Start.AT_END
            outcome.promised_tokens = max(outcome.promised_tokens, request.load.stop)
            if _is_reported(request):
                outcome.next_stop = self._why_no_more(request) or Stop.ENGINE_CHOICE

    def follow(self, request: TrackedRequest) -> None:
        """The request has entered another state."""
        if request.state not in (State.SEARCHING, State.LOADING):
            request.outcome.end_wait()
        if request.state is State.RUNNING:
            self._add_load(request)
            if request.has_raced or not request.is_racing:
                self._complete(request)

    def finish(self, request: TrackedRequest) -> None:
        """Call it before the request's state is ENDED. It can end in the very step of its load."""
        outcome = request.outcome
        outcome.end_wait()
        self._declined.finish(request)
        had_run = outcome.has_run
        if request.state in IN_BATCH:
            self._add_load(request)
        if outcome.has_run:
            self._complete(request)
        if _is_reported(request):
            self._report(request, had_run)

    def _add_load(self, request: TrackedRequest) -> None:
        outcome, size = request.outcome, request.source_block_tokens
        if outcome.is_complete or (outcome.has_run and not request.has_raced):
            return
        if not outcome.has_run:
            outcome.has_run, outcome.engine_hit = True, request.own_hit
            has_failed = request.load.start + request.loaded_tokens < outcome.promised_tokens
            outcome.stop = Stop.LOAD_FAILED if has_failed else outcome.next_stop
        new = request.uncounted(request.loaded_tokens)
        if new and _is_reported(request):
            sources = request.load_sources()[(new.start - request.load.start) // size :]
            outcome.sources = outcome.sources[: outcome.loaded // size] + sources
        outcome.loaded, outcome.block_tokens = outcome.loaded + len(new), size
        outcome.ended_ns = time.time_ns()

    def _complete(self, request: TrackedRequest) -> None:
        outcome = request.outcome
        if not outcome.is_complete:
            outcome.is_complete = True
            tokens = outcome.prompt_tokens, outcome.engine_hit, outcome.loaded
            self._managers.local.cache.count_prefill(*tokens)

    @never_raises
    def _report(self, request: TrackedRequest, had_run: bool) -> None:
        outcome, vllm_request = request.outcome, request.prompt.request
        if not had_run and (not outcome.has_run or vllm_request.status.name == "FINISHED_ABORTED"):
            outcome.engine_hit, outcome.loaded, outcome.stop = request.own_hit, 0, Stop.CANCELLED
        outcome.log(_logger)
        if not is_traced(vllm_request):
            return
        rules, end = request.prompt.rules, outcome.engine_hit + outcome.loaded
        blocks = range(outcome.engine_hit, end + -end % rules.step)  # They are copied whole.
        nbytes = self._managers.bytes_of(rules, blocks) if outcome.loaded else 0
        fields = outcome.fields() | {"loaded_bytes": nbytes, "start": outcome.start.name.lower()}
        fields |= {f"{kind}_wait_ms": 1000 * seconds for kind, seconds in outcome.waits_s.items()}
        add_span(vllm_request, outcome.began_ns, outcome.ended_ns, fields)

    @never_raises
    def _why_no_more(self, request: TrackedRequest) -> Stop | Reason:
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
        if request.outcome.search_has_failed:
            return Stop.UNAVAILABLE
        if search.was_limited:
            return Stop.BUDGET
        if hit.seen_tokens > cached:
            return Stop.NO_WINDOW_OR_STATE
        return Stop.NOT_CACHED


def _is_reported(request: TrackedRequest) -> bool:
    """Otherwise only the counts are kept."""
    return _logger.isEnabledFor(logging.DEBUG) or is_traced(request.prompt.request)
