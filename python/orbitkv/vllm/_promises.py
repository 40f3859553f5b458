"""Has the managers keep the blocks of a handoff, from the prefill's first step until they are read.

A promise begins before the saves do, so the manager makes room for it by ending the oldest unread
ones, and a decode engine never asks before its source knows of it.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable

from .._adapter.hints import Hint
from .._client.cache import Cache, HandoffStep
from .._client.chains import Chain
from ._prompt import Prompt
from ._saves import Saves


class Promises:
    def __init__(
        self,
        cache: Cache,
        send: Callable[[Hint, dict[int, Chain]], None],
        saves: Saves,
        ttl_s: float,
        one_host: bool,
    ) -> None:
        self._cache, self._send, self._saves = cache, send, saves
        self._ttl_s, self._one_host = max(ttl_s, 0.001), one_host
        self._names: dict[str, str] = {}  # by request id

    def make(self, prompt: Prompt, tokens: int) -> str:
        """Begins or renews the promise of such a hit. Returns it as an announcement has it."""
        source = self._cache.handoff_source()
        if source is None or tokens == 0:
            return ""
        name = self._names.setdefault(prompt.request.request_id, secrets.token_hex(16))
        keys = prompt.keys_to_resume({tokens}, {tokens})
        self._send(Hint(HandoffStep.SAVING, name, self._ttl_s), keys)
        return f"{source}/{name}" if self._one_host else name

    def finish(self, request_id: str, announced: bool) -> None:
        """The request starts no more saves, so what is missing after them will not come."""
        name = self._names.pop(request_id, "")
        if name and announced:
            saved = Hint(HandoffStep.SAVED, name, self._ttl_s)
            self._saves.afterwards(lambda: self._send(saved, {}))
        else:
            self.end(name)

    def end(self, promise: str) -> None:
        """Nobody needs its blocks any more. It may be another engine's, or empty."""
        if promise and self._cache.handoff_source() is not None:
            self._send(Hint(HandoffStep.END, promise, self._ttl_s), {})
