"""One walk of a model, and a check that it is still valid, at a fraction of the cost."""

from __future__ import annotations

import functools
import itertools
import operator
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from torch import Tensor
from torch.nn.modules import module as torch_module

from .code_identity import LIBRARIES
from .model_code import Addition, foreign_code
from .weight_checksum import is_wrapper, plain_tensors
from .weight_signs import Sampler, modules_of, plain, tensors_of

_TABLES = ("_parameters", "_buffers", "_modules", "_forward_hooks", "_forward_pre_hooks")


class Parts:
    """It keeps the models and all their tensors alive."""

    def __init__(self, models: Sequence[Any]) -> None:
        self.models, self.modules = list(models), modules_of(models)
        self.classes = {path: type(module) for path, module in self.modules.items()}

    @functools.cached_property
    def weights(self) -> Sampler:
        return Sampler(tensors_of(self.models))

    @functools.cached_property
    def code(self) -> list[Addition]:
        return foreign_code(self.modules, LIBRARIES)

    @functools.cached_property
    def constants(self) -> dict[str, Any]:
        """Buffers, and the text of float fields. Buffers with scales are part of the weights."""
        found: dict[str, Any] = {}
        for path, module in self.modules.items():
            for name, buffer in module._buffers.items():
                if buffer is not None and not name.endswith("scale"):
                    found.update(plain_tensors(f"{path}.{name}", buffer))
            for name, value in vars(module).items():
                if type(value) is float:
                    found[f"{path}.{name}"] = repr(value)
        return found

    def marks(self) -> dict[str, object]:
        """The constants, with signs in place of the buffers."""
        names, sampler = self._buffers
        signs = zip(*sampler.signs(), strict=True)
        return {**self.constants, **dict(zip(names, signs, strict=True))}

    @functools.cached_property
    def _buffers(self) -> tuple[list[str], Sampler]:
        names = [name for name, value in self.constants.items() if not isinstance(value, str)]
        return names, Sampler([self.constants[name] for name in names])


class KeptParts(Parts):
    """It can tell whether another walk would find the same. Numbers in tensors do not count."""

    def __init__(self, models: Sequence[Any]) -> None:
        super().__init__(models)
        inner = [vars(each).get(name) for each in self.modules.values() for name in _TABLES]
        dicts = [each for each in inner if isinstance(each, dict)]
        self._has_only_dicts = len(dicts) == len(inner)  # TorchScript has tables of its own.
        tables = self._outer_tables() + dicts
        self._empty = [each for each in tables if not each]
        self._keys = [each.keys() for each in tables if each]
        self._values = [each.values() for each in tables if each]
        values = itertools.chain.from_iterable(self._values)
        self._wrappers = [v for v in values if issubclass(type(v), Tensor) and is_wrapper(v)]
        self._distinct_classes = set(self.classes.values())
        self._objects = list(self._list_objects(models))

    def are_those_of(self, models: Sequence[Any]) -> bool:
        """It compares by identity, because `==` runs a value's own code and may read a tensor."""
        if not self._has_only_dicts or any(self._empty):
            return False
        found = list(self._list_objects(models))
        return len(found) == len(self._objects) and all(map(operator.is_, found, self._objects))

    def _outer_tables(self) -> list[Mapping[Any, Any]]:
        hooks = torch_module._global_forward_hooks, torch_module._global_forward_pre_hooks
        return [*map(vars, self.modules.values()), *hooks]

    def _list_objects(self, models: Sequence[Any]) -> Iterator[object]:
        return itertools.chain(
            models,
            self._outer_tables(),
            map(type, self.modules.values()),
            [getattr(each, "forward", None) for each in self._distinct_classes],
            plain(self._wrappers),
            itertools.chain.from_iterable(self._keys),
            itertools.chain.from_iterable(self._values),
        )
