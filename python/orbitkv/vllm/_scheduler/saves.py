"""Chooses the blocks to save, and holds a reference to them until every rank has ended the save.

So they outlive a finished or preempted request, and a window that moves on.
"""

from __future__ import annotations

import collections
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .._common.messages import MARKS, Adapter, Plan, Transfer
from .._common.rules import Rules
from .prompt import Prompt

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.core.kv_cache_utils import KVCacheBlock

# While vLLM waits for blocks, all later running requests sit out. A preemption delays only one,
# which resumes from the manager. With fewer blocks than this, waiting costs more steps.
_BLOCKS_WORTH_A_STALL = 16
# A recurrent state that will not change any more: (group, block id, tokens).
Offer = tuple[int, int, int]


@dataclass
class _Save:
    ranks_left: int
    transfer: Transfer
    blocks: list[KVCacheBlock] = field(default_factory=list)

    def add(self, prompt: Prompt, group: int, run: range, blocks: Sequence[KVCacheBlock]) -> None:
        self.transfer.add(group, prompt.keys(group, run), [block.block_id for block in blocks])
        self.blocks += blocks

    def add_partial(self, prompt: Prompt, group: int, end: int, block: KVCacheBlock) -> None:
        self.transfer.add(group, prompt.partial_keys([end]), [block.block_id])
        self.blocks.append(block)


class Saves:
    def __init__(self, rules: Rules, block_manager: KVCacheManager, ranks: int) -> None:
        self._rules, self._block_manager, self._ranks = rules, block_manager, ranks
        # A step's requests share one save, except that a worker may refuse an adapter's.
        self._new: dict[Adapter | None, _Save] = {}
        self._open: dict[int, _Save] = {}
        # Saves of finished requests that are in no plan yet, each with its states and their tokens.
        self._last_saves: dict[int, tuple[list[KVCacheBlock], int]] = {}
        # The ranks that have yet to confirm the step of each pending save.
        self._unconfirmed: dict[int, int] = {}
        self._actions: collections.deque[tuple[int, Callable[[], None]]] = collections.deque()
        self.count = 0  # the number of the latest save
        self.are_failing = False  # whether the last one that ended has stored nothing

    def __len__(self) -> int:
        return len(self._open)

    def afterwards(self, action: Callable[[], None]) -> None:
        """Runs it when the saves that have begun so far have ended, which may be now."""
        self._actions.append((self.count, action))
        self._run_actions()

    def _run_actions(self) -> None:
        oldest = next(iter(self._open), self.count + 1)
        while self._actions and self._actions[0][0] < oldest:
            self._actions.popleft()[1]()

    def will_free_blocks(self) -> bool:
        """Whether saves hold the last references to enough blocks that vLLM should wait."""
        held = [block for save in self._open.values() for block in save.blocks]
        counts = collections.Counter(block.block_id for block in held)
        last = {block.block_id for block in held if block.ref_cnt == counts[block.block_id]}
        return len(last) >= _BLOCKS_WORTH_A_STALL

    def begin_at(self, prompt: Prompt, tokens: int) -> None:
        """The request's blocks after these tokens are to be offered, even if they have been."""
        prompt.offered.saved_tokens = tokens

    def change_keys(self, prompt: Prompt) -> None:
        """The managers lack its computed blocks under the new keys."""
        self.begin_at(prompt, min(prompt.offered.saved_tokens, prompt.progress.loaded_tokens))

    def note_state(self, prompt: Prompt, tokens: int) -> None:
        """The managers have, or are offered, the recurrent state after these whole blocks."""
        offered = prompt.offered
        offered.newest_state_tokens = max(offered.newest_state_tokens, tokens)
        if tokens <= self._rules.reusable(prompt.request.num_prompt_tokens):
            offered.prompt_state_tokens = max(offered.prompt_state_tokens, tokens)

    def add(self, prompt: Prompt, computed: int, offers: Sequence[Offer]) -> None:
        """Chooses the blocks of a step after which so many of the request's tokens are computed.

        Blocks that an earlier request computed are offered too, if the manager may lack them.
        """
        adapter, rules = prompt.named_adapter(), prompt.rules
        if adapter not in self._new:
            self._new[adapter] = _Save(self._ranks, Transfer(adapter=adapter))
        save = self._new[adapter]
        computed -= computed % rules.hash_tokens
        first, end = prompt.offered.saved_tokens, min(computed, prompt.savable())
        stops = self._resume_points(prompt) if rules.sparse else []
        if stops and rules.retention_tokens == 0:
            end = min(end, rules.floor(max(stops)))  # Later blocks are left to finish().
        tables = self._block_manager.get_blocks(prompt.request.request_id).blocks
        if rules.partial_blocks:
            self._add_partial_states(save, prompt, offers)
        if first == prompt.progress.loaded_tokens:
            offers = [*offers, *self._states_of_hit(prompt, tables)]
        if end > first:
            prompt.offered.saved_tokens = end
            begins_in_own_hit = first < prompt.progress.own_hit_tokens
            for group in rules.groups:
                start = first
                if begins_in_own_hit and group in rules.chains and not prompt.offers_all:
                    start = max(first, self._skipped_tokens(prompt, group))
                for run in rules.kept(group, start, end, stops):
                    self._add_blocks(save, prompt, group, run, tables)
        if offers:
            self._add_states(save, prompt, offers)

    def take_new(self) -> dict[int, Transfer]:
        """Holds the blocks that were added. Call it in the same step."""
        new, self._new = self._new.values(), {}
        return {self._hold(save): save.transfer for save in new if save.transfer.hashes}

    def _skipped_tokens(self, prompt: Prompt, group: int) -> int:
        """The part of vLLM's own hit that the managers have, or are getting from other saves.

        Its last block is offered all the same. That counts as a use of every block before it.
        """
        size = self._rules.groups[group].block_tokens
        end = min(prompt.progress.own_hit_tokens, prompt.savable()) // size
        skipped = min(prompt.lookup.stored_tokens // size, end)
        if skipped < end and (under_way := self._keys_under_way(group)):
            for key in prompt.keys(group, range(skipped, end)):
                if key not in under_way:
                    break
                skipped += 1
        return max(skipped - 1, 0) * size

    def _keys_under_way(self, group: int) -> set[bytes]:
        keys: set[bytes] = set()
        for save in (*self._new.values(), *self._open.values()):
            for number, hashes, _ in save.transfer.parts():
                if number == group:
                    keys.update(hashes)
        return keys

    def finish(self, prompt: Prompt) -> None:
        self._save_partial_blocks(prompt)
        self._save_reply(prompt)

    def _save_partial_blocks(self, prompt: Prompt) -> None:
        """Until it finished, the request wrote to them. No block may change during its save."""
        request, end = prompt.request, prompt.offered.partial_state_tokens
        if end <= prompt.progress.loaded_tokens:
            return
        computed = request.num_computed_tokens - request.num_in_flight_tokens
        if end > min(computed, prompt.savable()):
            return
        tables = self._block_manager.get_blocks(request.request_id).blocks
        save = _Save(self._ranks, Transfer(adapter=prompt.named_adapter()))
        for group in self._rules.chains:
            save.add_partial(prompt, group, end, tables[group][end // self._rules.step])
        self._last_saves[self._hold(save)] = ([], end)

    def _save_reply(self, prompt: Prompt) -> None:
        """Saves a finished request's generated blocks, if vLLM has kept the state at their end."""
        request, rules = prompt.request, prompt.rules
        newest_state = prompt.offered.newest_state_tokens
        if not rules.states or rules.floor(request.num_computed_tokens) <= newest_state:
            return
        end = rules.floor(request.num_computed_tokens - request.num_in_flight_tokens)
        offered = max(request.num_prompt_tokens, prompt.offered.saved_tokens)
        if not offered < end <= prompt.savable():
            return
        tables = self._block_manager.get_blocks(request.request_id).blocks
        # A draft's window has moved on, but the next turn's begins later still.
        tails = {n: rules.groups[n].blocks(end) for n in rules.tails if n not in rules.drafts}
        if any(tables[group][index].is_null for group, run in tails.items() for index in run):
            return
        save = _Save(self._ranks, Transfer(adapter=prompt.named_adapter()))
        for group in rules.groups:
            for run in rules.kept(group, prompt.offered.saved_tokens, end, [end]):
                self._add_blocks(save, prompt, group, run, tables)
        states = {group: tables[group][tails[group].start] for group in rules.states}
        self._add_states(save, prompt, [(g, block.block_id, end) for g, block in states.items()])
        prompt.offered.saved_tokens = end
        self._last_saves[self._hold(save)] = (list(states.values()), end)

    def take_last_saves(self) -> dict[int, Transfer]:
        """vLLM has freed those requests by now, and has hashed each state that is at its end."""
        last, self._last_saves = self._last_saves, {}
        for number, (states, tokens) in last.items():
            if any(block.block_hash_num_tokens != tokens for block in states):
                self.end(number)
        return {number: self._open[number].transfer for number in last if number in self._open}

    def await_their_step(self, plan: Plan) -> None:
        """With several ranks, a plan's saves start only in a later one, when all have succeeded.

        If one rank fails, its next step can meet the others' collective calls of this step. They
        then end it with wrong results and no error.
        """
        if self._ranks <= 1:
            return
        confirmed = [number for number, left in self._unconfirmed.items() if left == 0]
        plan.pending_saves, plan.fresh = list(plan.saves), False
        plan.saves = {number: self._open[number].transfer for number in confirmed}
        for number in confirmed:
            del self._unconfirmed[number]
        held = (number for number in plan.pending_saves if number in self._open)
        self._unconfirmed.update(dict.fromkeys(held, self._ranks))

    def unconfirmed(self) -> dict[int, Transfer]:
        return {number: self._open[number].transfer for number in self._unconfirmed}

    def rank_computed(self, number: int, succeeded: bool) -> None:
        if not succeeded:
            self.end(number)
        elif number in self._unconfirmed:
            self._unconfirmed[number] -= 1

    def rank_ended(self, number: int) -> None:
        if save := self._open.get(number):
            save.ranks_left -= 1
            if save.ranks_left == 0:
                self.end(number)

    def end(self, number: int) -> None:
        self._unconfirmed.pop(number, None)
        if save := self._open.pop(number, None):
            self._block_manager.block_pool.free_blocks(reversed(save.blocks))
            self._run_actions()

    def end_unsent(self) -> None:
        """Gives up the saves that no worker has been told to start."""
        last, self._last_saves = self._last_saves, {}
        for number in [*last, *self._unconfirmed]:
            self.end(number)

    def end_all(self) -> None:
        """Call it only when no worker will read these blocks any more."""
        self._last_saves.clear()
        for number in list(self._open):
            self.end(number)

    def _hold(self, save: _Save) -> int:
        self._block_manager.block_pool.touch(save.blocks)
        self.count += 1
        self._open[self.count] = save
        return self.count

    def _resume_points(self, prompt: Prompt) -> list[int]:
        """Where the same prompt, the next turn, and one with the same beginning would resume."""
        tokens = prompt.request.num_prompt_tokens
        points = [self._rules.reusable(tokens), tokens, prompt.request.shared_prefix_boundary]
        points.append(self._rules.before_template(tokens))
        return [*points, prompt.last_savable_point()] if prompt.is_cut_short() else points

    def _add_blocks(
        self,
        save: _Save,
        prompt: Prompt,
        group: int,
        run: range,
        tables: Sequence[Sequence[KVCacheBlock]],
    ) -> None:
        if group == MARKS:
            save.transfer.add(group, prompt.keys(group, run), [0] * len(run))
            return
        table = tables[group]
        if group in self._rules.tails:  # These lack the blocks that they have left or skipped.
            run = range(max((i + 1 for i in run if table[i].is_null), default=run.start), run.stop)
        save.add(prompt, group, run, table[run.start : run.stop])

    def _states_of_hit(
        self, prompt: Prompt, tables: Sequence[Sequence[KVCacheBlock]]
    ) -> list[Offer]:
        """vLLM does not offer these again. A state with a hash is never overwritten."""
        tokens, offers = prompt.request.num_computed_tokens, []
        for group in self._rules.states if tokens >= self._rules.step else ():
            block = tables[group][tokens // self._rules.groups[group].block_tokens - 1]
            if block.block_hash is not None and block.block_hash_num_tokens == tokens:
                offers.append((group, block.block_id, tokens))
        return offers

    def _add_states(self, save: _Save, prompt: Prompt, offers: Sequence[Offer]) -> None:
        rules = self._rules
        for group, block_id, tokens in dict.fromkeys(offers):
            if group in rules.states and tokens <= prompt.savable() and tokens % rules.step == 0:
                if tokens > prompt.progress.loaded_tokens:
                    block = self._block_manager.block_pool.blocks[block_id]
                    save.add(prompt, group, rules.groups[group].blocks(tokens), [block])
                self.note_state(prompt, tokens)

    def _add_partial_states(self, save: _Save, prompt: Prompt, offers: Sequence[Offer]) -> None:
        """Only the prompt's last, because each also takes a whole block of full attention."""
        end = self._rules.last_point(prompt.request.num_prompt_tokens)
        is_partial = end % self._rules.step != 0
        if not is_partial or not prompt.progress.loaded_tokens < end <= prompt.savable():
            return
        for group, block_id, tokens in dict.fromkeys(offers):
            if tokens == end:
                block = self._block_manager.block_pool.blocks[block_id]
                save.add_partial(prompt, group, end, block)
                prompt.offered.partial_state_tokens = end
