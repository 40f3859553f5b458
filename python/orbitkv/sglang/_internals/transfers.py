"""Ends the pending loads and saves before SGLang checks whether it is idle.

SGLang refuses a flush or a release of memory while a transfer is pending, and a paused engine ends
none. A weight update flushes after it has written the weights, so they would then use the KV cache
of the old ones. A flush that ends the transfers itself would replace this module.

All ranks of an attention group take the same steps, because each poll is a collective.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING

from sglang.srt.managers.scheduler_components.request_list import PD_KINDS, ListKind

from . import linking, resave
from .holding import cancel_loads

if TYPE_CHECKING:
    from sglang.srt.managers.scheduler import Scheduler

# Ranks must poll equally often, so a count limits the wait, to at least 30 s.
_POLLS, _POLL_S = 6000, 0.005


def end_transfers(scheduler: Scheduler) -> None:
    """Cancels the loads and waits for the saves, unless SGLang has another reason to refuse."""
    if not _has_transfers(scheduler) or has_work(scheduler):
        return
    tree = scheduler.tree_cache
    cancel_loads(scheduler)
    look_up_again(scheduler)
    for _ in range(_POLLS):
        tree.check_hicache_events()
        if not _has_transfers(scheduler):
            return
        time.sleep(_POLL_S)
    logging.getLogger("orbitkv").warning(
        "a copy has not ended within %d s, so SGLang cannot flush its cache (resume or restart "
        "the manager, and call /flush_cache)",
        _POLLS * _POLL_S,
    )


def look_up_again(scheduler: Scheduler) -> None:
    """The queued requests have lost their pages. Their lookups begin when generation continues."""
    if not _is_polled_here(scheduler):
        return
    tree = scheduler.tree_cache
    for request in scheduler.waiting_queue:
        if linking.linker_of(tree):
            linking.forget_lookups(request)
        else:
            request.storage_prefetch_retry_attempts = 0
            tree.storage_prefetch_retries.refetch(request.rid)


def poll_while_paused(_result: object, scheduler: Scheduler) -> None:
    """A flush with a timeout waits in the scheduler's loop."""
    if _has_transfers(scheduler):
        scheduler.tree_cache.check_hicache_events()


def _is_polled_here(scheduler: Scheduler) -> bool:
    """A pipeline stage handles a call before the next stage gets it, but needs that one's polls."""
    tree = scheduler.tree_cache
    return bool((linking.linker_of(tree) or resave.backend_of(tree)) and tree.pp_size == 1)


def _has_transfers(scheduler: Scheduler) -> bool:
    if not _is_polled_here(scheduler):
        return False
    tree = scheduler.tree_cache
    if linking.linker_of(tree):
        return bool(tree.linker.pending_offloads or tree.linker.prefetches)
    return bool(tree.transfers_in_flight())


def has_work(scheduler: Scheduler) -> bool:
    """The test for a health check leaves out the transfers, and the queues of P/D."""
    is_paused = scheduler.pause_state.paused
    if not scheduler.is_fully_idle(for_health_check=True, ignore_waiting=is_paused):
        return True
    queues = scheduler.request_lists()
    return any(queues.get(kind) for kind in PD_KINDS - {ListKind.PD_HELD})
