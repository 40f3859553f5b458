"""Notices when the hit of a request that waits with its answer has become longer.

One question covers the first missing block of all such requests, and nothing waits for it. A key
causes at most one new search, because a listed block may be unreadable.
"""

from __future__ import annotations

import contextlib
import time

from ..._client.cache import Source
from ..._client.chains import Chain
from ..._client.errors import Error
from .._common.hosts import Answer
from .._common.messages import Question
from .managers import Managers
from .queue import Queue
from .request import State, TrackedRequest

# (group, key)
_Block = tuple[int, bytes]
_MAX_KEYS = 1024


class Rechecks:
    """The searches report a manager's errors, so they are ignored here."""

    def __init__(self, queue: Queue, managers: Managers, timeout_s: float) -> None:
        self._queue, self._managers, self._timeout_s = queue, managers, timeout_s
        self._answer: Answer | None = None
        self._askers: dict[_Block, list[TrackedRequest]] = {}  # of the open question
        self._deadline_s = 0.0

    def _waiting(self) -> set[TrackedRequest]:
        return set(filter(_may_grow, self._queue[State.ANSWERED]))

    def ask(self) -> None:
        """Call it at the end of each step."""
        if self._answer is not None or not self._queue[State.ANSWERED]:
            return
        self._askers = {}
        for request in sorted(self._waiting(), key=lambda each: each.rank):
            for block in _missing_blocks(request):
                if block not in request.rechecked and len(self._askers) < _MAX_KEYS:
                    self._askers.setdefault(block, []).append(request)
        keys: dict[int, Chain] = {}
        for group, key in sorted(self._askers):
            keys.setdefault(group, Chain()).add(Chain([key]))
        if keys:
            self._deadline_s = time.monotonic() + self._timeout_s
            with contextlib.suppress(Error):
                self._answer = self._managers.ask(Question(keys, lease=False))

    def take_grown(self) -> list[TrackedRequest]:
        """The requests that should search again."""
        if self._answer is None:
            return []
        grown, waiting = set(), self._waiting()
        if not waiting:
            self._close()
            return []
        for block, source in zip(sorted(self._askers), self._poll(self._answer), strict=False):
            if source == Source.MISS:
                continue
            for request in waiting.intersection(self._askers[block]):
                request.rechecked.add(block)
                grown.add(request)
        return sorted(grown, key=lambda each: each.rank)

    def _poll(self, answer: Answer) -> bytes:
        sources = None
        with contextlib.suppress(Error):
            sources = answer.poll()
            if sources is None and time.monotonic() < self._deadline_s:
                return b""
        self._close()
        return b"".join(sources or ())

    def _close(self) -> None:
        if self._answer is not None:
            self._answer.close()
            self._answer = None


def _may_grow(request: TrackedRequest) -> bool:
    """Not if the blocks that follow its hit are known, and too slow."""
    if request.search is None or request.search.timed_out:
        return False
    return request.hit is None or not request.hit.skipped_tokens


def _missing_blocks(request: TrackedRequest) -> list[_Block]:
    """The block after the known prefix, and the windows and states at its end if it lacked them."""
    assert request.search is not None and request.hit is not None
    prompt, rules, hit = request.prompt, request.prompt.rules, request.hit
    known = max(hit.seen_tokens, rules.floor(request.own_hit))
    ends = {}
    if known + rules.step <= request.search.tokens.stop:
        ends[rules.chains[0]] = known + rules.step
    if max(hit.tokens, request.own_hit) < known:
        ends.update(dict.fromkeys(rules.tails, known))
    return [
        (group, key)
        for group, end in ends.items()
        for key in prompt.keys(group, rules.groups[group].blocks(end)[-1:])
    ]
