"""What the scheduler and the workers send each other. vLLM pickles and carries it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorHandshakeMetadata,
    KVConnectorMetadata,
    KVConnectorWorkerMetadata,
)


@dataclass
class Rank(KVConnectorHandshakeMetadata):  # type: ignore[misc]
    """A worker describes its part of each block, once at start."""

    host: str
    slot_bytes: list[int]
    description: dict[str, Any]


@dataclass
class Geometry:
    """The namespace that all ranks share. Each (pipeline, tensor) rank has consecutive slots."""

    identity: str
    first_slots: dict[tuple[int, int], int]
    slot_bytes: list[int]


@dataclass
class Transfer:
    hashes: list[bytes]
    block_ids: list[int]


@dataclass
class Plan(KVConnectorMetadata):  # type: ignore[misc]
    """One step's new loads, by request id, and saves, by number. `geometry` comes with either."""

    geometry: Geometry | None = None
    loads: dict[str, Transfer] = field(default_factory=dict)
    saves: dict[int, Transfer] = field(default_factory=dict)


@dataclass
class EndedSaves(KVConnectorWorkerMetadata):  # type: ignore[misc]
    """A save's number appears once for each rank on which it has ended."""

    numbers: list[int]

    def aggregate(self, other: EndedSaves) -> EndedSaves:
        return EndedSaves(self.numbers + other.numbers)
