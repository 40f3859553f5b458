"""What the scheduler and the workers send each other in basic mode."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from vllm.distributed.kv_transfer.kv_connector.v1 import base

from ..._client.chains import Chain


class Transfer(NamedTuple):
    keys: Chain
    block_ids: list[int]


@dataclass
class Rank(base.KVConnectorHandshakeMetadata):  # type: ignore[misc]
    host: str
    block_bytes: int
    description: list[object]  # for the identity


@dataclass
class Plan(base.KVConnectorMetadata):  # type: ignore[misc]
    """One step's new loads, by request id, and its new saves, by number."""

    identity: str
    slot_bytes: list[int]  # of each rank
    loads: dict[str, Transfer] = field(default_factory=dict)
    saves: dict[int, Transfer] = field(default_factory=dict)
    drop_mark: int | None = None  # of those saves
    urgent_saves: list[int] = field(default_factory=list)  # This step overwrites their blocks.
    starts_requests: bool = False  # perhaps only their loads
    starts_prefills: bool = False
    follows_idleness: bool = False  # A request has arrived while the engine had no other.


@dataclass
class EndedSaves(base.KVConnectorWorkerMetadata):  # type: ignore[misc]
    numbers: list[int]  # once for each rank
    has_new_weights: bool

    def aggregate(self, other: base.KVConnectorWorkerMetadata) -> EndedSaves:
        assert isinstance(other, EndedSaves)
        has_new_weights = self.has_new_weights or other.has_new_weights
        return EndedSaves(self.numbers + other.numbers, has_new_weights)
