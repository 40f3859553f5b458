"""`orbitkv run` in a container, which may end with the engine.

The kernel then kills the manager, so `run` stays as the engine's parent, and has the manager's
blocks migrate after the engine has ended.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import signal
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

_HOST_PID_NAMESPACE = "pid:[4026531836]"
# What runtimes leave in a container, even if it shares the host's processes.
_RUNTIME_FILES = ("/.dockerenv", "/run/.containerenv")
_RUNTIME_VARIABLES = ("KUBERNETES_SERVICE_HOST", "container")
_MAX_ANCESTORS = 64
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


def _status(pid: int, field: str) -> str:
    text = Path(f"/proc/{pid}/status").read_text(errors="replace")
    return str(dict(re.findall(r"^(\w+):\s*(.*)$", text, re.M))[field])


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def _is_in_container() -> bool:
    if any(map(os.path.exists, _RUNTIME_FILES)) or any(map(os.environ.get, _RUNTIME_VARIABLES)):
        return True
    try:
        return os.readlink("/proc/self/ns/pid") != _HOST_PID_NAMESPACE
    except OSError:
        return False


def _controls_jobs(pid: int) -> bool:
    """An interactive shell cannot be suspended, unlike an init that runs one command."""
    return bool(int(_status(pid, "SigIgn"), 16) >> (signal.SIGTSTP - 1) & 1)


def _has_entered() -> bool:
    """As by `docker exec`: it has the mounts of process 1, but does not descend from it."""
    pid = os.getppid()
    for _ in range(_MAX_ANCESTORS):
        if pid <= 1:
            break
        pid = int(_status(pid, "PPid"))
    if pid != 0:
        return False
    # Each mount has an id of its own in every namespace.
    ours, theirs = (Path(f"/proc/{each}/mountinfo").read_bytes() for each in ("self", 1))
    return ours.partition(b" ")[0] == theirs.partition(b" ")[0]


def may_end_with_us() -> bool:
    """Whether a container may end when this process does. A wrong yes only costs seconds."""
    if os.getpid() == 1:
        return True
    if not _is_in_container():
        return False
    try:
        if _has_terminal():
            return os.getppid() == 1 and not _controls_jobs(1)
        return not _has_entered()
    except (OSError, KeyError, ValueError):
        return not _has_terminal()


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


def run_engine(
    become_engine: Callable[[], NoReturn],
    on_started: Callable[[], None],
    on_sigterm: Callable[[], None],
) -> int:
    """Returns the engine's exit status as a shell gives it. `on_started` follows the last fork."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    shares_terminal = _has_terminal()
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
    on_started()
    while True:
        info = signal.sigwaitinfo({*_PASSED_ON, signal.SIGCHLD})
        if info.si_signo == signal.SIGTERM:
            on_sigterm()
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
            return code if code >= 0 else 128 - code
