"""Identifies LoRA adapters by their contents. vLLM's hashes cover only the name and the path."""

from __future__ import annotations

import os
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from .._errors import Error, RateLimitedLog
from .._identity import weight_files, weights_digest

_MAX_ADAPTERS = 65536


class Adapters:
    """Reads the files on a thread of its own, so that the scheduler never waits for a disk."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "orbitkv-adapters")
        self._known: dict[int, tuple[object, bytes | None]] = {}
        self._log = RateLimitedLog()
        self._started_ns = time.time_ns()

    def identify(self, lora: Any) -> Future[bytes | None]:
        """The adapter's digest, or None if its requests must bypass the cache."""
        return self._thread.submit(self._identify, lora)

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _identify(self, lora: Any) -> bytes | None:
        try:
            return self._digest(lora.lora_int_id, Path(os.path.expanduser(lora.lora_path)))
        except (Error, OSError, ValueError) as error:
            if lora.lora_int_id in self._known or len(self._known) < _MAX_ADAPTERS:
                self._known[lora.lora_int_id] = (None, None)
            self._log.warn("the LoRA adapter %r bypasses the cache: %r", lora.lora_name, error)
            return None

    def _digest(self, adapter_id: int, folder: Path) -> bytes | None:
        stats = [path.stat() for path in weight_files(folder)]
        version = [(stat.st_ino, stat.st_size, stat.st_ctime_ns) for stat in stats]
        if adapter_id not in self._known:
            if len(self._known) >= _MAX_ADAPTERS:
                raise Error(f"more than {_MAX_ADAPTERS} adapters have been used")
            # A worker may have loaded the files before they changed, so such blocks are private.
            changed = any(stat.st_ctime_ns >= self._started_ns for stat in stats)
            identity = os.urandom(32) if changed else bytes.fromhex(weights_digest(folder))
            self._known[adapter_id] = (version, identity)
        first_version, contents = self._known[adapter_id]
        # Workers keep an adapter by its id, so they may now hold either version.
        if version != first_version:
            raise Error("its files have changed; load it again with a new id")
        return contents
