"""Keeps pages from before a drop out of the cache when SGLang is asked to save them again.

A lookup cannot tell a dropped page from an evicted one. The manager's drop mark can, though not for
which namespace the drop was.
"""

from __future__ import annotations

import collections
import threading
from collections.abc import Callable, Iterable, Sequence

from .._client.errors import RateLimitedLog

_NO_DROPS = 1  # Also the mark of a manager that has forgotten its drops in a restart.
_MAX_PAGES = 1 << 18


class _RecentPages(collections.OrderedDict[bytes, None]):
    def add(self, pages: Iterable[bytes]) -> None:
        for page in pages:
            self[page] = None
            self.move_to_end(page)
        while len(self) > _MAX_PAGES:
            self.popitem(last=False)


class DropGuard:
    """One for each rank. Any thread may call it."""

    def __init__(self, read_mark: Callable[[], int | None]) -> None:
        self._read_mark = read_mark
        self._lock = threading.Lock()
        self._log = RateLimitedLog()
        self._mark = _NO_DROPS
        # A backend that is attached to a running engine cannot know the age of that engine's pages.
        self._engine_has_pages = True
        self._asked_again = _RecentPages()
        # The pages that are newer than the last drop. None if all of the engine's pages are.
        self._newer: _RecentPages | None = None

    def engine_is_empty(self) -> None:
        with self._lock:
            self._engine_has_pages = False
            self._asked_again.clear()
            self._newer = None

    def ask_again(self, pages: Sequence[bytes]) -> None:
        """SGLang is about to offer these pages a second time."""
        with self._lock:
            self._asked_again.add(pages)

    def looked_up(self, pages: Sequence[bytes]) -> None:
        """SGLang lacks these pages, so it loads or recomputes them before it next offers them."""
        with self._lock:
            for page in pages:
                self._asked_again.pop(page, None)

    def after_copy(self) -> None:
        """A copy can succeed although the mark was unknown, if the manager has just started."""
        with self._lock:
            self._engine_has_pages = True

    def may_save_again(self, pages: Sequence[bytes]) -> bool:
        with self._lock:
            return self._are_newer(pages)

    def before_load(self, pages: Sequence[bytes]) -> None:
        with self._lock:
            self._note_new(pages)

    def admit_save(self, pages: Sequence[bytes]) -> bool:
        """Each rank decides again here, since a drop can follow the ranks' agreement."""
        with self._lock:
            again = [page for page in pages if page in self._asked_again]
            if again and not self._are_newer(again):
                return False
            self._note_new([page for page in pages if page not in self._asked_again])
            return True

    def _note_new(self, pages: Sequence[bytes]) -> None:
        if self._refresh():  # A page that no manager has had cannot be dropped.
            self._engine_has_pages = True
        if self._newer is not None:
            self._newer.add(pages)

    def _are_newer(self, pages: Sequence[bytes]) -> bool:
        if not self._refresh():
            return False
        if self._newer is None or all(page in self._newer for page in pages):
            return True
        self._log.warn(
            "a lost prefix is not saved again, because SGLang has held it since before a drop "
            "(%s removes such pages)",
            "POST /flush_cache",
        )
        return False

    def _refresh(self) -> bool:
        """False if the manager is away."""
        mark = self._read_mark()
        if mark is None:
            return False
        if mark not in (self._mark, _NO_DROPS):
            self._mark = mark
            if self._engine_has_pages:
                self._newer = _RecentPages()
        return True
