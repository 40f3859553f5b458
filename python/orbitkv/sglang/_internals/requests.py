"""Follows each request from its arrival to its end, for its debug line.

A call of the backend or the linker at a request's end would replace this module.
"""

from __future__ import annotations

import functools
import logging
import weakref
from typing import TYPE_CHECKING

from sglang.srt.plugins.hook_registry import HookType

from ..._adapter.request_line import never_raises
from .._pages import PageCache
from .._request_log import RequestLog, RequestTrace
from . import names
from .registry import Hook, lacks

if TYPE_CHECKING:
    from sglang.srt.managers.req import Req

_RETIRER = "sglang.srt.managers.scheduler_components.request_retirer.RequestRetirer"

_traces: weakref.WeakKeyDictionary[Req, tuple[RequestLog, RequestTrace]]
_traces = weakref.WeakKeyDictionary()


@never_raises
def follow(cache: PageCache, request: Req) -> RequestTrace | None:
    """None if nothing is logged, or if the request has already been prefilled once."""
    log = cache.request_log
    if not log.is_on or not _is_readable():
        return None
    if request._cache_breakdown_computed:
        if request in _traces:
            log.end_loads(_traces[request][1])
        return None
    if request not in _traces:
        trace = log.begin(request.rid, len(request.origin_input_ids), cache.page_tokens)
        _traces[request] = log, trace
    return _traces[request][1]


@never_raises
def _on_end(_retirer: object, request: Req, *_args: object, **_kwargs: object) -> None:
    if not _traces or request not in _traces:
        return
    log, trace = _traces.pop(request)
    if request._cache_breakdown_computed:
        own_hit = request.cached_tokens_device + request.cached_tokens_host
        log.finish(trace, own_hit, request.cached_tokens_storage, has_run=True)
    else:
        log.finish(trace, request.prefix_len, 0, has_run=False)


@functools.cache
def _is_readable() -> bool:
    if missing := names.missing(names.REQUEST_LOG):
        logging.getLogger("orbitkv").warning("OrbitKV logs no requests, because %s", lacks(missing))
    return not missing


HOOKS = (
    Hook(HookType.BEFORE, f"{_RETIRER}.release", _on_end),
    Hook(HookType.BEFORE, f"{_RETIRER}.abort_retracted", _on_end),
)
