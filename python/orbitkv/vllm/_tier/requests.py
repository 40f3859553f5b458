"""What the secondary tier remembers of one request."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass, field
from typing import Any

from vllm.v1.kv_offload.base import OffloadKey, get_offload_group_idx

from ..._client.chains import Chain
from .._internals.release import chunk_ends


@dataclass
class TierRequest:
    answers: dict[bytes, Any] = field(default_factory=dict)  # what vLLM was told about each key
    copied: set[bytes] = field(default_factory=set)  # stored or loaded, if the request has hints
    is_older_than_drop: bool | None = None  # None until its first store
    _keys: dict[tuple[int, int], bytes] = field(default_factory=dict)  # by group and end token
    _chunk_tokens: dict[int, int] = field(default_factory=dict)  # by group

    def chain(self, job: Any, windowed: Container[int]) -> Chain:
        """A job has keys of any groups, in any order. Only vLLM's context relates them."""
        places: dict[OffloadKey, tuple[int, int]] = {}
        for key in job.keys:
            group, end = get_offload_group_idx(key), job.req_context.get_offload_key_position(key)
            if end and group not in windowed:
                places[key] = (group, end)
                self._keys[group, end] = key
        # Reading all of the request's keys takes long, and the next jobs continue these.
        if any(self._parent(*place) is None for place in places.values()):
            for key, end in chunk_ends(job.req_context).items():
                self._chunk_tokens.setdefault(get_offload_group_idx(key), end)
                self._keys[get_offload_group_idx(key), end] = key
        parents = {key: self._parent(*place) for key, place in places.items()}
        return Chain.linked(job.keys, (parents.get(key) or b"" for key in job.keys))

    def _parent(self, group: int, end: int) -> bytes | None:
        """Empty for the first chunk, and None if unknown. A key may end inside a chunk."""
        if group not in self._chunk_tokens:
            return None
        start = end - 1 - (end - 1) % self._chunk_tokens[group]
        return self._keys.get((group, start)) if start else b""
