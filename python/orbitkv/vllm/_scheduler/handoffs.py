"""Both ends of a handoff, which passes a prompt's blocks from a prefill engine to a decode engine.

The managers keep the blocks from the prefill's first step until they are read. A handoff begins
before the saves do, so the manager makes room for it by ending the oldest unread ones, and a decode
engine never asks before its source knows of it.
"""

from __future__ import annotations

import secrets
import time

from ..._adapter.hints import Hint
from ..._client.cache import HandoffStep
from ..._client.errors import RateLimitedLog
from .._start.config import Options
from .announcement import Announcement, announcement_of, asks_for_handoff
from .managers import Managers
from .prompt import Prompt
from .request import TrackedRequest
from .saves import Saves
from .search import NO_HANDOFF, Handoff


class Handoffs:
    def __init__(self, managers: Managers, saves: Saves, options: Options) -> None:
        self._managers, self._saves, self._options = managers, saves, options
        self._ttl_s = max(options.handoff_ttl_s, 0.001)
        self._names: dict[str, str] = {}  # of this engine's handoffs, by request id
        self._announced: set[str] = set()  # the ids of those that a decode engine may know
        self._log = RateLimitedLog()

    # The prefill engine.

    def is_wanted_for(self, prompt: Prompt) -> bool:
        """An engine that never loads is a prefill engine, whatever the request says."""
        if not self._options.is_consumer:
            return True
        return asks_for_handoff(getattr(prompt.request, "kv_transfer_params", None))

    def begin(self, prompt: Prompt) -> None:
        """vLLM has admitted the request."""
        if self.is_wanted_for(prompt):
            prompt.offers_all = True
            reusable = prompt.rules.reusable(prompt.request.num_prompt_tokens)
            self._keep(prompt, min(reusable, prompt.shareable()))

    def announce(self, prompt: Prompt) -> Announcement | None:
        """The hit that the request's saves are making possible."""
        rules = prompt.rules
        tokens = min(
            rules.reusable(prompt.request.num_prompt_tokens),
            rules.floor(prompt.offered.saved_tokens),
        )
        if rules.states:
            tokens = min(tokens, prompt.offered.prompt_state_tokens)
        announcement = announcement_of(prompt, self._managers.geometry, tokens)
        if announcement is None or not self.is_wanted_for(prompt):
            return announcement
        self._announced.add(prompt.request.request_id)
        return announcement._replace(promise=self._keep(prompt, tokens))

    def finish(self, request_id: str) -> None:
        """The request starts no more saves, so what is missing after them will not come."""
        name = self._names.pop(request_id, "")
        if name and request_id in self._announced:
            saved = Hint(HandoffStep.SAVED, name, self._ttl_s)
            self._saves.afterwards(lambda: self._managers.send_hint(saved, {}))
        else:
            self._end(name)
        self._announced.discard(request_id)

    def _keep(self, prompt: Prompt, tokens: int) -> str:
        """Begins or renews the handoff of such a hit. Returns its name for an announcement."""
        source = self._managers.local.cache.handoff_source()
        if source is None or tokens == 0:
            return ""
        name = self._names.setdefault(prompt.request.request_id, secrets.token_hex(16))
        keys = prompt.keys_to_resume({tokens}, {tokens})
        self._managers.send_hint(Hint(HandoffStep.SAVING, name, self._ttl_s), keys)
        if self._managers.are_several:
            return name
        return f"{source}/{name}"

    # The decode engine.

    def awaited_by(self, request: TrackedRequest) -> Handoff:
        """A request waits only for blocks that it could use."""
        announced, prompt = request.announcement, request.prompt
        if announced is None:
            return NO_HANDOFF
        tokens = min(announced.tokens, prompt.rules.reusable(prompt.request.num_tokens))
        expected = announcement_of(prompt, self._managers.geometry, tokens)
        if announced._replace(promise="") != expected:
            self._log.warn("a handoff is ignored: %s", "its identity or prompt is not this one")
            return NO_HANDOFF
        deadline_s = time.monotonic() + self._options.handoff_timeout_s
        if self._managers.are_several:
            # Workers report a failed question as misses, which would end a named wait too early.
            return Handoff(tokens, deadline_s)
        return Handoff(tokens, deadline_s, announced.promise)

    def release(self, request: TrackedRequest) -> None:
        """The request has loaded the announced blocks, or goes on without them."""
        if request.announcement:
            self._end(request.announcement.promise)
            request.announcement = None

    def _end(self, name: str) -> None:
        if name and self._managers.local.cache.handoff_source() is not None:
            self._managers.send_hint(Hint(HandoffStep.END, name, self._ttl_s), {})
