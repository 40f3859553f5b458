"""How much of an engine adapter runs on a release of the engine that it does not know."""

from __future__ import annotations

import enum

# If true, an engine fails at startup instead of running in another mode than FULL.
OPTION = "orbitkv.require_full_mode"
# What this process does without, in full mode, because of the engine's release.
LOSSES: set[str] = set()


class Mode(enum.Enum):
    """Each value says what it means for a user."""

    FULL = "it caches every supported model"
    BASIC = "it caches only text requests of models with full attention or MLA"
    OFF = "the engine serves without a cache"

    @property
    def label(self) -> str:
        """Its name in metrics."""
        return self.name.lower()


def is_unset(value: object, default: object) -> bool:
    """Basic mode caches a request only if this holds for each field that it does not know."""
    if default is None:  # An engine may normalize None to an empty list.
        return value is None or (isinstance(value, list) and not value)
    return type(value) is type(default) and value == default
