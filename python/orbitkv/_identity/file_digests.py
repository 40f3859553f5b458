"""The SHA-256 of a weight file, which is kept in the user's cache folder between starts."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import tempfile
import time
from pathlib import Path

_SHA256 = re.compile("[0-9a-f]{64}")
_MAX_ENTRIES = 4096
# Smaller files are read in a few milliseconds.
_MIN_BYTES = 8 << 20
# A write within one tick of the file system's clock would leave the times unchanged.
_MIN_AGE_NS = 2 * 10**9


def file_digest(path: Path) -> str:
    target = path.resolve()
    # The Hugging Face cache names each large file after its SHA-256.
    if target.parent.name == "blobs" and _SHA256.fullmatch(target.name):
        return target.name
    # A network file system refreshes a file's times when it is opened.
    with target.open("rb") as file:
        entry = _entry(target, os.fstat(file.fileno()))
        if entry and (known := _read(entry)):
            return known
        sha256 = hashlib.sha256()
        while chunk := file.read(1 << 20):
            sha256.update(chunk)
        if entry and entry == _entry(target, os.fstat(file.fileno())):
            _write(entry, sha256.hexdigest())
    return sha256.hexdigest()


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


def _write(entry: Path, text: str) -> None:
    """A failure costs only another read of the file at the next start."""
    with contextlib.suppress(OSError):
        entries = list(entry.parent.iterdir())
        if len(entries) >= _MAX_ENTRIES:
            entries.sort(key=lambda path: path.lstat().st_mtime_ns)
            for old in entries[: len(entries) - _MAX_ENTRIES // 2]:
                old.unlink(missing_ok=True)
        with tempfile.NamedTemporaryFile("w", dir=entry.parent, delete=False) as file:
            file.write(text)
        os.replace(file.name, entry)
