"""Finds or starts the manager at the default socket.

Its log is also a lock. The starter takes it, and the manager inherits it with its standard error,
so the lock is held exactly while a manager from `orbitkv run` starts or runs.
"""

from __future__ import annotations

import contextlib
import fcntl
import getpass
import os
import re
import shutil
import stat
import subprocess
import sys
import sysconfig
import time
from collections.abc import Sequence
from pathlib import Path

from .._client.cache import DEFAULT_SOCKET, connect
from .._client.errors import UnavailableError
from .._client.native import library_path
from ._manager import DEFAULT_ADDRESS, Failure, printable, size

UNUSED_FLAGS = "warning: the flags before -- take effect only when a manager starts"
_PROGRAM = "orbitkv-cache-manager"
_LOG = Path(DEFAULT_SOCKET).with_name(f"orbitkv-manager-{os.geteuid()}.log")
_LOG_BYTES = 1 << 16
_LINE_CHARACTERS = 2000
_WARNING = re.compile(r'^(?:\S+ +WARN |.*"level":"warn").*', re.M | re.I)
_ERROR = re.compile(rf'^(?:\S+ +ERROR |.*"level":"error"|.*{_PROGRAM}: ).*', re.M)
_STOPPING = re.compile(r'INFO +stopping$|"msg":"stopping"', re.M)
_WARNINGS_SHOWN = 10
_JOIN_S = 10
_START_S = 1200  # A pool of terabytes takes minutes.
_SILENT_S = 20  # A manager first removes an old socket, and answers once it has made its own.
_POLL_S = 0.05
_UNIT_FOLDERS = ("/etc", "/usr/local/lib", "/usr/lib", "/lib")
# The engine's choice of GPUs, and its line to systemd.
_ENGINE_VARIABLES = ("CUDA_VISIBLE_DEVICES", "NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")


def say(text: str) -> None:
    print(f"OrbitKV: {printable(text)}", file=sys.stderr, flush=True)


def flag_value(flags: Sequence[str], name: str) -> str | None:
    """A manager's option, from its flag or its variable."""
    value = os.environ.get("ORBITKV_" + name.replace("-", "_").upper())
    for at, word in enumerate(flags):
        flag, equals, rest = word.partition("=")
        if flag in (f"--{name}", f"-{name}"):
            value = rest if equals else "".join(flags[at + 1 : at + 2])
    return value or None


def ensure(flags: Sequence[str]) -> None:
    """Returns once a manager answers, and otherwise raises Failure or OSError."""
    started_pid, pool_bytes = _start_or_await(flags)
    if started_pid is not None and flag_value(flags, "etcd-endpoints"):
        _await_registration()
    pid, arguments = _running()
    if started_pid is not None and pid is None:
        raise Failure(f"the manager did not start: {_last_error()}")
    if started_pid is not None and pid == started_pid:
        for line in _WARNING.findall(_read_log())[:_WARNINGS_SHOWN]:
            say(f"the manager warns: {line[:_LINE_CHARACTERS]}")
        say(f"the manager has a pool of {size(pool_bytes)} (--pool-size)")
    else:
        say(f"using this host's manager, which has a pool of {size(pool_bytes)}")
        if flags and "\0".join(["", *flags, ""]) not in arguments:
            say(UNUSED_FLAGS)
    if pid is not None:
        say(f"the manager outlives the engine; `kill {pid}` stops it")


def _start_or_await(flags: Sequence[str]) -> tuple[int | None, int]:
    """The process id of the manager that it has started, if any, and the size of the pool."""
    start_s = silent_since_s = time.monotonic()
    pid, has_waited = None, False
    while True:
        is_stopping = _is_stopping()  # It serves engines while it migrates its blocks.
        if not is_stopping and (pool_bytes := _pool_bytes()) is not None:
            return pid, pool_bytes
        _refuse_beside_service()
        with os.fdopen(_open_log(), "ab") as log:
            if _try_lock(log.fileno()):
                if pid is not None:
                    raise Failure(f"the manager did not start: {_last_error()}")
                pid = _start(flags, log.fileno())
                say(f"starting a manager, which logs to {_LOG}")
            elif pid is None and not has_waited:
                has_waited = True
                say(f"waiting for the manager that logs to {_LOG}")
        if is_stopping or not os.path.exists(DEFAULT_SOCKET):
            silent_since_s = time.monotonic()
        if time.monotonic() > min(start_s + _START_S, silent_since_s + _SILENT_S):
            raise Failure(f"the manager does not answer; see {_LOG}")
        time.sleep(_POLL_S)


def _await_registration() -> None:
    """A manager joins in the background, and exits if the cluster refuses it."""
    deadline_s = time.monotonic() + _JOIN_S
    while "registered in etcd" not in (log := _read_log()) and _running()[0] is not None:
        if "cannot join the cluster" in log:
            raise Failure(f"the manager did not start: {_last_error()}")
        if time.monotonic() > deadline_s:
            say("warning: the manager has not logged that it joined; check `orbitkv status`")
            return
        time.sleep(_POLL_S)


def _is_stopping() -> bool:
    return _running()[0] is not None and _STOPPING.search(_read_log(end=True)) is not None


def _pool_bytes() -> int | None:
    try:
        with connect(instance="orbitkv run") as cache:
            capacity = cache.capacity()
    except UnavailableError:
        return None
    return capacity.pool_bytes if capacity else None


def _refuse_beside_service() -> None:
    """A manager of ours would take the socket and the memory of one that is restarting."""
    if os.path.isdir("/run/orbitkv"):
        raise Failure("/run/orbitkv belongs to a manager's container, which does not answer")
    units = (Path(folder, f"systemd/system/{_PROGRAM}@.service") for folder in _UNIT_FOLDERS)
    if os.path.isdir("/run/systemd/system") and any(map(os.path.exists, units)):
        raise Failure(
            "the manager is installed as a service, but does not answer. Start it with "
            f"`sudo systemctl enable --now {_PROGRAM}@{getpass.getuser()}`"
        )


def _open_log(path: Path = _LOG) -> int:
    """Any user can create files in that folder."""
    mode = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
    fd = os.open(path, mode, 0o600)
    found = os.fstat(fd)
    if not stat.S_ISREG(found.st_mode) or found.st_uid != os.geteuid() or found.st_nlink != 1:
        os.close(fd)
        raise Failure(f"{path} belongs to another user")
    return fd


def _try_lock(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _read_log(end: bool = False) -> str:
    """Its beginning, which tells how the start went, or its end."""
    with os.fdopen(_open_log(), "rb") as log:
        if end:
            log.seek(max(os.fstat(log.fileno()).st_size - _LOG_BYTES, 0))
        return log.read(_LOG_BYTES).decode(errors="replace")


def _last_error() -> str:
    errors = _ERROR.findall(_read_log())
    return errors[-1][:_LINE_CHARACTERS] if errors else f"it has logged no cause in {_LOG}"


def _running() -> tuple[int | None, str]:
    """The process id and the command line of a manager from `orbitkv run`."""
    with contextlib.suppress(OSError, Failure):  # The one that answers may be another kind.
        found = re.search(r"^pid (\d{1,9})$", _read_log(), re.M) if _LOG.exists() else None
        if found and os.path.samefile(f"/proc/{found[1]}/fd/2", _LOG):
            return int(found[1]), os.fsdecode(Path(f"/proc/{found[1]}/cmdline").read_bytes())
    return None, ""


def _find_program() -> str:
    folders = [sysconfig.get_path("scripts"), os.path.dirname(sys.argv[0]), *os.get_exec_path()]
    folders.append(str(library_path().parent / "../../apps"))  # in a build directory
    name = os.environ.get("ORBITKV_CACHE_MANAGER_BINARY") or _PROGRAM
    if program := shutil.which(name, path=os.pathsep.join(filter(None, folders))):
        return program
    raise Failure(f"cannot find {name}; install the orbitkv package with pip")


def _start(flags: Sequence[str], log: int) -> int:
    """The manager is no descendant of the engine, which may kill those when it stops."""
    command = [_find_program(), f"--bootstrap-socket={DEFAULT_SOCKET}", *flags]
    if not flag_value(flags, "http-addr") and not flag_value(flags, "etcd-endpoints"):
        command.append(f"--http-addr={DEFAULT_ADDRESS}")
    env = {name: value for name, value in os.environ.items() if name not in _ENGINE_VARIABLES}
    if earlier := _read_log(end=True):  # It may tell why the last manager has ended.
        with os.fdopen(_open_log(_LOG.with_suffix(".log.1")), "w", encoding="utf-8") as copy:
            copy.truncate(0)
            copy.write(earlier)
    os.ftruncate(log, 0)
    in_background = ["/bin/sh", "-c", '"$@" >&2 & echo "pid $!" >&2; echo $!', "sh", *command]
    pid = subprocess.check_output(
        in_background, stdin=subprocess.DEVNULL, stderr=log, env=env, start_new_session=True
    )
    return int(pid)
