"""Looks up keys of several stores with one round of discovery."""

from __future__ import annotations

from collections.abc import Sequence

from ._client import Cache, Keys
from ._store import Store


class GroupStore(Store):
    """A store whose keys can be part of a set."""

    def part(self, keys: Sequence[bytes], prefix: bool) -> Keys:
        """With `prefix`, all keys after the first miss are misses."""
        return Keys(self._queries, self._named(keys), prefix)


def find(cache: Cache, parts: Sequence[Keys]) -> list[list[bool]]:
    """For each part, whether each key is cached. The client's timeout limits the wait."""
    if not parts:
        return []
    with cache.start_find(parts) as operation:
        operation.wait()
        return [list(map(bool, sources)) for sources in operation.sources()]
