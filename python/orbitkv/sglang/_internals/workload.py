"""Reads how fast SGLang prefills and how much it has queued, for _slow_hits.py.

Passing these totals to the backend or the linker would replace this module.
"""

from __future__ import annotations

import functools
import itertools
import logging
import weakref
from typing import TYPE_CHECKING

from ..._adapter.reasons import ALWAYS_LOAD
from .._pages import Lookup, PageCache
from .._slow_hits import Workload
from . import names, requests
from .registry import lacks

if TYPE_CHECKING:
    from sglang.srt.managers.req import Req
    from sglang.srt.managers.scheduler import Scheduler

# So many requests keep a GPU busy for longer than any load takes.
_MAX_COUNTED_REQUESTS = 256

# The latest of each request. The cache refers to it weakly, so it ends with the request.
_lookups: weakref.WeakKeyDictionary[Req, Lookup] = weakref.WeakKeyDictionary()


def announce_lookup(cache: PageCache, scheduler: Scheduler, request: Req) -> Lookup:
    may_skip = False
    if cache.slow_hits is not None and _is_readable():
        cache.slow_hits.observe(_workload(scheduler, request))
        # The time of an encoder is not measured.
        has_media = request.multimodal_inputs is not None
        may_skip = not has_media and not request.rid.startswith(ALWAYS_LOAD)
    lookup = Lookup(request.prefix_len, may_skip, trace=requests.follow(cache, request))
    _lookups[request] = cache.lookups[request.rid] = lookup
    return lookup


def _workload(scheduler: Scheduler, request: Req) -> Workload:
    backlog = 0
    if chunked := scheduler.chunked_req:
        backlog += chunked.seqlen - chunked.prefix_len
    for other in itertools.islice(scheduler.waiting_queue, _MAX_COUNTED_REQUESTS):
        if other is not request:
            _, loaded = scheduler.tree_cache.waiting_storage_span(other.cache_request_handle) or (
                0,
                0,
            )
            backlog += max(other.seqlen - max(other.num_matched_prefix_tokens, loaded), 0)
    return Workload(
        prefill_steps=scheduler.total_prefill_steps,
        prefill_tokens=scheduler.total_prefill_uncached_tokens,
        prefill_s=scheduler.total_prefill_busy_us / 1e6,
        backlog_tokens=backlog,
    )


@functools.cache
def _is_readable() -> bool:
    if missing := names.missing(names.WORKLOAD):
        logging.getLogger("orbitkv").warning("slow hits are loaded too, because %s", lacks(missing))
    return not missing
