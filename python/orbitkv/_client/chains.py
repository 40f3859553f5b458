"""Lists of hashes that say which block each one continues."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from . import native
from .errors import InvalidArgumentError


class Chain(list[bytes]):
    """Hashes that continue the block `parent`, so that the manager evicts them before it.

    Pass it to a save in place of a list. `parents` has the hash before each, or b"" for none. A
    slice is a plain list.
    """

    def __init__(self, hashes: Iterable[bytes] = (), parent: bytes = b"") -> None:
        super().__init__(hashes)
        self.parents = [parent, *self[:-1]] if self else []

    @classmethod
    def linked(cls, hashes: Iterable[bytes], parents: Iterable[bytes]) -> Chain:
        """Blocks of any number of prompts, with the parent of each."""
        chain = cls()
        chain += hashes
        chain.parents += parents
        return chain

    @classmethod
    def unlinked(cls, hashes: Sequence[bytes]) -> Chain:
        """Blocks that are useful alone, such as those of a sliding window or recurrent states."""
        return cls.linked(hashes, [b""] * len(hashes))

    def add(self, other: Chain) -> None:
        self.extend(other)
        self.parents += other.parents

    def cut(self, first: int, end: int) -> Chain:
        return self.linked(self[first:end], self.parents[first:end])


def parents_of(chain: Chain) -> native.Keys:
    try:
        joined, lengths = b"".join(chain.parents), bytes(map(len, chain.parents))
    except TypeError:
        raise TypeError('a parent must be bytes, or b"" for none') from None
    except ValueError:
        raise InvalidArgumentError(f"a parent has at most {native.MAX_HASH_BYTES} bytes") from None
    if sum(lengths) != len(joined):
        raise TypeError("a parent must be bytes")
    return native.Keys(joined, len(lengths), 0, lengths)
