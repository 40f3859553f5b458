"""Hashes what the model gets of a media item, once while vLLM's processor cache keeps the item.

That cache gives every request the same objects. So a hash is reused only for those very objects,
and never for an identifier, which a client can choose.
"""

from __future__ import annotations

import weakref
from typing import Any, NamedTuple

from ..._client.errors import RateLimitedLog

_log = RateLimitedLog()


class _Inputs(NamedTuple):
    """Of one item. Stored keys depend on the order of these fields."""

    modality: str
    offset: int  # from the first item of its run
    length: int
    is_embed: Any
    tensors: dict[str, Any]
    fields: list[list[object]]


class _Same:
    """Equals another for the same living object, and does not keep that object alive."""

    def __init__(self, target: object) -> None:
        self._target = weakref.ref(target)

    def __eq__(self, other: object) -> bool:
        target = self._target()
        return isinstance(other, _Same) and target is not None and target is other._target()


class MediaHashes:
    """For one thread, although any thread may free an item."""

    def __init__(self, algorithm: Any) -> None:
        self._algorithm = algorithm
        # The latest key and hash, by the id of the data of a run's first item, while that lives.
        self._known: dict[int, tuple[object, str]] = {}

    def contents(self, run: list[Any]) -> str | None:
        """The hash of items that share their tokens. None if any lacks its data."""
        inputs = _inputs_of(run)
        if inputs is None:
            return None
        try:
            # Embeddings bypass the processor, so they may be a buffer that the caller refills.
            if any("embed" in name for each in inputs for name in each.tensors):
                return self._hash(inputs)
            return self._memoized(run, inputs)
        except Exception as error:  # Whatever a processor makes, its request must still run.
            _log.warn("cannot hash a media item: %r", error)
            return None

    def _memoized(self, run: list[Any], inputs: list[_Inputs]) -> str:
        key = [self._key(item, each) for item, each in zip(run, inputs, strict=True)]
        owner = run[0].data
        known = self._known.get(id(owner))
        if known and known[0] == key:
            return known[1]
        contents = self._hash(inputs)
        if known is None:
            weakref.finalize(owner, self._known.pop, id(owner))
        self._known[id(owner)] = key, contents
        return contents

    def _key(self, item: Any, inputs: _Inputs) -> object:
        """Each request has its own copy of the mask, which is small."""
        mask = None if inputs.is_embed is None else self._hash(inputs.is_embed)
        tensors = {name: self._stand_in(value) for name, value in inputs.tensors.items()}
        return _Same(item.data), inputs._replace(is_embed=mask, tensors=tensors)

    def _stand_in(self, value: Any) -> object:
        import torch

        if isinstance(value, torch.Tensor):
            writes = None if value.is_inference() else value._version
            return _Same(value), writes
        if isinstance(value, (list, tuple)):
            return [self._stand_in(each) for each in value]
        return self._hash(value)

    def _hash(self, value: object) -> str:
        from vllm.multimodal.hasher import MultiModalHasher

        return str(MultiModalHasher.hash_kwargs(self._algorithm, items=value))


def _handling(field: Any) -> list[object]:
    """How vLLM batches a tensor, and whether it keeps it after a hit. A client can send these."""
    return [type(field).__name__, getattr(field, "dim", None), field.keep_on_cpu]


def _inputs_of(run: list[Any]) -> list[_Inputs] | None:
    inputs = []
    for item in run:
        # Without this flag, vLLM fails a request whose metadata would have to be encoded.
        if not item.data or getattr(item, "is_metadata_only", False):
            return None
        tensors = {name: item.data[name].data for name in sorted(item.data)}
        if any(tensor is None for tensor in tensors.values()):
            return None
        place, fields = item.mm_position, [_handling(item.data[name].field) for name in tensors]
        offset = place.offset - run[0].mm_position.offset
        inputs.append(_Inputs(item.modality, offset, place.length, place.is_embed, tensors, fields))
    return inputs
