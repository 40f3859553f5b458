"""The files of `put_file` and `get_file`: paths, or objects that the caller has opened."""

from __future__ import annotations

import contextlib
import gzip
import io
import os
import secrets
from collections.abc import AsyncIterator
from typing import Protocol

from ._call import Waiter

Path = str | os.PathLike[str]


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


class Writable(Protocol):
    def write(self, data: bytes, /) -> object: ...


def _can_rewind(file: object) -> bool:
    if isinstance(file, io.BufferedReader):
        return _can_rewind(file.raw)
    if isinstance(file, gzip.GzipFile):  # it claims to be seekable even on a pipe
        return _can_rewind(file.fileobj)
    seekable = getattr(file, "seekable", None)
    return bool(seekable()) if seekable else hasattr(file, "seek")


def bytes_left(file: Readable) -> int:
    """0 if unknown. It may block: a compressed file is read to its end for this."""
    seek, tell = getattr(file, "seek", None), getattr(file, "tell", None)
    if seek is None or tell is None:
        return 0
    try:
        if not _can_rewind(file):
            return 0
        start = int(tell())
        seek(0, os.SEEK_END)
    except (OSError, ValueError, AttributeError, TypeError):  # as for /proc, or a streamed tar
        return 0
    end = int(tell())
    seek(start, os.SEEK_SET)
    return max(end - start, 0)


def write_all(file: Writable, data: bytes) -> None:
    if not isinstance(file, io.RawIOBase):
        file.write(data)
        return
    while data:
        written = file.write(data)
        if not written:
            raise BlockingIOError("the file must be in blocking mode")
        data = data[written:]


@contextlib.asynccontextmanager
async def reading(waiter: Waiter, file: Path | Readable) -> AsyncIterator[Readable]:
    if not isinstance(file, str | os.PathLike):
        yield file
        return
    with await waiter.run(io.FileIO, file) as opened:
        yield opened


@contextlib.asynccontextmanager
async def writing(waiter: Waiter, file: Path | Writable) -> AsyncIterator[Writable]:
    """A path gets its new content at once, when the block ends without an exception."""
    if not isinstance(file, str | os.PathLike):
        yield file
        return
    if os.path.exists(file) and not os.path.isfile(file):  # a pipe or a device
        with await waiter.run(io.FileIO, file, "w") as opened:
            yield opened
        return
    temporary = os.path.join(os.path.dirname(file), f".ocache-{secrets.token_hex(8)}.part")
    # Not in a thread: a cancelled task could not remove a file that is created later.
    with io.FileIO(temporary, "x") as opened:
        try:
            with contextlib.suppress(FileNotFoundError):
                os.fchmod(opened.fileno(), os.stat(file).st_mode & 0o777)
            yield opened
            opened.close()
            await waiter.run(os.replace, temporary, file)
        except BaseException:
            with contextlib.suppress(OSError):
                os.unlink(temporary)
            raise
