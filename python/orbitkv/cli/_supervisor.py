"""Runs a manager for `orbitkv run`, and starts it again after a crash.

usage: python -I -S _supervisor.py LISTENING_FD OLDER_LOG_FD ENGINE_SOCKET MANAGER [FLAG...]

It is a script that imports only the standard library, so it stays small and survives an upgrade of
the package. A client sends one byte, STATE or STOP, and gets a packet: RUNNING or WAITING. After
STOP, the connection ends when the manager has ended.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import time

STATE, STOP = b"?", b"!"
RUNNING, WAITING = b"running", b"waiting"
_RESTARTS_PER_HOUR = 5
_HOUR_S = 3600
_BAD_USAGE = 2
_POLL_S = 0.2  # until the manager listens
_MAX_STOPPERS = 64
LOG_BYTES = 8 << 20
_LOG_CHECK_S = 1


def pause_s(restarts_s: list[float], now_s: float) -> float:
    """Before the next restart, given the times of the earlier ones."""
    recent = [each for each in restarts_s if each > now_s - _HOUR_S]
    if len(recent) >= _RESTARTS_PER_HOUR:
        return recent[-_RESTARTS_PER_HOUR] + _HOUR_S - now_s
    return float(2 ** len(recent))


def rotate(log: int, older: int) -> None:
    """Moves the end of a log into the older one. Its writers append, so they need not know."""
    if size := os.fstat(log).st_size:
        with contextlib.suppress(OSError):  # The disk may be full.
            os.ftruncate(older, 0)
            os.write(older, os.pread(log, LOG_BYTES, max(size - LOG_BYTES, 0)))
        os.ftruncate(log, 0)


def _log(text: str) -> None:
    with contextlib.suppress(OSError):  # The disk may be full.
        os.write(2, f"orbitkv run: {text}\n".encode(errors="replace"))


class _Supervisor:
    def __init__(
        self, listener: socket.socket, older_log: int, engine_socket: str, command: list[str]
    ) -> None:
        self._older_log = older_log
        self._listener, self._engine_socket, self._command = listener, engine_socket, command
        self._stoppers: list[socket.socket] = []
        self._has_listened = False
        self._child_ended, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)

    def run(self) -> None:
        restarts_s: list[float] = []
        while (code := self._run_manager()) not in (0, _BAD_USAGE) and not self._stoppers:
            if not self._has_listened and len(restarts_s) == _RESTARTS_PER_HOUR:
                _log("the manager has never started; giving up")
                return
            wait_s = pause_s(restarts_s, time.monotonic())
            how = f"signal {-code}" if code < 0 else f"status {code}"
            _log(f"the manager has ended with {how}; starting it again in {wait_s:.0f} s")
            due_s = time.monotonic() + wait_s
            while not self._stoppers and time.monotonic() < due_s:
                self._serve(WAITING, max(due_s - time.monotonic(), 0))
            if self._stoppers:
                return
            restarts_s = [*restarts_s[1 - _RESTARTS_PER_HOUR :], time.monotonic()]

    def _run_manager(self) -> int:
        try:
            manager = subprocess.Popen(self._command, stdout=2)
        except OSError as error:
            _log(f"cannot run {self._command[0]}: {error.strerror}")
            return 1
        is_stopping = False
        while manager.poll() is None:
            self._serve(RUNNING, _LOG_CHECK_S if self._has_listened else _POLL_S)
            with contextlib.suppress(OSError):
                if os.fstat(2).st_size > LOG_BYTES:
                    rotate(2, self._older_log)
            self._has_listened = self._has_listened or self._probe() is None
            if self._stoppers and not is_stopping:
                is_stopping = True
                manager.terminate()
        # No other user could remove it from /tmp.
        if manager.returncode < 0 and isinstance(self._probe(), ConnectionRefusedError):
            with contextlib.suppress(OSError):
                os.unlink(self._engine_socket)
        return manager.returncode

    def _probe(self) -> OSError | None:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
                link.setblocking(False)
                link.connect(self._engine_socket)
        except OSError as error:
            return error
        return None

    def _serve(self, state: bytes, timeout_s: float) -> None:
        """Returns after one client, when the manager ends, or at the timeout."""
        ready = select.select([self._listener.fileno(), self._child_ended], [], [], timeout_s)[0]
        if self._child_ended in ready:
            os.read(self._child_ended, 4096)
        if self._listener.fileno() not in ready:
            return
        with contextlib.suppress(OSError), self._listener.accept()[0] as link:
            link.settimeout(1)
            if link.recv(1) == STOP:
                self._stoppers = [*self._stoppers[-_MAX_STOPPERS:], link.dup()]
            link.send(state)


def main() -> None:
    listener = socket.socket(fileno=int(sys.argv[1]))
    if os.fork() != 0:  # An engine may kill its descendants when it stops.
        os._exit(0)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    supervisor = _Supervisor(listener, int(sys.argv[2]), sys.argv[3], sys.argv[4:])
    supervisor.run()
    with contextlib.suppress(OSError):
        os.unlink(listener.getsockname())
    os.close(2)  # It carries the lock, which must be free when a client sees the end.
    os._exit(0)


if __name__ == "__main__":
    main()
