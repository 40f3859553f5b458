"""Makes vLLM compute a prefix again that it once loaded, if the managers no longer have it.

Loaded blocks are never saved. A popular prefix stays in vLLM's cache, so after a drop or a restart
nobody would save it, and no other engine could reach the blocks that follow it.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from ..._client.cache import Source
from .managers import Managers, Probe
from .prompt import Prompt

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager

# Requests are sampled, so a prefix is checked the more often the more it is used.
_PAUSE_S = 0.1


class LostPrefixes:
    """Asks about one prefix at a time, and never waits."""

    def __init__(self, managers: Managers, block_manager: KVCacheManager) -> None:
        self._probe = Probe(managers, "cannot check a prefix that was loaded: %s")
        self._block_manager = block_manager
        self._block_ids: set[int] = set()

    def check(self, prompt: Prompt, block_ids: set[int]) -> None:
        """The request has found these blocks in vLLM's cache, and an earlier one loaded them."""
        group = prompt.rules.chains[0]
        blocks = prompt.rules.groups[group].blocks(
            min(prompt.progress.loaded_tokens, prompt.shareable())
        )
        if blocks and self._is_due():
            self._probe.ask({group: prompt.keys(group, blocks)})
            self._block_ids = block_ids

    def check_partial(self, prompt: Prompt, block_ids: set[int]) -> None:
        """The same for a partial block and its states."""
        if prompt.progress.loaded_part_tokens <= prompt.keyed() and self._is_due():
            keys = prompt.partial_keys([prompt.progress.loaded_part_tokens])
            self._probe.ask({prompt.rules.chains[0]: keys})
            self._block_ids = block_ids

    def _is_due(self) -> bool:
        return not self._probe and time.monotonic() >= self._probe.asked_s + _PAUSE_S

    def poll(self) -> None:
        """A block may have another use by now. Evicting it then costs only a hit."""
        if any(Source.MISS in sources for sources in self._probe.poll()):
            self._block_manager.evict_blocks(self._block_ids)
