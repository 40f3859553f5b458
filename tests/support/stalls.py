"""Holds up an event loop or the disk of a running server, and plays systemd's watchdog."""

import contextlib
import os
import socket
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path

from launch import DEADLINE_S


class Stalls:
    """For the servers that are started with `env` added to their environment."""

    def __init__(self, directory: Path):
        self._directory = directory
        directory.mkdir()
        library, source = directory / "stalls.so", Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        name = uuid.uuid4().hex
        self._systemd = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._systemd.bind("\0" + name)
        self.env = {
            "LD_PRELOAD": str(library),
            "STALLS": str(directory),
            "NOTIFY_SOCKET": "@" + name,
            "WATCHDOG_USEC": "60000000",
            "ASAN_OPTIONS": os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0",
        }

    def close(self) -> None:
        self._systemd.close()

    @contextlib.contextmanager
    def holding(self, name: str) -> Iterator[None]:
        """`name` is that of a loop's thread, or "disk" for all writes."""
        (self._directory / name).touch()
        try:
            yield
        finally:
            (self._directory / name).unlink()

    def notifies(self, within_s: float = DEADLINE_S) -> bool:
        """Whether systemd gets a sign of life from now on."""
        self._systemd.settimeout(0)
        with contextlib.suppress(BlockingIOError):
            while self._systemd.recv(100):
                pass
        self._systemd.settimeout(within_s)
        try:
            return self._systemd.recv(100) == b"WATCHDOG=1"
        except TimeoutError:
            return False
