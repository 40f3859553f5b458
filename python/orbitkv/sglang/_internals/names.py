"""What the hooks and the linker use of SGLang while it serves, when a failure would stop it.

A key is a module, or a class or function in one. A function's names are its local variables.
A function that is called has the arguments of that call, as in `finish(handle,outcome)`.
Other imported names, and those that only the start uses, need no entry: _mode.py catches their
errors.
"""

from __future__ import annotations

from ..._adapter.names import missing_from

_MANAGERS, _CACHE = "sglang.srt.managers", "sglang.srt.mem_cache"
_PARTS = f"{_MANAGERS}.scheduler_components"
_ADDER = f"{_PARTS}.prefill_admission:PrefillAdder"
_BELIEFS = f"{_CACHE}.buffer_mode.storage_existence_cache"
_TREE = f"{_CACHE}.unified_radix_cache:UnifiedRadixCache"
_TREE_CORE = f"{_CACHE}.unified_cache.unified_tree_core_interface:UnifiedTreeCoreInterface"
_LINKER = f"{_CACHE}.unified_cache.unified_cache_linker"

# Without one of these, no hook runs.
PLUGIN = {
    "sglang.srt.runtime_context": "get_context() get_disagg() get_parallel()",
    "sglang.srt.distributed.communication_op": "control_request_all_gather_object(value)",
    f"{_MANAGERS}.scheduler:Scheduler": """
        is_fully_idle(for_health_check=,ignore_waiting=) pause_state request_lists() tree_cache
        waiting_queue
    """,
    f"{_MANAGERS}.scheduler:Scheduler.flush_cache": "pp_all_idle",
    f"{_MANAGERS}.scheduler:Scheduler.is_fully_idle": "for_health_check ignore_waiting",
    f"{_MANAGERS}.scheduler:Scheduler.record_weight_version_change": "new_version",
    f"{_MANAGERS}.tp_worker:TpModelWorker": "weight_update_runners()",
    "sglang.srt.speculative.base_spec_worker:BaseSpecWorker": "weight_update_runners()",
    f"{_MANAGERS}.mm_schedule": "clear_mm_embedding_cache()",
    f"{_MANAGERS}.req:Req": """
        advance_cache_request_handle() cache_request_handle extra_key lora_id
        positional_embed_overrides prefix_len rid storage_prefetch_last_match_len
        storage_prefetch_retry_attempts
    """,
    f"{_MANAGERS}.io_struct:CheckWeightsReqInput": "action",
    f"{_MANAGERS}.io_struct:ClearHiCacheReqOutput": "success",
    f"{_MANAGERS}.io_struct:EndWeightUpdateReqOutput": "success",
    f"{_MANAGERS}.io_struct:LoRAUpdateOutput": "success",
    f"{_MANAGERS}.io_struct:UpdateWeightFromDiskReqInput": "flush_cache",
    "sglang.srt.session.streaming_session:StreamingSession": "slots",
    f"{_MANAGERS}.cache_controller": "StorageOperation(slots,tokens,hash_value=)",
    f"{_MANAGERS}.cache_controller:StorageOperation": """
        completed_tokens enqueue_time hash_value id
    """,
    f"{_PARTS}.pause_state:PauseState": "paused",
    f"{_PARTS}.request_list:ListKind": "DEFERRED PD_HELD WAITING",
    f"{_CACHE}.base_prefix_cache:CacheRequestOutcome": "ABORT",
    f"{_BELIEFS}:PoolExistenceBeliefs": "invalidate_beyond(keys,pages)",
    f"{_BELIEFS}:StorageExistenceCache": "pool(name)",
    f"{_CACHE}.hicache_storage": "PoolTransferResult(pages,pages_of_pools,lengths)",
    f"{_CACHE}.hicache_storage:PoolHitPolicy": "ALL_PAGES TRAILING_PAGES",
    f"{_CACHE}.hicache_storage:PoolTransfer": "device_indices hit_policy host_indices keys name",
    f"{_CACHE}.hicache_storage:PoolTransferResult": """
        extra_pool_hit_pages kv_hit_pages restorable_prefix_pages
    """,
    f"{_CACHE}.hybrid_cache.hybrid_cache_controller:HybridCacheController": """
        backup_queue backup_skip mem_pool_host page_size pp_prefetch_command_group
        pp_prefetch_states storage_backend storage_stop_event
    """,
    f"{_CACHE}.storage_prefetch:StoragePrefetchRetries": "refetch(rid)",
    _TREE: """
        _invalidate_absent_from_hit_query(lookup) bind_prefetch_ticket(rid,is_issued)
        buffer_pipeline cache_controller check_hicache_events() enable_storage
        finish(handle,outcome) get_last_hash_value(node) get_prefix_hash_values(node)
        is_backuped(node) is_root(node) linker ongoing_backup ongoing_write_through page_size
        pp_rank pp_size request_buffer_backup(node) session storage_existence_cache
        storage_prefetch_retries transfers_in_flight() tree_core write_backup_storage(node)
    """,
    f"{_TREE}._finish_backup_ack": "agreed_tokens",
    _TREE_CORE: "get_hash_values(node) get_parent_node_id(node)",
}

LINKER = {
    f"{_MANAGERS}.req:Req": """
        cache_salt full_untruncated_fill_ids kv_hints last_node mamba_branching_seqlen
        storage_hit_length storage_hit_start swa_branching_seqlen
    """,
    "sglang.srt.session.streaming_session": "is_virtual_node(node)",
    f"{_PARTS}.prefill_admission:AddReqResult": "CONTINUE OTHER",
    _ADDER: "memory_budget tree_cache",
    f"{_ADDER}._select_prefill_admission": "state_slots total_tokens",
    f"{_CACHE}.base_prefix_cache:IncLockRefResult": "to_dec_params()",
    f"{_CACHE}.hicache_storage": "PoolTransfer(name,keys=,device_indices=)",
    f"{_CACHE}.prefill_budget:PrefillBudget": """
        remaining_total remaining_window_tokens state_slots_fit(slots)
    """,
    f"{_CACHE}.radix_cache:RadixKey": "from_req(request,tokens,is_bigram=) page_aligned(tokens)",
    f"{_CACHE}.unified_cache.component_type:ComponentType": "MAMBA SWA",
    f"{_CACHE}.utils": "get_storage_hash_str(key,parent,page_size=)",
    _LINKER: "_PendingOffload(node,lock,nodes,time)",
    f"{_LINKER}:_ExternalCachePrefetch": "discard req",
    f"{_LINKER}:_PendingOffload": "lock_node_id lock_params publish_node_ids queued_at",
    f"{_LINKER}:UnifiedCacheLinker": "publishes_inserted_kv record_transfer_ready()",
    f"{_LINKER}:UnifiedCacheLinkerWrapper": """
        cache cache_linker pending_offloads prefetch(request) prefetches
    """,
    _TREE: """
        _all_reduce_attn_groups(tensor,operation) check_prefetch_progress(handle) inc_lock_ref(node)
        path_device_indices(node) supports_mamba()
    """,
    _TREE_CORE: """
        build_external_linker_offload_transfers(node) get_component_device_value(node,component)
        is_eagle
    """,
}

# The linker also needs one table of each pair. The first is that of SGLang 1.0.2.
MATCH_MODE = {
    f"{_MANAGERS}.req:Req": "init_next_round_input(tree,match_mode=)",
    f"{_CACHE}.prefill_match:PrefixMatchMode": "PROBE",
}
CUTS = {_ADDER: "cuts", f"{_CACHE}.prefill_plan:PrefillCuts": "branch_grid"}
LINKER_PAIRS = (
    (MATCH_MODE, {f"{_MANAGERS}.req:Req": "init_next_round_input(tree,cow_mamba=)"}),
    (CUTS, {_ADDER: "mamba_branch_checkpoint_grid"}),
)

# Without one of these, every hit is loaded.
WORKLOAD = {
    f"{_MANAGERS}.scheduler:Scheduler": """
        chunked_req total_prefill_busy_us total_prefill_steps total_prefill_uncached_tokens
    """,
    f"{_MANAGERS}.req:Req": "multimodal_inputs num_matched_prefix_tokens seqlen",
    _TREE: "waiting_storage_span(handle)",
}

# Without one of these, requests have no debug line.
REQUEST_LOG = {
    f"{_MANAGERS}.req:Req": """
        _cache_breakdown_computed cached_tokens_device cached_tokens_host cached_tokens_storage
        origin_input_ids
    """,
}


def missing(table: dict[str, str]) -> list[str]:
    return missing_from({key: names.split() for key, names in table.items()})


def missing_for_linker() -> list[str]:
    found = missing(LINKER)
    for newer, older in LINKER_PAIRS:
        if missing(older):
            found += missing(newer)
    return found
