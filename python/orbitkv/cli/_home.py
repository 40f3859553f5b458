"""The files of a manager from `orbitkv run`: its log, and its supervisor's socket.

The log is also a lock. The starter takes it, and the supervisor and the manager inherit it with
their standard error, so it is held exactly while one of them runs.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import socket
import stat
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import BinaryIO

from .._client.cache import DEFAULT_SOCKET
from . import _local, _supervisor
from ._manager import Failure

PROGRAM = "orbitkv-cache-manager"
_LOG_BYTES = 1 << 16
_LINE_CHARACTERS = 2000
_WARNING = re.compile(r'^(?:\S+ +WARN |.*"level":"warn").*', re.M | re.I)
_ERROR = re.compile(rf'^(?:\S+ +ERROR |.*"level":"error"|.*{PROGRAM}: ).*', re.M)
_WARNINGS_SHOWN = 10
_ANSWER_S = 5


def _open(path: Path) -> int:
    """Any user can create files in that folder."""
    mode = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
    fd = os.open(path, mode, 0o600)
    found = os.fstat(fd)
    if not stat.S_ISREG(found.st_mode) or found.st_uid != os.geteuid() or found.st_nlink != 1:
        os.close(fd)
        raise Failure(f"{path} belongs to another user")
    return fd


class Home:
    def __init__(self, engine_socket: str) -> None:
        self.socket = engine_socket
        name = f"orbitkv-manager-{os.geteuid()}"
        if engine_socket not in (DEFAULT_SOCKET, _local.OWN_SOCKET):
            path = os.fsencode(os.path.abspath(engine_socket))
            name += f"-{hashlib.sha256(path).hexdigest()[:8]}"
        self.log = Path(_local.FOLDER, f"{name}.log")
        self._control = str(self.log.with_suffix(".control"))

    def start(self, command: Sequence[str], env: Mapping[str, str]) -> bool:
        """False if an earlier manager or its supervisor still runs."""
        with os.fdopen(_open(self.log), "ab") as log, contextlib.ExitStack() as files:
            try:
                fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
            older = _open(self.log.with_suffix(".log.1"))
            files.callback(os.close, older)
            _supervisor.rotate(log.fileno(), older)  # It may tell why the last manager has ended.
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._control)
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
                os.fchmod(listener.fileno(), 0o600)
                listener.bind(self._control)
                listener.listen()
                script = [sys.executable, "-I", "-S", _supervisor.__file__]
                subprocess.run(
                    [*script, str(listener.fileno()), str(older), self.socket, *command],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=log,
                    env=env,
                    pass_fds=[listener.fileno(), older],
                    start_new_session=True,
                    check=False,
                )
        return True

    def _call(self, link: socket.socket, request: bytes) -> bytes:
        link.settimeout(_ANSWER_S)
        try:
            link.connect(self._control)
            if _local.peer_of(link)[1] != os.geteuid():
                return b""
            link.send(request)
            return link.recv(16)
        except OSError:
            return b""

    def state(self) -> bytes:
        """_supervisor.RUNNING or WAITING, or nothing without a supervisor."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
            return self._call(link, _supervisor.STATE)

    def stop(self, timeout_s: float) -> bool:
        """False without a supervisor. Raises TimeoutError if the manager is still stopping."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
            if not self._call(link, _supervisor.STOP):
                return False
            link.settimeout(timeout_s)
            link.recv(1)
        return True

    def open_engines_lock(self) -> int:
        return _open(self.log.with_suffix(".engines"))

    def open_log(self) -> BinaryIO:
        return os.fdopen(_open(self.log), "rb")

    def _read(self, end: bool = False) -> str:
        """Its beginning, which tells how the start went, or its end. It is only ever quoted."""
        with self.open_log() as log:
            if end:
                log.seek(max(os.fstat(log.fileno()).st_size - _LOG_BYTES, 0))
            return log.read(_LOG_BYTES).decode(errors="replace")

    def warnings(self) -> list[str]:
        return [line[:_LINE_CHARACTERS] for line in _WARNING.findall(self._read())][
            :_WARNINGS_SHOWN
        ]

    def last_error(self) -> str:
        errors = _ERROR.findall(self._read(end=True))
        return errors[-1][:_LINE_CHARACTERS] if errors else f"it has logged no cause in {self.log}"


def http_address(named_socket: str | None) -> str | None:
    """Of this environment's manager, if that tells it."""
    if local := _local.find(named_socket):
        return local.http_address
    # Whatever answers at the default port is then another container's.
    home = Home(_local.sockets(named_socket)[0])
    if state := home.state():
        doing = "is starting" if state == _supervisor.RUNNING else "has failed, and will restart"
        raise Failure(f"the manager {doing}; see {home.log}")
    return None
