"""Where the bytes in each of vLLM's blocks came from.

A hash in vLLM's prefix cache names only tokens. The block may hold what older weights or a replaced
adapter computed, or what another connector loaded. So a request saves only if every block that it
builds on was computed or loaded here, for the weights that it runs with.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from .._common.messages import MARKS
from .._common.rules import Rules
from .prompt import Model, Prompt

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.request import Request

# vLLM puts this block where a window or a recurrent state needs none.
_NULL_BLOCK = 0


class _Origin(NamedTuple):
    model: Model
    loaded: bool


class Origins:
    """A block without an entry has unknown contents."""

    def __init__(self, rules: Rules, block_manager: KVCacheManager) -> None:
        self._rules, self._block_manager = rules, block_manager
        self._sizes = {n: group.block_tokens for n, group in rules.groups.items() if n != MARKS}
        self._by_block_id: dict[int, _Origin] = {}

    def admit(self, model: Model, tables: Sequence[Sequence[int]], load: range) -> None:
        """A request has got new blocks after vLLM's own hit, which is where `load` begins."""
        for group, size in self._sizes.items():
            # vLLM's hit can go on into the smaller blocks of the next step of tokens.
            self._set(tables[group][(load.start + self._rules.step) // size - 1 :], None)
            if load:
                filled = tables[group][load.start // size : -(-load.stop // size)]
                self._set(filled, _Origin(model, True))

    def loaded_blocks(self, prompt: Prompt, hit: int) -> dict[int, int] | None:
        """Checks the tokens that a request has before its first step. None if some are unknown.

        Otherwise the end of each block that this request or an earlier one has loaded, by its id.
        """
        loaded, computed_here = {}, _Origin(prompt.model, loaded=False)
        for group, size in self._sizes.items():
            block_ids = self._inherited(prompt, group, hit)
            if block_ids is None:
                return None
            for index, block_id in enumerate(block_ids):
                origin = self._by_block_id.get(block_id)
                if origin == computed_here or block_id == _NULL_BLOCK:
                    continue
                if origin is None or origin.model != prompt.model:
                    return None
                loaded[block_id] = min((index + 1) * size, hit)
        return loaded

    def compute(
        self, request: Request, model: Model | None, tokens: range, others: Sequence[int]
    ) -> None:
        """A step computes these tokens, and the states in `others`. None stands for any weights."""
        origin = _Origin(model, False) if model else None
        tables = self._block_manager.get_blocks(request.request_id).blocks
        for group, size in self._sizes.items():
            blocks = tables[group][tokens.start // size : -(-tokens.stop // size)]
            self._set([block.block_id for block in blocks], origin)
        self._set(others, origin)

    def partial_blocks(self, prompt: Prompt) -> list[int]:
        """The request's blocks of full attention that begin with loaded bytes."""
        tables = self._block_manager.get_blocks(prompt.request.request_id).blocks
        index = prompt.progress.loaded_part_tokens // self._rules.step
        return [tables[group][index].block_id for group in self._rules.chains]

    def keep_loaded(self, prompt: Prompt, states: Sequence[int]) -> None:
        """Loaded bytes stay so when a step adds to their block, or vLLM copies them."""
        self._set([*self.partial_blocks(prompt), *states], _Origin(prompt.model, True))

    def _inherited(self, prompt: Prompt, group: int, hit: int) -> list[int] | None:
        """The blocks that the request builds on, or None if the last one is unknown."""
        request = prompt.request
        whole, rest = divmod(hit, self._sizes[group])
        table = self._block_manager.get_blocks(request.request_id).blocks[group]
        block_ids = [block.block_id for block in table[:whole]]
        if rest == 0:
            return block_ids
        if hit == prompt.progress.loaded_tokens:
            return [*block_ids, table[whole].block_id]
        tail = self._source_of_tail(request, group, hit)
        return None if tail is None else [*block_ids, tail]

    def _source_of_tail(self, request: Request, group: int, hit: int) -> int | None:
        """vLLM's own hit can end inside a block, at a hash, and is then copied from another block.

        None if there is no such block, because another connector has supplied the tokens.
        """
        hashes, rest = divmod(hit, self._rules.hash_tokens)
        if rest:
            return None
        pool = self._block_manager.block_pool
        found = pool.get_cached_block(request.block_hashes[hashes - 1], [group])
        return found[0].block_id if found else None

    def _set(self, block_ids: Sequence[int], origin: _Origin | None) -> None:
        for block_id in block_ids:
            if origin:
                self._by_block_id[block_id] = origin
            else:
                self._by_block_id.pop(block_id, None)
