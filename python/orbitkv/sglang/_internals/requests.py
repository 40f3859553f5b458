"""Follows each request from its arrival to its end, for its debug line and the manager's counts.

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
_uncounted: weakref.WeakKeyDictionary[Req, PageCache] = weakref.WeakKeyDictionary()


@never_raises
def follow(cache: PageCache, request: Req) -> RequestTrace | None:
    """None if nothing is logged, or if the request has already been prefilled once."""
    log = cache.request_log
    if not _is_readable():
        return None
    _uncounted[request] = cache
    if not log.is_on:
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
    if not _uncounted or request not in _uncounted:
        return
    cache, has_run = _uncounted.pop(request), request._cache_breakdown_computed
    if has_run:
        own_hit = request.cached_tokens_device + request.cached_tokens_host
        loaded = request.cached_tokens_storage
        cache.count_prefill(len(request.origin_input_ids), own_hit, loaded)
    else:
        own_hit, loaded = request.prefix_len, 0
    if request in _traces:
        log, trace = _traces.pop(request)
        log.finish(trace, own_hit, loaded, has_run)


@functools.cache
def _is_readable() -> bool:
    if missing := names.missing(names.REQUEST_LOG):
        template = "OrbitKV logs no requests, and counts no prompt tokens, because %s"
        logging.getLogger("orbitkv").warning(template, lacks(missing))
    return not missing


HOOKS = (
    Hook(HookType.BEFORE, f"{_RETIRER}.release", _on_end),
    Hook(HookType.BEFORE, f"{_RETIRER}.abort_retracted", _on_end),
)
