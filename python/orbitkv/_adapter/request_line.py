"""The line that an adapter logs at debug level for each request, when that request ends.

It describes the first prefill, so it leaves out what a preempted request loads later.
"""

from __future__ import annotations

import enum
import functools
import logging
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass
from typing import ParamSpec, TypeVar

from .._client.cache import Source
from .._client.errors import RateLimitedLog
from .reasons import Reason

# As in orbitkv_cache_tier_block_requests_total.
_TIERS = {Source.DRAM: "ram", Source.SSD: "ssd", Source.PEER: "remote"}
_MAX_ID_CHARS = 256

_P = ParamSpec("_P")
_T = TypeVar("_T")

_log = RateLimitedLog()


def never_raises(gather: Callable[_P, _T]) -> Callable[_P, _T | None]:
    """For each entry into the code that gathers a line. An exception would stop the engine."""

    @functools.wraps(gather)
    def guarded(*args: _P.args, **kwargs: _P.kwargs) -> _T | None:
        try:
            return gather(*args, **kwargs)
        except Exception as error:
            _log.warn("the request log has failed (please report this bug): %r", error)
            return None

    return guarded


class Stop(enum.Enum):
    """Why a request has loaded no more, unless the adapter has declined to for a Reason."""

    COMPLETE = enum.auto()  # No block was left to load.
    # These four are also miss reasons of the manager. It tells an engine only whether a limit
    # applied, so BUDGET includes pool_full, and NOT_CACHED a tier that fails during the lookup.
    NOT_CACHED = enum.auto()
    BUDGET = enum.auto()
    DEADLINE = enum.auto()
    CANCELLED = enum.auto()
    NO_WINDOW_OR_STATE = enum.auto()  # A hybrid model's full attention is cached beyond the hit.
    UNAVAILABLE = enum.auto()  # The lookup has failed.
    LOAD_FAILED = enum.auto()  # Blocks were found, but did not arrive.
    ENGINE_CHOICE = enum.auto()  # The engine has not asked for the rest, or has not used it.


@dataclass(eq=False)
class RequestLine:
    request_id: str
    prompt_tokens: int
    engine_hit: int = 0
    loaded: int = 0
    # The Source of each block from the first loaded one on. There may be more than were loaded.
    sources: bytes = b""
    block_tokens: int = 1
    wait_s: float = 0  # in lookups and loads
    stop: Stop | Reason = Stop.CANCELLED

    def fields(self) -> dict[str, int | float | str]:
        return {
            "id": _as_word(self.request_id),
            "prompt_tokens": self.prompt_tokens,
            "engine_hit": self.engine_hit,
            "loaded": self.loaded,
            **{tier: self._tokens_from(source) for source, tier in _TIERS.items()},
            "wait_ms": round(1000.0 * self.wait_s, 1),
            "stop": self.stop.name.lower(),
        }

    def log(self, logger: logging.Logger) -> None:
        words = (f"{name}={value}" for name, value in self.fields().items())
        logger.debug("OrbitKV request %s", " ".join(words))

    def _tokens_from(self, source: Source) -> int:
        whole, rest = divmod(self.loaded, self.block_tokens)
        tokens = self.sources.count(source, 0, whole) * self.block_tokens
        return tokens + self.sources.count(source, whole, whole + 1) * rest


def _as_word(request_id: str) -> str:
    """A client chooses the id. Percent-encoded, it cannot add a field, a line or an escape."""
    return urllib.parse.quote(str(request_id)[:_MAX_ID_CHARS], safe=":/", errors="replace")
