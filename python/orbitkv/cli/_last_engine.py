"""What the last `orbitkv run` of a container does for the manager, which may be killed next."""

from __future__ import annotations

import fcntl
import os
import signal
import time

from . import _local, _stop
from ._home import Home
from ._host_manager import HostManager, say
from ._manager import Failure

# With the default drain timeout of 20 s, a container ends within the 30 s that Kubernetes allows.
_BEYOND_DRAIN_S = 7
_POLL_S = 0.05


class Presence:
    """Each `run` holds a shared lock on one file while its engine is meant to go on."""

    def __init__(self, home: Home) -> None:
        try:
            self._fd: int | None = home.open_engines_lock()
        except (Failure, OSError):
            self._fd = None  # It then counts as the last.
        else:
            fcntl.flock(self._fd, fcntl.LOCK_SH)  # Nobody keeps the exclusive one.

    def end(self) -> None:
        if self._fd is not None:
            fcntl.flock(self._fd, fcntl.LOCK_UN)

    def is_last(self) -> bool:
        self.end()
        if self._fd is None:
            return True
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        self.end()
        return True


def _await_standby(manager: _local.Local) -> None:
    timeout_s = manager.facts["drain_ms"] / 1000 + _BEYOND_DRAIN_S
    deadline_s = time.monotonic() + timeout_s
    os.kill(manager.pid, signal.SIGUSR2)
    while time.monotonic() < deadline_s:
        time.sleep(_POLL_S)
        now = _local.ask(manager.socket)
        if now is None:  # It is busy, or a stop has closed its socket.
            if _stop.has_ended(manager.pid):
                return
        elif now.pid != manager.pid or now.facts.get("standbys") != manager.facts["standbys"]:
            return
    raise Failure(f"the manager's blocks are still migrating after {timeout_s:.0f} s")


def prepare_for_the_end(manager: HostManager, presence: Presence) -> None:
    """Raises Failure or OSError."""
    if os.getpid() == 1 and manager.is_ours:
        say("stopping the manager")
        _stop.stop(manager.home.socket, _BEYOND_DRAIN_S)
        return
    if not presence.is_last():
        return
    local = _local.ask(manager.home.socket)
    if local is None:
        if manager.is_ours and not _local.is_taken(manager.home.socket):  # It has no pool yet.
            _stop.stop(manager.home.socket, _BEYOND_DRAIN_S)
    elif local.pid != 0 and local.facts.get("started_by_run") and "standbys" in local.facts:
        say("the manager saves its blocks, in case the container ends; it keeps its pool")
        _await_standby(local)
