"""What the scheduler and the workers send each other. vLLM pickles and carries it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorHandshakeMetadata,
    KVConnectorMetadata,
    KVConnectorWorkerMetadata,
)

from ..._adapter.drops import Drops
from ..._adapter.hints import Hint
from ..._client.cache import Capacity
from ..._client.chains import Chain
from .overlap import Costs, Start

# (pipeline rank, tensor rank)
RankId = tuple[int, int]
# Groups have vLLM's numbers. A model without full attention gets this one too, whose blocks have
# one byte and no meaning. They show how much of a prompt has been seen before.
MARKS = -1


class Layer(NamedTuple):
    """What a rank has of one layer of portable blocks."""

    group: int
    number: int
    heads: range
    cell_bytes: int
    contents: dict[str, Any]  # what else decides the bytes of a cell


@dataclass
class Rank(KVConnectorHandshakeMetadata):  # type: ignore[misc]
    """A worker describes its slots, once at start. `host` identifies its manager."""

    host: str
    slot_bytes: list[int]
    description: dict[str, Any]
    # The group of each slot; empty if all are in group 0.
    slot_groups: list[int] = field(default_factory=list)
    # By group: how many consecutive tensor ranks hold the same bytes, if more than one.
    replicas: dict[int, int] = field(default_factory=dict)
    layers: list[Layer] = field(default_factory=list)  # only for portable blocks
    capacity: Capacity | None = None  # of its manager
    waits_for_layers: bool = False  # whether its forward pass can begin during a load


@dataclass
class Geometry:
    """The namespace of one group on one host.

    Ranks with the same slots are replicas: the lowest saves, and all load.
    """

    identity: str
    first_slots: dict[RankId, int]
    slot_bytes: list[int]
    group: int = 0
    host: str = ""
    parts: int = 1  # the stored blocks in one of vLLM's, whose key is theirs, joined
    has_vllm_hashes: bool = True  # whether each stored key begins with vLLM's hash
    # The slots of each rank in portable blocks. In others, a rank's slots are consecutive.
    runs: dict[RankId, list[range]] = field(default_factory=dict)

    def stored_keys(self, keys: Chain) -> Chain:
        if self.parts == 1:
            return keys
        stored = Chain()
        for key, parent in zip(keys, keys.parents, strict=True):
            size = len(key) // self.parts
            parts = (key[at : at + size] for at in range(0, len(key), size))
            stored.add(Chain(parts, parent[len(parent) - len(parent) // self.parts :]))
        return stored

    def is_saved_by(self, rank: RankId) -> bool:
        places: Mapping[RankId, object] = self.runs or self.first_slots
        return rank == min(other for other, place in places.items() if place == places[rank])

    def bytes_of(self, rank: RankId, slots: range) -> int:
        """In one of vLLM's blocks. `slots` count from the rank's first."""
        first = self.first_slots[rank]
        runs = self.runs.get(rank, [range(first + slots.start, first + slots.stop)])
        return self.parts * sum(sum(self.slot_bytes[run.start : run.stop]) for run in runs)


class Adapter(NamedTuple):
    number: int  # vLLM's id of a LoRA adapter
    digest: bytes


@dataclass
class Transfer:
    hashes: Chain = field(default_factory=Chain)
    block_ids: list[int] = field(default_factory=list)
    # (group, number of blocks), in the order of the blocks
    runs: list[tuple[int, int]] = field(default_factory=list)
    adapter: Adapter | None = None  # the one that the keys name
    lora: Any = None  # of a load with an adapter: vLLM's LoRARequest
    awaits_reads: bool = False  # of a load: its blocks may not all be in the pool yet
    start: Start = Start.AT_END  # of a load's request
    # Of a load that may not have ended when its request runs; see _scheduler/step_loads.py.
    load_number: int | None = None
    costs: Costs | None = None  # Without them, the load ends before the pass begins.
    depends_on: tuple[int, ...] = ()  # of a save: it must not run if one of these loads has failed

    def add(self, group: int, hashes: Chain, block_ids: list[int]) -> None:
        if not hashes:
            return
        self.hashes.add(hashes)
        self.block_ids += block_ids
        count = len(hashes)
        if self.runs and self.runs[-1][0] == group:
            count += self.runs.pop()[1]
        self.runs.append((group, count))

    def parts(self) -> Iterator[tuple[int, Chain, list[int]]]:
        first = 0
        for group, count in self.runs:
            end = first + count
            yield group, self.hashes.cut(first, end), self.block_ids[first:end]
            first = end


class Turn(NamedTuple):
    """See Cache.start_retain."""

    group: int
    key: Chain
    tails: list[int]  # the groups whose keys the next turn replaces


class Question(NamedTuple):
    """Which of these keys of each group exist. The answer has a Source for each key."""

    keys: dict[int, Chain]
    lease: bool  # brings in and pins each group's keys up to its first miss
    sliding: bool = False  # see Cache.start_lease
    wait: bool = True
    hint: Hint | None = None  # applied to the keys, in place of a lease
    within_s: float | None = None
    needed: dict[int, int] | None = None  # makes it a report; see Cache.start_resume_point
    overlap: bool = False  # see Cache.start_lease
    turn: Turn | None = None  # of a hint that retains
    min_rate: int = 0  # see Cache.start_lease
    new_request: bool = False  # likewise


@dataclass
class Plan(KVConnectorMetadata):  # type: ignore[misc]
    """One step's new loads, by request id, and saves, by number. `geometries` come with any work.

    If the ranks are on several hosts, the lowest rank of each also asks its manager the questions,
    and keeps their leases until they are released.
    """

    geometries: list[Geometry] = field(default_factory=list)
    loads: dict[str, Transfer] = field(default_factory=dict)
    saves: dict[int, Transfer] = field(default_factory=dict)
    drop_marks: dict[str, int | None] = field(default_factory=dict)  # of those saves, by host
    # Saves that wait for this step. Each rank says whether it has computed the step.
    pending_saves: list[int] = field(default_factory=list)
    # How many plans before this one had a forward pass, and whether this one has.
    earlier_passes: int = 0
    has_pass: bool = False
    # Whether the step computes most of the blocks to be saved.
    fresh: bool = False
    # Whether every request is waiting for a search or a load.
    idle: bool = False
    # Whether no queued kernel uses the blocks of its loads.
    starts_at_once: bool = False
    waits_for_layers: bool = False  # as in Rules
    # The numbered loads that the forward pass reads. If one fails, vLLM discards the step of each
    # request that has one of these blocks.
    awaited: dict[int, list[int]] = field(default_factory=dict)
    oldest_load: int = 0  # No later plan names a lower number.
    # For how long the forward pass waits for its loads, after the GPU's earlier work.
    patience_s: float = 0
    questions: dict[int, Question] = field(default_factory=dict)
    finishes: list[int] = field(default_factory=list)  # the questions to answer now
    releases: list[int] = field(default_factory=list)


@dataclass
class Report(KVConnectorWorkerMetadata):  # type: ignore[misc]
    """What the workers report after a step: ended transfers, answers, and if it has succeeded.

    A save's number appears once for each rank on which it has ended.
    A question's answer comes once from each host.
    """

    saves: list[int] = field(default_factory=list)
    stored_nothing: bool = False
    answers: list[tuple[int, list[bytes]]] = field(default_factory=list)
    # From each rank, for each pending save: its number, and whether its step has succeeded.
    verdicts: list[tuple[int, bool]] = field(default_factory=list)
    # Of numbered loads. A rank reports a failure with each step that reads the load, and the end
    # once nothing writes to the blocks any more. It repeats the failure then.
    failed_loads: list[int] = field(default_factory=list)
    ended_loads: list[int] = field(default_factory=list)
    copies: list[tuple[int, float]] = field(default_factory=list)  # from the pool: blocks, seconds
    drops: dict[str, Drops] = field(default_factory=dict)  # by host, when they have changed

    def aggregate(self, other: KVConnectorWorkerMetadata) -> Report:
        assert isinstance(other, Report)
        return Report(
            self.saves + other.saves,
            self.stored_nothing or other.stored_nothing,
            self.answers + other.answers,
            self.verdicts + other.verdicts,
            self.failed_loads + other.failed_loads,
            self.ended_loads + other.ended_loads,
            self.copies + other.copies,
            self.drops | other.drops,
        )
