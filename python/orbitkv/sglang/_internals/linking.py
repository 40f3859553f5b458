"""The hooks of the linker. Only _on_arrival() does anything in an engine without it.

SGLang loads a request's pages when it arrives, into device memory that a long queue overflows. Here
a load begins only when SGLang would otherwise prefill the request, so there is room for it.

All ranks take the same decisions, because these read only state on which SGLang's ranks agree.
"""

from __future__ import annotations

import dataclasses
import functools
import importlib
import time
import weakref
from collections.abc import Callable
from typing import Any

import torch
from sglang.srt.mem_cache.radix_cache import RadixKey
from sglang.srt.mem_cache.unified_cache import unified_cache_linker
from sglang.srt.mem_cache.unified_cache.component_type import ComponentType
from sglang.srt.mem_cache.utils import get_storage_hash_str
from sglang.srt.plugins.hook_registry import HookType
from sglang.srt.session.streaming_session import is_virtual_node

from .._device import STATE_POOL, WINDOW_POOL
from .._linker import OrbitKVLinker
from .._pages import FIRST_POOL, MAX_PENDING_CHECKS, Lookup
from .._weights import WEIGHTS
from . import names, requests
from .registry import Hook
from .resave import backend_of, nodes_with_last, pages_through
from .workload import announce_lookup

_SCHEDULER = "sglang.srt.managers.scheduler.Scheduler"
_ADDER = "sglang.srt.managers.scheduler_components.prefill_admission.PrefillAdder"
_WRAPPER = "sglang.srt.mem_cache.unified_cache.unified_cache_linker.UnifiedCacheLinkerWrapper"
_MAX_PREFETCHES = 64
# A request is looked up again if pages that it has found are evicted before it runs.
_MAX_LOOKUPS = 3


@dataclasses.dataclass
class _Lookups:
    """Those of a request since it was last queued."""

    count: int = 0
    # At the latest one: the request's prefix on the device, and what SGLang charged it.
    prefix_tokens: int = 0
    charged_tokens: int = 0
    # For a hybrid model: the latest one's result on this rank, until the ranks have compared it.
    hit: Lookup | None = None
    # The length after which the prompt leaves the stored pages of full attention.
    branch_tokens: int = 0


_lookups: weakref.WeakKeyDictionary[Any, _Lookups] = weakref.WeakKeyDictionary()


def linker_of(tree: Any) -> OrbitKVLinker | None:
    linker = getattr(getattr(tree, "linker", None), "cache_linker", None)
    return linker if isinstance(linker, OrbitKVLinker) else None


def forget_lookups(request: Any) -> None:
    _lookups.pop(request, None)


def _on_arrival(
    prefetch: Callable[..., object], scheduler: Any, request: Any, *args: Any, **kwargs: Any
) -> object:
    """A request that is retracted arrives again."""
    tree = scheduler.tree_cache
    linker = linker_of(tree)
    if linker is None:
        if backend := backend_of(tree):
            announce_lookup(backend, scheduler, request)
        return prefetch(scheduler, request, *args, **kwargs)
    forget_lookups(request)
    requests.follow(linker, request)
    if request.kv_hints is not None:
        _match_prefix(request, tree)
        key = RadixKey.from_req(
            request, request.full_untruncated_fill_ids, is_bigram=tree.tree_core.is_eagle
        )
        key = key.page_aligned(tree.page_size)
        pages = get_storage_hash_str(key, None, page_size=tree.page_size) if len(key) else []
        cached = request.prefix_len // tree.page_size
        linker.apply_hints(request.kv_hints, pages[:cached], pages[cached:])
    return None


def _match_prefix(request: Any, tree: Any) -> None:
    """It only looks, and reserves no recurrent state."""
    if _has_match_modes():
        modes = importlib.import_module("sglang.srt.mem_cache.prefill_match").PrefixMatchMode
        request.init_next_round_input(tree, match_mode=modes.PROBE)
    else:
        request.init_next_round_input(tree, cow_mamba=False)


@functools.cache
def _has_match_modes() -> bool:
    return not names.missing(names.MATCH_MODE)


@functools.cache
def _has_cuts() -> bool:
    return not names.missing(names.CUTS)


def _on_turn(select: Callable[..., object], adder: Any, request: Any, **charges: Any) -> object:
    """`select` decides whether the request fits, and returns its admission or a refusal."""
    linker = linker_of(adder.tree_cache)
    if linker is None:
        return select(adder, request, **charges)
    _keep_branch_point(adder, request)
    admission = select(adder, request, **charges)
    postponement = _load_first(linker, admission, adder, request, charges)
    return admission if postponement is None else postponement


def _keep_branch_point(adder: Any, request: Any) -> None:
    """Makes SGLang keep a window or a state where the prompt leaves the stored pages.

    Other prompts with the same document can hit only there. SGLang itself sees only the branch
    points of its radix tree, and sets them anew before each attempt to admit the request.
    """
    lookups, tree = _lookups.get(request), adder.tree_cache
    if lookups is None:
        return
    if lookups.hit is not None:
        pages = torch.tensor([lookups.hit.attention_pages], dtype=torch.int)
        tree._all_reduce_attn_groups(pages, torch.distributed.ReduceOp.MIN)
        lookups.hit = None
        if found_tokens := int(pages) * tree.page_size:
            lookups.branch_tokens = lookups.prefix_tokens + found_tokens
    if _has_cuts():
        grid = adder.cuts.branch_grid or tree.page_size
    else:
        grid = adder.mamba_branch_checkpoint_grid or tree.page_size
    branch = lookups.branch_tokens // grid * grid
    if branch <= request.prefix_len:
        return
    if tree.supports_mamba():
        request.mamba_branching_seqlen = max(branch, request.mamba_branching_seqlen or 0)
    else:
        request.swa_branching_seqlen = max(branch, request.swa_branching_seqlen or 0)


def _load_first(
    linker: OrbitKVLinker, admission: object, adder: Any, request: Any, charges: dict[str, Any]
) -> object:
    """Returns what the scheduler shall do instead of admitting the request, if anything."""
    from sglang.srt.managers.scheduler_components.prefill_admission import AddReqResult

    if isinstance(admission, AddReqResult):
        return None  # It does not fit.
    tree = adder.tree_cache
    lookups = _lookups.setdefault(request, _Lookups())
    if not _needs_lookup(request, lookups):
        return None
    if _can_load_a_page(request, tree.page_size):
        loading = [each.req for each in tree.linker.prefetches.values() if not each.discard]
        if any(_begin_alike(request, other, tree.page_size) for other in loading):
            return AddReqResult.CONTINUE  # It will find the other's pages on the device.
        if loading and not _fits_beside(loading, charges, adder, linker):
            # The scheduler stops here, so it may not reach the oldest load to check its timeout.
            tree.check_prefetch_progress(loading[0].cache_request_handle)
            return AddReqResult.OTHER
    assert WEIGHTS.scheduler is not None
    lookup = announce_lookup(linker, WEIGHTS.scheduler.scheduler, request)
    hit = lookup if linker.is_hybrid else None
    total_tokens = charges["total_tokens"]
    _lookups[request] = _Lookups(lookups.count + 1, request.prefix_len, total_tokens, hit)
    _queue_check(tree, linker, request.last_node)
    tree.linker.prefetch(request)
    if request.cache_request_handle in tree.linker.prefetches:
        return AddReqResult.CONTINUE  # The scheduler skips it, and tries the next request.
    return None


def _needs_lookup(request: Any, lookups: _Lookups) -> bool:
    if lookups.count == 0:
        return True
    loaded_end = (request.storage_hit_start or 0) + request.storage_hit_length
    has_lost_pages = request.prefix_len < max(lookups.prefix_tokens, loaded_end)
    return bool(has_lost_pages) and lookups.count < _MAX_LOOKUPS


def _can_load_a_page(request: Any, page: int) -> bool:
    """The last token is always computed."""
    return bool(len(request.full_untruncated_fill_ids) - request.prefix_len > page)


def _begin_alike(request: Any, other: Any, page: int) -> bool:
    """Whether both lack the same page first."""

    def first_missing(each: Any) -> tuple[object, ...]:
        tokens = each.full_untruncated_fill_ids[each.prefix_len : each.prefix_len + page]
        return each.last_node, each.extra_key, each.cache_salt, tokens

    return first_missing(request) == first_missing(other)


def _fits_beside(
    loading: list[Any], charges: dict[str, Any], adder: Any, linker: OrbitKVLinker
) -> bool:
    """A load that already has its slots is charged twice, which only delays this request."""
    budget = adder.memory_budget
    tokens = charges["total_tokens"]
    tokens += sum(_lookups.get(each, _Lookups()).charged_tokens for each in loading)
    window_tokens = (len(loading) + 1) * linker.window_pages * adder.tree_cache.page_size
    # Each request needs its own states, and the loaded one beside them.
    state_slots = (len(loading) + 1) * (charges["state_slots"] + 1)
    return bool(
        len(loading) < _MAX_PREFETCHES
        and tokens < budget.remaining_total
        and window_tokens <= budget.remaining_window_tokens
        and budget.state_slots_fit(state_slots)
    )


def _queue_check(tree: Any, linker: OrbitKVLinker, node: int) -> None:
    """SGLang offers each page once, so the linker saves those of this prefix that were lost.

    The check waits among SGLang's offloads, so that all ranks unlock its pages in the same step.
    """
    if is_virtual_node(node) or tree.is_root(node):
        return
    if tree.tree_core.build_external_linker_offload_transfers(node) is not None:
        return  # SGLang will offer it, and could not tell that offload from the check.
    pending = tree.linker.pending_offloads
    checked = [each.lock_node_id for each in pending if not each.publish_node_ids]
    if len(checked) >= MAX_PENDING_CHECKS or node in checked:
        return
    slots = {FIRST_POOL: tree.path_device_indices(node)}
    if linker.window_pages and (window := _window_slots(tree, node, linker.window_pages)):
        slots[WINDOW_POOL] = torch.cat(window)[-linker.window_pages * tree.page_size :]
    if STATE_POOL in linker.pools:
        state = tree.tree_core.get_component_device_value(node, ComponentType.MAMBA)
        if state is not None:
            slots[STATE_POOL] = state
    lock = tree.inc_lock_ref(node).to_dec_params()
    linker.save_lost_pages(pages_through(tree, node), slots)
    pending.append(unified_cache_linker._PendingOffload(node, lock, [], time.perf_counter()))


def _window_slots(tree: Any, node: int, pages: int) -> list[Any]:
    """Those of the nodes that a lock on `node` protects, back to the first that has none."""
    slots: list[Any] = []
    for each in reversed(nodes_with_last(tree, node, pages)):
        held = tree.tree_core.get_component_device_value(each, ComponentType.SWA)
        if held is None:
            break
        slots.insert(0, held)
        if len(held) < len(tree.tree_core.get_hash_values(each)) * tree.page_size:
            break
    return slots


def _before_offload(wrapper: Any, node: int, *_args: object, **_kwargs: object) -> None:
    tree = wrapper.cache
    if linker := linker_of(tree):
        linker.set_parent(tree.get_last_hash_value(tree.tree_core.get_parent_node_id(node)))


def _after_insert(_result: object, wrapper: Any, node: int | None) -> None:
    """SGLang does not offer a window or a state that it adds to stored nodes at a branch point."""
    linker = linker_of(wrapper.cache)
    if linker is not None and linker.is_hybrid and node is not None:
        _queue_check(wrapper.cache, linker, node)


HOOKS = (
    # A load mode that begins at admission would replace these two.
    Hook(HookType.AROUND, f"{_SCHEDULER}._prefetch_kvcache", _on_arrival),
    Hook(HookType.AROUND, f"{_ADDER}._select_prefill_admission", _on_turn),
    # The parent's key as an argument of offload() would replace this.
    Hook(HookType.BEFORE, f"{_WRAPPER}._offload_node", _before_offload),
    # An offload of each new window or state would replace this.
    Hook(HookType.AFTER, f"{_WRAPPER}.publish_inserted_kv", _after_insert),
)
