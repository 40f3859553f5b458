"""Decides when a request's blocks appear in KV events, from which routers learn of them.

There are two streams. The manager's own needs the tokens of each block. vLLM's gets the manager's
blocks through events.py. Without vLLM's KV events, every method does nothing.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ..._client.errors import Error, RateLimitedLog
from .._common.messages import MARKS
from .managers import Managers
from .prompt import Prompt
from .saves import Saves

if TYPE_CHECKING:
    from vllm.v1.core.block_pool import BlockPool

    from .events import Events


class Routers:
    def __init__(self, managers: Managers, saves: Saves, block_tokens: int) -> None:
        self._geometry, self._saves, self._block_tokens = managers.geometry, saves, block_tokens
        self._namespace = managers.local.namespaces[self._geometry.group]
        self._topic = ""  # on the manager's own stream
        self._events: Events | None = None
        self._in_prefill: dict[str, Prompt] = {}
        self._log = RateLimitedLog()

    def join_managers_stream(self, topic: str) -> None:
        if topic and self._geometry.has_vllm_hashes:
            self._topic = topic
            self._namespace.describe([], [], self._block_tokens, topic=topic)

    def join_vllms_stream(self, pool: BlockPool, generation: bytes) -> None:
        from .events import Events  # Unlike this module, it needs vLLM's classes for events.

        if self._geometry.group != MARKS:
            self._events = Events(
                self._namespace, self._geometry, self._block_tokens, pool, generation
            )

    @property
    def need_steps(self) -> bool:
        return self._events is not None and self._events.needs_steps

    def describe(self, prompt: Prompt) -> None:
        """Call it before the prompt's blocks are searched for or saved."""
        try:
            if self._topic:
                prompt.describe(self._namespace, self._geometry.group, self._topic)
        except Error as error:
            self._log.warn("KV events lack tokens: %s", error)

    def admit(self, prompt: Prompt) -> None:
        if self._events:
            self._in_prefill[prompt.request.request_id] = prompt

    def step(self, scheduled_tokens: Mapping[str, int]) -> None:
        """Publishes the prompts that this step completes.

        Generated blocks wait for the end of their request. Until then vLLM has them anyway.
        """
        for request_id, prompt in list(self._in_prefill.items()):
            computed = prompt.request.num_computed_tokens + scheduled_tokens.get(request_id, 0)
            if computed >= prompt.request.num_prompt_tokens:
                self.publish(prompt)

    def publish(self, prompt: Prompt) -> None:
        if self._events:
            self._in_prefill.pop(prompt.request.request_id, None)
            self._saves.afterwards(functools.partial(self._events.offer, prompt))

    def take_events(self, busy: bool) -> Sequence[Any]:
        return self._events.take(busy) if self._events else ()

    def note_reset(self) -> None:
        """When vLLM resets its prefix cache, routers forget the manager's blocks too."""
        if self._events:
            self._events.note_reset()

    def follow_weights(self, generation: bytes) -> None:
        if self._events:
            self._events.follow_weights(generation)
