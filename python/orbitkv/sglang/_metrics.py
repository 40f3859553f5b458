"""Adds series to SGLang's /metrics. This imports no SGLang."""

from __future__ import annotations

import functools
import os
from typing import TYPE_CHECKING

from .._adapter.modes import Mode
from .._adapter.reasons import Reason
from .._identity.unknown import REPORTED

if TYPE_CHECKING:
    from prometheus_client import Counter, Gauge


def set_mode(mode: Mode) -> None:
    if _is_enabled():
        for each in Mode:
            _mode().labels(each.label).set(int(each is mode))


def set_connected(is_connected: bool) -> None:
    if _is_enabled():
        _connected().set(int(is_connected))


def set_unshared() -> None:
    for reason in REPORTED if _is_enabled() else ():
        _unshared().labels(reason.label).set(1)


def count_skipped_tokens(tokens: int) -> None:
    if _is_enabled():
        _declined_tokens().labels("load", Reason.SLOW_SOURCE.label).inc(tokens)


def _is_enabled() -> bool:
    """SGLang sets this with --enable-metrics, and then serves the metrics of all its processes."""
    return "PROMETHEUS_MULTIPROC_DIR" in os.environ


@functools.cache
def _mode() -> Gauge:
    from prometheus_client import Gauge

    text = "1 for the mode of OrbitKV: full, basic or off"
    return Gauge("sglang:orbitkv_mode", text, ["mode"], multiprocess_mode="max")


@functools.cache
def _connected() -> Gauge:
    from prometheus_client import Gauge

    text = "1 if every rank is connected to its OrbitKV manager"
    return Gauge("sglang:orbitkv_connected", text, multiprocess_mode="livemin")


@functools.cache
def _unshared() -> Gauge:
    from prometheus_client import Gauge

    text = "1 for each reason for which OrbitKV cannot identify the engine"
    return Gauge("sglang:orbitkv_unshared", text, ["reason"], multiprocess_mode="max")


@functools.cache
def _declined_tokens() -> Counter:
    from prometheus_client import Counter

    text = "Tokens that OrbitKV has found and not loaded"
    return Counter("sglang:orbitkv_declined_tokens_total", text, ["operation", "reason"])
