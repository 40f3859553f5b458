"""Lets the connector shorten a prefill's steps, and have vLLM ask for its hit once more.

vLLM asks for external tokens only while a request has no computed ones. So the request is
preempted, finds what it has computed in vLLM's prefix cache, and loads the rest. To its client and
in vLLM's metrics that is no preemption. Without a name of names.RACES, only the races are off.
Missing hook: a load that begins after a request's first step.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any

# Takes a request's id, its computed tokens and those of its next step, and returns at most those.
Clip = Callable[[str, int, int], int]


class PrefillControl:
    """`label` gives vLLM's name for a Source."""

    def __init__(self, scheduler: Any, label: Callable[[int], object]) -> None:
        self._scheduler, self._label = scheduler, label
        self._clip_chunk = scheduler._clip_prefill_chunk_end

    def around_each_step(self, before: Callable[[], None], after: Callable[[], None]) -> None:
        schedule = self._scheduler.schedule

        def schedule_between(*args: Any, **kwargs: Any) -> Any:
            before()
            step = schedule(*args, **kwargs)
            after()
            return step

        self._scheduler.schedule = schedule_between

    def set_clip(self, clip: Clip | None) -> None:
        """vLLM calls it for every running request in each step, so remove it when it is idle."""

        def clip_twice(request: Any, computed: int, tokens: int) -> int:
            if clip and tokens > 1:
                tokens = clip(request.request_id, computed, tokens)
            return int(self._clip_chunk(request, computed, tokens)) if tokens else 0

        self._scheduler._clip_prefill_chunk_end = clip_twice if clip else self._clip_chunk

    def requeue(self, request: Any) -> None:
        """Call it before a step, for a running request of which no step is under way."""
        scheduler = self._scheduler
        assert request.num_in_flight_tokens == 0
        scheduler.running.remove(request)
        collects_stats, scheduler.collect_stats = scheduler.collect_stats, False
        try:
            scheduler._preempt_request(request, time.monotonic())
        finally:
            scheduler.collect_stats = collects_stats

    def forget_preemption(self, request: Any) -> None:
        """Not before the admission, in which vLLM would count the request's own tokens as a hit."""
        request.num_preemptions -= 1

    def set_loaded_tokens(self, request: Any, tokens: int) -> None:
        """Those that its client is told, until its first token.

        vLLM ends the engine if the count exceeds the prompt, whose last token is always computed.
        """
        if stats := request.prefill_stats:
            most = stats.num_prompt_tokens - 1 - stats.num_local_cached_tokens
            stats.set(stats.num_prompt_tokens, stats.num_local_cached_tokens, min(tokens, most))

    def count_load(self, tokens_by_source: Mapping[int, int]) -> None:
        """Adds the load of a requeued request to vLLM's hits."""
        tokens = sum(tokens_by_source.values())
        if totals := self._scheduler.connector_prefix_cache_stats:
            by_source = {self._label(source): n for source, n in tokens_by_source.items()}
            totals.record(0, tokens, False, by_source)
            totals.requests -= 1  # It has been counted, with all its tokens as queries.
