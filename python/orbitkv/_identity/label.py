"""What operators are shown about a namespace. Nothing here decides which blocks are shared."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import re
from collections.abc import Mapping, Sequence

from .._client.cache import Cache, Namespace
from .._client.native import MAX_DETAILS_BYTES, MAX_MODEL_BYTES


@dataclasses.dataclass
class Label:
    model: object = ""
    # The digest of each weight file, by its path in the model's folder.
    files: dict[str, str] = dataclasses.field(default_factory=dict)

    def open(self, cache: Cache, identity: str, block_bytes: int | Sequence[int]) -> Namespace:
        """No label is refused. Of a long name it keeps the end, which tells paths apart."""
        name = str(self.model).replace("\0", "").encode(errors="replace")[-MAX_MODEL_BYTES:]
        model = name.decode(errors="ignore")
        return cache.namespace(identity, block_bytes, model=model, details=_details(self.files))


def without_shard_number(name: str) -> str:
    return re.sub(r"\d+(?=-of-\d)", "*", name)


def _details(files: Mapping[str, str]) -> str:
    """A short digest for each file or series of shards. Empty if they do not fit."""
    series: dict[str, str] = {}
    for path, contents in sorted(files.items()):
        name = without_shard_number(path)
        series[name] = hashlib.sha256((series.get(name, "") + contents).encode()).hexdigest()[:8]
    text = json.dumps({"files": series})
    return text if series and len(text) <= MAX_DETAILS_BYTES else ""
