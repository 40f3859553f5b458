"""Why an engine in this process could not be identified, for its metrics and `orbitkv doctor`."""

from __future__ import annotations

import enum
import os


class Unknown(enum.Enum):
    """Each value completes "it shares no blocks, because"."""

    WEIGHTS = "its weights cannot be identified, or have changed while it was starting"
    FILES = "a file that a setting names cannot be read, or has changed while it was starting"
    CODE = "its model's code, or a value that a hook refers to, cannot be read"
    MODEL = "an inspection of its model has failed"

    @property
    def label(self) -> str:
        """Its name in metrics."""
        return self.name.lower()


REPORTED: set[Unknown] = set()


def unknown(reason: Unknown) -> str:
    """Reports it, and returns an entry for the identity that no other engine has."""
    REPORTED.add(reason)
    return f"unknown {os.urandom(16).hex()}"
