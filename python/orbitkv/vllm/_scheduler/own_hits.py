"""Finds how much of vLLM's own hit the managers have too, so that only the rest is saved again.

The question is sent just before the request's search, and nothing waits for it. Without an answer,
the whole prefix is offered, and the managers skip the blocks that are in their pools.
"""

from __future__ import annotations

import contextlib

from ..._client.cache import Source
from ..._client.errors import Error
from .._common.hosts import Answer
from .._common.messages import Question
from .managers import Managers
from .request import State, TrackedRequest

# A save cannot keep a peer's copy warm, so that does not count.
_ON_THIS_HOST = bytes([Source.DRAM, Source.SSD])


class OwnHits:
    """The search reports a manager's errors, so they are ignored here."""

    def __init__(self, managers: Managers) -> None:
        self._managers = managers
        self._open: dict[TrackedRequest, Answer] = {}

    def ask(self, request: TrackedRequest) -> None:
        prompt, rules = request.prompt, request.prompt.rules
        keys = {n: prompt.keys(n, rules.groups[n].blocks(request.own_hit)) for n in rules.chains}
        with contextlib.suppress(Error):
            self._open[request] = self._managers.ask(Question(keys, lease=False))

    def follow(self, request: TrackedRequest) -> int | None:
        """The request has entered another state. Returns the stored tokens, once they are known."""
        if request.state is State.SEARCHING or request not in self._open:
            return None
        rules = request.prompt.rules
        with contextlib.closing(self._open.pop(request)) as answer, contextlib.suppress(Error):
            if request.state is not State.ANSWERED or (found := answer.poll()) is None:
                return None
            tokens = []
            for number, sources in zip(rules.chains, found, strict=True):
                leading_blocks = len(sources) - len(sources.lstrip(_ON_THIS_HOST))
                tokens.append(leading_blocks * rules.groups[number].block_tokens)
            return min(tokens)
        return None
