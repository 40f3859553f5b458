"""What every adapter tells its operator, so that no engine runs without its cache unnoticed."""

from __future__ import annotations

import difflib
import logging
import os
import threading
import time
import weakref
from collections.abc import Callable

from .._client.cache import Cache
from .._client.errors import ClosedError

_POLL_S = 1
_PREFIX = "ORBITKV_"
# The variables that an engine reads. Its environment may have the manager's and Kubernetes' too.
_VARIABLES = (
    "BOOTSTRAP_SOCKET",
    "CACHE_MANAGER_BINARY",
    "CACHE_SCOPE",
    "DISABLE_GPU_BATCH",
    "LIBRARY",
    "MANAGER_UID",
    "MODEL_FINGERPRINT",
)
_SIMILARITY = 0.75

_logger = logging.getLogger("orbitkv")


def name_the_sender(record: logging.LogRecord) -> bool:
    """A filter for our loggers. An engine's log does not show their names."""
    if not str(record.msg).startswith("OrbitKV"):
        record.msg = f"OrbitKV: {record.msg}"
    return True


def warn_of_misspelt_variables() -> None:
    for variable in sorted(os.environ):
        name = variable.upper().removeprefix(_PREFIX)
        if not variable.upper().startswith(_PREFIX) or variable.removeprefix(_PREFIX) in _VARIABLES:
            continue
        meant = [each for each in _VARIABLES if each.endswith(f"_{name}")]
        meant += difflib.get_close_matches(name, _VARIABLES, 1, _SIMILARITY)
        if meant:
            _logger.warning("%r has no effect (did you mean %s%s?)", variable, _PREFIX, meant[0])


class ManagerWatch:
    """Logs when the manager comes and goes, also while the engine is idle.

    `report` gets each state, on any thread. The watch ends with the connection.
    """

    def __init__(self, cache: Cache, is_connected: bool, report: Callable[[bool], None]) -> None:
        self._cache, self._is_connected, self._report = weakref.ref(cache), is_connected, report
        report(is_connected)
        threading.Thread(target=self._run, name="orbitkv-watch", daemon=True).start()

    def _run(self) -> None:
        while True:
            time.sleep(_POLL_S)
            try:
                self._poll()
            except ClosedError:
                return

    def _poll(self) -> None:
        cache = self._cache()
        if cache is None:
            raise ClosedError
        is_connected = cache.capacity() is not None
        if is_connected == self._is_connected:
            return
        self._is_connected = is_connected
        self._report(is_connected)
        if is_connected:
            _logger.info("OrbitKV has connected to its manager")
        else:
            _logger.warning("OrbitKV has lost its manager, and caches nothing until it is back")


_logger.addFilter(name_the_sender)
