"""Imports the backend, the linker and the plug-in, or else their idle forms."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Callable

from . import _off
from ._internals import release


def exports() -> dict[str, Callable[..., object]]:
    """A class is missing if SGLang lacks its base. This raises if both are."""
    try:
        return _full()
    except Exception as error:
        if not release.explains(error):
            raise
        reason = release.describe(error)
    _off.set_reason(reason)
    classes: dict[str, Callable[..., object]] = {}
    for derive in _off.idle_linker, _off.idle_storage:
        with contextlib.suppress(ImportError):
            classes[derive().__name__] = derive()
    if not classes:
        raise release.UnsupportedRelease(reason)
    return classes | {"install": lambda: None}


def _full() -> dict[str, Callable[..., object]]:
    release.check_release()
    from ._internals.hooks import install
    from ._linker import OrbitKVLinker
    from ._storage import OrbitKVStorage

    for each in OrbitKVLinker, OrbitKVStorage:
        if inspect.isabstract(each):
            raise TypeError(f"SGLang requires {', '.join(sorted(each.__abstractmethods__))}")
    return {"install": install, "OrbitKVLinker": OrbitKVLinker, "OrbitKVStorage": OrbitKVStorage}
