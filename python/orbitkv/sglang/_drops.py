"""Keeps pages from before a drop out of the cache, and those that SGLang computes from them.

SGLang keeps its own pages after a drop. Each rank learns of the drop at another time, and the
ranks' trees must stay equal, so no rank may evict them.
"""

from __future__ import annotations

import collections
import threading
from collections.abc import Iterable, Sequence
from typing import TypeVar

from .._adapter.drops import Drops, DropWatch
from .._client.chains import Chain
from .._client.errors import RateLimitedLog

_MAX_PAGES = 1 << 18

_T = TypeVar("_T")


class RecentPages(collections.OrderedDict[bytes, _T]):
    def add(self, pages: Iterable[bytes], value: _T) -> None:
        for page in pages:
            self[page] = value
            self.move_to_end(page)
        while len(self) > _MAX_PAGES:
            self.popitem(last=False)


class DropGuard:
    """One for each rank. Any thread may call it."""

    def __init__(self, watch: DropWatch) -> None:
        self._watch = watch
        self._lock = threading.Lock()
        self._log = RateLimitedLog()
        # A backend that is attached to a running engine cannot know the age of that engine's pages.
        self._engine_has_pages = True
        self._asked_again = RecentPages[int]()
        # The pages that are newer than the last drop. None if all of the engine's pages are.
        self._newer: RecentPages[int] | None = None
        # Loaded pages and those that follow them, each with the last drop before that load.
        self._from_loads = RecentPages[int]()

    def engine_is_empty(self) -> None:
        with self._lock:
            self._engine_has_pages = False
            self._asked_again.clear()
            self._from_loads.clear()
            self._newer = None

    def ask_again(self, pages: Sequence[bytes]) -> None:
        """SGLang is about to offer these pages a second time."""
        with self._lock:
            self._asked_again.add(pages, 0)

    def looked_up(self, pages: Sequence[bytes]) -> None:
        """SGLang lacks these pages, so it loads or recomputes them before it next offers them."""
        with self._lock:
            for page in pages:
                self._asked_again.pop(page, None)
                self._from_loads.pop(page, None)

    def link(self, pages: Chain) -> None:
        """Call it before a save of any pool, with the page that SGLang has computed these from."""
        with self._lock:
            if pages and (parent := pages.parents[0]) in self._from_loads:
                self._from_loads.add([parent, *pages], self._from_loads[parent])

    def after_copy(self, loaded: Sequence[bytes], admitted: Drops) -> None:
        """A copy can succeed although the drops were unknown, if the manager has just started."""
        with self._lock:
            self._engine_has_pages = True
            for page in loaded:  # A window can be loaded for a page that SGLang has had for longer.
                self._from_loads.add([page], self._from_loads.get(page, admitted.last))

    def may_save_again(self, pages: Sequence[bytes]) -> bool:
        with self._lock:
            return self._refresh() and self._are_newer(pages)

    def admit_load(self, pages: Sequence[bytes]) -> Drops:
        with self._lock:
            self._note_new(pages, self._refresh())
            return self._watch.known

    def admit_save(self, pages: Sequence[bytes]) -> Drops | None:
        """None refuses it. Each rank decides here, since a drop can follow the ranks' agreement."""
        with self._lock:
            is_current, known = self._refresh(), self._watch.known
            again = [page for page in pages if page in self._asked_again]
            if again and not (is_current and self._are_newer(again)):
                return None
            if any(self._from_loads.get(page, known.last) < known.last for page in pages):
                self._warn()
                return None
            self._note_new([page for page in pages if page not in self._asked_again], is_current)
            return known

    def _note_new(self, pages: Sequence[bytes], has_manager: bool) -> None:
        if has_manager:  # A page that no manager has had cannot be dropped.
            self._engine_has_pages = True
        if self._newer is not None:
            self._newer.add(pages, 0)

    def _are_newer(self, pages: Sequence[bytes]) -> bool:
        if self._newer is None or all(page in self._newer for page in pages):
            return True
        self._warn()
        return False

    def _warn(self) -> None:
        self._log.warn(
            "pages are not saved, because SGLang has held them or their prefix since before a drop "
            "(%s removes such pages)",
            "POST /flush_cache",
        )

    def _refresh(self) -> bool:
        """False if the manager is away."""
        before = self._watch.known.last
        is_current = self._watch.follow()
        if self._watch.known.last > before and self._engine_has_pages:
            self._newer = RecentPages[int]()
        return is_current
