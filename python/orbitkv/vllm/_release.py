"""Checks vLLM's version before anything depends on it, and joins vLLM's log."""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import Iterator

import vllm

from .._errors import Error

_OLDEST, _NEWEST = (0, 33), (0, 36)


class _ToVllm(logging.Handler):
    """vLLM's handlers print only the loggers below its own."""

    def emit(self, record: logging.LogRecord) -> None:
        target = logging.getLogger("vllm.orbitkv")
        if target.isEnabledFor(record.levelno):
            target.handle(record)


@contextlib.contextmanager
def adapting_to_vllm() -> Iterator[None]:
    """Refuses an older vLLM. A newer one, or a build without a version, gets a warning."""
    logger = logging.getLogger("orbitkv")
    logger.addHandler(_ToVllm())
    logger.setLevel(logger.level or logging.INFO)
    logger.propagate = False
    version = tuple(map(int, re.findall(r"\d+", vllm.__version__)[:2]))
    supported = "orbitkv supports vLLM {}.{} to {}.{}, but this is vLLM {}".format(
        *_OLDEST, *_NEWEST, vllm.__version__
    )
    # A checkout without tags calls itself 0.1.dev.
    if (0, 1) < version < _OLDEST:
        raise Error(supported)
    if not _OLDEST <= version <= _NEWEST:
        logger.warning("%s", supported)
    try:
        yield
    except (ImportError, AttributeError) as error:
        raise Error(f"{error} ({supported})") from error
