"""Reads and changes state of vLLM's scheduler that is not meant for connectors."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ..._adapter.frames import from_caller


def find_scheduler() -> Any:
    """The one that is calling the connector, or None if it does not derive from vLLM's.

    No hook passes it.
    """
    return from_caller("Scheduler")


def end_walks_early(scheduler: Any, goes_on: Callable[[], bool]) -> None:
    """Makes vLLM stop asking about its queue in a step. Requests that hold blocks still run.

    Otherwise it looks up every queued prompt in each step in which a free place waits for a hit.
    Missing hook: an answer of get_num_new_matched_tokens() that ends the walk.
    """
    next_queue = getattr(scheduler, "_next_waiting_queue", None)
    if next_queue is None:
        return

    def next_queue_or_none(*args: Any, **kwargs: Any) -> Any:
        return next_queue(*args, **kwargs) if goes_on() else ()

    scheduler._next_waiting_queue = next_queue_or_none


def keep_state_at(request: Any, tokens: int) -> None:
    """Makes vLLM end a step after so many tokens, and keep the windows and states there.

    vLLM does that only where its own cache shows a branch, but the managers know more prompts.
    Missing hook: a branch point in the result of get_num_new_matched_tokens().
    """
    request.shared_prefix_boundary = max(request.shared_prefix_boundary, tokens)


def free_unread_blocks(block_manager: Any, request_id: str, group: int, tokens: int) -> None:
    """Takes from a request the blocks before the window that the group has after so many tokens.

    For a load, vLLM allocates a draft's whole window, and later puts it into its prefix cache.
    Missing hook: the blocks that a load leaves out.
    """
    manager = block_manager.coordinator.single_type_managers[group]
    manager.remove_skipped_blocks(request_id, tokens)


def has_streaming_input(request: Any) -> bool:
    """The recurrent state of such a request may not match its hashes.

    vLLM discards the token that ends a turn, but a step under way has already added it to the
    state. The keys and values that later layers compute from that state are incorrect too.
    """
    return bool(getattr(request, "resumable", False))


def allow_another_load(request: Any) -> None:
    """From 0.36 on, vLLM ignores any answer for a request whose load has failed, to end any loop.

    The caller must limit the tries instead. Missing hook: a number of tries for each connector.
    """
    request.has_failed_kv_load = False


def count_hit_again(request: Any) -> None:
    """After a failed load, so that `cached_tokens` has only what the request's next try finds.

    vLLM counts a hit only before a request's first preemption.
    This needs no hook: vLLM should take back the tokens of a failed load.
    """
    request.num_preemptions = max(request.num_preemptions - 1, 0)


def end_stale_reservations(scheduler: Any) -> None:
    """Makes vLLM stop reserving room for queued requests that have no blocks.

    When vLLM discards a failed load, it goes on reserving room for the whole prompt until the
    request runs. No load may use that room, not even the request's own next one. A load that does
    not fit stops the queue, so the engine could wait forever.
    This needs no hook: vLLM should end the reservation when it frees the blocks.
    """
    parked = getattr(scheduler, "_parked_reservations", ())  # since 0.34
    for request in [*parked, *scheduler._inflight_prefills]:
        if request.num_computed_tokens == 0 and request.status.name in ("WAITING", "PREEMPTED"):
            scheduler._inflight_prefills.discard(request)
            if request in parked:
                scheduler._unreserve_parked(request)


def evict_uncomputed(block_manager: Any, request: Any, computed_hashes: int) -> None:
    """Removes from vLLM's prefix cache what a preempted request has not computed.

    vLLM hashes a block when it schedules it. With priorities it can then withdraw the request from
    that step, and keeps the block. It admits no request in a step with a preemption, so nothing has
    used the block yet. Equal blocks of other requests go too, because they cannot be told apart.
    This needs no hook: vLLM should evict them itself.
    """
    pool = block_manager.block_pool
    for group in block_manager.kv_cache_config.prefix_cacheable_group_ids:
        for block_hash in request.block_hashes[computed_hashes:]:
            evicted: set[int] = set()
            while (found := pool.get_cached_block(block_hash, [group])) is not None:
                assert found[0].block_id not in evicted, "vLLM has kept an evicted block"
                evicted.add(found[0].block_id)
                block_manager.evict_blocks({found[0].block_id})
