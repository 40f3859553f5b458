"""Lengthens all timers of running servers for one part of a test.

Prefer an option of the server. This is for a timer that has none, or that must expire in one part
of a test and must not in another.
"""

import contextlib
import mmap
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path


class SlowClock:
    """The clock of the servers that are started with env(). It never makes up for lost time."""

    def __init__(self, directory: Path):
        self._library, self._path = directory / "slow_clock.so", directory / "slow_clock"
        source = Path(__file__).with_suffix(".c")
        options = ["-D_GNU_SOURCE", "-shared", "-fPIC"]
        subprocess.run(["cc", *options, "-o", str(self._library), str(source)], check=True)
        self._path.write_bytes((1).to_bytes(4, sys.byteorder))
        with open(self._path, "r+b") as file:
            self._factor = memoryview(mmap.mmap(file.fileno(), 4)).cast("I")

    def env(self, base: Mapping[str, str] = os.environ) -> dict[str, str]:
        asan_options = base.get("ASAN_OPTIONS", os.environ.get("ASAN_OPTIONS", ""))
        return {
            **base,
            "LD_PRELOAD": f"{self._library} {base.get('LD_PRELOAD', '')}",
            "SLOW_CLOCK": str(self._path),
            "ASAN_OPTIONS": f"{asan_options}:verify_asan_link_order=0",
        }

    @contextlib.contextmanager
    def slowed(self, factor: int = 50) -> Iterator[None]:
        """The clock does not stop, because ordinary work waits for timers of a millisecond."""
        self._factor[0] = factor
        try:
            yield
        finally:
            self._factor[0] = 1
