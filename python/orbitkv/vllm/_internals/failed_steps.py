"""Notices a forward pass that is raising an error, so that its unwritten blocks are not saved.

One of vLLM's model runners calls wait_for_save() from a `finally` clause.
Missing hook: an argument of wait_for_save() that says whether the pass has succeeded.
"""

from __future__ import annotations

import sys


class StepWatch:
    """Make one when a step begins."""

    def __init__(self) -> None:
        self._earlier_error = sys.exc_info()[1]  # The engine's caller may be handling one.

    def has_failed(self) -> bool:
        error = sys.exc_info()[1]
        return error is not None and error is not self._earlier_error
