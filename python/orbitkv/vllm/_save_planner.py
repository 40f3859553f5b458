"""Follows what each request computes, and lets it save only what this engine's weights computed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ._lost_prefixes import LostPrefixes
from ._origins import Origins, evict_uncomputed
from ._prompt import Basis, Prompt
from ._rules import Rules
from ._saves import Offer, Saves

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager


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
        states = [block_id for _, block_id, end in offers if end > prompt.loaded]
        self._origins.compute(request, model, range(first, first + tokens), states)
        if model:
            self._saves.add(prompt, computed, offers)

    def preempt(self, prompt: Prompt) -> None:
        hashes = prompt.examined // self._rules.hash_tokens
        evict_uncomputed(self._block_manager, prompt.request, hashes)
        prompt.start_over()

    def finish(self, prompt: Prompt, epoch: int) -> None:
        if prompt.basis is Basis.KNOWN and prompt.model.epoch == epoch:
            self._saves.finish(prompt)

    def _check_basis(self, prompt: Prompt) -> None:
        computed, loaded = prompt.request.num_computed_tokens, self._origins.loaded_blocks(prompt)
        # To rebuild a window, vLLM goes back into its hit, and the check has missed that part.
        if loaded is None or computed < prompt.own_hit:
            prompt.basis = Basis.UNKNOWN
            return
        # After a failed load, vLLM computes from the first block that is missing.
        own = min(prompt.loaded, computed)
        prompt.basis = Basis.KNOWN
        prompt.saved = prompt.loaded = max([own, *loaded.values()])
        inherited = {block_id for block_id, end in loaded.items() if end <= prompt.own_hit}
        if inherited and prompt.stored < prompt.own_hit:
            self._lost_prefixes.check(prompt, inherited)
