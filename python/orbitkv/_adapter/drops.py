"""Tells an engine when its own namespaces are dropped, so that it saves nothing older."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple, Protocol

from .._client.cache import Cache
from .._client.errors import Error, RateLimitedLog

_NO_DROPS = 1  # Also the mark of a manager that has forgotten its drops in a restart.


class Droppable(Protocol):
    def last_drop(self) -> int: ...


class Drops(NamedTuple):
    """What is known of one manager's drops."""

    last: int = 0  # It rises with each drop of one of the engine's namespaces.
    # For `drop_mark=`: the manager refuses such a save if `last` is out of date.
    mark: int | None = None


class DropWatch:
    def __init__(self, cache: Cache, namespaces: Collection[Droppable]) -> None:
        self._cache, self._namespaces, self._log = cache, namespaces, RateLimitedLog()
        self.known = Drops()
        self._before_watch = 0  # The engine has loaded nothing that is older than this drop.

    def follow(self) -> bool:
        """Whether `known` is current. It calls the manager once after a drop of any namespace."""
        mark = self._cache.drop_mark()
        if mark is None:
            return False
        if mark == _NO_DROPS:
            self.known = Drops(self.known.last, mark)
        elif mark != self.known.mark:
            try:
                self._ask(mark)
            except Error as error:
                self._log.warn("cannot tell which namespaces were dropped: %s", error)
                return False
        return True

    def _ask(self, mark: int) -> None:
        found = max((namespace.last_drop() for namespace in self._namespaces), default=0)
        if self.known.mark is None:  # This is the first answer since the manager connected.
            self._before_watch = found
        last = found if found > self._before_watch else 0
        self.known = Drops(max(self.known.last, last), mark)
