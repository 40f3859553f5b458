"""The SHA-256 of a weight file, which is kept in the user's cache folder between starts."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import logging
import os
import re
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .file_changes import MAX_LINKS

_SHA256 = re.compile("[0-9a-f]{64}")
_MAX_ENTRIES = 4096
# Smaller files are read in a few milliseconds.
_MIN_BYTES = 8 << 20
# A write within one tick of the file system's clock would leave the times unchanged.
_MIN_AGE_NS = 2 * 10**9
# A process that reads more slowly than this is taken to be stuck, and is no longer waited for.
_MIN_BYTES_PER_S = 10 << 20
_POLL_S = 0.05
_LOG_INTERVAL_S = 10
_MIB = 1 << 20


class _Progress:
    """Logs when the first large file is read or waited for, and then at intervals."""

    def __init__(self, paths: Sequence[Path]) -> None:
        self._total_bytes = sum(path.stat().st_size for path in paths)
        self._done_bytes = 0
        self._next_log_s = 0.0
        self._lock = threading.Lock()

    def add(self, nbytes: int) -> None:
        with self._lock:
            self._done_bytes += nbytes

    def log(self, activity: str, path: Path) -> None:
        with self._lock:
            if time.monotonic() < self._next_log_s:
                return
            self._next_log_s = time.monotonic() + _LOG_INTERVAL_S
        logging.getLogger("orbitkv").info(
            "OrbitKV has identified %d of %d MiB of weights, and is %s %r",
            self._done_bytes // _MIB,
            self._total_bytes // _MIB,
            activity,
            str(path),
        )


def file_digest(path: Path) -> str:
    return _digest(path, _Progress([path]))


def file_digests(paths: Sequence[Path]) -> list[str]:
    progress = _Progress(paths)
    with ThreadPoolExecutor(min(os.cpu_count() or 1, 8)) as pool:
        return list(pool.map(lambda path: _digest(path, progress), paths))


def _digest(path: Path, progress: _Progress) -> str:
    if known := _name_in_hub_cache(path):
        progress.add(path.stat().st_size)
        return known
    target = path.resolve()
    # A network file system refreshes a file's times when it is opened.
    with target.open("rb") as file:
        status = os.fstat(file.fileno())
        entry = _entry(target, status)
        with _turn_to_read(entry, path, progress):
            if entry and (known := _read(entry)):
                progress.add(status.st_size)
                return known
            sha256 = hashlib.sha256()
            while chunk := file.read(_MIB):
                if status.st_size >= _MIN_BYTES:
                    progress.log("reading", path)
                sha256.update(chunk)
                progress.add(len(chunk))
            if entry and entry == _entry(target, os.fstat(file.fileno())):
                _write(entry, sha256.hexdigest())
    return sha256.hexdigest()


def _name_in_hub_cache(path: Path) -> str | None:
    """The Hugging Face cache keeps each large file as blobs/SHA256.

    After a Xet download, that is a link to blobs/XX/HASH, which is named after another hash.
    """
    blob = path.resolve()
    if blob.parent.parent.name == "blobs" and blob.parent.name == blob.name[:2]:
        blob = _last_link(path)
    if blob.parent.resolve().name == "blobs" and _SHA256.fullmatch(blob.name):
        return blob.name
    return None


def _last_link(path: Path) -> Path:
    """The last of the links that lead from `path` to a file, or `path` if it is the file."""
    link = path
    for _ in range(MAX_LINKS):
        if not path.is_symlink():
            break
        link, path = path, path.parent / os.readlink(path)
    return link


@contextlib.contextmanager
def _turn_to_read(entry: Path | None, path: Path, progress: _Progress) -> Iterator[None]:
    """Locks the entry, so that one of the processes that start together reads the file for all.

    Without the lock, the file is only read once more.
    """
    with contextlib.ExitStack() as stack:
        if entry:
            with contextlib.suppress(OSError):
                _make_room(entry)
                lock = stack.enter_context(entry.open("ab")).fileno()
                deadline_s = time.monotonic() + path.stat().st_size / _MIN_BYTES_PER_S
                while not _read(entry) and not _try_lock(lock) and time.monotonic() < deadline_s:
                    progress.log("waiting for another process to read", path)
                    time.sleep(_POLL_S)
        yield


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _entry(path: Path, status: os.stat_result) -> Path | None:
    """Where the digest of this version of the file is kept, if its times identify the version.

    Every write moves the change time, and no program can set it. Images and mounted buckets have
    whole seconds there, and may have the same value for all versions.
    """
    changed_ns = status.st_ctime_ns
    if status.st_size < _MIN_BYTES or changed_ns % 10**9 == 0:
        return None
    if time.time_ns() - changed_ns < _MIN_AGE_NS or not (folder := _folder()):
        return None
    # The device number is left out, because it changes with each mount.
    version = (os.fspath(path), status.st_ino, status.st_size, status.st_mtime_ns, changed_ns)
    return folder / hashlib.sha256(ascii(version).encode()).hexdigest()


def _folder() -> Path | None:
    """None if it cannot be made, or if another user could write to it."""
    base = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    folder = base / "orbitkv/digests"
    if not folder.is_absolute():
        return None
    try:
        folder.mkdir(0o700, parents=True, exist_ok=True)
        status = folder.stat()
    except OSError:
        return None
    return folder if status.st_uid == os.geteuid() and not status.st_mode & 0o022 else None


def _read(entry: Path) -> str | None:
    try:
        with entry.open(encoding="ascii", errors="replace") as file:
            text = file.read(65)
    except OSError:
        return None
    return text if _SHA256.fullmatch(text) else None


def _make_room(entry: Path) -> None:
    if entry.exists():
        return
    entries = list(entry.parent.iterdir())
    if len(entries) >= _MAX_ENTRIES:
        entries.sort(key=lambda path: path.lstat().st_mtime_ns)
        for old in entries[: len(entries) - _MAX_ENTRIES // 2]:
            old.unlink(missing_ok=True)


def _write(entry: Path, text: str) -> None:
    """In place, because the lock is on this file. After a failure, the entry is not a digest."""
    with contextlib.suppress(OSError):
        entry.write_text(text, encoding="ascii")
