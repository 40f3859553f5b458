"""Makes SGLang save a prefix again that it still holds, after the managers have lost it.

SGLang offers each page once. So a request that hits in the radix tree puts a check into the queue
of saves, where it runs after the earlier saves of its prefix. SGLang reduces the result of each
entry of that queue to the minimum of all ranks, so they act alike, with no collective of our own.
In the mode `cache`, later pipeline stages take the result of the first.

A call by which a backend reports lost pages to the tree would replace this module.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable
from typing import Any

from sglang.srt.managers.cache_controller import StorageOperation
from sglang.srt.plugins.hook_registry import HookType

from .._pages import MAX_PENDING_CHECKS, MAX_QUEUED_S
from .._storage import OrbitKVStorage
from .registry import Hook, are_applied

TREE = "sglang.srt.mem_cache.unified_radix_cache.UnifiedRadixCache"
_CONTROLLER = "sglang.srt.managers.cache_controller.HiCacheController"


class _Check(StorageOperation):  # type: ignore[misc]
    """Its completed_tokens are those of the prefix that needs no second save."""

    def __init__(self, node: int, pages: list[str]) -> None:
        super().__init__(None, [], hash_value=pages)
        self.node = node


# By backend and id. Only the scheduler's thread uses them, and they are equal on all ranks.
_pending: weakref.WeakKeyDictionary[OrbitKVStorage, dict[int, _Check]] = weakref.WeakKeyDictionary()


def backend_of(tree: Any) -> OrbitKVStorage | None:
    controller = getattr(tree, "cache_controller", None)
    backend = getattr(controller, "storage_backend", None)
    return backend if isinstance(backend, OrbitKVStorage) else None


def _checks_of(tree: Any) -> dict[int, _Check]:
    if backend := backend_of(tree):
        return _pending.setdefault(backend, {})
    return {}


def pages_through(tree: Any, node: int) -> list[str]:
    """The keys from the root to the end of this node."""
    return [*tree.get_prefix_hash_values(node), *tree.tree_core.get_hash_values(node)]


def queue_check(tree: Any, node: int, pages: list[str]) -> None:
    """Nothing that differs between ranks, such as a clock, may decide whether one is queued."""
    if not tree.enable_storage or not pages or not are_applied(HOOKS):
        return
    checks = _checks_of(tree)
    if len(checks) >= MAX_PENDING_CHECKS or any(each.node == node for each in checks.values()):
        return
    check = _Check(node, pages)
    checks[check.id] = check
    tree.cache_controller.backup_queue.put(check)


def _run(save: Callable[[Any, Any], None], controller: Any, operation: Any) -> None:
    """In the thread that saves."""
    if not isinstance(operation, _Check):
        save(controller, operation)
        return
    intact = len(operation.hash_value)
    is_late = time.perf_counter() - operation.enqueue_time > MAX_QUEUED_S
    if not is_late and not controller.backup_skip:
        intact = controller.storage_backend.intact_pages(operation.hash_value)
    operation.completed_tokens = intact * controller.page_size


def _checked_tokens(_result: object, tree: Any, operation_id: int) -> int | None:
    if check := _checks_of(tree).get(operation_id):
        return int(len(check.hash_value) * tree.page_size)
    return None


def _finish(finish_save: Callable[..., None], tree: Any, operation: Any, **result: Any) -> None:
    if not isinstance(operation, _Check):
        finish_save(tree, operation, **result)
        return
    backend, check = backend_of(tree), _checks_of(tree).pop(operation.id, None)
    if backend is None or check is None or tree.cache_controller.storage_stop_event.is_set():
        return  # The backend is being detached, and each rank empties its queue alone.
    lost = check.hash_value[result["agreed_tokens"] // tree.page_size :]
    if not lost or not _is_in_tree(tree, check):
        return
    nodes = nodes_with_last(tree, check.node, len(lost))
    for node in nodes:
        backend.expect_again(tree.tree_core.get_hash_values(node))
    if tree.buffer_pipeline is None:
        _save_from_host(tree, nodes)
        return
    for pool in tree.cache_controller.mem_pool_host.entry_map:
        tree.storage_existence_cache.pool(pool).invalidate_beyond(lost, 0)
    tree.request_buffer_backup(check.node)


def _is_in_tree(tree: Any, check: _Check) -> bool:
    """A check locks nothing, so its node may have been evicted. A split node keeps its end."""
    try:
        return bool(tree.get_last_hash_value(check.node) == check.hash_value[-1])
    except KeyError:
        return False


def nodes_with_last(tree: Any, node: int, pages: int) -> list[int]:
    """The nodes that hold the last pages of the path to `node`. Parents come first."""
    nodes = []
    while pages > 0 and not tree.is_root(node):
        nodes.append(node)
        pages -= len(tree.tree_core.get_hash_values(node))
        node = tree.tree_core.get_parent_node_id(node)
    return nodes[::-1]


def _save_from_host(tree: Any, nodes: list[int]) -> None:
    # A node counts as backed up once its copy to the host begins. SGLang saves it when that ends.
    busy = {node for copy in tree.ongoing_write_through.values() for node in copy.publish_node_ids}
    busy |= {node for node, _lock in tree.ongoing_backup.values()}
    for node in nodes:
        if not tree.is_backuped(node):
            return  # With write_back it is only on the device, so no lookup could reach the rest.
        if node not in busy:
            tree.write_backup_storage(node)


def _after_pipeline_lookup(_result: object, tree: Any, request: Any) -> None:
    """With pipeline parallelism, SGLang would go on believing in pages that a lookup has missed."""
    if backend_of(tree):
        lookup = tree.cache_controller.pp_prefetch_states[request.rid].operation
        tree._invalidate_absent_from_hit_query(lookup)


def _after_reset(_result: object, tree: Any) -> None:
    """SGLang has emptied the tree and the queue."""
    if backend := backend_of(tree):
        _checks_of(tree).clear()
        backend.drops.engine_is_empty()


HOOKS = (
    Hook(HookType.AROUND, f"{_CONTROLLER}._page_backup_or_log", _run),
    Hook(HookType.AFTER, f"{TREE}._backup_requested_tokens_of", _checked_tokens),
    Hook(HookType.AROUND, f"{TREE}._finish_backup_ack", _finish),
    Hook(HookType.AFTER, f"{TREE}._finish_pp_prefetch", _after_pipeline_lookup),
    Hook(HookType.AFTER, f"{TREE}._reset_full", _after_reset),
)
