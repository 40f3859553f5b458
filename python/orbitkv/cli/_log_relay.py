"""Copies the manager's warnings, errors and crashes from its log to the container's output."""

from __future__ import annotations

import contextlib
import os
import re
import threading

from ._home import Home
from ._manager import Failure, printable

_POLL_S = 0.5
_FINISH_S = 1
_READ_BYTES = 1 << 20
_LINE_CHARACTERS = 2000
# A crash report has no level, so the rule names what is left out.
_ROUTINE = re.compile(r'\S+ +(?:INFO|DEBUG|TRACE) |\{.*"level":"(?:info|debug|trace)"|\s*$', re.I)


class LogRelay:
    """It has a thread of its own, so an output that nobody reads delays no signal."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._is_finished = threading.Event()
        self._thread = threading.Thread(target=self._follow, daemon=True)

    def start(self) -> None:
        with contextlib.suppress(RuntimeError):  # The container may have no thread to spare.
            self._thread.start()

    def finish(self) -> None:
        self._is_finished.set()
        if self._thread.is_alive():
            self._thread.join(_FINISH_S)

    def _follow(self) -> None:
        with contextlib.suppress(Failure, OSError), self._home.open_log() as log:
            at, is_last = os.fstat(log.fileno()).st_size, False
            while not is_last:
                is_last = self._is_finished.wait(_POLL_S)
                if os.fstat(log.fileno()).st_size < at:  # It has been rotated.
                    at = 0
                text = os.pread(log.fileno(), _READ_BYTES, at)
                if len(text) < _READ_BYTES or b"\n" in text:
                    text = text[: text.rfind(b"\n") + 1]
                at += len(text)
                for line in text.decode(errors="replace").splitlines():
                    if not _ROUTINE.match(line):
                        shown = printable(line[:_LINE_CHARACTERS])
                        os.write(2, f"OrbitKV: manager: {shown}\n".encode(errors="replace"))
