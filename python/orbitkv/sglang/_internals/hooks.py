"""The functions of SGLang that the plug-in wraps. They are wrapped whatever the engine's backend.

A BEFORE hook gets the function's arguments. An AFTER hook gets its result first, and replaces that
unless it returns None. An AROUND hook gets the function first.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from sglang.srt import runtime_context
from sglang.srt.plugins.hook_registry import HookType

from ..._adapter.store import KEEPS_BLOCKS
from ..._portable.format import EXACT
from .._advice import advice
from .._host_pools import RegisteredAllocator
from .._lora import ADAPTERS
from .._options import names_this_backend, options_of, startup_config
from .._storage import OrbitKVStorage
from .._weights import WEIGHTS
from . import inputs, linking, requests, resave, transfers
from .registry import Hook, add_for_linker, add_optional, add_safeguards
from .scheduler import SchedulerView, from_control_group, hicache_settings
from .stale import STALE

_SCHEDULER = "sglang.srt.managers.scheduler.Scheduler"
_UPDATER = "sglang.srt.managers.scheduler_components.weight_updater.SchedulerWeightUpdaterManager"
_CHECKPOINTS = (
    "sglang.srt.managers.scheduler_components.checkpoint_manager.SchedulerCheckpointManager"
)
_OFFLOADER = "sglang.srt.disaggregation.decode_kvcache_offload_manager.DecodeKVCacheOffloadManager"
_CONTROLLER = "sglang.srt.mem_cache.hybrid_cache.hybrid_cache_controller.HybridCacheController"
_HOST_POOLS = "sglang.srt.mem_cache.pool_host.common"
_REQUEST = "sglang.srt.managers.req.Req"
_EMBEDDINGS_KEY = "|orbitkv-embeddings"

_logger = logging.getLogger("orbitkv")


def install() -> None:
    """The entry point in the group sglang.srt.plugins."""
    before, after, around = HookType.BEFORE, HookType.AFTER, HookType.AROUND
    safeguards = [
        # Which weights were loaded. Plug-in calls before and after loading would replace these.
        Hook(before, f"{_SCHEDULER}.__init__", _before_loading),
        Hook(after, f"{_SCHEDULER}.__init__", _after_start),
        # SGLang's keys stay the same when the weights change. Calls of the backend before and
        # after a change, with the version, would replace these. Updates from tensors, from other
        # ranks and from plug-ins need no hooks of their own, because they run only in a session.
        Hook(before, f"{_UPDATER}._observe_weight_load", _before_write),
        Hook(after, f"{_UPDATER}.update_weights_from_disk", _after_request),
        Hook(after, f"{_UPDATER}.update_weights_from_ipc", _after_request),
        Hook(after, f"{_UPDATER}.begin_weight_update", _after_request),
        Hook(after, f"{_UPDATER}.end_weight_update", _after_session),
        Hook(after, f"{_UPDATER}.check_weights", _after_check),
        Hook(after, f"{_UPDATER}.release_memory_occupation", _after_memory_call),
        Hook(after, f"{_UPDATER}.resume_memory_occupation", _after_memory_call),
        Hook(before, f"{_SCHEDULER}.record_weight_version_change", _on_version),
        Hook(after, f"{_SCHEDULER}.handle_update_weight_version", _after_request),
        # These call the backend's clear(), after which the ranks compare their weights. A promise
        # that all ranks call clear() in the same step would replace them.
        Hook(after, f"{_SCHEDULER}.clear_hicache_storage_wrapped", _after_clear),
        Hook(after, f"{_SCHEDULER}.handle_pd_role_switch", _after_request),
        # A flush removes the KV of older weights. A call of the backend would replace this.
        Hook(after, f"{_SCHEDULER}.flush_cache", _after_flush),
        # An update that tells all stages whether its flush has failed would replace this.
        Hook(around, f"{_UPDATER}.flush_cache_after_weight_update", STALE.flush_after_update),
        # SGLang refuses these while a transfer is pending. Every weight update calls the first.
        Hook(before, f"{_SCHEDULER}.flush_cache", _before_idle_check),
        Hook(before, f"{_UPDATER}.release_memory_occupation", _before_idle_check),
        Hook(before, f"{_SCHEDULER}.handle_pd_role_switch", _before_idle_check),
        # A LoRA adapter's id does not cover its contents. An id that does would replace this,
        # with storage lookups that skip the requests that the radix tree skips.
        Hook(after, f"{_REQUEST}.__init__", _rekey),
    ]
    add_safeguards(safeguards)
    add_for_linker(linking.HOOKS)
    # A pause that ends the transfers would replace these.
    for hook in (
        Hook(after, f"{_SCHEDULER}.process_paused_linker_io", transfers.poll_while_paused),
        Hook(before, f"{_CHECKPOINTS}.handle", _before_checkpoint),
    ):
        add_optional(hook, otherwise="a paused engine can refuse a checkpoint or a delayed flush")
    # A way for a backend to say that it takes no pages would replace this.
    add_optional(
        Hook(around, f"{_OFFLOADER}.offload_kv_cache", _skip_offload),
        otherwise="decode offloading copies pages that are not stored",
    )
    # An allocator that a dynamic backend's class can name would replace this.
    add_optional(
        Hook(after, f"{_HOST_POOLS}._get_allocator_class_from_storage", _choose_allocator),
        otherwise="each page is copied twice",
    )
    # An attribute by which a backend asks for prefix keys would replace this.
    add_optional(
        Hook(after, f"{_CONTROLLER}.parse_storage_backend_extra_config", _ask_for_prefix_keys),
        otherwise="eviction does not know the order of pages",
    )
    # A call of the backend for each request would replace this.
    add_optional(
        Hook(around, f"{resave.TREE}.prefetch_from_storage", _on_request),
        otherwise="short and cached prompts lose their hints, and no prefix is saved again",
    )
    for hook in resave.HOOKS:
        add_optional(hook, otherwise="a prefix that the managers have lost is not saved again")
    for hook in requests.HOOKS:
        add_optional(hook, otherwise="OrbitKV's debug log misses requests")
    # An adapter id that covers the contents would replace this too.
    add_optional(
        Hook(after, f"{_SCHEDULER}._run_lora_update", _after_lora_update),
        otherwise="LoRA adapters that are loaded at run time share no pages",
    )
    # These come last, so that they enclose _after_start(), which can still leave full mode.
    inputs.install()


def _before_loading(scheduler: object, *_args: object, **_kwargs: object) -> None:
    WEIGHTS.scheduler = SchedulerView(scheduler)
    WEIGHTS.before_loading()


def _after_start(_result: object, scheduler: Any, *_args: object, **_kwargs: object) -> None:
    assert WEIGHTS.scheduler is not None
    tree = getattr(scheduler, "tree_cache", None)
    if (backend := resave.backend_of(tree)) and (reason := WEIGHTS.scheduler.missing_names()):
        backend.fall_back(reason)
    WEIGHTS.after_start()
    backend = resave.backend_of(tree)
    if backend is None or WEIGHTS.off_reason:
        return
    backend.drops.engine_is_empty()
    if runtime_context.get_disagg().disaggregation_mode == "decode":
        return  # SGLang refuses the recommended mode there, and its prefill engines do the loads.
    try:
        settings = hicache_settings(scheduler)
    except AttributeError as error:
        _logger.warning("OrbitKV cannot check HiCache's settings: %s", error)
        return
    for text in advice(settings):
        _logger.warning("OrbitKV loses hits: %s", text)


def _rekey(_result: object, request: Any, *_args: object, **_kwargs: object) -> None:
    ADAPTERS.rekey(request)
    STALE.rekey(request)
    # Its tokens do not decide its KV. SGLang keeps it out of the radix tree, so no page has this
    # key, but would look it up in storage. input_embeds needs an engine without that tree.
    if request.extra_key:
        request.extra_key = request.extra_key.replace(_EMBEDDINGS_KEY, _EMBEDDINGS_KEY + "-")
    if request.positional_embed_overrides is not None:
        request.extra_key = f"{request.extra_key or ''}{_EMBEDDINGS_KEY}"


def _after_lora_update(result: Any, scheduler: Any, _update: object, request: Any) -> None:
    tree = scheduler.tree_cache
    WEIGHTS.is_trained = True
    if result.success and (resave.backend_of(tree) or linking.linker_of(tree)):
        ADAPTERS.after_update(SchedulerView(scheduler), request.lora_id)


def _before_write(*_args: object, **_kwargs: object) -> None:
    WEIGHTS.before_write()


def _before_idle_check(*_args: object, **_kwargs: object) -> None:
    if WEIGHTS.scheduler is not None:
        transfers.end_transfers(WEIGHTS.scheduler.scheduler)


def _before_checkpoint(*_args: object, **_kwargs: object) -> None:
    """SGLang waits for the transfers itself, unless it is paused."""
    if WEIGHTS.scheduler is not None and WEIGHTS.scheduler.scheduler.pause_state.paused:
        _before_idle_check()


def _after_request(*_args: object, **_kwargs: object) -> None:
    WEIGHTS.after_request()


def _after_clear(result: Any, scheduler: Any, *_args: object, **_kwargs: object) -> None:
    """A trainer clears after each step, when other engines may already use the new keys."""
    WEIGHTS.after_request()
    backend = resave.backend_of(scheduler.tree_cache)
    if backend is None:
        return
    has_succeeded = True
    if WEIGHTS.is_trained or scheduler.pause_state.paused:
        _logger.info("%s", KEEPS_BLOCKS)
    else:
        has_succeeded = backend.drop()
    if WEIGHTS.controls_all_ranks:  # Only the first one replies.
        has_succeeded = all(from_control_group(has_succeeded))
    result.success = result.success and has_succeeded


def _after_session(result: Any, *_args: object, **_kwargs: object) -> None:
    if not result.success:
        WEIGHTS.set_version(None)
    WEIGHTS.after_request()


def _after_check(_result: object, _updater: object, request: Any) -> None:
    if request.action == "reset_tensors":  # It fills the weights with random numbers.
        WEIGHTS.before_write()
        WEIGHTS.after_request()


def _after_memory_call(*_args: object, **_kwargs: object) -> None:
    WEIGHTS.after_memory_call()


def _on_version(_scheduler: object, new_version: str | None) -> None:
    if new_version is not None:
        WEIGHTS.set_version(new_version)


def _after_flush(succeeded: bool, scheduler: Any, *_args: object, **kwargs: object) -> None:
    if succeeded:
        STALE.after_flush(scheduler, has_voted=bool(kwargs.get("pp_all_idle")))
        WEIGHTS.after_flush()
        transfers.look_up_again(scheduler)


def _choose_allocator(chosen: type, allocator_type: str) -> type:
    """SGLang allocates its host pools before it makes the backend."""
    if allocator_type != "dynamic":
        return chosen
    try:
        config = startup_config()
    except AttributeError:  # On such a release, the backend warns that it copies each page twice.
        return chosen
    if not names_this_backend(config):
        return chosen
    if options_of(config).share != EXACT:
        return chosen  # Portable blocks go through a staging buffer.
    return RegisteredAllocator


def _ask_for_prefix_keys(parsed: tuple[Any, ...], *_args: object, **_kwargs: object) -> Any:
    """Turns on hicache_storage_pass_prefix_keys, by which a save knows its parent."""
    config, *prefetch_settings, pass_prefix_keys = parsed
    if names_this_backend(config):
        pass_prefix_keys = True
    return (config, *prefetch_settings, pass_prefix_keys)


def _on_request(prefetch: Callable[..., object], tree: Any, *args: Any, **kwargs: Any) -> object:
    """The second argument is the node at which the request's hit in the radix tree ends."""
    backend = resave.backend_of(tree)
    if backend is None or len(args) < 5:  # Another release may pass them by name.
        return prefetch(tree, *args, **kwargs)
    request, node, tokens, last_hash, _prefix_keys, *others = args
    # SGLang's prefix keys lack the node's own pages, so a load would name the wrong parent.
    cached = resave.pages_through(tree, node)
    resave.queue_check(tree, node, cached)
    # SGLang passes hints only with a lookup, and makes none for a short or a cached prompt.
    if hints := kwargs.get("kv_hints"):
        backend.apply_hints(hints, cached, [])
    return prefetch(tree, request, node, tokens, last_hash, list(cached), *others, **kwargs)


def _skip_offload(offload: Callable[..., bool], manager: Any, req: Any) -> bool:
    """A decode engine saves nothing; see PageCache._copy()."""
    backend = getattr(manager.cache_controller, "storage_backend", None)
    if isinstance(backend, OrbitKVStorage):
        return False
    return offload(manager, req)
