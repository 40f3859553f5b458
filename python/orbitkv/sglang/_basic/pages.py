"""Loads and saves the pages of plain requests, and no others.

SGLang gives a backend only hashes. So the keys of each plain prompt are noted when it arrives, and
any other key is refused. A request or a way of hashing that basic mode does not know then misses.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Any

from ..._adapter.drops import DropWatch
from ..._client.chains import Chain
from ..._client.layout import Piece
from .._drops import DropGuard, RecentPages
from .._exact import ExactPool
from .._metrics import set_connected
from .._options import SGLangOptions


class PlainPages:
    """Of one rank. Any thread may call it. A number as a result is the length of a prefix."""

    def __init__(
        self,
        options: SGLangOptions,
        rank: int,
        identity: dict[str, object],
        pieces: list[Piece],
        page_tokens: int,
    ) -> None:
        self._cache = options.connect_and_watch(f"rank-0-{rank}", set_connected)
        self._pool = ExactPool(self._cache, options, identity, pieces, page_tokens, None)
        self.identity = self._pool.identity
        self._drops = DropGuard(DropWatch(self._cache, [self._pool]))
        self._drops.engine_is_empty()
        self._lock = threading.Lock()
        self._parents = RecentPages[bytes]()  # of the pages that are known to be plain

    def allow(self, pages: Chain) -> None:
        with self._lock:
            for page, parent in zip(pages, pages.parents, strict=True):
                self._parents.add([page], parent)

    def allowed(self, keys: Sequence[bytes]) -> Chain:
        """Those of one request, up to the first that is not known to be plain."""
        parents = []
        with self._lock:
            for key in keys:
                if key not in self._parents:
                    break
                parents.append(self._parents[key])
        return Chain.linked(keys[: len(parents)], parents)

    def look_up(self, pages: Chain) -> int:
        self._drops.looked_up(pages)
        return self._pool.lookup(pages)

    def load(self, keys: Sequence[bytes], slots: Any) -> int:
        pages = self.allowed(keys)
        if len(pages) < len(keys):
            return 0
        admitted = self._drops.admit_load(pages)
        done = self._pool.copy(pages, slots, load=True)
        if done > 0:
            self._drops.after_copy(pages[:done], admitted)
        return done

    def save(self, keys: Sequence[bytes], slots: Any, parent: bytes) -> int:
        """Refused pages count as saved, or SGLang would log them and offer them again.

        What follows a plain page is plain too, which covers generated tokens.
        """
        if first := self.allowed(keys[:1]):
            parent = first.parents[0]
        elif not self.allowed([parent]):
            return len(keys)
        pages = Chain(keys, parent)
        self.allow(pages)
        self._drops.link(pages)
        admitted = self._drops.admit_save(pages)
        if admitted is None:
            return len(keys)
        done = self._pool.copy(pages, slots, load=False, drop_mark=admitted.mark)
        if done > 0:
            self._drops.after_copy((), admitted)
        return done

    def close(self) -> None:
        self._cache.close()
        self._pool.close()
