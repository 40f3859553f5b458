"""Copies a DynamicCache to and from blocks."""

from __future__ import annotations

import functools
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
from .._client.errors import Error, InvalidArgumentError, RateLimitedLog
from .._identity.engine_code import describe_engine, identity_of_engine
from .._identity.model import digest, with_fingerprint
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
from ._blocks import Blocks
from ._inputs import computed_from, has_custom_inputs, mark_restored, watch_inputs
from ._limits import check_supported
from ._portable import identity_of
from ._state import ModelWatch, State, WatchedCache


class PrefixCache:
    """Saves and restores the DynamicCache of one unpadded text sequence, in whole blocks.

    The identity covers the model's weights, buffers, configuration and active PEFT adapters, and
    follows them when they change. Each change of the weights takes one pass over them. `salt`
    separates users of the same model. Nothing is cached while the model has a forward hook or a
    replaced forward method of the program's own.

    With `share="engines"`, vLLM and SGLang use the same blocks, and `salt` is their cache salt.
    A block then has 64 tokens by default, and otherwise 128.

    From its first hit or save on, it keeps a buffer of up to 128 MiB on the model's GPU, or else in
    host memory.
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
        self._blocks = self._open(self._state)
        watch_inputs(model)

    def _follow_model(self) -> None:
        state = self._watch.state()
        if state != self._state:
            blocks = self._open(state)
            self._blocks.close()
            self._blocks, self._state = blocks, state

    def _open(self, state: State) -> Blocks:
        model, options = self._model, self._options
        check_supported(model)
        keys, values = self._probe()
        heads, _, head_size = keys.shape[1:]
        self._dtypes = keys.dtype, values.dtype  # They can differ under autocast.
        self._dtype = torch.promote_types(*self._dtypes)
        self._shape = (len(self._new_past().layers), 2, heads, self._block_tokens, head_size)
        block_bytes = torch.Size(self._shape).numel() * self._dtype.itemsize
        # Other engines have the weights of the model's files.
        plain = State(self._first_state.weights, self._first_state.settings)
        self._is_portable = bool(self._common) and state == plain
        if self._is_portable:
            cells = cells_of(range(heads), range(self._shape[0]))
            form = Form(ENGINES, dict.fromkeys(cells, block_bytes // len(cells)))
            common = {**self._common, **form.identity, "scope": options.cache_scope}
            namespace = options.label.open(self._cache, json.dumps(common), form.slot_bytes)
            return Blocks(self._cache, namespace, self._shape, self._dtype, form.slot_bytes)
        identity = {
            "engine": f"transformers {transformers.__version__}",
            "weights": with_fingerprint(state.weights, options.model_fingerprint),
            "adapters": state.adapters,
            "training": state.is_training,
            "autocast": state.autocast,
            "config": state.settings,
            "attention": model.config._attn_implementation,
            "device": self._watch.device.type,
            "dtype": str(self._dtype),
            "shape": self._shape,
            "salt": digest(self._salt),
            "scope": options.cache_scope,
        }
        if state.code:
            identity["code"] = state.code
        packages = describe_engine("transformers", transformers.__version__)
        identity |= identity_of_engine([packages], options.label)
        namespace = options.label.open(self._cache, json.dumps(identity), block_bytes)
        return Blocks(self._cache, namespace, self._shape, self._dtype)

    def restore(self, input_ids: Any) -> Any:
        """A DynamicCache with the longest cached prefix. It leaves one token or more to compute.

        If the model then runs with other weights or adapters, it computes the prefix again. With
        padding, positions, embeddings or other inputs, it raises InvalidArgumentError.
        """
        self._follow_model()
        tokens = _tokens(input_ids)
        drop_mark = self._blocks.drop_mark()
        states = self._blocks.restore(self._hashes(tokens[:-1]), self._dtypes, self._watch.device)
        past = WatchedCache(config=self._model.config)
        for layer in range(len(states) // 2):
            # update() copies the states, so each layer's are freed before the next.
            past.update(states.pop(0), states.pop(0), layer)
        mark_restored(past, tokens)
        past.state, past.watch, past.drop_mark = self._state, self._watch, drop_mark
        past.recompute = functools.partial(self._recompute, tokens)
        return past

    def save(self, input_ids: Any, past: Any) -> int:
        """Saves the whole blocks that the model computed from `input_ids`. Returns their tokens.

        `past` is the result of restore(), or a deep copy of it. It saves nothing if other weights
        or adapters may have computed a part of `past`, if the model was given more than plain token
        ids, or if its blocks have been dropped since that restore().
        """
        self._follow_model()
        tokens = _tokens(input_ids)
        if past.get_seq_length() == 0:
            return 0
        if len(past.layers) != self._shape[0] or past.layers[0].keys.shape[0] != 1:
            raise InvalidArgumentError("past must hold one sequence of this model")
        if not isinstance(past, WatchedCache) or past.state != self._state:
            self._log.warn(
                "PrefixCache saves nothing, because %s (pass the model the result of restore())",
                "other weights or adapters may have computed these tokens",
            )
            return 0
        if has_custom_inputs(past):
            self._log.warn(
                "PrefixCache saves nothing, because %s",
                "the model was given padding, positions, embeddings or other inputs",
            )
            return 0
        hashes = self._hashes(computed_from(past, tokens))
        if not hashes:
            return 0
        states = [state for layer in past.layers for state in (layer.keys, layer.values)]
        return self._blocks.save(hashes, states, past.drop_mark) * self._block_tokens

    def _new_past(self) -> Any:
        return DynamicCache(config=self._model.config)

    def _probe(self) -> tuple[Any, Any]:
        """The keys and values of one token in one layer, which show the shape and type of all."""
        past = self._new_past()
        kinds = {type(layer).__name__ for layer in past.layers if type(layer) is not DynamicLayer}
        if kinds:
            raise Error(f"only full attention is supported; this model has {', '.join(kinds)}")
        with torch.no_grad():
            self._compute([[0]], past)
        if any(layer.get_seq_length() != 1 for layer in past.layers):
            raise Error(
                "models that do not cache one position for each token in each layer are not "
                "supported, such as those with PEFT's prompt tuning or prefix tuning"
            )
        states = [state for layer in past.layers for state in (layer.keys, layer.values)]
        dtypes = {(layer.keys.dtype, layer.values.dtype) for layer in past.layers}
        if len(dtypes) != 1 or len({(state.shape, state.device) for state in states}) != 1:
            raise Error("models whose layers differ in shape, type or device are not supported")
        return states[0], states[1]

    def _recompute(self, tokens: list[int], count: int, sequences: int) -> Any:
        """It runs within the program's forward pass, so that pass's hooks and autocast apply."""
        past = self._new_past()
        self._compute([tokens[:count]] * sequences, past)
        return past

    def _compute(self, batch: list[list[int]], past: Any) -> None:
        # The argument's name depends on the version of transformers, and a wrong one is ignored.
        base = getattr(self._model, "get_base_model", lambda: self._model)()
        arguments = inspect.signature(base.forward).parameters
        given = {"cache" if "cache" in arguments else "past_key_values": past}
        if "logits_to_keep" in arguments:
            given["logits_to_keep"] = 1
        self._model(torch.tensor(batch, device=self._watch.device), use_cache=True, **given)

    def _hashes(self, tokens: list[int]) -> list[bytes]:
        if self._state.has_foreign_code:
            self._log.warn(
                "PrefixCache caches nothing, because %s",
                "no key can cover what the model's forward hooks or replaced forward methods do",
            )
            return []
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
