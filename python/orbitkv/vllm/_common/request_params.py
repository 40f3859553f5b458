"""The entries of a request's kv_transfer_params that limit or force its loads and saves.

They come from a client, so a malformed one is ignored, as vLLM's own offloading does.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from ..._adapter.reasons import ALWAYS_LOAD
from ..._client.errors import RateLimitedLog

if TYPE_CHECKING:
    from vllm.v1.request import Request

NO_LIMIT = sys.maxsize

_log = RateLimitedLog()


def max_load_tokens(request: Request) -> int:
    """The most tokens to load, beyond vLLM's own hit."""
    return _limit(request, "max_load_tokens")


def max_offload_tokens(request: Request) -> int:
    """No token at or after this position is saved."""
    return _limit(request, "max_offload_tokens")


def always_loads(request: Request) -> bool:
    return _entry(request, ALWAYS_LOAD) is True


def _entry(request: Request, name: str) -> object:
    params = getattr(request, "kv_transfer_params", None)
    return params.get(name) if isinstance(params, dict) else None


def _limit(request: Request, name: str) -> int:
    value = _entry(request, name)
    if type(value) is int and value >= 0:
        return min(value, NO_LIMIT)
    if value is not None:
        _log.warn("%s in kv_transfer_params is ignored: it must be an integer of 0 or more", name)
    return NO_LIMIT
