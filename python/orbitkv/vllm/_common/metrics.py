"""The connector's figures in vLLM's log and in its /metrics."""

from __future__ import annotations

from typing import Any

from prometheus_client import Counter, Gauge, Histogram
from vllm.distributed.kv_transfer.kv_connector.v1.metrics import (
    KVConnectorPromMetrics,
    KVConnectorStats,
)

from ..._adapter.modes import Mode
from ..._adapter.reasons import Reason
from .recorder import CONNECTED, DECLINED, LOSS, MODE, UNSHARED

# An overlap is a forward pass that began during a load: its waits, and the bytes that were to come.
_OPERATIONS = ("query", "load", "save", "overlap")
_BUCKETS_S = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10]


class Stats(KVConnectorStats):  # type: ignore[misc]
    """`data` has a list of [seconds, bytes, failed] for each operation.

    Under "declined" it has a list of [operation, reason, tokens], and under "mode" the labels of
    the modes that the engine has entered. "connected" has each new state of the scheduler's
    connection to its manager, and "unshared" each new reason for which it shares nothing.
    "losses" comes with the mode, and has the effect of each feature that is off.
    """

    data: dict[str, Any]

    def reset(self) -> None:
        self.data = {}

    def is_empty(self) -> bool:
        return not self.data

    def aggregate(self, other: KVConnectorStats) -> Stats:
        for operation, samples in other.data.items():
            self.data.setdefault(operation, []).extend(samples)
        return self

    def reduce(self) -> dict[str, int | float]:
        figures: dict[str, int | float] = {}
        for operation, reason, tokens in self.data.get(DECLINED, ()):
            name = f"{operation} declined tokens ({reason})"
            figures[name] = figures.get(name, 0) + tokens
        if MODE in self.data:
            figures[f"{self.data[MODE][-1]} mode"] = 1
        for operation in _OPERATIONS:
            if not (samples := self.data.get(operation)):
                continue
            seconds, nbytes, failed = map(sum, zip(*samples, strict=True))
            figures[f"{operation} count"] = len(samples)
            figures[f"{operation} mean ms"] = round(1000 * seconds / len(samples), 2)
            if nbytes:
                figures[f"{operation} MiB"] = round(nbytes / 2**20, 1)
            if failed:
                figures[f"{operation} failures"] = failed
        return figures


class Prometheus(KVConnectorPromMetrics):  # type: ignore[misc]
    def __init__(
        self,
        vllm_config: Any,
        metric_types: dict[Any, Any],
        labelnames: list[str],
        per_engine_labelvalues: dict[int, list[object]],
    ) -> None:
        super().__init__(vllm_config, metric_types, labelnames, per_engine_labelvalues)
        labels = [*labelnames, "operation"]
        # Under Ray, vLLM has other classes in place of these.
        counter, histogram = metric_types[Counter], metric_types[Histogram]
        families: list[Any] = [
            histogram(
                name="vllm:orbitkv_operation_seconds",
                documentation="Time of a query, load or save, or for which an overlap waited.",
                buckets=_BUCKETS_S,
                labelnames=labels,
            ),
            counter(
                name="vllm:orbitkv_bytes",
                documentation="Bytes loaded, and bytes saved or already held by the manager.",
                labelnames=labels,
            ),
            counter(
                name="vllm:orbitkv_failures",
                documentation="Queries that failed, and loads and saves that missed a block.",
                labelnames=labels,
            ),
        ]
        self._series = {
            (engine, operation): [family.labels(*values, operation) for family in families]
            for engine, values in per_engine_labelvalues.items()
            for operation in _OPERATIONS
        }
        declined = counter(
            name="vllm:orbitkv_declined_tokens",
            documentation="Prompt tokens that the connector chose not to load or not to save.",
            labelnames=[*labels, "reason"],
        )
        self._declined = {
            (engine, operation, reason.label): declined.labels(*values, operation, reason.label)
            for engine, values in per_engine_labelvalues.items()
            for operation in ("load", "save")
            for reason in Reason
        }
        self._label_values = per_engine_labelvalues
        self._unshared = metric_types[Gauge](
            name="vllm:orbitkv_unshared",
            documentation="1 for each reason for which the engine cannot be identified.",
            labelnames=[*labelnames, "reason"],
            multiprocess_mode="mostrecent",
        )
        self._feature_off = metric_types[Gauge](
            name="vllm:orbitkv_feature_off",
            documentation="1 for the effect of each feature that this release of vLLM turns off.",
            labelnames=[*labelnames, "effect"],
            multiprocess_mode="mostrecent",
        )
        self._mode = metric_types[Gauge](
            name="vllm:orbitkv_mode",
            documentation="1 for the mode of the connector, from the engine's first step on.",
            labelnames=[*labelnames, "mode"],
            multiprocess_mode="mostrecent",
        )
        self._connected = metric_types[Gauge](
            name="vllm:orbitkv_connected",
            documentation="1 if each host of the engine had its manager in the latest step.",
            labelnames=labelnames,
            multiprocess_mode="mostrecent",
        )

    def observe(self, transfer_stats_data: dict[str, Any], engine_idx: int = 0) -> None:
        for is_connected in transfer_stats_data.get(CONNECTED, ()):
            self._connected.labels(*self._label_values[engine_idx]).set(int(is_connected))
        for label in transfer_stats_data.get(UNSHARED, ()):
            self._unshared.labels(*self._label_values[engine_idx], label).set(1)
        for label in transfer_stats_data.get(LOSS, ()):
            self._feature_off.labels(*self._label_values[engine_idx], label).set(1)
        for label in transfer_stats_data.get(MODE, ()):
            for mode in Mode:
                series = self._mode.labels(*self._label_values[engine_idx], mode.label)
                series.set(1 if mode.label == label else 0)
        for operation, reason, tokens in transfer_stats_data.get(DECLINED, ()):
            self._declined[engine_idx, operation, reason].inc(tokens)
        for operation in _OPERATIONS:
            times, total_bytes, failures = self._series[engine_idx, operation]
            for seconds, nbytes, failed in transfer_stats_data.get(operation, ()):
                times.observe(seconds)
                total_bytes.inc(nbytes)
                failures.inc(failed)
