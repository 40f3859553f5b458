"""Imports the backend, the linker and the plug-in, or else what replaces them."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Callable

from ._fallbacks import basic_storage, idle_linker
from ._internals import inputs, release


def exports() -> dict[str, Callable[..., object]]:
    """A class is missing if SGLang lacks its base. This raises if both are."""
    try:
        return _full()
    except Exception as error:
        if not release.explains(error):
            raise
        reason = release.describe(error)
    classes: dict[str, Callable[..., object]] = {}
    for derive in idle_linker, basic_storage:
        with contextlib.suppress(ImportError):
            base = derive()
            classes[base.__name__] = type(base.__name__, (base,), {"why_not_full": reason})
    if not classes:
        raise release.UnsupportedRelease(reason)
    return classes | {"install": inputs.install}


def _full() -> dict[str, Callable[..., object]]:
    release.check_release()
    from ._internals.hooks import install
    from ._linker import OrbitKVLinker
    from ._storage import OrbitKVStorage

    for each in OrbitKVLinker, OrbitKVStorage:
        if inspect.isabstract(each):
            raise TypeError(f"SGLang requires {', '.join(sorted(each.__abstractmethods__))}")
    return {"install": install, "OrbitKVLinker": OrbitKVLinker, "OrbitKVStorage": OrbitKVStorage}
