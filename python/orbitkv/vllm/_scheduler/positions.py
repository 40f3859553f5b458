"""How far a request has come, in tokens from the start of its prompt.

Any file may read these positions, but each class has one that writes it; tools/tidy-engines checks
that. misorder() has the rules that hold among them.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass

from .._common.rules import Rules


class Basis(enum.Enum):
    """What a request's computation builds on."""

    UNCHECKED = enum.auto()  # until its first step
    KNOWN = enum.auto()  # only blocks of its own model
    UNKNOWN = enum.auto()  # so it saves nothing


@dataclass(slots=True)
class Lookup:
    """What the managers had. Only loads.py writes it."""

    found_tokens: range = range(0)  # what its search had found when vLLM admitted it
    stored_tokens: int = 0  # the part of vLLM's own hit whose blocks the managers have too


@dataclass(slots=True)
class Progress:
    """What the request builds on, and has computed. Only save_planner.py writes it."""

    basis: Basis = Basis.UNCHECKED
    own_hit_tokens: int = 0  # what vLLM had when it admitted the request
    loaded_tokens: int = 0  # These are never saved, because the last of them were loaded.
    loaded_part_tokens: int = 0  # the point inside a block at which it went on from loaded bytes
    resumed_tokens: int = 0  # what it had before its first step
    examined_tokens: int = 0  # For these, the blocks to save have been chosen.
    examine_at_tokens: int = 0  # A step that ends before this completes no further block.
    passed_branch_tokens: int = 0  # vLLM's branch point, if we have since put another in its place


@dataclass(slots=True)
class Offered:
    """What the managers were offered, or have supplied. Only saves.py writes it."""

    saved_tokens: int = 0  # the end of the blocks
    prompt_state_tokens: int = 0  # the latest recurrent state that this prompt could resume from
    newest_state_tokens: int = 0  # the latest one, from which a longer prompt could resume
    partial_state_tokens: int = 0  # the one inside a block


def misorder(rules: Rules, lookup: Lookup, progress: Progress, offered: Offered) -> str | None:
    """The first rule that is broken. They hold whenever a request with a known basis saves."""
    loaded, resumed = progress.loaded_tokens, progress.resumed_tokens
    if not 0 <= lookup.found_tokens.start <= lookup.found_tokens.stop:
        return "its hit ends before it begins"
    if not 0 <= progress.own_hit_tokens <= resumed:
        return "it has resumed inside vLLM's own hit"
    if not 0 <= progress.loaded_part_tokens <= loaded <= rules.floor(resumed + rules.step - 1):
        return "it has resumed before its last loaded block"
    if not 0 <= progress.examined_tokens < progress.examine_at_tokens:
        return "it would examine blocks twice"
    if offered.saved_tokens < loaded:
        return "it would save blocks that were loaded"
    if offered.saved_tokens > max(loaded, progress.examined_tokens):
        return "it has saved blocks that were not examined"
    if not 0 <= offered.prompt_state_tokens <= offered.newest_state_tokens:
        return "its prompt's state follows its newest"
    if offered.prompt_state_tokens % rules.step or offered.newest_state_tokens % rules.step:
        return "a state is not at the end of a block"
    if lookup.stored_tokens % rules.hash_tokens or offered.partial_state_tokens % rules.hash_tokens:
        return "a stored block does not end at a hash"
    return None
