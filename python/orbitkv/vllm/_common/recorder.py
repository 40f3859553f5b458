"""Collects the samples for metrics.py. It needs nothing of vLLM, so it works in every mode."""

from __future__ import annotations

import collections

from ..._identity.unknown import REPORTED, Unknown

# The kinds of sample, besides the operations. See metrics.Stats.
CONNECTED, DECLINED, LOSS, MODE, UNSHARED = "connected", "declined", "losses", "mode", "unshared"
# vLLM takes the samples after every step.
_MAX_SAMPLES = 65536


class Recorder:
    """Any thread may record."""

    def __init__(self) -> None:
        self._samples: collections.deque[tuple[str, object]] = collections.deque(
            maxlen=_MAX_SAMPLES
        )
        self._unshared: set[Unknown] = set()

    def add(self, kind: str, *samples: object) -> None:
        for sample in samples:
            self._samples.append((kind, sample))

    def note_connection(self, is_connected: bool) -> None:
        self.add(CONNECTED, is_connected)

    def record(self, operation: str, nbytes: int, seconds: float, failed: bool) -> None:
        self.add(operation, [seconds, nbytes, failed])

    def take(self) -> dict[str, list[object]]:
        for reason in REPORTED - self._unshared:
            self._unshared.add(reason)
            self.add(UNSHARED, reason.label)
        data: dict[str, list[object]] = {}
        while self._samples:
            kind, sample = self._samples.popleft()
            data.setdefault(kind, []).append(sample)
        return data
