"""The reads of one race, and how far they have come. races.py decides what the engine computes."""

from __future__ import annotations

import collections
import enum
import math
from collections.abc import Callable

from ..._adapter.hints import Hint
from ..._client.cache import Source
from ..._client.errors import Error
from .._common.hosts import Answer
from .._common.messages import Question
from .request import TrackedRequest

# A prefetch reads from its first key on, so the hit is divided. The manager serves the parts one
# after another, also during a long step. Each takes one of the connection's 256 requests.
_MAX_PARTS = 32
# A part should take much longer than its round trips.
_MIN_PART_S = 0.025


class Phase(enum.Enum):
    WAITING = enum.auto()  # vLLM has not admitted the request.
    COMPUTING = enum.auto()
    CLOSING = enum.auto()  # Its latest step ends where it should meet the reads.
    JOINING = enum.auto()  # It has returned to vLLM's queue, to load the rest.
    JOINED = enum.auto()  # That load is admitted.


class Race:
    """`sources` has the Source of each block of `tokens`, and `token_s` their time for a token."""

    def __init__(
        self, request: TrackedRequest, tokens: range, sources: bytes, token_s: float
    ) -> None:
        self.request, self.tokens, self.sources = request, tokens, sources
        self.phase = Phase.WAITING
        self.token_s = self._forecast_token_s = token_s
        self.front = float(tokens.stop)  # The pool probably has the tokens from here on.
        self.meeting = tokens.start  # as last predicted
        self.gpu_free_s = 0.0  # when its steps under way will have ended
        self.first_until_s: float | None = None  # Later requests give way to it until then.
        self.uncached_tokens = 0  # of `tokens`, when it was admitted
        self._parts: collections.deque[tuple[range, Answer]] = collections.deque()
        self._arrived = tokens.stop  # The pool has had the tokens from here on.
        self._reading_since_s: float | None = None

    @property
    def is_reading(self) -> bool:
        return bool(self._parts)

    def start_reads(self, ask: Callable[[Question], Answer]) -> None:
        prompt, step = self.request.prompt, self.request.prompt.rules.step
        count = min(math.ceil(len(self.tokens) * self.token_s / _MIN_PART_S), _MAX_PARTS)
        size = math.ceil(len(self.tokens) / step / count) * step
        for end in range(self.tokens.stop, self.tokens.start, -size):
            part = range(max(end - size, self.tokens.start), end)
            keys = prompt.keys(0, range(part.start // step, part.stop // step))
            self._parts.append((part, ask(Question({0: keys}, True, hint=Hint("prefetch")))))

    def poll(self, now_s: float) -> None:
        """Call it once the earlier races have ended their reads."""
        try:
            while self._parts and (found := self._parts[0][1].poll()) is not None:
                if Source.MISS in found[0]:
                    self.end_reads()
                    return
                part, answer = self._parts.popleft()
                answer.close()
                self._arrived = part.start
        except Error:  # The engine then computes up to what has arrived.
            self.end_reads()
        if not self._parts:
            self.front = self._arrived
        elif self._reading_since_s is None:
            self._reading_since_s = now_s
        elif (seconds := now_s - self._reading_since_s) > 0:
            # Only whole parts show, so the forecast holds for as long as it fits them.
            known = self.tokens.stop - self._arrived
            read = min(max(seconds / self._forecast_token_s, known), known + len(self._parts[0][0]))
            self.front, self.token_s = self.tokens.stop - read, seconds / read

    def end_reads(self) -> None:
        self.front = self._arrived
        while self._parts:
            self._parts.pop()[1].close()
