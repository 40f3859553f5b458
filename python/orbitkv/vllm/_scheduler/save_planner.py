"""Follows what each request computes, and lets it save only what this engine's weights computed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from .._common.rules import Rules
from .._internals.media import has_shifted_positions
from .._internals.scheduling import evict_uncomputed, has_streaming_input, keep_state_at
from .lost_prefixes import LostPrefixes
from .origins import Origins
from .positions import Basis
from .prompt import Prompt
from .saves import Offer, Saves

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.request import Request


class SavePlanner:
    """`epoch` is the engine's now. It rises with new weights, and with a drop."""

    def __init__(
        self, rules: Rules, block_manager: KVCacheManager, saves: Saves, lost_prefixes: LostPrefixes
    ) -> None:
        self._lost_prefixes = lost_prefixes
        self._rules, self._block_manager, self._saves = rules, block_manager, saves
        self._origins = Origins(rules, block_manager)

    def admit(self, prompt: Prompt, tables: Sequence[Sequence[int]], load: range) -> None:
        """vLLM has the tokens before `load`, and we load those in it."""
        self._start_over(prompt)
        prompt.progress.own_hit_tokens = load.start
        prompt.progress.loaded_tokens = load.stop if load else 0
        self._origins.admit(prompt.model, tables, load)

    def _start_over(self, prompt: Prompt) -> None:
        """The request is computed again, so its blocks are offered again."""
        progress = prompt.progress
        progress.examined_tokens = progress.examine_at_tokens = progress.loaded_part_tokens = 0
        progress.basis = Basis.UNCHECKED
        self._saves.begin_at(prompt, 0)

    def step(self, prompt: Prompt, epoch: int, tokens: int, offers: Sequence[Offer]) -> None:
        """Adds to the saves of a step that computes so many of the request's tokens."""
        request, rules, progress = prompt.request, self._rules, prompt.progress
        if progress.basis is Basis.UNCHECKED:
            if tokens == 0:  # vLLM offers the state that it has just loaded.
                return
            self._check_basis(prompt)
            progress.examine_at_tokens = rules.hash_tokens
        if prompt.model.epoch != epoch or has_shifted_positions(request):
            progress.basis = Basis.UNKNOWN
        if rules.states and has_streaming_input(request):
            progress.basis = Basis.UNKNOWN
        first = request.num_computed_tokens
        computed = first + tokens if tokens else 0
        if not offers and computed < progress.examine_at_tokens:
            return
        whole = computed - computed % rules.hash_tokens
        progress.examined_tokens = max(progress.examined_tokens, min(whole, rules.hashed(request)))
        progress.examine_at_tokens = progress.examined_tokens + rules.hash_tokens
        if progress.basis is Basis.KNOWN and not prompt.check_positions():
            progress.basis = Basis.UNKNOWN
        model = prompt.model if progress.basis is Basis.KNOWN else None
        # A loaded state inside a block is among these, because vLLM moves it to another block.
        unchanged = rules.floor(progress.loaded_part_tokens or progress.loaded_tokens)
        states = [block_id for _, block_id, end in offers if end > unchanged]
        written = range(max(first, self._end_of_replay(request)), first + tokens)
        self._origins.compute(request, model, written, states)
        if model and progress.loaded_part_tokens:
            moved = [block_id for _, block_id, end in offers if end == progress.loaded_part_tokens]
            self._origins.keep_loaded(prompt, moved)
        if model:
            self._saves.add(prompt, computed, offers)
            _keep_state_after_branch(prompt, computed)

    def preempt(self, prompt: Prompt) -> None:
        hashes = prompt.progress.examined_tokens // self._rules.hash_tokens
        evict_uncomputed(self._block_manager, prompt.request, hashes)
        self._start_over(prompt)

    def finish(self, prompt: Prompt, epoch: int) -> None:
        is_known = prompt.progress.basis is Basis.KNOWN and prompt.model.epoch == epoch
        if is_known and prompt.check_positions():
            self._saves.finish(prompt)

    def _end_of_replay(self, request: Request) -> int:
        """vLLM has gone back from there to rebuild a window, and leaves the cached blocks alone."""
        if self._rules.replay_tokens and request.replay_start:
            return int(request.replay_start + self._rules.replay_tokens)
        return 0

    def _check_basis(self, prompt: Prompt) -> None:
        computed, progress = prompt.request.num_computed_tokens, prompt.progress
        hit = self._end_of_replay(prompt.request) if self._rules.replay_tokens else computed
        if computed == 0:  # vLLM discards a hit that it would have to replay whole.
            progress.own_hit_tokens = 0
        loaded = self._origins.loaded_blocks(prompt, hit)
        # A hit that is not replayed has got its window from another connector.
        if loaded is None or hit < max(progress.own_hit_tokens, computed):
            progress.basis = Basis.UNKNOWN
            return
        # After a failed load, vLLM computes from the first block that is missing.
        own = min(progress.loaded_tokens, hit)
        progress.basis, progress.resumed_tokens = Basis.KNOWN, hit
        progress.loaded_tokens = max([own, *loaded.values()])
        inherited = {block_id for block_id, end in loaded.items() if end <= progress.own_hit_tokens}
        if inherited and prompt.lookup.stored_tokens < progress.own_hit_tokens:
            self._lost_prefixes.check(prompt, inherited)
        if self._rules.partial_blocks:
            self._check_partial_block(prompt, loaded)
        elif self._rules.overlaps_loads and progress.loaded_tokens % self._rules.step:
            # It computes the last token of a block that was loaded whole.
            progress.loaded_part_tokens = progress.loaded_tokens
            progress.loaded_tokens += 1
        self._saves.begin_at(prompt, progress.loaded_tokens)

    def _check_partial_block(self, prompt: Prompt, loaded: dict[int, int]) -> None:
        """A save of that block repeats its loaded bytes, so the managers must still have them."""
        rules, end, found = self._rules, prompt.progress.loaded_tokens, prompt.lookup.found_tokens
        whole = rules.floor(end)
        if found.start < whole == rules.floor(found.stop):
            # The search has leased it, and vLLM will not offer it.
            self._saves.note_state(prompt, whole)
        if end == whole:
            return
        prompt.progress.loaded_part_tokens = end
        if found.stop < end:
            prompt.progress.loaded_tokens = whole + rules.step
            block_ids = {block_id for block_id, tokens in loaded.items() if tokens == end}
            block_ids.update(self._origins.partial_blocks(prompt))
            self._lost_prefixes.check_partial(prompt, block_ids)


def _keep_state_after_branch(prompt: Prompt, computed: int) -> None:
    """With hashes finer than blocks, vLLM keeps the prompt's last state inside a block.

    Only a branch point gets one at a block's end. A request has one, so it moves on once passed.
    """
    request, rules = prompt.request, prompt.rules
    if rules.states and rules.hash_tokens < rules.step:
        end = min(rules.reusable(request.num_prompt_tokens), prompt.last_savable_point())
        if rules.floor(request.shared_prefix_boundary) <= computed < end:
            prompt.progress.passed_branch_tokens = request.shared_prefix_boundary
            keep_state_at(request, end)
