"""One walk of a model, and a check that it is still valid, at a fraction of the cost."""

from __future__ import annotations

import functools
import itertools
import operator
from collections.abc import Sequence
from typing import Any

from torch.nn.modules import module as torch_module

from .code_identity import LIBRARIES
from .model_code import Addition, foreign_code
from .weight_checksum import is_wrapper, plain_tensors
from .weight_signs import Sampler, modules_of, plain, tensors_of

_TABLES = ("_parameters", "_buffers", "_modules", "_forward_hooks", "_forward_pre_hooks")
_GLOBAL_TABLES = (torch_module._global_forward_hooks, torch_module._global_forward_pre_hooks)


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
        fields = list(map(vars, self.modules.values()))
        tables = [*fields, *_GLOBAL_TABLES, *(each[name] for each in fields for name in _TABLES)]
        self._empty = [each for each in tables if not each]
        self._tables = [each for each in tables if each]
        self._copies = [dict(each.items()) for each in self._tables]
        self._slots = [each[name].values() for each in fields for name in _TABLES[:2] if each[name]]
        self._tensors = self._list_tensors()
        self._wrappers = list(filter(is_wrapper, self._tensors))
        self._inner, self._types = plain(self._wrappers), list(self.classes.values())
        self._distinct_classes = set(self._types)
        self._methods = self._list_methods()

    def are_those_of(self, models: Sequence[Any]) -> bool:
        """`==` tries identity first, so it examines only a value that was replaced."""
        return (
            _are_identical(models, self.models)
            and _are_identical(self._list_tensors(), self._tensors)
            and _are_identical(plain(self._wrappers), self._inner)
            and self._list_methods() == self._methods
            and list(map(type, self.modules.values())) == self._types
            and not any(self._empty)
            and self._has_equal_tables()
        )

    def _has_equal_tables(self) -> bool:
        try:
            return self._tables == self._copies
        except (RuntimeError, ValueError):  # Two tensors or arrays have no single truth value.
            return False

    def _list_tensors(self) -> list[Any]:
        return list(itertools.chain.from_iterable(self._slots))

    def _list_methods(self) -> list[object]:
        return [getattr(each, "forward", None) for each in self._distinct_classes]


def _are_identical(these: Sequence[Any], those: Sequence[Any]) -> bool:
    return len(these) == len(those) and all(map(operator.is_, these, those))
