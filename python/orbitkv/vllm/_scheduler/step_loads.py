"""Loads that may still be under way, or have failed, when vLLM computes from their blocks.

vLLM adds such blocks to its prefix cache at once, and may schedule further steps before it learns
of a failure. A *reader* of a load is a request whose blocks depend on it: the one that it loads
for, and any that vLLM admits with a hit on a reader's blocks. Until every rank has confirmed it:

1. Each step with a reader waits for it, and after a failure has vLLM discard that reader's result.
2. The saves of what its readers compute are tied to it.
3. A failure removes its readers' blocks from vLLM's prefix cache.
4. Its blocks are not reused, even after a failure, because a late copy may still write to them.

holds_back() spares other requests that risk. Nothing depends on it, because vLLM ignores the
connector's answer for some requests.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from .._common.messages import Plan, Transfer
from .request import TrackedRequest
from .saves import Saves

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.core.kv_cache_utils import KVCacheBlock
    from vllm.v1.request import Request


class _Reader(NamedTuple):
    request: TrackedRequest
    first_block: int  # the place of the first that depends on the load


@dataclass
class _Load:
    number: int
    request: TrackedRequest
    first_block: int
    first_hash: bytes
    blocks: list[KVCacheBlock]  # that it writes to
    ranks_left: int
    readers: dict[str, _Reader] = field(default_factory=dict)  # that still have their blocks
    block_ids: set[int] = field(default_factory=set)  # that depend on it, also of former readers
    saves: list[int] = field(default_factory=list)
    was_scheduled: bool = False
    has_failed: bool = False

    @property
    def may_be_cached(self) -> bool:
        """vLLM hashes the blocks of a request that has waited just before it tries to run it."""
        if self.was_scheduled:
            return bool(self.block_ids)
        return bool(self.block_ids) and self.blocks[0].block_hash is not None


class StepLoads:
    def __init__(
        self, block_tokens: int, block_manager: KVCacheManager, saves: Saves, ranks: int
    ) -> None:
        self._block_tokens, self._block_manager = block_tokens, block_manager
        self._saves, self._ranks = saves, ranks
        self._count = 0
        # By number, until all ranks have ended it. One that has failed also outlasts its readers.
        self._loads: dict[int, _Load] = {}

    @property
    def await_reports(self) -> bool:
        """A failed load that only awaits its request's step must not keep a paused engine busy."""
        return any(load.ranks_left for load in self._loads.values())

    def add(self, request: TrackedRequest) -> int:
        """vLLM has given it blocks for its load. Returns the number by which the workers report."""
        first, end = request.load.start // self._block_tokens, request.load.stop
        blocks = list(self._table(request.id)[first : -(-end // self._block_tokens)])
        self._block_manager.block_pool.touch(blocks)
        number, first_hash = self._count, request.prompt.request.block_hashes[first]
        self._count += 1
        load = self._loads[number] = _Load(number, request, first, first_hash, blocks, self._ranks)
        self._add_reader(load, _Reader(request, first))
        return number

    def holds_back(self, request: Request, own_hit: int) -> bool:
        """Whether vLLM's own hit for the request may depend on a load that is not confirmed."""
        return any(
            load.may_be_cached
            and own_hit > load.first_block * self._block_tokens
            and request.block_hashes[load.first_block] == load.first_hash
            for load in self._loads.values()
        )

    def admit(self, request: TrackedRequest, block_ids: Sequence[int]) -> None:
        """vLLM has given it these blocks. A MultiConnector may not have told us of its own hit."""
        hashes = request.prompt.request.block_hashes
        for load in self._loads.values():
            if load.first_hash in hashes[load.first_block : load.first_block + 1]:
                for reader in load.readers.values():  # They may have got blocks in this very step.
                    self._add_reader(load, reader)
            if not load.block_ids.isdisjoint(block_ids):
                first = next(at for at, each in enumerate(block_ids) if each in load.block_ids)
                self._add_reader(load, _Reader(request, first))

    def leave(self, request_id: str) -> None:
        """vLLM has taken the request's blocks, which stay in its prefix cache."""
        for load in self._read_by(request_id):
            del load.readers[request_id]
            if load.has_failed:
                self._discard(load)

    def may_still_fail(self, request_id: str) -> bool:
        return bool(self._read_by(request_id))

    def _read_by(self, request_id: str) -> list[_Load]:
        return [load for load in self._loads.values() if request_id in load.readers]

    def note_step(self, plan: Plan, scheduled: Mapping[str, int]) -> None:
        """Has the step wait for the loads that it reads. The blocks that it adds depend on them."""
        plan.oldest_load = next(iter(self._loads), self._count)
        for load in self._loads.values():
            for request_id, reader in load.readers.items():
                if request_id in scheduled:
                    self._add_reader(load, reader)
                    first = self._table(request_id)[reader.first_block]
                    plan.awaited.setdefault(load.number, []).append(first.block_id)
                    load.was_scheduled = True

    def _add_reader(self, load: _Load, reader: _Reader) -> None:
        load.readers[reader.request.id] = reader
        table = self._table(reader.request.id)
        load.block_ids.update(block.block_id for block in table[reader.first_block :])

    def _table(self, request_id: str) -> Sequence[KVCacheBlock]:
        table: Sequence[KVCacheBlock] = self._block_manager.get_blocks(request_id).blocks[0]
        return table

    def tie(self, request_id: str, saves: dict[int, Transfer]) -> dict[int, Transfer]:
        """These saves must not run if a load fails that the request reads.

        A single rank learns that in time, and skips them. With several, a save waits until all
        have reported its step, and fail() comes first.
        """
        loads = self._read_by(request_id)
        for load in loads:
            load.saves += saves
        for save in saves.values():
            save.depends_on = tuple(load.number for load in loads)
        return saves

    def without_tied(self, saves: dict[int, Transfer]) -> dict[int, Transfer]:
        tied = {number for load in self._loads.values() for number in load.saves}
        return {number: save for number, save in saves.items() if number not in tied}

    def fail(self, number: int) -> list[TrackedRequest]:
        """A rank has failed or is late. Returns the readers."""
        load = self._loads.get(number)
        if load is None:
            return []
        load.has_failed = True
        self._discard(load)
        return [reader.request for reader in load.readers.values()]

    def _discard(self, load: _Load) -> None:
        # vLLM evicts only the blocks of a request that is still running.
        self._block_manager.evict_blocks(load.block_ids)
        while load.saves:
            self._saves.end(load.saves.pop())
        if not load.readers:
            load.block_ids = set()
            if load.ranks_left == 0:
                del self._loads[load.number]

    def rank_ended(self, number: int) -> TrackedRequest | None:
        """Call it after fail(). Returns the request if the load has succeeded, and is still its."""
        load = self._loads[number]
        load.ranks_left -= 1
        if load.ranks_left > 0:
            return None
        self._block_manager.block_pool.free_blocks(reversed(load.blocks))
        if load.has_failed:
            self._discard(load)
            return None
        del self._loads[number]
        is_loading = load.request.load_number == number
        return load.request if is_loading else None
