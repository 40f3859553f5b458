"""`orbitkv run` as the process whose end is the end of its container.

The kernel then kills the manager, so `run` stays as the engine's parent, and stops the manager in
order after the engine.
"""

from __future__ import annotations

import contextlib
import ctypes
import enum
import os
import re
import signal
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, NoReturn

# These exit with their only child.
_INITS = ("tini", "docker-init", "podman-init", "dumb-init", "catatonit")
# These keep a machine or an idle container running, and pass no signal on.
_KEEPERS = ("systemd", "init", "sleep", "tail")
_SHELLS = ("sh", "ash", "dash", "bash", "zsh")
_WRAPPERS = ("uv", "timeout", "supervisord", "runsv", "runsvdir", "s6-supervise")
_HOST_PID_NAMESPACE = "pid:[4026531836]"
_MAX_ANCESTORS = 8
_PR_SET_PDEATHSIG = 1
_SI_KERNEL = 0x80
_PASSED_ON = {
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGWINCH,
    signal.SIGPWR,
}


class Role(enum.Enum):
    GUEST = enum.auto()  # The host outlives it.
    MAIN = enum.auto()  # The container ends with it.
    SERVICE = enum.auto()  # A container's script or supervisor runs it, and SIGTERM means the end.


class _Process(NamedTuple):
    name: str
    parent: int
    handles_sigterm: bool


def _process(pid: int) -> _Process:
    text = Path(f"/proc/{pid}/status").read_text(errors="replace")
    fields = dict(re.findall(r"^(\w+):\s*(.*)$", text, re.M))
    handled = int(fields["SigCgt"], 16) >> (signal.SIGTERM - 1) & 1
    return _Process(fields["Name"], int(fields["PPid"]), bool(handled))


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def _is_command_of(init: _Process) -> bool:
    """An init also adopts orphans, as from `ssh HOST 'orbitkv run ... &'`. It gives only its
    command a process group in its own session, and dumb-init a session or else its own group."""
    if init.name == "dumb-init":
        return os.getsid(0) == os.getpid() or os.getpgrp() == os.getpgid(1)
    return os.getpgrp() == os.getpid() and os.getsid(0) == os.getsid(1)


def _role_below(first: _Process) -> Role:
    pid = os.getppid()
    if pid == 0:  # The runtime has started it: in a pod that shares its processes, or by `exec`.
        return Role.SERVICE if first.name == "pause" and not _has_terminal() else Role.GUEST
    if pid == 1 and first.name.startswith(_INITS):
        return Role.MAIN if _is_command_of(first) else Role.GUEST
    if first.name in _KEEPERS or _has_terminal():
        return Role.GUEST
    for _ in range(_MAX_ANCESTORS):
        ancestor = _process(pid)
        # A shell without a trap does not wait for us when the container stops.
        if ancestor.name in _SHELLS and not ancestor.handles_sigterm:
            return Role.GUEST
        if pid == 1:
            return Role.SERVICE
        if ancestor.parent == 0 or ancestor.name not in _SHELLS + _WRAPPERS:
            return Role.GUEST
        pid = ancestor.parent
    return Role.GUEST


def role() -> Role:
    if os.getpid() == 1:
        return Role.MAIN
    with contextlib.suppress(OSError, KeyError, ValueError):
        if os.readlink("/proc/self/ns/pid") != _HOST_PID_NAMESPACE:
            return _role_below(_process(1))
    return Role.GUEST


def hold_signals() -> None:
    """Until `run_engine` passes them on."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {*_PASSED_ON, signal.SIGCHLD})


def _guard_group(engine: int) -> int | None:
    """A SIGKILL to our group must still reach the engine's workers. So a member of their group
    kills them if the returned pipe ends without a byte."""
    with contextlib.suppress(OSError):  # The engine may have been first.
        os.setpgid(engine, engine)
    try:
        reader, writer = os.pipe()
        guard = os.fork()
    except OSError:
        return None
    if guard == 0:
        try:
            signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
            os.setpgid(0, engine)
            os.close(writer)
            if not os.read(reader, 1):
                os.killpg(0, signal.SIGKILL)
        finally:
            os._exit(0)
    return writer


def run_engine(become_engine: Callable[[], NoReturn]) -> tuple[int, bool]:
    """Returns the engine's exit status as a shell gives it, and whether SIGTERM has come."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    shares_terminal, was_terminated = _has_terminal(), False
    if (engine := os.fork()) == 0:
        try:
            if not shares_terminal:  # A signal to our whole group must reach it only once.
                os.setpgid(0, 0)
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            for number in (signal.SIGTERM, signal.SIGINT):
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, [])
            become_engine()
        finally:
            os._exit(1)
    guard = None if shares_terminal else _guard_group(engine)
    while True:
        info = signal.sigwaitinfo({*_PASSED_ON, signal.SIGCHLD})
        was_terminated = was_terminated or info.si_signo == signal.SIGTERM
        # A terminal has sent its signals to the engine too.
        if info.si_signo != signal.SIGCHLD and not (shares_terminal and info.si_code == _SI_KERNEL):
            os.kill(engine, info.si_signo)
        pid, status = os.waitpid(-1, os.WNOHANG)
        while pid not in (0, engine):  # Process 1 inherits every orphan.
            pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == engine:
            if guard is not None:
                os.write(guard, b"!")  # We hold its other end too, so this cannot fail.
            code = os.waitstatus_to_exitcode(status)
            return (code if code >= 0 else 128 - code), was_terminated
