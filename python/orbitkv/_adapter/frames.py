"""Finds an engine's objects in the callers' frames, because its hooks tell a plug-in too little.

Only the `_internals` of an engine's package may import this; tools/tidy-engines checks that.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any


def _variables() -> Iterator[tuple[str, Any]]:
    """The names and values in all calling frames, from the innermost outwards."""
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        if frame.f_globals is not globals():
            yield from list(frame.f_locals.items())


def of_callers(name: str) -> list[Any]:
    """The values of the variables of this name, the nearest first."""
    return [value for found, value in _variables() if found == name]


def from_caller(class_name: str) -> Any:
    """The nearest variable of that class, or None."""
    for _, value in _variables():
        if any(base.__name__ == class_name for base in type(value).__mro__):
            return value
    return None
