"""Both ends of a handoff, which passes a prompt's blocks from a prefill engine to a decode engine.

The managers keep the blocks from the prefill's first step until they are read. A handoff begins
before the saves do, so the manager makes room for it by ending the oldest unread ones, and a decode
engine never asks before its source knows of it.

vLLM's reply has one announcement, however many prompts and samples the API call has. So all of
those share one handoff, and the decode engine ends it when the last has been loaded.
"""

from __future__ import annotations

import collections
import secrets
import time
from dataclasses import dataclass, field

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
from .siblings import Sibling, sibling_of

# A call outlasts its requests, because one can finish before the next begins.
_MAX_CALLS = 4096


@dataclass
class Outgoing:
    """The handoff of one API call."""

    name: str = field(default_factory=lambda: secrets.token_hex(16))
    members: set[Sibling] = field(default_factory=set)
    savers: int = 0  # the members that have not finished, or whose saves have not
    has_begun: bool = False  # in the managers
    is_announced: bool = False


class Handoffs:
    def __init__(self, managers: Managers, saves: Saves, options: Options) -> None:
        self._managers, self._saves, self._options = managers, saves, options
        self._ttl_s = max(options.handoff_ttl_s, 0.001)
        self._by_call: collections.OrderedDict[str, Outgoing] = collections.OrderedDict()
        self._readers: dict[str, set[TrackedRequest]] = {}  # of incoming handoffs, by promise
        # How many have released each of those. The call's other requests may still arrive.
        self._releases: collections.OrderedDict[str, int] = collections.OrderedDict()
        self._log = RateLimitedLog()

    def add(self, request: TrackedRequest) -> None:
        # An engine that never loads is a prefill engine, whatever the request says.
        params = getattr(request.prompt.request, "kv_transfer_params", None)
        if not self._options.is_consumer or asks_for_handoff(params):
            request.outgoing, request.prompt.offers_all = self._join(request.id), True
        if request.announcement:
            self._readers.setdefault(request.announcement.promise, set()).add(request)

    # The prefill engine.

    def begin(self, request: TrackedRequest) -> None:
        """vLLM has admitted the request."""
        if request.outgoing:
            prompt = request.prompt
            reusable = prompt.rules.reusable(prompt.request.num_prompt_tokens)
            self._keep(request.outgoing, prompt, min(reusable, prompt.last_savable_point()))

    def announce(self, request: TrackedRequest) -> Announcement | None:
        """The hit that the request's saves are making possible."""
        prompt, rules, handoff = request.prompt, request.prompt.rules, request.outgoing
        tokens = min(
            rules.reusable(prompt.request.num_prompt_tokens),
            rules.floor(prompt.offered.saved_tokens),
        )
        if rules.states:
            tokens = min(tokens, prompt.offered.prompt_state_tokens)
        announcement = announcement_of(prompt, self._managers.geometry, tokens)
        if announcement is None or handoff is None:
            return announcement
        handoff.is_announced = True
        promise = self._keep(handoff, prompt, tokens)
        return announcement._replace(promise=promise, requests=len(handoff.members))

    def finish(self, request: TrackedRequest) -> None:
        """The request starts no more saves, so what is missing after them will not come."""
        handoff = request.outgoing
        if handoff is None:
            return
        if handoff.is_announced:
            self._saves.afterwards(lambda: self._leave(handoff))
        else:
            self._leave(handoff)

    def _join(self, request_id: str) -> Outgoing:
        sibling = sibling_of(request_id)
        handoff = self._by_call.pop(sibling.call, None)
        if handoff is None or sibling in handoff.members:  # A new call can have an old id.
            handoff = Outgoing()
        handoff.members.add(sibling)
        handoff.savers += 1
        self._by_call[sibling.call] = handoff
        if len(self._by_call) > _MAX_CALLS:
            self._by_call.popitem(last=False)
        return handoff

    def _leave(self, handoff: Outgoing) -> None:
        handoff.savers -= 1
        if handoff.savers > 0 or not handoff.has_begun:
            return
        if handoff.is_announced:
            self._send(HandoffStep.SAVED, handoff.name)
        else:
            self._send(HandoffStep.END, handoff.name)

    def _keep(self, handoff: Outgoing, prompt: Prompt, tokens: int) -> str:
        """Begins or renews the handoff of such a hit. Returns its name for an announcement."""
        source = self._managers.local.cache.handoff_source()
        if source is None or tokens == 0:
            return ""
        handoff.has_begun = True
        name = handoff.name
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
        deadline_s = time.monotonic() + self._options.handoff_timeout_s
        # Workers report a failed question as misses, which would end a named wait too early.
        promise = "" if self._managers.are_several else announced.promise
        reusable = prompt.rules.reusable(prompt.request.num_tokens)
        tokens = min(announced.tokens, reusable)
        expected = announcement_of(prompt, self._managers.geometry, tokens)
        if "/" in promise and sibling_of(request.id).prompt > 0:
            # The announcement describes the first prompt. Its source knows when the rest is saved.
            return Handoff(min(reusable, prompt.shareable()), deadline_s, promise)
        if announced._replace(promise="", requests=1) != expected:
            self._log.warn("a handoff is ignored: %s", "its identity or prompt is not this one")
            return NO_HANDOFF
        return Handoff(tokens, deadline_s, promise)

    def release(self, request: TrackedRequest) -> None:
        """The request has loaded the announced blocks, or goes on without them."""
        announced = request.announcement
        if announced is None:
            return
        self.remove_reader(request)
        releases = self._releases.pop(announced.promise, 0) + 1
        if releases >= announced.requests and announced.promise not in self._readers:
            self._send(HandoffStep.END, announced.promise)
            return
        self._releases[announced.promise] = releases
        if len(self._releases) > _MAX_CALLS:
            self._releases.popitem(last=False)

    def remove_reader(self, request: TrackedRequest) -> None:
        """Unlike release(), this never ends the handoff."""
        if request.announcement is None:
            return
        promise, request.announcement = request.announcement.promise, None
        self._readers[promise].remove(request)
        if not self._readers[promise]:
            del self._readers[promise]

    def _send(self, step: HandoffStep, name: str) -> None:
        if name and self._managers.local.cache.handoff_source() is not None:
            self._managers.send_hint(Hint(step, name, self._ttl_s), {})
