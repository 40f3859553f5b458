"""Loads that run layer by layer during their request's first step.

A failure is known only after that step. Until then no other request may use the request's new
blocks, and they are not saved. Steps do not overlap in this mode.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .._common.messages import Plan, Transfer
from .request import TrackedRequest
from .saves import Saves

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request


@dataclass
class _Load:
    request: TrackedRequest
    first_block: int
    first_hash: bytes
    block_ids: set[int]  # from the first loaded block to the request's end
    saves: dict[int, Transfer] = field(default_factory=dict)


class LayerwiseLoads:
    def __init__(self, block_tokens: int, block_manager: KVCacheManager, saves: Saves) -> None:
        self._block_tokens, self._block_manager, self._saves = block_tokens, block_manager, saves
        # By request id: those of the step that vLLM is scheduling, and those of the last plan.
        self._next: dict[str, _Load] = {}
        self._current: dict[str, _Load] = {}

    def add(self, request: TrackedRequest, table: Sequence[int]) -> None:
        first = request.own_hit // self._block_tokens
        first_hash = request.prompt.request.block_hashes[first]
        self._next[request.id] = _Load(request, first, first_hash, set(table[first:]))

    def overlap(self, request: Request, own_hit: int) -> bool:
        """Whether vLLM's own hit for this request has blocks that the next step has yet to load."""
        return any(
            own_hit > load.first_block * self._block_tokens
            and request.block_hashes[load.first_block] == load.first_hash
            for load in self._next.values()
        )

    def may_still_fail(self, request_id: str) -> bool:
        return request_id in self._current

    def postpone(self, request_id: str, saves: dict[int, Transfer]) -> None:
        self._current[request_id].saves.update(saves)

    def take_succeeded(self, plan: Plan) -> list[TrackedRequest]:
        """Call it for each plan. It gets the saves that the step before it has postponed."""
        succeeded = self._current.values()
        self._current, self._next = self._next, {}
        for load in succeeded:
            plan.saves.update(load.saves)
        return [load.request for load in succeeded]

    def take_failed(self, output: KVConnectorOutput) -> list[TrackedRequest]:
        failed = []
        for request_id, load in list(self._current.items()):
            if load.block_ids.isdisjoint(output.invalid_block_ids):
                continue
            del self._current[request_id]
            # vLLM would keep these blocks in its prefix cache, even if it never computes them.
            self._block_manager.evict_blocks(load.block_ids)
            for number in load.saves:
                self._saves.end(number)
            failed.append(load.request)
        return failed
