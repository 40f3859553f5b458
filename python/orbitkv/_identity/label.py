"""What operators are shown about a namespace. Nothing here decides which blocks are shared."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import re
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from .._client.cache import Cache, Namespace
from .._client.native import MAX_DETAILS_BYTES, MAX_MODEL_BYTES


class Package(NamedTuple):
    name: str
    version: str  # empty if no distribution has installed it
    digest: str  # of its code


@dataclasses.dataclass
class Label:
    model: object = ""
    # The digest of each weight file, by its path in the model's folder.
    files: dict[str, str] = dataclasses.field(default_factory=dict)
    packages: set[Package] = dataclasses.field(default_factory=set)  # those in the identity

    def open(self, cache: Cache, identity: str, block_bytes: int | Sequence[int]) -> Namespace:
        """No label is refused. Of a long name it keeps the end, which tells paths apart."""
        name = str(self.model).replace("\0", "").encode(errors="replace")[-MAX_MODEL_BYTES:]
        model = name.decode(errors="ignore")
        details = _details(self.files, self.packages)
        return cache.namespace(identity, block_bytes, model=model, details=details)


def without_shard_number(name: str) -> str:
    return re.sub(r"\d+(?=-of-\d)", "*", name)


def _details(files: Mapping[str, str], packages: Collection[Package]) -> str:
    """A short digest for each file or series of shards, and for each package, if they fit."""
    series: dict[str, str] = {}
    for path, contents in sorted(files.items()):
        name = without_shard_number(path)
        series[name] = _chained(series.get(name, ""), contents)
    code: dict[str, tuple[str, str]] = {}
    for name, version, contents in sorted(packages):  # Ranks may differ.
        code[name] = version, _chained(code.get(name, ("", ""))[1], contents)
    details: dict[str, object] = {}
    for name, entries in ("files", series), ("packages", code):
        if entries and len(json.dumps({**details, name: entries})) <= MAX_DETAILS_BYTES:
            details[name] = entries
    return json.dumps(details) if details else ""


def _chained(earlier: str, contents: str) -> str:
    return hashlib.sha256((earlier + contents).encode()).hexdigest()[:8]
