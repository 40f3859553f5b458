"""Finds the HiCache settings that lose hits or waste memory."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

_RECOMMENDED_THRESHOLD = 64


class HiCacheSettings(NamedTuple):
    """As SGLang has resolved them."""

    is_buffer_only: bool
    is_write_through: bool
    prefetch_policy: str
    prefetch_threshold: int
    page_tokens: int
    host_tokens: int
    device_tokens: int
    context_tokens: int


def advice(settings: HiCacheSettings) -> Iterator[str]:
    longest = min(settings.context_tokens, settings.device_tokens)
    if not settings.is_buffer_only:
        yield (
            "HiCache's host pool keeps a second copy of the manager's pages, and a long queue "
            "evicts prefetched pages from it (pass --hicache-host-memory-mode buffer_only)"
        )
    if settings.host_tokens < longest:
        ratio = math.ceil(100 * longest / settings.device_tokens) / 100
        yield (
            f"HiCache's host pool holds {settings.host_tokens} tokens, but a prompt can have "
            f"{longest}, and a hit that does not fit is recomputed (pass --hicache-ratio {ratio} "
            "without --hicache-size, or lower --context-length)"
        )
    if settings.prefetch_policy != "wait_complete":
        yield (
            "queued requests stop waiting for their cached pages and recompute them (pass "
            "--hicache-storage-prefetch-policy wait_complete)"
        )
    if settings.prefetch_threshold > max(settings.page_tokens, _RECOMMENDED_THRESHOLD):
        yield (
            f"hits below {settings.prefetch_threshold} tokens are recomputed (set "
            f'"prefetch_threshold": {_RECOMMENDED_THRESHOLD} in '
            "--hicache-storage-backend-extra-config)"
        )
    if not settings.is_write_through:
        yield (
            "pages are not saved when they are computed, so other engines miss them (pass "
            "--hicache-write-policy write_through)"
        )
