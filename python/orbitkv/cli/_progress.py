"""Progress on standard error."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from typing import TypeVar

_T = TypeVar("_T")


def with_progress(items: Sequence[_T], what: str) -> Iterator[_T]:
    """A terminal gets a bar, and a log a line every few seconds."""
    terminal = sys.stderr.isatty()
    period_s = 0.1 if terminal else 5.0
    start_s = shown_s = time.monotonic()
    for done, item in enumerate(items, 1):
        yield item
        now_s = time.monotonic()
        if now_s - shown_s >= period_s or done == len(items):
            shown_s, left_s = now_s, (now_s - start_s) / done * (len(items) - done)
            text = f"{done} of {len(items)} {what}, {left_s:.0f} s left"
            bar = "#" * (30 * done // len(items))
            sys.stderr.write(f"\r[{bar:30}] {text}\x1b[K" if terminal else f"{text}\n")
            sys.stderr.flush()
    if terminal:
        sys.stderr.write("\r\x1b[K")
