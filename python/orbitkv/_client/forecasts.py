"""What a manager predicts for the reads of a set of keys; see struct orbitkv_forecast."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import NamedTuple

from . import native


class Forecast(NamedTuple):
    """It applies to those of its keys that were found outside the pool."""

    keys: range  # places in one part
    source: int  # tells the SSD, the shared tier and each peer apart; 0 if it is unmeasured
    bytes_per_s: int  # 0 if it is unmeasured
    wait_s: float  # for the reads of that source that are under way


def forecasts_of(operation: native.Handle, counts: Sequence[int]) -> list[list[Forecast]]:
    """For each part, which has so many keys."""
    found = ctypes.POINTER(native.Forecast)()
    count = native.library().orbitkv_op_forecasts(operation.pointer, found)
    by_part: list[list[Forecast]] = [[] for _ in counts]
    first = 0
    for each in found[:count] if count else ():
        part_first = 0
        for forecasts, keys in zip(by_part, counts, strict=True):
            if covered := range(max(first - part_first, 0), min(each.end - part_first, keys)):
                wait_s = each.wait_us / 1e6
                forecasts.append(Forecast(covered, each.source, each.bytes_per_s, wait_s))
            part_first += keys
        first = each.end
    return by_part
