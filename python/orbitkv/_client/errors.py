"""The package's exceptions and its rate-limited warnings."""

from __future__ import annotations

import logging
import time

# From enum orbitkv_code.
PENDING = -1
OK = 0
INVALID_ARGUMENT = 3
FAILED_PRECONDITION = 9
UNAVAILABLE = 14

_WARNING_INTERVAL_S = 30.0


class Error(Exception):
    """A failed call. `code` is the number of the gRPC status with the same meaning."""

    code = FAILED_PRECONDITION


class InvalidArgumentError(Error, ValueError):
    """An argument has a wrong value, size or layout."""

    code = INVALID_ARGUMENT


class UnavailableError(Error, ConnectionError):
    """No manager answers. Only connect(), drops and feeds raise this; other calls miss."""

    code = UNAVAILABLE


class ClosedError(Error, ValueError):
    """The object has been closed."""


def error_for(code: int, message: str) -> Error:
    kinds = {INVALID_ARGUMENT: InvalidArgumentError, UNAVAILABLE: UnavailableError}
    error = kinds.get(code, Error)(message)
    error.code = code
    return error


class RateLimitedLog:
    """Logs at most one warning every 30 seconds to the logger `orbitkv`."""

    def __init__(self) -> None:
        self._next_s = 0.0

    def warn(self, template: str, *args: object) -> None:
        now_s = time.monotonic()
        if now_s >= self._next_s:
            self._next_s = now_s + _WARNING_INTERVAL_S
            logging.getLogger("orbitkv").warning(template, *args)
