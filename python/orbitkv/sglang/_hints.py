"""Applies hints to SGLang's pages. They come when a request begins, and cover its prompt."""

from __future__ import annotations

import collections
import threading
import time
from collections.abc import Mapping, Sequence

from .._adapter.hints import Hint, Sender
from .._adapter.store import Store
from .._client.cache import Cache, Keys

_MAX_AWAITED_PAGES = 65536
_MAX_RETENTIONS_PER_PAGE = 4


class PageHints:
    """Any thread may call it.

    `reaches` has the pools of which a hit needs only the last pages, and the number of those.
    SGLang chooses where it keeps such pages, so they are retained when they are saved or loaded.
    """

    def __init__(self, cache: Cache, pools: Mapping[str, Store], ranks: int) -> None:
        self.reaches: dict[str, int] = {}
        self._cache, self._pools, self._ranks = cache, pools, ranks
        self._sender, self._lock = Sender(), threading.Lock()
        # The end of each retention that has a page, by the retention's name. Oldest page first.
        self._awaited: collections.OrderedDict[bytes, dict[str, float]] = collections.OrderedDict()

    def apply(self, hints: Sequence[Hint], pages: list[bytes], cached: int) -> None:
        """SGLang has the first `cached` pages. It prefetches the others by itself."""
        retained = {hint.name: hint for hint in hints if hint.action == "retain"}
        for hint in hints:
            if hint.action != "release":
                continue
            if self._ranks > 1 and hint.name in retained:
                continue  # One rank's release could undo what another has just retained.
            self._forget(hint.name)
            self._send(hint, [])
        for hint in retained.values():
            parts = []
            for name, pool in self._pools.items():
                if name in self.reaches:
                    first = max(cached - self.reaches[name], 0)
                    parts.append(pool.part(pages[first:cached], prefix=False))
                else:
                    parts.append(pool.part(pages, prefix=True))
            self._send(hint, parts)
            if self.reaches:
                self._await(hint, pages)

    def copied(self, pool: str, pages: Sequence[bytes]) -> None:
        """Retains those of the saved or loaded pages for which a retention waits."""
        self._sender.poll()
        if pool not in self.reaches:
            return
        now_s, wanted = time.monotonic(), collections.defaultdict(list)
        with self._lock:
            for page in pages:
                for name, end_s in self._awaited.get(page, {}).items():
                    if end_s > now_s:
                        wanted[Hint("retain", name, end_s - now_s)].append(page)
        for hint, keys in wanted.items():
            self._send(hint, [self._pools[pool].part(keys, prefix=False)])

    def prefetch(self, parts: list[Keys]) -> None:
        self._send(Hint("prefetch"), parts)

    def _await(self, hint: Hint, pages: Sequence[bytes]) -> None:
        """Of a page that many retentions share, only the latest few wait for it."""
        end_s = time.monotonic() + hint.ttl_s
        with self._lock:
            for page in pages:
                ends = self._awaited.pop(page, {})
                ends[hint.name] = end_s
                if len(ends) > _MAX_RETENTIONS_PER_PAGE:
                    oldest = next(iter(ends))
                    del ends[oldest]
                self._awaited[page] = ends
            while len(self._awaited) > _MAX_AWAITED_PAGES:
                self._awaited.popitem(last=False)

    def _forget(self, name: str) -> None:
        with self._lock:
            for ends in self._awaited.values():
                ends.pop(name, None)

    def _send(self, hint: Hint, parts: list[Keys]) -> None:
        self._sender.poll()
        self._sender.send(hint, lambda: hint.start(self._cache, parts))
