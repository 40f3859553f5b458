"""Hides the KV cache of older weights if SGLang could not flush it after an update.

A pending transfer makes SGLang refuse that flush, when it has already written the weights. Pipeline
stages cannot end their transfers within the call; see transfers.py. Until a flush succeeds, all
requests then get a key that no node of the radix tree has, and the old nodes are evicted in time.

A stage does not learn whether the others have flushed, and all must use the same keys. So there,
only a flush on which they have voted counts.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from sglang.srt.managers.mm_schedule import clear_mm_embedding_cache
from sglang.srt.managers.scheduler_components.request_list import ListKind

from .._weights import WEIGHTS
from . import linking, resave, transfers
from .holding import cancel_loads

if TYPE_CHECKING:
    from sglang.srt.managers.req import Req
    from sglang.srt.managers.scheduler import Scheduler

_MARKER = "|orbitkv-update:"


class StaleGuard:
    """One for each process. Only the scheduler's thread may call it."""

    def __init__(self) -> None:
        self._updates = 0
        self._is_hiding = False
        self._has_had_requests = False  # since the last flush that counts

    def rekey(self, request: Req) -> None:
        """For a new request. No client's key may pass as that of a later update."""
        self._has_had_requests = True
        if request.extra_key:
            request.extra_key = request.extra_key.replace(_MARKER, _MARKER + "-")
        if self._is_hiding:
            self._mark(request)

    def after_flush(self, scheduler: Scheduler, has_voted: bool) -> None:
        if has_voted or not _has_stages(scheduler):
            self._is_hiding, self._has_had_requests = False, bool(scheduler.waiting_queue)

    def flush_after_update(
        self,
        flush: Callable[..., tuple[bool, str]],
        updater: object,
        update: Any,
        success: bool,
        message: str,
    ) -> tuple[bool, str]:
        result = flush(updater, update, success, message)
        assert WEIGHTS.scheduler is not None
        scheduler = WEIGHTS.scheduler.scheduler
        tree = scheduler.tree_cache
        if not update.flush_cache or not (linking.linker_of(tree) or resave.backend_of(tree)):
            return result
        if not self._has_had_requests:
            return result
        is_refused = result != (success, message)
        if is_refused or _has_stages(scheduler):
            self._hide(scheduler)
        if is_refused and _has_only_queued_requests(scheduler):
            return success, message  # Without the transfers, SGLang would have flushed.
        return result

    def _hide(self, scheduler: Scheduler) -> None:
        self._updates += 1
        self._is_hiding = True
        clear_mm_embedding_cache()
        cancel_loads(scheduler)
        for request in scheduler.waiting_queue:
            self._mark(request)
            _end_lookups(scheduler.tree_cache, request)

    def _mark(self, request: Req) -> None:
        request.extra_key = f"{request.extra_key or ''}{_MARKER}{self._updates}"


def _end_lookups(tree: Any, request: Req) -> None:
    """Nothing is stored under its new key yet.

    The first stage alone would issue a second prefetch ticket, and then wait for the others.
    """
    request.storage_prefetch_last_match_len = 0
    if linking.linker_of(tree):
        linking.forget_lookups(request)
    elif tree.pp_rank == 0 and tree.cache_controller.pp_prefetch_command_group is not None:
        tree.bind_prefetch_ticket(request.rid, False)


def _has_stages(scheduler: Scheduler) -> bool:
    return bool(getattr(scheduler.tree_cache, "pp_size", 1) > 1)


def _has_only_queued_requests(scheduler: Scheduler) -> bool:
    """Any other request, and any streaming session, keeps the KV that it has."""
    if transfers.has_work(scheduler) or scheduler.tree_cache.session.slots:
        return False
    lists = scheduler.request_lists()
    return not any(lists[kind] for kind in lists.keys() - {ListKind.WAITING, ListKind.DEFERRED})


STALE = StaleGuard()
