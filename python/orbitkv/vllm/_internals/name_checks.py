"""Looks for the entries of names.py in the installed vLLM."""

from __future__ import annotations

import dis
import importlib
import inspect
import logging
import operator

from .names import Names, Speedup
from .release import ReleaseError, is_within, supported_releases


def check_names(*tables: Names) -> None:
    if missing := ", ".join(name for table in tables for name in _missing_from(table)):
        raise ReleaseError(f"vLLM lacks {missing}, which OrbitKV needs ({supported_releases()})")


def is_available(speedup: Speedup) -> bool:
    return not _missing_from(speedup.names)


def warn_if_lost(*speedups: Speedup) -> bool:
    """Whether any is."""
    is_lost = False
    for speedup in speedups:
        if missing := ", ".join(_missing_from(speedup.names)):
            is_lost = True
            logging.getLogger("orbitkv").warning(
                "vLLM lacks %s, so %s; %s", missing, speedup.loss, supported_releases()
            )
    return is_lost


def of_this_release(table: Names) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for key, entries in table.items():
        for entry in entries.split():
            name, _, releases = entry.partition("@")
            if is_within(releases):
                found.setdefault(key, []).append(name)
    return found


def _missing_from(table: Names) -> list[str]:
    """The full names of what the installed vLLM lacks."""
    missing = []
    for key, names in of_this_release(table).items():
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


def _sets(method: object, name: str) -> bool:
    code = getattr(method, "__code__", None)
    if code is None or name not in code.co_names:
        return False
    steps = dis.get_instructions(code)
    return any(step.opname == "STORE_ATTR" and step.argval == name for step in steps)
