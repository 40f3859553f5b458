"""Follows a model's weights and PEFT adapters, which its owner can change at any time."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, NamedTuple

from transformers.cache_utils import DynamicCache

from .._identity.model import digest
from .._identity.weight_checksum import state_dict_checksum
from .._identity.weight_signs import Signs, signs_of, tensors_of, versions_of

# PEFT's models and layers keep in these which adapters they apply, and how strongly.
_ADAPTER_SWITCHES = (
    "_active_adapter",
    "_adapters_disabled",
    "_disable_adapters",
    "active_adapter",
    "merged_adapters",
    "scaling",
)
# The hooks of these packages only record outputs or ask for gradients.
_HARMLESS_HOOKS = ("transformers", "peft")


class State(NamedTuple):
    """What decides the keys and values of a prompt, beside the model's configuration."""

    weights: str
    adapters: str  # and hooks; empty without any
    is_training: bool  # with dropout, perhaps


class ModelWatch:
    def __init__(self, model: Any) -> None:
        self._model = model
        self._signs: Signs | None = None
        self._checksum, self._secret = "", os.urandom(16).hex()
        self._modules: list[Any] = []
        self._layers: list[Any] = []  # those of PEFT

    def state(self) -> State:
        """It reads all weights only if there is a sign that they have changed."""
        tensors = tensors_of([self._model], persistent_buffers=True)
        signs = signs_of(tensors)
        if signs != self._signs:
            self._checksum, self._signs = state_dict_checksum(self._model).hex(), signs
        names = {"_active_adapter", "active_adapter"}
        self._modules = list(self._model.modules())
        self._layers = [each for each in self._modules if names & vars(each).keys()]
        adapters = self._adapters()
        return State(self._checksum, adapters, self._model.training)

    def is_still(self, state: State, sampled: bool) -> bool:
        """Whether this is the latest result of state(), and holds. A sample waits for a GPU."""
        if self._signs is None or self._checksum != state.weights:
            return False
        if self._model.training != state.is_training or self._adapters() != state.adapters:
            return False
        tensors = tensors_of([self._model], persistent_buffers=True)
        if sampled:
            return signs_of(tensors) == self._signs
        return versions_of(tensors) == self._signs.versions

    def _adapters(self) -> str:
        """PEFT implements the argument `adapter_names` with hooks that last for one call."""
        switches = [
            (*map(vars(each).get, _ADAPTER_SWITCHES), len(each._forward_pre_hooks))
            for each in self._layers
        ]
        hooks = [
            number
            for each in self._modules
            for table in (each._forward_pre_hooks, each._forward_hooks)
            for number, hook in table.items()
            if _package_of(hook) not in _HARMLESS_HOOKS
        ]
        if hooks:  # Nothing shows what they do, so no other process shares.
            return digest([repr(switches), hooks, self._secret])
        return digest(repr(switches)) if switches else ""


def _package_of(hook: object) -> str:
    return str(getattr(getattr(hook, "func", hook), "__module__", "")).partition(".")[0]


class WatchedCache(DynamicCache):  # type: ignore[misc]
    """Knows in which state of the model its tokens were computed. A copy does not."""

    state: State | None = None  # None if there were several
    is_still: Callable[[State, bool], bool]

    def update(self, keys: Any, values: Any, layer_idx: int, *args: Any, **kwargs: Any) -> Any:
        if layer_idx == 0 and self.state is not None:
            is_prefill = keys.shape[-2] > 1
            if not self.is_still(self.state, is_prefill):
                self.state = None
        return super().update(keys, values, layer_idx, *args, **kwargs)

    def __reduce_ex__(self, _protocol: object) -> tuple[Any, ...]:
        fields = {n: value for n, value in vars(self).items() if n not in ("state", "is_still")}
        return DynamicCache, (), fields
