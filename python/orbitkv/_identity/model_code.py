"""Finds code that a program has put into a model: forward hooks and replaced forward methods.

No checksum can show what such code does.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any

from torch.nn.modules import module as torch_module

_MAX_WRAPPERS = 16


def foreign_code(modules: Iterable[Any], libraries: Collection[str]) -> list[object]:
    """The number of each hook, and each forward method, that these packages have not defined.

    A module's full name stands for that module alone.
    """
    tables = [torch_module._global_forward_pre_hooks, torch_module._global_forward_hooks]
    found: list[object] = []
    classes: dict[type[Any], None] = {}
    for module in modules:
        fields = vars(module)
        classes[type(module)] = None
        tables += fields["_forward_pre_hooks"], fields["_forward_hooks"]
        if "forward" in fields and not _is_own_forward(module, fields["forward"], libraries):
            found.append(fields["forward"])
    for table in filter(None, tables):
        found += [number for number, hook in table.items() if not _is_from(hook, libraries)]
    for each in classes:
        if not _is_from(each.forward, {*libraries, *_packages_of(each)}):
            found.append(each.forward)
    return found


def _is_own_forward(module: Any, forward: Any, libraries: Collection[str]) -> bool:
    """A library may wrap the method, to compile it or to move its inputs."""
    own = id(module), id(module._modules.get("_orig_mod", module))  # torch.compile(module)
    if any(id(getattr(each, "__self__", module)) not in own for each in _layers_of(forward)):
        return False
    return _is_from(forward, {*libraries, *_packages_of(type(module))})


def _packages_of(cls: type) -> set[str]:
    return {each.__module__.partition(".")[0] for each in cls.__mro__[:-1]}


def _is_from(function: object, packages: Collection[str]) -> bool:
    """functools.wraps() copies `__module__`, so a function's globals say where it is from."""
    for each in _layers_of(function):
        name = getattr(each, "__globals__", {}).get("__name__") or type(each).__module__
        if name not in ("functools", *packages) and name.partition(".")[0] not in packages:
            return False
    return True


def _layers_of(function: object) -> Iterator[object]:
    """It, and what it calls as a decorator or as a functools.partial."""
    layers = [function]
    for each in layers:
        yield each
        if len(layers) < _MAX_WRAPPERS:
            layers += [getattr(each, n) for n in ("func", "__wrapped__") if hasattr(each, n)]
