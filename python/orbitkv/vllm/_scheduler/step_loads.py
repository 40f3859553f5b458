"""Loads that are a part of their request's first step: before its forward pass, or layer by layer.

vLLM adds their blocks to its prefix cache at once, and may schedule further steps before it learns
of a failure. So until every rank has confirmed such a load:

1. No request is admitted whose hit in vLLM's cache has one of its blocks.
2. The saves of what its request computes are tied to it.
3. Its blocks are not reused, even after a failure, because a late copy may still write to them.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .._common.messages import Transfer
from .request import TrackedRequest
from .saves import Saves

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.core.kv_cache_utils import KVCacheBlock
    from vllm.v1.request import Request


@dataclass
class _Load:
    number: int
    request: TrackedRequest
    first_block: int
    first_hash: bytes
    block_ids: set[int] = field(default_factory=set)  # from the first loaded one on
    saves: list[int] = field(default_factory=list)


@dataclass
class _Hold:
    blocks: list[KVCacheBlock]
    ranks_left: int


class StepLoads:
    def __init__(
        self, block_tokens: int, block_manager: KVCacheManager, saves: Saves, ranks: int
    ) -> None:
        self._block_tokens, self._block_manager = block_tokens, block_manager
        self._saves, self._ranks = saves, ranks
        self._numbers = itertools.count()
        self._holds: dict[int, _Hold] = {}  # by the load's number
        # Those that have neither failed nor been confirmed, by their number, and by request id.
        self._open: dict[int, _Load] = {}
        self._by_request: dict[str, _Load] = {}

    def __bool__(self) -> bool:
        return bool(self._holds)

    def add(self, request: TrackedRequest) -> int:
        """vLLM has given it blocks for its load. Returns the number by which the workers report."""
        assert request.id not in self._by_request
        first, end = request.load.start // self._block_tokens, request.load.stop
        table = self._block_manager.get_blocks(request.id).blocks[0]
        blocks = list(table[first : -(-end // self._block_tokens)])
        self._block_manager.block_pool.touch(blocks)
        number = next(self._numbers)
        load = _Load(number, request, first, request.prompt.request.block_hashes[first])
        self._holds[number] = _Hold(blocks, self._ranks)
        self._open[number] = self._by_request[request.id] = load
        self._note_blocks(load)
        return number

    def holds_back(self, request: Request, own_hit: int) -> bool:
        """Whether the request, or vLLM's own hit for it, depends on a load that may still fail."""
        return request.request_id in self._by_request or any(
            own_hit > load.first_block * self._block_tokens
            and request.block_hashes[load.first_block] == load.first_hash
            for load in self._open.values()
        )

    def may_still_fail(self, request_id: str) -> bool:
        return request_id in self._by_request

    def note_step(self, scheduled: dict[str, int]) -> None:
        """A later step can add blocks, whose contents depend on the load too."""
        for request_id, load in self._by_request.items():
            if request_id in scheduled:
                self._note_blocks(load)

    def _note_blocks(self, load: _Load) -> None:
        table = self._block_manager.get_blocks(load.request.id).blocks[0]
        load.block_ids.update(block.block_id for block in table[load.first_block :])

    def tie(self, request_id: str, saves: dict[int, Transfer]) -> dict[int, Transfer]:
        """These saves must not run if the request's load fails.

        A single rank learns that in time, and skips them. With several, a save waits until all
        have reported its step, and fail() comes first.
        """
        load = self._by_request[request_id]
        load.saves += saves
        for save in saves.values():
            save.load_number = load.number
        return saves

    def without_tied(self, saves: dict[int, Transfer]) -> dict[int, Transfer]:
        return {n: save for n, save in saves.items() if save.load_number not in self._open}

    def fail(self, number: int) -> TrackedRequest | None:
        """A rank has failed or is late. Returns the request, unless another rank was first."""
        load = self._close(number)
        if load is None:
            return None
        # vLLM evicts only the blocks of a request that is still running.
        self._block_manager.evict_blocks(load.block_ids)
        for save in load.saves:
            self._saves.end(save)
        return load.request

    def rank_ended(self, number: int) -> TrackedRequest | None:
        """Call it after fail(). Returns the request if its load has succeeded on all ranks."""
        hold = self._holds[number]
        hold.ranks_left -= 1
        if hold.ranks_left > 0:
            return None
        del self._holds[number]
        self._block_manager.block_pool.free_blocks(reversed(hold.blocks))
        load = self._close(number)
        return load.request if load else None

    def _close(self, number: int) -> _Load | None:
        load = self._open.pop(number, None)
        if load:
            del self._by_request[load.request.id]
        return load
