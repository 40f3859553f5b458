"""Follows what decides a model's keys and values, which its owner can change at any time."""

from __future__ import annotations

import copy
import dataclasses
import inspect
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from transformers import PreTrainedModel
from transformers.cache_utils import DynamicCache

from .._identity.code_identity import LIBRARIES, describe_classes, unknown_code
from .._identity.code_sources import Sources
from .._identity.libraries import ENGINES
from .._identity.model import digest, portable, portable_config
from .._identity.model_code import Addition, foreign_code, layers_of
from .._identity.weight_checksum import state_dict_checksum, tensor_checksums
from .._identity.weight_signs import Signs, modules_of, signs_of, tensors_of, uncounted, versions_of

# PEFT's models and layers keep in these which adapters they apply, and how strongly.
_ADAPTER_SWITCHES = (
    "_active_adapter",
    "_adapters_disabled",
    "_disable_adapters",
    "active_adapter",
    "merged_adapters",
    "scaling",
)
# These fields of an adapter's configuration say where it is from, or whether it gets gradients.
_ADAPTER_ORIGIN = (
    "auto_mapping",
    "base_model_name_or_path",
    "inference_mode",
    "peft_version",
    "revision",
)
# Their hooks and wrappers record outputs, ask for gradients, move tensors or choose kernels.
# compressed-tensors also quantizes, as the fields below say. Its other modules can run any code.
_LIBRARIES = (
    "accelerate",
    "compressed_tensors.offload.module",
    "compressed_tensors.quantization.lifecycle.forward",
    "kernels",
    "orbitkv",
    "peft",
    "torch",
    "transformers",
)
_QUANTIZATION = ("quantization_enabled", "quantization_scheme", "quantization_status")


class State(NamedTuple):
    """What decides the keys and values of a prompt."""

    weights: str  # and buffers
    settings: str  # the configuration, and the classes and numbers of the layers
    code: str = ""  # empty if torch and transformers define all layers
    adapters: str = ""  # empty without any
    is_training: bool = False  # with dropout, perhaps
    autocast: str = ""  # the data type, or empty
    has_foreign_code: bool = False  # such as a hook, which can do something else in each call


class ModelWatch:
    def __init__(self, model: Any) -> None:
        self._model, self.decoder = model, model.get_decoder()
        self._signs: Signs | None = None
        self._uncounted: list[bytes] = []
        self._state = State("", "")
        self._codes: dict[object, str] = {}

    @property
    def device(self) -> Any:
        """That of its inputs, also if `device_map` has offloaded the first layer."""
        if self._model.device.type != "meta":
            return self._model.device
        return torch.device(self._model.get_input_embeddings()._hf_hook.execution_device)

    def state(self, in_pass: bool = False) -> State:
        """It reads all weights only if there is a sign of a change, or if some are offloaded."""
        tensors, weights = tensors_of([self._model], all_buffers=True), self._state.weights
        signs, sums = signs_of(tensors), tensor_checksums(uncounted(tensors))
        if (signs, sums) != (self._signs, self._uncounted) or any(t.is_meta for t in tensors):
            weights = state_dict_checksum(self._model).hex()
            self._signs, self._uncounted = signs, sums
        modules = modules_of([self._model])
        settings = self._settings(list(modules.values()))
        self._state = State(weights, settings, *self._switches(modules, in_pass))
        return self._state

    def is_still(self, state: State) -> bool:
        """A check for each decode step, which does not wait for a GPU. It follows state()."""
        if self._signs is None or self._state != state:
            return False
        switches = self._switches(modules_of([self._model]), in_pass=True)
        if State(state.weights, state.settings, *switches) != state:
            return False
        return versions_of(tensors_of([self._model], all_buffers=True)) == self._signs.versions

    def _switches(self, modules: dict[str, Any], in_pass: bool) -> tuple[str, str, bool, str, bool]:
        device, autocast = self.device.type, ""
        if not in_pass and (own := _own_autocast(self._model, device)):
            autocast = str(own.fast_dtype)
        elif torch.is_autocast_enabled(device):
            autocast = str(torch.get_autocast_dtype(device))
        additions = {each.place: _kernel_class(each) for each in foreign_code(modules, _LIBRARIES)}
        kernels = {place: cls for place, cls in additions.items() if cls}
        code, adapters = self._code(modules, kernels), self._adapters(list(modules.values()))
        return code, adapters, self._model.training, autocast, kernels != additions

    def _code(self, modules: dict[str, Any], kernels: dict[str, type]) -> str:
        classes = frozenset([*map(type, modules.values()), *kernels.values()])
        if (key := (classes, *kernels.items())) not in self._codes:
            try:
                # The identity covers transformers as the engine, but no other engine, nor timm.
                sources = Sources(LIBRARIES - {*ENGINES, "timm"})
                found = sorted(describe_classes(classes, sources))
            except Exception as error:  # It reads modules and files of any kind.
                found = [unknown_code(error)]
            found += [f"{place} {cls.__qualname__}" for place, cls in kernels.items()]
            self._codes[key] = digest(found) if found else ""
        return self._codes[key]

    def _settings(self, modules: list[Any]) -> str:
        config = self._model.config
        adapters = [vars(each)["peft_config"] for each in modules if "peft_config" in vars(each)]
        return digest(
            [
                portable_config(config.to_dict()),
                config._attn_implementation,
                [{name: _describe(each) for name, each in own.items()} for own in adapters],
                [_numbers_of(each) for each in modules if not isinstance(each, PreTrainedModel)],
            ]
        )

    def _adapters(self, modules: list[Any]) -> str:
        """PEFT implements the argument `adapter_names` with hooks that last for one call."""
        switches = [
            (*map(vars(each).get, _ADAPTER_SWITCHES), len(each._forward_pre_hooks))
            for each in modules
            if "_active_adapter" in vars(each) or "active_adapter" in vars(each)
        ]
        return digest(repr(switches)) if switches else ""


def _kernel_class(addition: Addition) -> type | None:
    """`kernels` gives a layer the forward method of another class, which counts as its own."""
    method = addition.function
    if not inspect.ismethod(method) or not addition.place.startswith("forward"):
        return None
    if method.__self__ is not addition.layer or not inspect.isfunction(method.__func__):
        return None
    cls = method.__func__.__globals__.get(method.__qualname__.removesuffix(".forward"))
    if isinstance(cls, type) and issubclass(cls, torch.nn.Module):
        return cls if vars(cls).get("forward") is method.__func__ else None
    return None


def _own_autocast(model: Any, device: str) -> Any:
    """The one around its forward method, as accelerate leaves it after mixed-precision training."""
    base = getattr(model, "get_base_model", lambda: model)()  # PEFT's generate() calls that one.
    found = None
    for layer in layers_of(vars(base).get("forward")):
        if "autocast_instance" in getattr(getattr(layer, "__code__", None), "co_freevars", ()):
            function: Any = getattr(layer, "__func__", layer)
            each = inspect.getclosurevars(function).nonlocals["autocast_instance"]
            found = each if each.device == device and each._enabled else found
    return found


def _describe(adapter: Any) -> object:
    fields = (each.name for each in dataclasses.fields(adapter))
    return {n: portable(getattr(adapter, n, None)) for n in fields if n not in _ADAPTER_ORIGIN}


def _numbers_of(module: Any) -> list[object]:
    """Libraries set private fields and most flags as a model runs. PEFT's numbers are in dicts."""
    found: list[object] = [type(module).__qualname__, module.training]
    for name, value in vars(module).items():
        if name.startswith("_"):
            continue
        if type(value) in (int, float) or name == "is_causal":
            found.append([name, value])
        elif name in _QUANTIZATION:
            found.append([name, repr(value)])
        elif type(value) is dict:
            found += [[name, key, each] for key, each in value.items() if type(each) is float]
    return found


class WatchedCache(DynamicCache):  # type: ignore[misc]
    """Knows in which state of the model its tokens were computed. A pickled one does not."""

    state: State | None = None  # None if there were several, and during a pass
    _state_of_pass: State | None = None  # None unless begin_pass() has vouched for it
    watch: ModelWatch | None = None
    drop_mark: int | None = None  # from before its restore
    # Until the first forward pass: computes so many restored tokens, for a batch of that size.
    recompute: Callable[[int, int], Any] | None = None

    def begin_pass(self, decoder: Any, is_one_token: bool) -> None:
        state, recompute, watch = self.state, self.recompute, self.watch
        self._state_of_pass = None
        if state is None or watch is None or decoder is not watch.decoder:
            return
        is_decode_step = recompute is None and is_one_token
        if watch.is_still(state) if is_decode_step else watch.state(in_pass=True) == state:
            self._state_of_pass = state
            return
        self.state = None
        # The caller has already left the restored tokens out of its input, so they cannot be cut.
        if recompute is not None and self.get_seq_length() > 0:
            self.layers[:] = recompute(self.get_seq_length(), len(self.layers[0].keys)).layers

    def update(self, keys: Any, values: Any, layer_idx: int, *args: Any, **kwargs: Any) -> Any:
        """torch.compile() traces this."""
        self.state = self.recompute = None
        if layer_idx == len(self.layers) - 1:
            self.state, self._state_of_pass = self._state_of_pass, None
        return super().update(keys, values, layer_idx, *args, **kwargs)

    def __deepcopy__(self, memo: dict[int, object]) -> WatchedCache:
        """The copy follows the same model."""
        copied = object.__new__(WatchedCache)
        copied.__dict__.update(vars(self), **copy.deepcopy(self._contents(), memo))
        return copied

    def __reduce_ex__(self, _protocol: object) -> tuple[Any, ...]:
        return DynamicCache, (), self._contents()

    def _contents(self) -> dict[str, Any]:
        own = "state", "_state_of_pass", "watch", "recompute"
        return {name: each for name, each in vars(self).items() if name not in own}
