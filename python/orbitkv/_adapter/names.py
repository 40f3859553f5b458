"""Looks for the names that an adapter uses in the installed engine."""

from __future__ import annotations

import dis
import importlib
import inspect
import operator
from collections.abc import Mapping, Sequence


def missing_from(table: Mapping[str, Sequence[str]]) -> list[str]:
    """The full names of what is missing. A key is `module` or `module:class or function`.

    A name such as `match(tokens,limit=)` is a call, with one argument by position and one by name.
    """
    missing = []
    for key, names in table.items():
        module, _, class_name = key.partition(":")
        try:
            owner = importlib.import_module(module)
        except ImportError as error:
            missing.append(f"{module} ({error})")
            continue
        try:
            owner = operator.attrgetter(class_name)(owner) if class_name else owner
        except AttributeError:
            missing.append(f"{module}.{class_name}")
            continue
        missing += [f"{key.replace(':', '.')}.{n}" for n in names if not _has(owner, n)]
    return missing


def _has(owner: object, name: str) -> bool:
    """A class also has the fields that it declares, and the attributes that its methods set."""
    if name.endswith(")"):
        return _takes(owner, *name.removesuffix(")").split("("))
    if name.startswith("~") and inspect.ismodule(owner):
        return f'"{name[1:]}"' in inspect.getsource(owner)
    if inspect.isfunction(owner):
        code = inspect.unwrap(owner).__code__
        return name in code.co_varnames or name in code.co_cellvars
    if hasattr(owner, name):
        return True
    for base in getattr(owner, "__mro__", ()):
        if name in inspect.get_annotations(base):
            return True
        methods = [inspect.unwrap(each) for each in vars(base).values() if inspect.isfunction(each)]
        if any(_sets(method, name) for method in methods):
            return True
    return False


def _takes(owner: object, name: str, arguments: str) -> bool:
    function = getattr(owner, name, None)
    if not callable(function):
        return False
    words = [word for word in arguments.split(",") if word]
    positions = [word for word in words if not word.endswith("=")]
    keywords = {word.removesuffix("="): None for word in words if word.endswith("=")}
    if inspect.isclass(owner) and inspect.isfunction(inspect.getattr_static(owner, name)):
        positions.insert(0, "self")
    try:
        inspect.signature(function).bind(*positions, **keywords)
    except TypeError:
        return False
    except ValueError:  # Compiled code need not tell its arguments.
        return True
    return True


def _sets(method: object, name: str) -> bool:
    code = getattr(method, "__code__", None)
    if code is None or name not in code.co_names:
        return False
    steps = dis.get_instructions(code)
    return any(step.opname == "STORE_ATTR" and step.argval == name for step in steps)
