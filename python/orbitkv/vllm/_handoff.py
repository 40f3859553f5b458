"""The entry of kv_transfer_params by which a prefill engine tells a decode engine what to await."""

from __future__ import annotations

from typing import Any, NamedTuple

from .._identity import digest
from ._messages import Geometry
from ._prompt import Prompt


class Announcement(NamedTuple):
    tokens: int
    name: str  # a digest of the engine's identity and of the key at `tokens`

    def to_params(self) -> dict[str, Any]:
        return {"orbitkv": self._asdict()}


def announcement_of(prompt: Prompt, geometry: Geometry, tokens: int) -> Announcement | None:
    """What an engine with this namespace would announce, or None if no hit can end there."""
    if not 0 < tokens <= prompt.shareable() or tokens % prompt.rules.step:
        return None
    end = tokens // prompt.rules.groups[geometry.group].block_tokens
    (key,) = prompt.keys(geometry.group, range(end - 1, end))
    return Announcement(tokens, digest([geometry.identity, key.hex()]))


def announcement_in(params: object) -> Announcement | None:
    """The parameters come from a client, so a malformed entry is ignored."""
    entry = params.get("orbitkv") if isinstance(params, dict) else None
    if not isinstance(entry, dict):
        return None
    tokens, name = entry.get("tokens"), entry.get("name")
    # A proxy that uses protobuf's Struct turns every number into a float.
    if isinstance(tokens, (int, float)) and 1 <= tokens < 2**32 and isinstance(name, str):
        return Announcement(int(tokens), name)
    return None
