"""Hashes the Python files of a package, in advance if an engine has other work to do."""

from __future__ import annotations

import contextlib
import hashlib
import os
import sys
import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .._client.errors import Error
from .model import digest

# An engine has thousands of files, which a start reads from a cold disk or over a network.
_READ_THREADS = 16
_FILES_PER_TASK = 64
_STOP_WAIT_S = 1


class ReadAhead:
    """Hashes files in the background. A hash is used only while its file stays the same."""

    def __init__(self) -> None:
        self._hashes: dict[str, tuple[tuple[int, ...], str]] = {}  # with the state of each file
        self._threads: list[threading.Thread] = []
        self._listing = threading.Lock()
        self._is_stopped = False

    def start(self, folders: Collection[str]) -> None:
        """It does nothing after an earlier start() or stop()."""
        if self._threads or self._is_stopped:
            return
        os.register_at_fork(before=self.stop)  # A child must not inherit a lock that is held.
        paths = (
            os.path.join(folder, name)
            for folder in folders
            for name in _python_files(os.path.realpath(folder), (), ())
        )
        with contextlib.suppress(RuntimeError):  # The process may have no thread to spare.
            for _ in range(_READ_THREADS):
                thread = threading.Thread(None, self._work, "orbitkv-hash", [paths], daemon=True)
                thread.start()
                self._threads.append(thread)

    def stop(self) -> None:
        self._is_stopped = True
        deadline_s = time.monotonic() + _STOP_WAIT_S
        while self._threads:
            self._threads.pop().join(max(deadline_s - time.monotonic(), 0))

    def hash_of(self, path: str, loaded_before_ns: int | None) -> str:
        if known := self._hashes.get(path):
            status = os.stat(path)
            if known[0] == _state(status):
                _check_time(path, status, loaded_before_ns)
                return known[1]
        return hashlib.sha256(read_source(path, loaded_before_ns)).hexdigest()

    def _work(self, paths: Iterator[str]) -> None:
        with contextlib.suppress(OSError):  # of_folder() meets it again, and raises it.
            while not self._is_stopped:
                with self._listing:
                    path = next(paths, None)
                if path is None:
                    return
                with open(path, "rb", buffering=0) as file:
                    state = _state(os.fstat(file.fileno()))
                    self._hashes[path] = state, hashlib.sha256(file.readall()).hexdigest()


READ_AHEAD = ReadAhead()


def read_ahead(engine: str) -> None:
    """Call it before the engine loads its model. of_folder() then only compares file times."""
    READ_AHEAD.start(list(getattr(sys.modules.get(engine), "__path__", ())))


def _state(status: os.stat_result) -> tuple[int, ...]:
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def of_folder(
    folder: str | Path, without: Collection[str] = (), loaded_before_ns: int | None = None
) -> str:
    """Of the Python files below it, except for its entries `without` and editors' hidden ones.

    It raises if one has been written since `loaded_before_ns`.
    """

    def hash_files(names: list[str]) -> list[str]:
        return [READ_AHEAD.hash_of(os.path.join(folder, name), loaded_before_ns) for name in names]

    names = list(_python_files(os.path.realpath(folder), without, ()))
    tasks = [names[i : i + _FILES_PER_TASK] for i in range(0, len(names), _FILES_PER_TASK)]
    with ThreadPoolExecutor(_READ_THREADS) as pool:
        return digest([names, [each for hashes in pool.map(hash_files, tasks) for each in hashes]])


def read_source(path: str | Path, loaded_before_ns: int | None) -> bytes:
    with open(path, "rb", buffering=0) as file:
        source = file.readall()
        _check_time(path, os.fstat(file.fileno()), loaded_before_ns)
    return source


def _check_time(path: str | Path, status: os.stat_result, loaded_before_ns: int | None) -> None:
    """The change time would also move when an installer links the file into another environment."""
    if loaded_before_ns and loaded_before_ns <= status.st_mtime_ns <= time.time_ns():
        raise Error(f"{str(path)!r} has changed while the engine was starting")


def _python_files(folder: str, without: Collection[str], parents: tuple[str, ...]) -> Iterator[str]:
    """Their relative names, in order. All paths are real ones, so that a loop of links shows."""
    with os.scandir(folder) as listing:
        entries = sorted(listing, key=lambda entry: entry.name)
    parents = (*parents, folder)
    for entry in entries:
        if entry.name.startswith(".") or entry.name in (*without, "__pycache__"):
            continue
        if entry.is_dir():
            inner = os.path.realpath(entry.path) if entry.is_symlink() else entry.path
            if inner not in parents and os.access(inner, os.X_OK):  # Else no import gets in.
                yield from (f"{entry.name}/{name}" for name in _python_files(inner, (), parents))
        elif entry.name.endswith(".py") and entry.is_file():
            yield entry.name
