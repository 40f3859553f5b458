"""Gathers what a rank's lookups and loads add to the debug line of each request."""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Sequence
from typing import NamedTuple

from .._adapter.reasons import Reason
from .._adapter.request_line import RequestLine, Stop, never_raises

_logger = logging.getLogger("orbitkv.requests")


class LookupResult(NamedTuple):
    start_tokens: int
    keys: Sequence[bytes]  # of the pages that SGLang is offered
    sources: bytes  # of those
    stop: Stop | Reason
    seconds: float


class RequestTrace:
    """Only RequestLog uses its fields, under its lock."""

    def __init__(self, line: RequestLine) -> None:
        self.line = line
        self.stop: Stop | Reason = Stop.ENGINE_CHOICE  # of the latest lookup
        self.sources: dict[int, int] = {}  # of all offered pages, by their number in the prompt
        self.keys: set[bytes] = set()  # of the latest lookup
        self.copies: set[tuple[str, bytes]] = set()  # since then: the pool and the first page
        self.has_failed_copy = False


class RequestLog:
    """Any thread may call it. SGLang names no request in a load, so its pages identify it."""

    def __init__(self, is_first_rank: bool) -> None:
        self._is_first_rank = is_first_rank
        self._lock = threading.Lock()
        self._traces: weakref.WeakSet[RequestTrace] = weakref.WeakSet()

    @property
    def is_on(self) -> bool:
        return self._is_first_rank and _logger.isEnabledFor(logging.DEBUG)

    def begin(self, request_id: str, prompt_tokens: int, page_tokens: int) -> RequestTrace:
        return RequestTrace(RequestLine(request_id, prompt_tokens, block_tokens=page_tokens))

    def note_lookup(self, trace: RequestTrace, result: LookupResult) -> None:
        with self._lock:
            first_page = result.start_tokens // trace.line.block_tokens
            for page, source in enumerate(result.sources, first_page):
                # SGLang may evict a queued request's pages, and then finds them in the pool.
                trace.sources.setdefault(page, source)
            trace.stop, trace.keys, trace.copies = result.stop, set(result.keys), set()
            trace.line.wait_s += result.seconds
            self._traces.add(trace)

    @never_raises
    def note_load(self, pool: str, keys: Sequence[bytes], done: int, seconds: float) -> None:
        """If several requests load the same pages, each counts the first such copy."""
        if not self._traces or not keys:
            return
        with self._lock:
            for trace in self._traces:
                if keys[0] in trace.keys and (pool, keys[0]) not in trace.copies:
                    trace.copies.add((pool, keys[0]))
                    trace.line.wait_s += seconds
                    trace.has_failed_copy |= done < len(keys)

    def end_loads(self, trace: RequestTrace) -> None:
        with self._lock:
            self._traces.discard(trace)

    def finish(self, trace: RequestTrace, engine_hit: int, loaded: int, has_run: bool) -> None:
        """The tokens are those that SGLang reports to the client."""
        with self._lock:
            self._traces.discard(trace)
            line, cached = trace.line, engine_hit + loaded
            line.engine_hit, line.loaded = engine_hit, loaded
            # Pages of SGLang's own can follow the loaded ones.
            used = sorted(page for page in trace.sources if page * line.block_tokens < cached)
            used = used[max(len(used) - loaded // line.block_tokens, 0) :]
            line.sources = bytes(trace.sources[page] for page in used)
            if has_run:
                line.stop = _why_no_more(trace, cached)
        line.log(_logger)


def _why_no_more(trace: RequestTrace, cached: int) -> Stop | Reason:
    page = trace.line.block_tokens
    loadable = (trace.line.prompt_tokens - 1) // page * page  # The last token is always computed.
    if loadable <= 0:
        return Reason.SHORT_PROMPT
    if cached >= loadable:
        return Stop.COMPLETE
    if cached // page in trace.sources:  # The next page was offered.
        return Stop.LOAD_FAILED if trace.has_failed_copy else Stop.ENGINE_CHOICE
    return trace.stop
