"""Finds or starts the manager of `orbitkv run`, and compares it with the one that was asked for."""

from __future__ import annotations

import contextlib
import getpass
import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import time
from collections.abc import Sequence
from typing import Any

from .._client.cache import DEFAULT_SOCKET, connect
from .._client.errors import Error
from .._client.native import library_path
from . import _local, _supervisor
from ._home import PROGRAM, Home
from ._local import Local
from ._manager import Failure, printable, size

UNUSED_FLAGS = "warning: the flags before -- take effect only when a manager starts"
_JOIN_S = 10
_START_S = 1200  # A pool of terabytes takes minutes.
_SILENT_S = 20  # A manager first removes an old socket, and answers once it has made its own.
_POLL_S = 0.05
_PROGRAM_S = 20
_UNIT_FOLDERS = ("/etc", "/usr/local/lib", "/usr/lib", "/lib")
# The engine's choice of GPUs, and its line to systemd.
_ENGINE_VARIABLES = ("CUDA_VISIBLE_DEVICES", "NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")


def say(text: str) -> None:
    with contextlib.suppress(OSError):  # Nobody may be reading any more.
        os.write(2, f"OrbitKV: {printable(text)}\n".encode(errors="replace"))


def flag_value(flags: Sequence[str], name: str) -> str | None:
    value = None
    for at, word in enumerate(flags):
        flag, equals, rest = word.partition("=")
        if flag in (f"--{name}", f"-{name}"):
            value = rest if equals else "".join(flags[at + 1 : at + 2])
    return value or None


def choose_socket() -> str:
    """Only its owner can remove a socket from /tmp, even that of a dead manager."""
    if _local.ask(_local.OWN_SOCKET):
        return _local.OWN_SOCKET
    try:
        is_ours = os.geteuid() in (0, os.lstat(DEFAULT_SOCKET).st_uid)
    except OSError:
        if _local.is_tmp_read_only() and not _has_container() and not _has_service():
            return _local.OWN_SOCKET
        return DEFAULT_SOCKET
    found = _local.ask(DEFAULT_SOCKET)
    if (found.accepts_us or found.uid == os.geteuid()) if found else is_ours:
        return DEFAULT_SOCKET
    say(f"{DEFAULT_SOCKET} belongs to another user, so the engine gets {_local.OWN_SOCKET}")
    return _local.OWN_SOCKET


class HostManager:
    def __init__(self, flags: Sequence[str], socket: str) -> None:
        self._flags, self.home = flags, Home(socket)
        self.is_ours = False  # This process has started it, although it may not answer.

    def ensure(self) -> None:
        """Returns once a manager answers, and otherwise raises Failure or OSError."""
        local = self._start_or_await()
        if not local.accepts_us:
            raise Failure(f"the manager at {local.socket} refuses this user's engines")
        if self.is_ours:
            local = self._await_joining(local)
            for line in self.home.warnings():
                say(f"the manager warns: {line}")
            say(f"the manager has a pool of {size(_pool_bytes(local))} (--pool-size)")
        else:
            say(f"using this host's manager, which has a pool of {size(_pool_bytes(local))}")
            self._compare(local)
        # One that has left etcd with the last engine joins again for the next.
        if (problem := local.facts.get("problem")) and not local.facts.get("on_standby"):
            say(f"warning: the manager's pool serves, but it is not ready: {problem}")

    def _start_or_await(self) -> Local:
        start_s = silent_since_s = time.monotonic()
        has_waited = False
        while True:
            local = _local.ask(self.home.socket)
            if not local and self.home.socket == DEFAULT_SOCKET and not self.is_ours:
                local = _local.ask(_local.IMAGE_SOCKET)  # Engines look there too.
            if local and not local.facts.get("stopping"):  # It serves while its blocks migrate.
                return local
            if self.is_ours:
                self._check_start()
            elif not local and self._try_start():
                say(f"starting a manager, which logs to {self.home.log}")
            elif not has_waited:
                has_waited = True
                say(f"waiting for the manager at {self.home.socket}")
            if local or not os.path.exists(self.home.socket):
                silent_since_s = time.monotonic()
            if time.monotonic() > min(start_s + _START_S, silent_since_s + _SILENT_S):
                raise Failure(f"the manager does not answer; see {self.home.log}")
            time.sleep(_POLL_S)

    def _try_start(self) -> bool:
        if self.home.socket == DEFAULT_SOCKET:
            _refuse_beside_service()
        if self.home.state() == _supervisor.WAITING:  # Our flags may be the cure.
            self.home.stop(_SILENT_S)
        command = [_find_program(), "--started-by-run", *self._flags]
        command.append(f"--bootstrap-socket={self.home.socket}")
        env = {name: value for name, value in os.environ.items() if name not in _ENGINE_VARIABLES}
        self.is_ours = self.home.start(command, env)
        return self.is_ours

    def _check_start(self) -> None:
        if self.home.state() != _supervisor.RUNNING:
            raise Failure(f"the manager did not start: {self.home.last_error()}")

    def _await_joining(self, local: Local) -> Local:
        """A manager joins in the background, and exits if the cluster's placement differs."""
        deadline_s = time.monotonic() + _JOIN_S
        while local.facts.get("joining") and time.monotonic() < deadline_s:
            time.sleep(_POLL_S)
            self._check_start()
            local = _local.ask(self.home.socket) or local
        return local

    def _compare(self, local: Local) -> None:
        is_from_run = local.facts.get("started_by_run")
        cure = "run `orbitkv stop` and start the engine again" if is_from_run else "restart it"
        if not local.facts:
            say(
                "warning: that manager is of release 0.8.0 or older, and does not tell its "
                "settings; `orbitkv stop` ends it, and the next `orbitkv run` starts a new one"
            )
            return
        wanted = _ask_program(self._flags)
        if warning := _version_warning(local.facts["version"], wanted):
            say(f"warning: {warning}; to upgrade it, {cure}")
        running, settings = local.facts.get("settings"), wanted.get("settings")
        if running is None or settings is None:
            if self._flags:
                say(UNUSED_FLAGS)
            return
        # Somebody else has chosen the other settings of a service.
        names = running.keys() | settings.keys() if is_from_run else settings.keys()
        differences = [
            f"--{name} is {running.get(name, 'unset')}, not {settings.get(name, 'unset')}"
            for name in sorted(names - {"bootstrap-socket"})
            if running.get(name) != settings.get(name)
        ]
        if differences:
            say(f"warning: that manager has other settings: {'; '.join(differences)}")
            say(f"warning: to apply yours, {cure}")


def _pool_bytes(local: Local) -> int:
    if local.facts:
        return int(local.facts["pool_bytes"])
    with connect(local.socket, instance="orbitkv run") as cache:
        capacity = cache.capacity()
    return capacity.pool_bytes if capacity else 0


def _ask_program(flags: Sequence[str]) -> dict[str, Any]:
    """The installed manager's version, and what it makes of these flags and the environment."""
    try:
        command = [_find_program(), "--print-settings", *flags]
        done = subprocess.run(command, capture_output=True, timeout=_PROGRAM_S, check=True)
        return dict(json.loads(done.stdout))
    except (Failure, Error, OSError, ValueError, subprocess.SubprocessError):
        return {}


def _version_warning(running: str, installed: dict[str, Any]) -> str | None:
    def numbers(version: str) -> list[int]:
        return [int(each) for each in re.findall(r"\d+", version)[:3]]

    if numbers(running) < numbers(installed.get("version", "")):
        return f"the manager is of release {running}, but {installed['version']} is installed"
    return None


def version_warning(running: str) -> str | None:
    """If a manager of this version is older than the installed one."""
    return _version_warning(running, _ask_program([]))


def _has_container() -> bool:
    return os.path.isdir("/run/orbitkv")


def _has_service() -> bool:
    units = (f"{folder}/systemd/system/{PROGRAM}@.service" for folder in _UNIT_FOLDERS)
    return os.path.isdir("/run/systemd/system") and any(map(os.path.exists, units))


def _refuse_beside_service() -> None:
    """A manager of ours would take the socket and the memory of one that is restarting."""
    if _has_container():
        raise Failure("/run/orbitkv belongs to a manager's container, which does not answer")
    if _has_service():
        raise Failure(
            "the manager is installed as a service, but does not answer. Start it with "
            f"`sudo systemctl enable --now {PROGRAM}@{getpass.getuser()}`"
        )


def _find_program() -> str:
    folders = [sysconfig.get_path("scripts"), os.path.dirname(sys.argv[0]), *os.get_exec_path()]
    folders.append(str(library_path().parent / "../../apps"))  # in a build directory
    name = os.environ.get("ORBITKV_CACHE_MANAGER_BINARY") or PROGRAM
    if program := shutil.which(name, path=os.pathsep.join(filter(None, folders))):
        return program
    raise Failure(f"cannot find {name}; install the orbitkv package with pip")
