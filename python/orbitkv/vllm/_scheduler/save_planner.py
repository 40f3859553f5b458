"""Follows what each request computes, and lets it save only what this engine's weights computed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from .._common.rules import Rules
from .._internals.scheduling import evict_uncomputed, keep_state_at
from .lost_prefixes import LostPrefixes
from .origins import Origins
from .prompt import Basis, Prompt
from .saves import Offer, Saves

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.request import Request


class SavePlanner:
    """`epoch` is that of the engine's weights now."""

    def __init__(
        self, rules: Rules, block_manager: KVCacheManager, saves: Saves, lost_prefixes: LostPrefixes
    ) -> None:
        self._lost_prefixes = lost_prefixes
        self._rules, self._block_manager, self._saves = rules, block_manager, saves
        self._origins = Origins(rules, block_manager)

    def admit(self, prompt: Prompt, tables: Sequence[Sequence[int]], load: range) -> None:
        """vLLM has the tokens before `load`, and we load those in it."""
        prompt.start_over()
        prompt.own_hit, prompt.loaded = load.start, load.stop if load else 0
        self._origins.admit(prompt.model, tables, load)

    def step(self, prompt: Prompt, epoch: int, tokens: int, offers: Sequence[Offer]) -> None:
        """Adds to the saves of a step that computes so many of the request's tokens."""
        request, rules = prompt.request, self._rules
        if prompt.basis is Basis.UNCHECKED:
            if tokens == 0:  # vLLM offers the state that it has just loaded.
                return
            self._check_basis(prompt)
            prompt.examine_at = rules.hash_tokens
        if prompt.model.epoch != epoch:
            prompt.basis = Basis.UNKNOWN
        first = request.num_computed_tokens
        computed = first + tokens if tokens else 0
        if not offers and computed < prompt.examine_at:
            return
        whole = computed - computed % rules.hash_tokens
        prompt.examined = max(prompt.examined, min(whole, rules.hashed(request)))
        prompt.examine_at = prompt.examined + rules.hash_tokens
        model = prompt.model if prompt.basis is Basis.KNOWN else None
        # A loaded state inside a block is among these, because vLLM moves it to another block.
        unchanged = rules.floor(prompt.loaded_part or prompt.loaded)
        states = [block_id for _, block_id, end in offers if end > unchanged]
        written = range(max(first, self._end_of_replay(request)), first + tokens)
        self._origins.compute(request, model, written, states)
        if model and prompt.loaded_part:
            moved = [block_id for _, block_id, end in offers if end == prompt.loaded_part]
            self._origins.keep_loaded(prompt, moved)
        if model:
            self._saves.add(prompt, computed, offers)
            _keep_state_after_branch(prompt, computed)

    def preempt(self, prompt: Prompt) -> None:
        hashes = prompt.examined // self._rules.hash_tokens
        evict_uncomputed(self._block_manager, prompt.request, hashes)
        prompt.start_over()

    def finish(self, prompt: Prompt, epoch: int) -> None:
        if prompt.basis is Basis.KNOWN and prompt.model.epoch == epoch:
            self._saves.finish(prompt)

    def _end_of_replay(self, request: Request) -> int:
        """vLLM has gone back from there to rebuild a window, and leaves the cached blocks alone."""
        if self._rules.replay_tokens and request.replay_start:
            return int(request.replay_start + self._rules.replay_tokens)
        return 0

    def _check_basis(self, prompt: Prompt) -> None:
        computed = prompt.request.num_computed_tokens
        hit = self._end_of_replay(prompt.request) if self._rules.replay_tokens else computed
        if computed == 0:  # vLLM discards a hit that it would have to replay whole.
            prompt.own_hit = 0
        loaded = self._origins.loaded_blocks(prompt, hit)
        # A hit that is not replayed has got its window from another connector.
        if loaded is None or hit < max(prompt.own_hit, computed):
            prompt.basis = Basis.UNKNOWN
            return
        # After a failed load, vLLM computes from the first block that is missing.
        own = min(prompt.loaded, hit)
        prompt.basis, prompt.resumed = Basis.KNOWN, hit
        prompt.saved = prompt.loaded = max([own, *loaded.values()])
        inherited = {block_id for block_id, end in loaded.items() if end <= prompt.own_hit}
        if inherited and prompt.stored < prompt.own_hit:
            self._lost_prefixes.check(prompt, inherited)
        if self._rules.partial_blocks:
            self._check_partial_block(prompt, loaded)

    def _check_partial_block(self, prompt: Prompt, loaded: dict[int, int]) -> None:
        """A save of that block repeats its loaded bytes, so the managers must still have them."""
        rules, end = self._rules, prompt.loaded
        whole = rules.floor(end)
        if prompt.found.start < whole == rules.floor(prompt.found.stop):
            prompt.note_state(whole)  # The search has leased it, and vLLM will not offer it.
        if end == whole:
            return
        prompt.loaded_part = end
        if prompt.found.stop < end:
            prompt.saved = prompt.loaded = whole + rules.step
            block_ids = {block_id for block_id, tokens in loaded.items() if tokens == end}
            block_ids.update(self._origins.partial_blocks(prompt))
            self._lost_prefixes.check_partial(prompt, block_ids)


def _keep_state_after_branch(prompt: Prompt, computed: int) -> None:
    """With hashes finer than blocks, vLLM keeps the prompt's last state inside a block.

    Only a branch point gets one at a block's end. A request has one, so it moves on once passed.
    """
    request, rules = prompt.request, prompt.rules
    if rules.states and rules.hash_tokens < rules.step:
        end = min(rules.reusable(request.num_prompt_tokens), prompt.shareable())
        if rules.floor(request.shared_prefix_boundary) <= computed < end:
            prompt.passed_branch = request.shared_prefix_boundary
            keep_state_at(request, end)
