"""Turns the cache off on a release of SGLang that it cannot serve. This imports no SGLang."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator

from .._adapter import modes
from .._adapter.modes import Mode
from .._client.errors import Error
from ._internals import release
from ._metrics import set_mode
from ._options import SGLangOptions


def report_full() -> None:
    set_mode(Mode.FULL)


def report_off(options: SGLangOptions, reason: str) -> None:
    """Raises if the user prefers no engine to one without a cache."""
    if options.require_full_mode:
        raise Error(f"OrbitKV cannot start, because {reason}, and {modes.OPTION} is set")
    logging.getLogger("orbitkv").warning(
        "OrbitKV is in off mode, so it loads and saves nothing, because %s", reason
    )
    set_mode(Mode.OFF)


@contextlib.contextmanager
def off_if_incompatible(
    adapter: object, idle_class: Callable[[], type], options: SGLangOptions
) -> Iterator[None]:
    """Encloses a step of the start. If the release breaks it, the adapter becomes idle."""
    try:
        yield
    except Exception as error:
        if not release.explains(error):
            raise
        report_off(options, release.describe(error))
        vars(adapter).clear()
        adapter.__class__ = idle_class()
