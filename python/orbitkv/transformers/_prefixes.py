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
from .._client.cache import Cache, Namespace
from .._client.errors import Error, InvalidArgumentError, RateLimitedLog
from .._identity.model import digest, portable_config, rope_depends_on_length, with_fingerprint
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
from ._state import ModelWatch, State, WatchedCache


class PrefixCache:
    """Saves and restores the DynamicCache of one unpadded text sequence, in whole blocks.

    The identity covers the model's weights and its active PEFT adapters, and follows them when they
    change. Each change of the weights takes one pass over them. `salt` separates users of the same
    model, and must name anything else that changes its output, such as a hook's own settings.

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
        self._cache, self._options, self._model, self._salt = cache, options, model, salt
        self._is_portable = share == ENGINES
        if block_tokens is None:
            block_tokens = BLOCK_TOKENS if self._is_portable else 128
        self._block_tokens = integer(block_tokens, "block_tokens", 1)
        self._common = identity_of(model, options, self._block_tokens) if self._is_portable else {}
        self._watch, self._log = ModelWatch(model), RateLimitedLog()
        self._first_state = self._state = self._watch.state()
        self._has_changed = False
        self._blocks = self._open(self._state)

    def _follow_model(self) -> None:
        state = self._watch.state()
        if state != self._state:
            blocks = self._open(state)
            self._blocks.close()
            self._blocks, self._state, self._has_changed = blocks, state, True

    def _open(self, state: State) -> Namespace:
        model, options = self._model, self._options
        config = portable_config(model.config.to_dict())
        if rope_depends_on_length(config):
            raise Error("models whose rotary embedding depends on the length are not supported")
        probe = self._probe()
        heads, _, head_size = probe.shape[1:]
        self._dtype = probe.dtype
        self._shape = (len(self._new_past().layers), 2, heads, self._block_tokens, head_size)
        block_bytes = torch.Size(self._shape).numel() * probe.element_size()
        # Other engines have the weights of the model's files.
        self._is_portable = bool(self._common) and state == (self._first_state.weights, "", False)
        if self._is_portable:
            cells = cells_of(range(heads), range(self._shape[0]))
            form = Form(ENGINES, dict.fromkeys(cells, block_bytes // len(cells)))
            common = {**self._common, **form.identity, "scope": options.cache_scope}
            return options.label.open(self._cache, json.dumps(common), form.slot_bytes)
        identity = {
            "engine": f"transformers {transformers.__version__}",
            "weights": with_fingerprint(state.weights, options.model_fingerprint),
            "adapters": state.adapters,
            "training": state.is_training,
            "config": digest(config),
            "attention": model.config._attn_implementation,
            "device": model.device.type,
            "dtype": str(self._dtype),
            "shape": self._shape,
            "salt": digest(self._salt),
            "scope": options.cache_scope,
        }
        return options.label.open(self._cache, json.dumps(identity), block_bytes)

    def restore(self, input_ids: Any) -> Any:
        """A DynamicCache with the longest cached prefix. It leaves one token or more to compute."""
        self._follow_model()
        hashes = self._hashes(_tokens(input_ids)[:-1])
        blocks, halves = self._new_blocks(len(hashes))
        count = self._blocks.restore(hashes, blocks)
        past = WatchedCache(config=self._model.config)
        for layer in range(self._shape[0] if count else 0):
            # From (block, head, token, size) to (1, head, all tokens, size).
            keys, values = (h[:count, layer].transpose(0, 1).flatten(1, 2)[None] for h in halves)
            past.update(keys.to(self._model.device), values.to(self._model.device), layer)
        past.state, past.is_still = self._state, self._watch.is_still
        return past

    def save(self, input_ids: Any, past: Any) -> int:
        """Saves the whole blocks of `past`, computed from `input_ids`. Returns the tokens saved.

        It saves nothing if other weights or adapters may have computed a part of `past`.
        """
        self._follow_model()
        hashes = self._hashes(_tokens(input_ids)[: past.get_seq_length()])
        if not hashes:
            return 0
        if len(past.layers) != self._shape[0] or past.layers[0].keys.shape[0] != 1:
            raise InvalidArgumentError("past must hold one sequence of this model")
        if not self._is_of_current_state(past):
            self._log.warn(
                "PrefixCache saves nothing, because %s (pass the model the result of restore())",
                "other weights or adapters may have computed these tokens",
            )
            return 0
        if self._blocks.lookup(hashes) == len(hashes):
            return len(hashes) * self._block_tokens
        blocks, halves = self._new_blocks(len(hashes))
        for index, layer in enumerate(past.layers):
            for half, states in zip(halves, (layer.keys, layer.values), strict=True):
                whole = states.detach()[0, :, : len(hashes) * self._block_tokens]
                half[:, index] = whole.unflatten(1, (len(hashes), -1)).transpose(0, 1)
        return self._blocks.save(hashes, blocks) * self._block_tokens

    def _is_of_current_state(self, past: Any) -> bool:
        if isinstance(past, WatchedCache):
            return past.state == self._state
        # An adapter can be switched and back between two calls.
        return not self._has_changed and not self._state.adapters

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
