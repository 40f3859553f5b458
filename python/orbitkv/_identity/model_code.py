"""Finds code that a program has put into a model: forward hooks and replaced forward methods."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple

from torch.nn.modules import module as torch_module

from .libraries import is_library

_MAX_WRAPPERS = 16


class Addition(NamedTuple):
    place: str  # the layer's path, and what the function is to that layer
    function: Any
    layer: Any = None  # None if it applies to a class, or to all layers


def foreign_code(modules: Mapping[str, Any], libraries: Collection[str]) -> list[Addition]:
    """What neither these packages nor a layer's own have defined. `modules` has layers by path.

    A module's full name stands for that module alone.
    """
    tables = [
        ("before all", torch_module._global_forward_pre_hooks, None),
        ("after all", torch_module._global_forward_hooks, None),
    ]
    found: list[Addition] = []
    classes: dict[type[Any], None] = {}
    for path, module in modules.items():
        fields = vars(module)
        classes[type(module)] = None
        if fields["_forward_pre_hooks"] or fields["_forward_hooks"]:
            tables.append((f"before {path}", fields["_forward_pre_hooks"], module))
            tables.append((f"after {path}", fields["_forward_hooks"], module))
        if "forward" in fields and not _is_own_forward(module, fields["forward"], libraries):
            found.append(Addition(f"forward of {path}", fields["forward"], module))
    for place, table, layer in tables:
        hooks = [hook for hook in table.values() if not is_from(hook, libraries)]
        found += [Addition(f"hook {n} {place}", hook, layer) for n, hook in enumerate(hooks)]
    for each in classes:
        forward = getattr(each, "forward", torch_module.Module.forward)  # TorchScript has none.
        if not is_from(forward, libraries, _packages_of(each)):
            found.append(Addition(f"forward of {each.__qualname__}", forward))
    return found


def _is_own_forward(module: Any, forward: Any, libraries: Collection[str]) -> bool:
    """A library may wrap the method, to compile it or to move its inputs."""
    own = {id(module), id(getattr(module, "_orig_mod", module))}  # torch.compile(module)
    if any(id(getattr(each, "__self__", module)) not in own for each in layers_of(forward)):
        return False
    return is_from(forward, libraries, _packages_of(type(module)))


def _packages_of(cls: type) -> set[str]:
    return {each.__module__.partition(".")[0] for each in cls.__mro__[:-1]}


def is_from(function: object, libraries: Collection[str], own: Collection[str] = ()) -> bool:
    """functools.wraps() copies `__module__`, so a function's globals say where it is from."""
    for each in layers_of(function):
        namespace = getattr(each, "__globals__", {})
        name = namespace.get("__name__") or type(each).__module__
        package = name.partition(".")[0]
        if package in own:
            continue
        if package not in ("functools", *libraries) and name not in libraries:
            return False
        if not is_library(name, libraries, namespace.get("__file__")):
            return False
    return True


def layers_of(function: object) -> Iterator[object]:
    """It, and what it calls as a decorator or as a functools.partial."""
    layers = [function]
    for each in layers:
        yield each
        if len(layers) < _MAX_WRAPPERS:
            layers += [getattr(each, n) for n in ("func", "__wrapped__") if hasattr(each, n)]
