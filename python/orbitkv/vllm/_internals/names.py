"""Everything that the adapters use of vLLM, by the feature that needs it.

A key is a module, or a class or function in one. A function's names are its local variables.
`name@34-35` is needed from vLLM 0.34 to 0.35, and either end may be open.
`~name` is an optional attribute of other objects, which the module's source must still mention.
A missing hook matters as much as a missing attribute, because vLLM would no longer call it.
"""

from __future__ import annotations

from typing import NamedTuple

Names = dict[str, str]


class Speedup(NamedTuple):
    names: Names
    loss: str  # what happens without them. It is also a metric's label.
    needs_review: bool = False  # It relies on behavior that no name shows; see is_reviewed().


_CONNECTORS = "vllm.distributed.kv_transfer.kv_connector"
_GROUPS = "vllm.v1.kv_cache_interface"
_MANAGERS = "vllm.v1.core.single_type_kv_cache_manager"
_OFFLOADING = "vllm.v1.kv_offload"

# The connector and the tier alike.
ANY = {
    "vllm.config:CacheConfig": """
        block_size cache_dtype enable_prefix_caching prefix_caching_hash_algo
    """,
    "vllm.config:LoadConfig": "download_dir load_format model_loader_extra_config",
    "vllm.config:ModelConfig": """
        architecture dtype get_sliding_window has_inner_state hf_config is_attention_free is_hybrid
        is_moe max_model_len model model_class_overrides model_impl model_weights multimodal_config
        quantization quantization_config revision served_model_name using_transformers_backend
    """,
    "vllm.config:ParallelConfig": """
        data_parallel_size decode_context_parallel_size distributed_executor_backend
        enable_fault_tolerance is_moe_model nnodes pipeline_parallel_size
        prefill_context_parallel_size tensor_parallel_size worker_cls
    """,
    "vllm.config:SchedulerConfig": "policy",
    "vllm.config:VllmConfig": """
        attention_config cache_config instance_id load_config lora_config model_config
        num_hash_lookahead_tokens num_prefill_lookahead_tokens parallel_config scheduler_config
        speculative_config
    """,
    "vllm.envs": "environment_variables",
    "vllm.logger": "init_logger",
    "vllm.sampling_params:SamplingParams": "extra_args",
    "vllm.v1.request:Request": "resumable sampling_params",
    "vllm.v1.core.block_pool:BlockPool": """
        cached_block_hash_to_block get_num_free_blocks num_gpu_blocks
    """,
    "vllm.v1.core.kv_cache_manager:KVCacheManager": "block_pool",
    "vllm.v1.core.sched.scheduler:Scheduler": """
        current_step get_num_unfinished_requests kv_cache_manager
    """,
    "vllm.v1.engine.core:EngineCore": """
        abort_requests add_lora add_request collective_rpc is_scheduler_paused model_executor
        pause_scheduler remove_lora reset_prefix_cache scheduler set_weight_version shutdown sleep
        step step_with_batch_queue vllm_config wake_up
    """,
    "vllm.v1.engine.core:EngineCore.reset_prefix_cache": "reset_connector",
    "vllm.v1.executor.abstract:Executor": "collective_rpc sleeping_tags",
    f"{_GROUPS}:AttentionSpec": "dtype kv_quant_mode",
    f"{_GROUPS}:KVCacheConfig": "has_mamba_layers kv_cache_groups",
    f"{_GROUPS}:KVCacheGroup": """
        block_size@35- kv_cache_specs@35- layer_names@35- manager_config@35-
    """,
    f"{_GROUPS}:KVCacheGroupSpec": "kv_cache_spec@-34 layer_names@-34",
    f"{_GROUPS}:ManagerConfig": "manager_cls@35- params@35-",
}

# Those with WORKER in their names are checked only there, because they import a model's modules.
WORKER = {
    "vllm.config:MultiModalConfig": "mm_encoder_attn_dtype mm_encoder_fp8_scale_path",
    "vllm.config:ParallelConfig": "enable_elastic_ep enable_eplb",
    "vllm.model_executor.model_loader.default_loader": "~secondary_weights",
    "vllm.model_executor.model_loader.default_loader:DefaultModelLoader.Source": """
        model_or_path prefix revision subfolder
    """,
    "vllm.v1.worker.gpu.model_runner:GPUModelRunner": "check_ep_fault",
    "vllm.v1.worker.gpu_worker:Worker": """
        finish_weight_update get_draft_model get_model model_runner reload_weights
        start_weight_update vllm_config
    """,
}
CONNECTOR = {
    "vllm.config.kv_transfer:KVCacheAccess": "LEGACY_IPC@34-",
    "vllm.config:AttentionConfig": "use_non_causal",
    "vllm.config:CacheConfig": "kv_offloading_size kv_sharing_fast_prefill",
    "vllm.config:CompilationConfig": "static_forward_context",
    "vllm.config:DeviceConfig": "device_type",
    "vllm.config:KVTransferConfig": """
        engine_id get_from_extra_config is_kv_consumer is_kv_producer kv_connector_extra_config
        kv_load_failure_policy
    """,
    "vllm.config:ModelConfig": "enable_sleep_mode runner_type",
    "vllm.config:ParallelConfig": "use_ubatching",
    "vllm.config:SchedulerConfig": "scheduler_cls",
    "vllm.config:VllmConfig": """
        compilation_config device_config diffusion_config kv_events_config kv_transfer_config
    """,
    "vllm.distributed.kv_transfer": "get_kv_transfer_group",
    f"{_CONNECTORS}.factory:KVConnectorFactory": "register_connector",
    f"{_CONNECTORS}.v1.base": """
        KVConnectorHandshakeMetadata KVConnectorMetadata KVConnectorWorkerMetadata
    """,
    f"{_CONNECTORS}.v1.base:KVConnectorBase_V1": """
        bind_connector_metadata bind_kv_cache_manager build_connector_meta
        build_connector_worker_meta build_kv_connector_stats build_prom_metrics
        get_block_ids_with_load_errors get_external_cache_hit_sources get_handshake_metadata
        get_kv_connector_stats get_num_new_matched_tokens get_transfer_results
        has_connector_metadata has_pending_push_work kv_cache_access@34- on_new_request
        register_kv_caches request_finished requires_kv_delivery reset_cache restore_kv_caches
        set_xfer_handshake_metadata_pp_aware shutdown take_events unregister_kv_caches
        update_connector_output update_state_after_alloc wait_for_save
    """,
    f"{_CONNECTORS}.v1.base:KVConnectorTransferResults": "failed_recving finished_recving",
    f"{_CONNECTORS}.v1.base:SupportsHMA": "request_finished_all_groups",
    f"{_CONNECTORS}.v1.metrics:KVConnectorPromMetrics": "observe",
    f"{_CONNECTORS}.v1.metrics:KVConnectorStats": "aggregate data is_empty reduce reset",
    "vllm.distributed.parallel_state": "get_pp_group get_tp_group",
    "vllm.distributed.parallel_state:GroupCoordinator": "rank_in_group",
    "vllm.platforms": "current_platform",
    "vllm.platforms.interface:Platform": "is_rocm",
    "vllm.v1.core.block_pool:BlockPool": "free_blocks touch",
    "vllm.v1.core.kv_cache_manager:KVCacheBlocks": "blocks get_block_ids",
    "vllm.v1.core.kv_cache_manager:KVCacheManager": "get_blocks",
    "vllm.v1.core.kv_cache_utils:KVCacheBlock": "ref_cnt",
    "vllm.v1.core.sched.output:SchedulerOutput": "num_scheduled_tokens preempted_req_ids",
    "vllm.v1.core.sched.scheduler:Scheduler": """
        _inflight_prefills _parked_reservations@34- _unreserve_parked@34- connector
    """,
    f"{_GROUPS}:AttentionSpec": "block_size",
    f"{_GROUPS}:FullAttentionSpec": "non_causal@-34",
    f"{_GROUPS}:KVCacheConfig": """
        global_kv_cache_groups@36- hash_block_size host_group_ids num_blocks
        prefix_cache_retention_interval
    """,
    f"{_GROUPS}:KVCacheGroup": "distinct_specs@35-35 prefix_replay_tokens@35-",
    f"{_GROUPS}:KVCacheSpec": "prefix_replay_tokens@-34",
    "vllm.v1.metrics.cache_hit_source:CacheHitSource": "DISK HOST P2P",
    "vllm.v1.outputs:KVConnectorOutput": """
        finished_recving invalid_block_ids kv_connector_worker_meta
    """,
    "vllm.v1.request:Request": """
        kv_hints kv_transfer_params lora_request mm_features num_preemptions num_prompt_tokens
        num_tokens priority skip_reading_external_kv@34- skip_reading_prefix_cache@-33 status
    """,
    "vllm.v1.request:RequestStatus": "PREEMPTED WAITING",
}
CONNECTOR_WORKER = {
    "vllm.model_executor.layers.attention.attention:Attention": "kv_cache",
    "vllm.model_executor.layers.attention_layer_base:AttentionLayerBase": "get_attn_backend",
    "vllm.v1.attention.backend:AttentionBackend": "supports_kv_connector",
    "vllm.v1.worker.gpu_worker:Worker": "local_rank",
}
TIER = {
    "vllm.config:ModelConfig": "uses_mrope",
    "vllm.platforms": "current_platform",
    "vllm.platforms.interface:Platform": "get_device_name is_cpu",
    "vllm.v1.request:Request": "lora_request mm_features",
    "vllm.v1.core.sched.scheduler:Scheduler": "hash_block_size requests running",
    f"{_OFFLOADING}.base": "OffloadKey get_offload_group_idx",
    f"{_OFFLOADING}.base:LookupResult": "HIT MISS RETRY",
    f"{_OFFLOADING}.base:Medium": "STORAGE",
    f"{_OFFLOADING}.base:OffloadingSpec": "config",
    f"{_OFFLOADING}.base:ReqContext": """
        _offload_key_positions@-35 get_offload_key_position get_prefix_keys@36- kv_hints req_id
    """,
    f"{_OFFLOADING}.base:ScheduleEndContext": "preempted_req_ids",
    f"{_OFFLOADING}.config:OffloadingConfig": """
        cache canonical_layout engine_id groups kv_cache_layout parallel replicated_layout
    """,
    f"{_OFFLOADING}.config:OffloadingGroupConfig": "group_id sliding_window_size_in_chunks",
    f"{_OFFLOADING}.config:OffloadingParallelConfig": "dcp_size pcp_size pp_size tp_size",
    f"{_OFFLOADING}.tiering.base:JobResult": "success successful_keys transfer_bytes transfer_time",
    f"{_OFFLOADING}.tiering.base:SecondaryTierManager": """
        _primary_kv_view block_size_bytes drain_jobs get_finished_jobs lookup medium on_new_request
        on_request_finished on_schedule_end shutdown submit_load submit_store
    """,
    f"{_OFFLOADING}.tiering.base:TransferJob": """
        chunk_ids is_promotion job_id keys materialize@36- req_context
    """,
}

# Features. features.py says when each is on.
PREEMPTIONS = {
    "vllm.v1.core.block_pool:BlockPool": "get_cached_block",
    "vllm.v1.core.kv_cache_manager:KVCacheManager": "evict_blocks kv_cache_config",
    "vllm.v1.core.kv_cache_utils:KVCacheBlock": "block_id",
    f"{_GROUPS}:KVCacheConfig": "prefix_cacheable_group_ids",
    "vllm.v1.request:Request": "block_hashes num_computed_tokens num_in_flight_tokens request_id",
}
STORED_CONFIG = {
    "vllm.config:ModelConfig": """
        code_revision config_format hf_config_path hf_overrides hf_token trust_remote_code
    """,
    "vllm.transformers_utils.config": "get_config",
}
OTHER_LOADERS = {"vllm.config:VllmConfig": "engram_config"}
EXPERTS = {
    "vllm.config:ParallelConfig": """
        data_parallel_rank enable_elastic_ep enable_expert_parallel expert_placement_strategy
    """,
    "vllm.distributed.parallel_state": "get_dp_group",
    "vllm.distributed.parallel_state:GroupCoordinator": "cpu_group world_size",
    "vllm.v1.engine.core:DPEngineCoreProc": "dp_store",
}
CONTEXT_RANKS = {
    "vllm.config:ParallelConfig": "cp_kv_cache_interleave_size",
    "vllm.distributed.parallel_state": "get_dcp_group",
    f"{_GROUPS}:KVCacheGroup": "dcp_sharded@35-",
}
LORA = {"vllm.config:LoRAConfig": "enable_embedding_modules@35- lora_dtype target_modules"}
LORA_FILES = {
    "vllm.config:LoRAConfig": "max_loras",
    "vllm.lora.request:LoRARequest": "load_inplace lora_int_id lora_name lora_path",
}
LORA_WORKER = {
    "vllm.lora.layers.base_linear:BaseLinearLayerWithLoRA": "lora_a_stacked lora_b_stacked",
    "vllm.lora.lora_model:LoRAModel": "loras",
    "vllm.lora.lora_weights:LoRALayerWeights": "lora_a lora_b",
    "vllm.lora.model_manager:LoRAModelManager": """
        _registered_adapters activate_adapter lora_index_to_id modules
    """,
    "vllm.lora.utils": "get_adapter_absolute_path",
    "vllm.lora.worker_manager:LRUCacheWorkerLoRAManager": "_adapter_manager _load_adapter",
    "vllm.utils.cache:LRUCache": "cache",
    "vllm.v1.worker.lora_model_runner_mixin:LoRAModelRunnerMixin": "lora_manager",
}
MEDIA = {
    "vllm.config:ECTransferConfig": "is_ec_transfer_instance",
    "vllm.config:ModelConfig": "uses_mrope",
    "vllm.config:MultiModalConfig": "is_multimodal_pruning_enabled mm_processor_cache_gb",
    "vllm.config:VllmConfig": "ec_transfer_config",
    "vllm.multimodal.inputs:MultiModalFeatureSpec": "mm_position modality",
    "vllm.multimodal.inputs:PlaceholderRange": "offset",
    "vllm.v1.core.encoder_cache_manager:EncoderCacheManager": "cached",
    "vllm.v1.core.sched.scheduler:Scheduler": "encoder_cache_manager",
    "vllm.v1.engine.core:EngineCore": "reset_encoder_cache",
    "vllm.v1.request:Request": "mm_features",
}
CONNECTOR_MEDIA = {
    "vllm.config:MultiModalConfig": "enable_mm_embeds",
    "vllm.multimodal.inputs:PlaceholderRange": "length",
}
DRAFTS = {
    "vllm.config:SpeculativeConfig": """
        draft_load_config draft_model_config draft_tensor_parallel_size method quantization revision
    """,
}
DRAFT_WINDOWS = {
    "vllm.v1.core.kv_cache_coordinator:KVCacheCoordinator": "single_type_managers@35-",
    "vllm.v1.core.kv_cache_manager:KVCacheManager": "coordinator@35-",
    f"{_MANAGERS}:DFlashSlidingWindowManager": "remove_skipped_blocks@35-",
}
WINDOWS = {
    f"{_MANAGERS}:SlidingWindowManager.Params": "extra_retained_tokens@35- sliding_window@35-",
    f"{_GROUPS}:SlidingWindowSpec": "extra_retained_tokens@-34 sliding_window@-34",
}
CHUNKS = {
    f"{_MANAGERS}:ChunkedLocalAttentionManager.Params": "attention_chunk_size@35-",
    f"{_GROUPS}:ChunkedLocalAttentionSpec": "attention_chunk_size@-34",
}
HYBRIDS = {
    "vllm.v1.core.kv_cache_utils:KVCacheBlock": "is_null",
    "vllm.v1.request:Request": "replay_start shared_prefix_boundary",
}
STATES = {
    "vllm.config:AuxOutputConfig": "enabled",
    "vllm.config:VllmConfig": "aux_output_config",
    "vllm.v1.core.block_pool:BlockPool": "blocks",
    "vllm.v1.core.kv_cache_utils:KVCacheBlock": "block_hash block_hash_num_tokens",
    "vllm.v1.core.sched.output:KVConnectorBlockState": "boundary_state_offloads",
    "vllm.v1.core.sched.output:SchedulerOutput": """
        kv_connector_block_state scheduled_spec_decode_tokens
    """,
    f"{_MANAGERS}:MambaManager": "Params@35-",
    f"{_GROUPS}:KVCacheConfig": "cache_hit_alignment_tokens",
}
STATES_WORKER = {"vllm.model_executor.layers.mamba.mamba_utils": "get_conv_state_layout"}
EVENTS = {
    "vllm.config:KVEventsConfig": "enable_kv_cache_events topic",
    "vllm.distributed.kv_events:BlockRemoved": "block_hashes medium",
    "vllm.distributed.kv_events:BlockStored": """
        block_hashes block_size extra_keys lookahead_token_ids lora_id lora_name medium
        parent_block_hash token_ids
    """,
    "vllm.v1.core.block_pool:BlockPool": "num_hash_lookahead_tokens",
    "vllm.v1.core.kv_cache_utils": """
        generate_block_hash_extra_keys generate_lookahead_block_hash_extra_keys
        maybe_convert_block_hash to_event_extra_keys
    """,
    "vllm.v1.request:Request": "prompt_token_ids",
}
TOKENS = {"vllm.v1.request:Request": "all_token_ids cache_salt prompt_embeds"}
PORTABLE = {
    f"{_GROUPS}:AttentionSpec": "head_size head_size_v num_kv_heads",
    "vllm.v1.worker.worker_base": "WorkerBase",
}
MULTI_CONNECTOR = {
    "vllm.config:KVTransferConfig": "kv_connector",
    f"{_CONNECTORS}.v1.multi_connector:MultiConnector": "sub_connectors",
    f"{_CONNECTORS}.v1.multi_connector:MultiConnector.__init__": "vllm_config",
}

# Only speed depends on the rest.
LAYOUT = Speedup(
    {
        f"{_CONNECTORS}.v1.base:KVConnectorBase_V1": "get_required_kvcache_layout",
        "vllm.v1.attention.backends.utils:resolve_kv_cache_layout": """
            candidates kv_cache_specs vllm_config
        """,
        f"{_GROUPS}:AttentionSpec": "page_size_bytes",
    },
    "copies to and from a GPU may be small and slow",
)
STEP_SIZE = Speedup(
    {
        "vllm.config:SchedulerConfig": """
            max_num_batched_tokens max_num_scheduled_tokens max_num_seqs
        """,
    },
    "queued hits may fill the engine (set --max-num-inflight-kv-loads)",
)
OWN_HITS = Speedup(
    {
        "vllm.v1.core.kv_cache_coordinator:KVCacheCoordinator": "find_longest_cache_hit@-33",
        "vllm.v1.core.kv_cache_manager:KVCacheManager": "coordinator@-33 get_num_cached_tokens@34-",
    },
    "blocks that vLLM has may be read ahead",
)
FASTER_COPIES = Speedup(
    {
        f"{_CONNECTORS}.v1.base:KVConnectorBase_V1": """
            get_mem_pool_context has_pending_block_frees may_load_async@34- save_kv_layer
            supports_transfer_polling@35-
        """,
        "vllm.v1.request:Request": "has_failed_kv_load@36-",
    },
    "loads and saves may take longer",
)
REPEATED_HEADS = Speedup(
    {
        "vllm.config:ModelConfig": "get_total_num_kv_heads",
        f"{_GROUPS}:AttentionSpec": "max_tp_shards@35-",
    },
    "tensor ranks may store the same heads",
)
SHORT_WALKS = Speedup(
    {"vllm.v1.core.sched.scheduler:Scheduler": "_next_waiting_queue@34-"},
    "each step may look up every queued prompt",
)
STEP_LOADS = Speedup(
    {
        "vllm.config:AuxOutputConfig": "enabled@36-",
        "vllm.config:VllmConfig": "aux_output_config@36-",
        f"{_CONNECTORS}.v1.base:KVConnectorBase_V1": "start_load_kv@36-",
        "vllm.v1.core.sched.output:SchedulerOutput": "has_sync_kv_loads@36-",
    },
    "every load takes two more steps",
    needs_review=True,
)
OVERLAP = Speedup(
    {
        f"{_CONNECTORS}.v1.base:KVConnectorBase_V1": """
            handle_preemptions@36- has_unordered_loads@36- wait_for_layer_load@36-
        """,
        f"{_GROUPS}:KVCacheConfig": "needs_kv_cache_zeroing@36-",
        "vllm.forward_context": "get_forward_context@36- is_forward_context_available@36-",
        "vllm.forward_context:ForwardContext": "attn_metadata@36- cudagraph_runtime_mode@36-",
    },
    "no load overlaps with its forward pass",
    needs_review=True,
)
RACES = Speedup(
    {
        "vllm.config:SchedulerConfig": "enable_chunked_prefill@36-",
        "vllm.v1.core.sched.scheduler:Scheduler": """
            _clip_prefill_chunk_end@36- _preempt_request@36- collect_stats@36-
            connector_prefix_cache_stats@36- running@36- schedule@36-
        """,
        "vllm.v1.metrics.stats:PrefillStats": """
            num_local_cached_tokens@36- num_prompt_tokens@36- set@36-
        """,
        "vllm.v1.metrics.stats:PrefixCacheStats": "record@36- requests@36-",
        "vllm.v1.request:Request": "prefill_stats@36-",
    },
    "a long hit on a slow source is either loaded or recomputed",
    needs_review=True,
)
MEDIA_NAMES = Speedup(
    {
        "vllm.config:AuxOutputConfig": "enabled",
        "vllm.config:LoRAConfig": "enable_tower_connector_lora",
        "vllm.config:ModelConfig": "hf_image_processor_config",
        "vllm.config:MultiModalConfig": """
            mm_device_do_normalize mm_hasher_algorithm mm_processor_cache_type
        """,
        "vllm.config:VllmConfig": "aux_output_config ec_events_config@36-",
        "vllm.multimodal.hasher:MultiModalHasher": "hash_kwargs",
        "vllm.multimodal.inputs:MultiModalFeatureSpec": """
            data identifier is_metadata_only@36-
        """,
        "vllm.multimodal.inputs:MultiModalFieldElem": "data field",
        "vllm.multimodal.inputs:BaseMultiModalField": "keep_on_cpu",
        "vllm.multimodal.inputs:PlaceholderRange": "is_embed length",
        "vllm.transformers_utils.processor": "get_processor_config",
        "vllm.v1.engine.core:EngineCore": "preprocess_add_request",
        "vllm.v1.request:Request": "update_block_hashes",
    },
    "nothing is cached from a prompt's first image, audio or video on",
)
DESCRIPTORS = Speedup(
    {
        "vllm.config.kv_transfer:KVCacheAccess": "EXPORTS_FD@34- IN_PROCESS@34-",
        "vllm.config:CacheConfig": """
            _extensible_kv_cache_resolved@34- enable_extensible_kv_cache@34- gpu_memory_utilization
            resolved_gpu_memory_utilization@34-
        """,
        "vllm.config:KVTransferConfig": "kv_cache_access@34- uses_custom_mem_pool@34-",
        "vllm.config:ModelConfig": "enable_cumem_allocator",
        "vllm.config:ParallelConfig": """
            _api_process_count _api_process_rank assigned_physical_gpu_ids data_parallel_backend
            data_parallel_size_local world_size
        """,
        "vllm.config:VllmConfig": "_resolve_extensible_kv_cache@34-",
        f"{_CONNECTORS}.factory:KVConnectorFactory": "get_connector_class",
    },
    "its extensible KV cache stays off",
)
HEALTH_PROBES = Speedup(
    {"vllm.v1.engine.core:EngineCoreProc": "_probe_forward@35-"},
    "a health probe after a collective_rpc may end the sharing of blocks",
)
TRACES = Speedup(
    {
        "vllm.tracing": "extract_trace_context instrument_manual",
        "vllm.v1.request:Request": "trace_headers",
    },
    "a request's trace lacks its hit",
)
# Those of every connector.
SPEEDUPS = (
    HEALTH_PROBES,
    LAYOUT,
    SHORT_WALKS,
    STEP_SIZE,
    OWN_HITS,
    FASTER_COPIES,
    STEP_LOADS,
    OVERLAP,
    RACES,
    REPEATED_HEADS,
    DESCRIPTORS,
    TRACES,
)
