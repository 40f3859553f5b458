"""Finds an engine's objects in the callers' frames, because its hooks tell a plug-in too little.

Only the `_internals` of an engine's package may import this; tools/tidy-engines checks that.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any

_RESUMABLE = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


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


def outermost_call(*packages: str) -> object:
    """Stands for the call by which other code has entered these packages. Compare it with `is`."""
    frame = inspect.currentframe()
    while frame and frame.f_back:
        if frame.f_back.f_globals.get("__name__", "").partition(".")[0] not in packages:
            break
        frame = frame.f_back
    if frame is None or frame.f_code.co_flags & _RESUMABLE:
        return object()  # The other code can run while such a call is suspended.
    return frame
