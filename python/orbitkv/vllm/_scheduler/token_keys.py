"""A request's keys in the mode "engines", which other engines derive from the same tokens."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from ..._portable.format import first_parent, keys_after
from .._common.rules import Rules

if TYPE_CHECKING:
    from vllm.v1.request import Request


class TokenKeys:
    def __init__(self, request: Request, rules: Rules) -> None:
        self._request, self._rules = request, rules
        self._blocks: list[tuple[bytes, list[bytes]]] = []  # vLLM's hash, and the parts' keys

    def keys(self, blocks: range, suffix: bytes) -> list[bytes]:
        """One for each of vLLM's blocks; see Geometry.parts."""
        request = self._request
        if request.lora_request or request.mm_features or request.prompt_embeds is not None:
            parts = [self._keys_among_vllms(block) for block in blocks]
        else:
            self._extend(blocks.stop)
            parts = [keys for _, keys in self._blocks[blocks.start : blocks.stop]]
        return [b"".join(key + suffix for key in keys) for keys in parts]

    def _hash(self, block: int) -> bytes:
        """Empty if the request has no such block."""
        return b"".join(self._rules.keys(self._request, 0, range(block, block + 1), b""))

    def _keys_among_vllms(self, block: int) -> list[bytes]:
        """Only vLLM's hash covers more than tokens. Their length sets these keys apart."""
        key = hashlib.sha256(self._rules.own_identity.encode() + self._hash(block)).digest()
        return [key + part.to_bytes(2, "little") for part in range(self._rules.parts)]

    def _extend(self, count: int) -> None:
        request, known, size = self._request, self._blocks, self._rules.step
        # A streaming request can replace its last tokens.
        while known and known[-1][0] != self._hash(len(known) - 1):
            known.pop()
        for block in range(len(known), count):
            parent = known[-1][1][-1] if known else first_parent(request.cache_salt)
            tokens = request.all_token_ids[block * size : (block + 1) * size]
            known.append((self._hash(block), keys_after(parent, tokens, size // self._rules.parts)))
