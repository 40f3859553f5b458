"""The files of `put_file` and `get_file`: paths, or objects that the caller has opened."""

from __future__ import annotations

import contextlib
import io
import os
import secrets
import stat
from collections.abc import AsyncIterator
from typing import Protocol

from ._call import Waiter

Path = str | os.PathLike[str]


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


class Writable(Protocol):
    def write(self, data: bytes, /) -> object: ...


def bytes_left(file: Readable) -> int:
    """0 if unknown. Wrappers such as GzipFile have a descriptor too, but not its length."""
    raw = file.raw if isinstance(file, io.BufferedReader | io.BufferedRandom) else file
    if isinstance(file, io.IOBase) and isinstance(raw, io.FileIO):
        status = os.fstat(raw.fileno())
        if stat.S_ISREG(status.st_mode):
            return max(status.st_size - file.tell(), 0)
    return 0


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
