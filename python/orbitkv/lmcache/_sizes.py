"""The sizes of chunks, which LMCache does not give when it asks whether they exist.

A namespace has one block size. So each size of a family of chunks is cached too, as a block that is
called a record. A family has several sizes if servers differ in --chunk-size. A block cannot be
rewritten, so the records are numbered, and a new size takes the first free number.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping

from .._adapter.store import Store
from .._client.chains import Chain
from .._client.errors import RateLimitedLog
from .._client.layout import Layout, Piece

RECORD_BYTES = 8
_MAX_RECORDS = 8  # For each family.
_MAX_FAMILIES = 65536

# A model, a rank and a layer group.
Family = tuple[str, ...]


def _record_key(family: Family, number: int) -> bytes:
    text = "@".join(family)
    if number > 0:  # The first record has the key that all releases read.
        text += f"@{number}"
    return hashlib.sha256(text.encode()).digest()


class ChunkSizes:
    """Any thread may call it."""

    def __init__(self, records: Store) -> None:
        self._records = records
        self._own: dict[Family, int] = {}
        self._log = RateLimitedLog()

    def note_own(self, sizes: Mapping[Family, int]) -> None:
        """This server has stored or loaded chunks of these sizes, so it looks for no others."""
        if len(self._own) >= _MAX_FAMILIES:
            self._own = {}
        self._own.update(sizes)

    def candidates(self, families: Iterable[Family]) -> dict[Family, set[int]]:
        """The sizes that this server's chunks of each family may have."""
        sizes: dict[Family, set[int]] = {}
        wanted: dict[bytes, Family] = {}
        for family in set(families):
            if own := self._own.get(family):
                sizes[family] = {own}
            else:
                sizes[family] = set()
                # Eviction can leave gaps between the numbers.
                wanted |= {_record_key(family, number): family for number in range(_MAX_RECORDS)}
        for key, size in self._read(list(wanted)).items():
            sizes[wanted[key]].add(size)
        return sizes

    def record(self, sizes: Mapping[Family, int]) -> None:
        """Call it with every store: a record may be evicted, or lose a race for its number."""
        unrecorded = list(sizes)
        for number in range(_MAX_RECORDS):
            families = {_record_key(family, number): family for family in unrecorded}
            taken = self._read(list(families))
            free, unrecorded = {}, []
            for key, family in families.items():
                if key not in taken:
                    free[key] = sizes[family]
                elif taken[key] != sizes[family]:
                    unrecorded.append(family)
            self._write(free)
            if not unrecorded:
                return
        self._log.warn(
            "the chunks of %s have more than %d sizes, so a new server misses them until it has "
            "stored one (use a serde of fixed size, or a new orbitkv.cache_scope)",
            "@".join(unrecorded[0]),
            _MAX_RECORDS,
        )

    def _read(self, keys: list[bytes]) -> dict[bytes, int]:
        """The size in each of these records that exists."""
        if not keys:
            return {}
        data = bytearray(RECORD_BYTES * len(keys))
        layout = Layout([Piece(data, RECORD_BYTES)])
        found = self._records.restore_each(keys, layout, range(len(keys)), max_gap=_MAX_RECORDS)
        sizes = {}
        for index, key in enumerate(keys):
            if found[index]:
                start = index * RECORD_BYTES
                sizes[key] = int.from_bytes(data[start : start + RECORD_BYTES], "little")
        return sizes

    def _write(self, sizes: dict[bytes, int]) -> None:
        if sizes:
            data = b"".join(size.to_bytes(RECORD_BYTES, "little") for size in sizes.values())
            layout = Layout([Piece(data, RECORD_BYTES)])
            self._records.save(Chain.unlinked(list(sizes)), layout, range(len(sizes)))
