"""Gathers the debug line of each request in basic mode. It keeps nothing at other levels."""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING

from ..._adapter.reasons import Reason
from ..._adapter.request_line import RequestLine, Stop, never_raises

if TYPE_CHECKING:
    from vllm.v1.request import Request

_logger = logging.getLogger("vllm.orbitkv.requests")


class RequestLog:
    def __init__(self, block_tokens: int) -> None:
        self._block_tokens = block_tokens
        self._lines: dict[str, RequestLine] = {}
        self._before_first_step: dict[str, RequestLine] = {}
        self._waits_since_s: dict[str, float] = {}

    def __contains__(self, name: str) -> bool:
        """Whether the request has a line that is still being gathered."""
        return name in self._before_first_step

    @never_raises
    def add(self, request: Request) -> None:
        if _logger.isEnabledFor(logging.DEBUG):
            name = request.request_id
            line = RequestLine(name, request.num_prompt_tokens, block_tokens=self._block_tokens)
            self._lines[name] = self._before_first_step[name] = line

    def begin_wait(self, name: str) -> None:
        if name in self._before_first_step:
            self._waits_since_s[name] = time.monotonic()

    def end_wait(self, name: str) -> None:
        if (since_s := self._waits_since_s.pop(name, None)) is not None:
            self._lines[name].wait_s += time.monotonic() - since_s

    def answer(self, name: str, own_hit: int, stop: Stop | Reason, sources: bytes) -> None:
        """vLLM may ask again before it admits the request, and does after a discarded load."""
        line = self._before_first_step[name]
        line.engine_hit, line.stop, line.sources = own_hit, stop, sources

    @never_raises
    def admit(self, request: Request, tokens: int) -> None:
        """After a load, vLLM admits the request again, without tokens."""
        name = request.request_id
        line = self._before_first_step.get(name)
        if line is None:
            return
        self.end_wait(name)
        if tokens:
            line.loaded = tokens
            self.begin_wait(name)
            return
        del self._before_first_step[name]
        # After a failure, vLLM has lowered this count to what it keeps.
        kept = max(request.num_computed_tokens - line.engine_hit, 0)
        if kept < line.loaded:
            line.loaded, line.stop = kept, Stop.LOAD_FAILED

    @never_raises
    def finish(self, name: str) -> None:
        self.end_wait(name)
        if line := self._before_first_step.pop(name, None):
            line.loaded, line.stop = 0, Stop.CANCELLED
        if line := self._lines.pop(name, None):
            line.log(_logger)
