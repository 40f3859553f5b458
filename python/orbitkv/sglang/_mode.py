"""Reports the mode, and leaves full mode on a release that breaks it. This imports no SGLang."""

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


def check_may_leave_full(options: SGLangOptions, reason: str) -> None:
    """Raises if the user prefers no engine to one in another mode."""
    if options.require_full_mode:
        raise Error(f"OrbitKV cannot start, because {reason}, and {modes.OPTION} is set")


def report_full() -> None:
    set_mode(Mode.FULL)


def report_basic(reason: str) -> None:
    logging.getLogger("orbitkv").warning(
        "OrbitKV is in basic mode, so %s, because %s", Mode.BASIC.value, reason
    )
    set_mode(Mode.BASIC)


def report_off(options: SGLangOptions, reason: str) -> None:
    check_may_leave_full(options, reason)
    logging.getLogger("orbitkv").warning(
        "OrbitKV is in off mode, so it loads and saves nothing, because %s", reason
    )
    set_mode(Mode.OFF)


@contextlib.contextmanager
def if_incompatible(fall_back: Callable[[str], None]) -> Iterator[None]:
    """Encloses a step of the start. If the release breaks it, `fall_back` gets the reason."""
    try:
        yield
    except Exception as error:
        if not release.explains(error):
            raise
        fall_back(release.describe(error))
