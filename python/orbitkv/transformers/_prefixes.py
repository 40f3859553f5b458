"""Copies a DynamicCache to and from blocks."""

from __future__ import annotations

import hashlib
import inspect
import json
import struct
from typing import Any

import torch
import transformers
from transformers.cache_utils import DynamicCache, DynamicLayer

from .._adapter.options import Options
from .._client.buffers import integer
from .._client.cache import Cache
from .._client.errors import Error, InvalidArgumentError
from .._identity.model import digest, portable_config, rope_depends_on_length
from .._portable.format import (
    BLOCK_TOKENS,
    ENGINES,
    EXACT,
    SHARE,
    Form,
    cells_of,
    first_parent,
    keys_after,
)
from .._portable.tensors import states_in
from ._portable import identity_of


class PrefixCache:
    """Saves and restores the DynamicCache of one unpadded text sequence, in whole blocks.

    The identity covers the model's weights as they are now, which takes one pass over them. Make a
    new PrefixCache after changing them. `salt` separates users of the same model, and must name
    anything else that changes its output, such as the active adapter.

    With `share="engines"`, vLLM and SGLang use the same blocks, and `salt` is their cache salt.
    A block then has 64 tokens by default, and otherwise 128.
    """

    def __init__(
        self,
        cache: Cache,
        model: Any,
        block_tokens: int | None = None,
        salt: str = "",
        *,
        share: str = EXACT,
    ) -> None:
        options = Options("transformers", {SHARE: share}, "PrefixCache", modes=(EXACT, ENGINES))
        options.label.model = model.config.name_or_path
        self._model, self._salt, self._is_portable = model, salt, share == ENGINES
        if block_tokens is None:
            block_tokens = BLOCK_TOKENS if self._is_portable else 128
        self._block_tokens = integer(block_tokens, "block_tokens", 1)
        common = identity_of(model, options, self._block_tokens) if self._is_portable else {}
        config = portable_config(model.config.to_dict())
        if rope_depends_on_length(config):
            raise Error("models whose rotary embedding depends on the length are not supported")
        probe = self._probe()
        heads, _, head_size = probe.shape[1:]
        self._dtype = probe.dtype
        self._shape = (len(self._new_past().layers), 2, heads, self._block_tokens, head_size)
        block_bytes = torch.Size(self._shape).numel() * probe.element_size()
        if self._is_portable:
            cells = cells_of(range(heads), range(self._shape[0]))
            form = Form(share, dict.fromkeys(cells, block_bytes // len(cells)))
            common |= {**form.identity, "scope": options.cache_scope}
            self._blocks = options.label.open(cache, json.dumps(common), form.slot_bytes)
            return
        identity = {
            "engine": f"transformers {transformers.__version__}",
            "weights": _state_digest(model),
            "config": digest(config),
            "attention": model.config._attn_implementation,
            "device": model.device.type,
            "dtype": str(self._dtype),
            "shape": self._shape,
            "salt": digest(salt),
        }
        self._blocks = options.label.open(cache, json.dumps(identity), block_bytes)

    def restore(self, input_ids: Any) -> Any:
        """A DynamicCache with the longest cached prefix. It leaves one token or more to compute."""
        hashes = self._hashes(_tokens(input_ids)[:-1])
        blocks, halves = self._new_blocks(len(hashes))
        count = self._blocks.restore(hashes, blocks)
        past = self._new_past()
        for layer in range(self._shape[0] if count else 0):
            # From (block, head, token, size) to (1, head, all tokens, size).
            keys, values = (h[:count, layer].transpose(0, 1).flatten(1, 2)[None] for h in halves)
            past.update(keys.to(self._model.device), values.to(self._model.device), layer)
        return past

    def save(self, input_ids: Any, past: Any) -> int:
        """Saves the whole blocks of `past`, computed from `input_ids`. Returns the tokens saved."""
        hashes = self._hashes(_tokens(input_ids)[: past.get_seq_length()])
        if not hashes:
            return 0
        if len(past.layers) != self._shape[0] or past.layers[0].keys.shape[0] != 1:
            raise InvalidArgumentError("past must hold one sequence of this model")
        blocks, halves = self._new_blocks(len(hashes))
        for index, layer in enumerate(past.layers):
            for half, states in zip(halves, (layer.keys, layer.values), strict=True):
                whole = states.detach()[0, :, : len(hashes) * self._block_tokens]
                half[:, index] = whole.unflatten(1, (len(hashes), -1)).transpose(0, 1)
        return self._blocks.save(hashes, blocks) * self._block_tokens

    def _new_blocks(self, count: int) -> tuple[Any, list[Any]]:
        """Memory for stored blocks, and views of its K and V: (block, layer, head, token, size)."""
        if not self._is_portable:
            blocks = torch.empty((count, *self._shape), dtype=self._dtype)
            return blocks, [blocks[:, :, 0], blocks[:, :, 1]]
        layers, _, heads, tokens, size = self._shape
        blocks = torch.empty((count, heads, layers, tokens, 2 * size), dtype=self._dtype)
        return blocks, [state.transpose(1, 2) for state in states_in(blocks)]

    def _new_past(self) -> Any:
        return DynamicCache(config=self._model.config)

    def _probe(self) -> Any:
        """The keys of one token in one layer, which show the shape and type of all."""
        past = self._new_past()
        kinds = {type(layer).__name__ for layer in past.layers if type(layer) is not DynamicLayer}
        if kinds:
            raise Error(f"only full attention is supported; this model has {', '.join(kinds)}")
        token = torch.zeros((1, 1), dtype=torch.long, device=self._model.device)
        # The argument's name depends on the version of transformers, and a wrong one is ignored.
        arguments = inspect.signature(self._model.forward).parameters
        name = "cache" if "cache" in arguments else "past_key_values"
        with torch.no_grad():
            self._model(token, use_cache=True, **{name: past})
        states = [state for layer in past.layers for state in (layer.keys, layer.values)]
        if len({(state.shape, state.dtype, state.device) for state in states}) != 1:
            raise Error("models whose layers differ in shape, type or device are not supported")
        return states[0]

    def _hashes(self, tokens: list[int]) -> list[bytes]:
        if self._is_portable:
            return keys_after(first_parent(self._salt), tokens, self._block_tokens)
        chain, size = [b""], self._block_tokens
        for end in range(size, len(tokens) + 1, size):
            block = struct.pack(f"<{size}q", *tokens[end - size : end])
            chain.append(hashlib.sha256(chain[-1] + block).digest())
        return chain[1:]


def _tokens(input_ids: Any) -> list[int]:
    ids = torch.as_tensor(input_ids)
    if ids.dim() == 0 or ids.numel() != ids.shape[-1]:
        raise InvalidArgumentError(f"input_ids must be one sequence, not {tuple(ids.shape)}")
    return list(ids.flatten().tolist())


def _state_digest(model: Any) -> str:
    sha256 = hashlib.sha256()
    for name, tensor in model.state_dict().items():
        sha256.update(f"{name} {tensor.dtype} {tuple(tensor.shape)}".encode())
        sha256.update(tensor.cpu().contiguous().flatten().view(torch.uint8).numpy())
    return sha256.hexdigest()
