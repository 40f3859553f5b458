"""The entry of kv_transfer_params by which a prefill engine tells a decode engine what to await."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from ..._identity.model import digest
from .._common.client_inputs import REMOTE_PREFILL, SETS_REMOTE_PREFILL
from .._common.messages import Geometry
from .prompt import Prompt

_PROMISE = re.compile(r"([A-Za-z0-9_.-]{0,128}/)?[0-9a-f]{32}")


class Announcement(NamedTuple):
    tokens: int
    name: str  # a digest of the engine's identity and of the key at `tokens`
    # "SOURCE/NAME" of Cache.start_handoff; only the name if the engine has several hosts; empty if
    # its manager is away.
    promise: str = ""
    requests: int = 1  # At least so many prompts and samples share the handoff.

    def to_params(self, reports_hit: bool = False) -> dict[str, Any]:
        """With `reports_hit`, vLLM gives this engine's hit as the decode engine's cached_tokens."""
        entry = self._asdict()
        if self.requests == 1:
            del entry["requests"]
        if reports_hit:
            return {"orbitkv": {**entry, SETS_REMOTE_PREFILL: True}, REMOTE_PREFILL: True}
        return {"orbitkv": entry}


def asks_for_handoff(params: object) -> bool:
    return isinstance(params, dict) and bool(params.get("do_remote_decode"))


def announcement_of(prompt: Prompt, geometry: Geometry, tokens: int) -> Announcement | None:
    """What an engine with this namespace would announce, or None if no hit can end there."""
    if not 0 < tokens <= prompt.shareable() or tokens % prompt.rules.step:
        return None
    end = tokens // prompt.rules.groups[geometry.group].block_tokens
    key = geometry.stored_keys(prompt.keys(geometry.group, range(end - 1, end)))[-1]
    return Announcement(tokens, digest([geometry.identity, key.hex()]))


def announcement_in(params: object) -> Announcement | None:
    """The parameters come from a client, so a malformed entry is ignored."""
    entry = params.get("orbitkv") if isinstance(params, dict) else None
    if not isinstance(entry, dict):
        return None
    tokens, name = entry.get("tokens"), entry.get("name")
    # A proxy that uses protobuf's Struct turns every number into a float.
    if isinstance(tokens, (int, float)) and 1 <= tokens < 2**32 and isinstance(name, str):
        promise = entry.get("promise")
        if not isinstance(promise, str) or not _PROMISE.fullmatch(promise):
            promise = ""
        requests = entry.get("requests")
        if not isinstance(requests, (int, float)) or not 1 <= requests < 2**32:
            requests = 1
        return Announcement(int(tokens), name, promise, int(requests))
    return None
