"""Makes vLLM compute a prefix again that it once loaded, if the managers no longer have it.

Loaded blocks are never saved. A popular prefix stays in vLLM's cache, so after a drop or a restart
nobody would save it, and no other engine could reach the blocks that follow it.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from .._common.hosts import Answer
from .._common.messages import Question
from .prompt import Prompt

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager

# Requests are sampled, so a prefix is checked the more often the more it is used.
_PAUSE_S = 0.1


class LostPrefixes:
    """Asks about one prefix at a time, and never waits."""

    def __init__(
        self, ask: Callable[[Question], Answer], block_manager: KVCacheManager, timeout_s: float
    ) -> None:
        self._ask, self._block_manager, self._timeout_s = ask, block_manager, timeout_s
        self._answer: Answer | None = None
        self._block_ids: set[int] = set()
        self._asked_s = -_PAUSE_S
        self._log = RateLimitedLog()

    def check(self, prompt: Prompt, block_ids: set[int]) -> None:
        """The request has found these blocks in vLLM's cache, and an earlier one loaded them."""
        group = prompt.rules.chains[0]
        blocks = prompt.rules.groups[group].blocks(
            min(prompt.progress.loaded_tokens, prompt.shareable())
        )
        if blocks and self._is_due():
            self._start({group: prompt.keys(group, blocks)}, block_ids)

    def check_partial(self, prompt: Prompt, block_ids: set[int]) -> None:
        """The same for a partial block and its states."""
        if prompt.progress.loaded_part_tokens <= prompt.keyed() and self._is_due():
            keys = prompt.partial_keys([prompt.progress.loaded_part_tokens])
            self._start({prompt.rules.chains[0]: keys}, block_ids)

    def _is_due(self) -> bool:
        return not self._answer and time.monotonic() >= self._asked_s + _PAUSE_S

    def _start(self, keys: dict[int, Chain], block_ids: set[int]) -> None:
        self._asked_s, self._block_ids = time.monotonic(), block_ids
        try:
            self._answer = self._ask(Question(keys, lease=False))
        except Error as error:
            self._log.warn("cannot check a prefix that was loaded: %s", error)

    def poll(self) -> None:
        """A block may have another use by now. Evicting it then costs only a hit."""
        if self._answer is None:
            return
        try:
            sources = self._answer.poll()
            if sources is None and time.monotonic() < self._asked_s + self._timeout_s:
                return
            if sources and 0 in sources[0]:
                self._block_manager.evict_blocks(self._block_ids)
        except Error as error:
            self._log.warn("cannot check a prefix that was loaded: %s", error)
        self._answer.close()
        self._answer = None
