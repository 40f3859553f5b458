"""Everything that the adapters use of vLLM in every supported release, and a way to look for it.

A key is a module, or a class or function in one. A function's names are its local variables.
Names that only some releases have are in release.py.
A missing hook matters as much as a missing attribute, because vLLM would no longer call it.
"""

from __future__ import annotations

import dis
import importlib
import inspect
import operator
from collections.abc import Mapping

_CONNECTORS = "vllm.distributed.kv_transfer.kv_connector"
_LOADER = "vllm.model_executor.model_loader.default_loader:DefaultModelLoader"
_OFFLOADING = "vllm.v1.kv_offload"

# The scheduler's process checks these on import, for the connector and the tier alike.
ENGINE = {
    "vllm.config:AttentionConfig": "use_non_causal",
    "vllm.config:AuxOutputConfig": "enabled",
    "vllm.config:CacheConfig": """
        block_size cache_dtype enable_prefix_caching kv_sharing_fast_prefill
        prefix_caching_hash_algo
    """,
    "vllm.config:CompilationConfig": "static_forward_context",
    "vllm.config:DeviceConfig": "device_type",
    "vllm.config:KVEventsConfig": "enable_kv_cache_events topic",
    "vllm.config:KVTransferConfig": """
        engine_id get_from_extra_config is_kv_consumer is_kv_producer kv_connector
        kv_connector_extra_config kv_load_failure_policy
    """,
    "vllm.config:LoadConfig": "download_dir load_format model_loader_extra_config",
    "vllm.config:LoRAConfig": "lora_dtype target_modules",
    "vllm.config:ModelConfig": """
        architecture code_revision config_format dtype enable_sleep_mode get_sliding_window
        has_inner_state hf_config hf_config_path hf_overrides hf_token is_attention_free is_hybrid
        max_model_len model model_class_overrides model_impl model_weights multimodal_config
        quantization quantization_config revision runner_type trust_remote_code
        using_transformers_backend get_total_num_kv_heads is_moe served_model_name
    """,
    "vllm.config:MultiModalConfig": "enable_mm_embeds mm_processor_cache_gb",
    "vllm.config:ECTransferConfig": "is_ec_transfer_instance",
    "vllm.config:ParallelConfig": """
        cp_kv_cache_interleave_size data_parallel_rank data_parallel_size
        decode_context_parallel_size
        distributed_executor_backend enable_expert_parallel enable_fault_tolerance
        expert_placement_strategy is_moe_model pipeline_parallel_size
        prefill_context_parallel_size tensor_parallel_size use_ubatching
    """,
    "vllm.config:SchedulerConfig": """
        async_scheduling max_num_batched_tokens max_num_scheduled_tokens max_num_seqs policy
        scheduler_cls
    """,
    "vllm.config:SpeculativeConfig": """
        draft_load_config draft_model_config draft_tensor_parallel_size method quantization revision
    """,
    "vllm.config:VllmConfig": """
        attention_config cache_config compilation_config device_config diffusion_config instance_id
        kv_events_config kv_transfer_config load_config lora_config model_config
        num_hash_lookahead_tokens num_prefill_lookahead_tokens parallel_config scheduler_config
        speculative_config engram_config aux_output_config ec_transfer_config
    """,
    "vllm.distributed.kv_events:BlockRemoved": "block_hashes medium",
    "vllm.distributed.kv_events:BlockStored": """
        block_hashes block_size extra_keys lookahead_token_ids lora_id lora_name medium
        parent_block_hash token_ids
    """,
    "vllm.distributed.kv_transfer": "get_kv_transfer_group",
    f"{_CONNECTORS}.factory:KVConnectorFactory": "register_connector",
    f"{_CONNECTORS}.v1.base": """
        KVConnectorHandshakeMetadata KVConnectorMetadata KVConnectorWorkerMetadata
    """,
    f"{_CONNECTORS}.v1.base:KVConnectorBase_V1": """
        bind_connector_metadata bind_kv_cache_manager build_connector_meta
        build_connector_worker_meta build_kv_connector_stats build_prom_metrics
        clear_connector_metadata
        get_block_ids_with_load_errors get_external_cache_hit_sources get_handshake_metadata
        get_kv_connector_stats get_mem_pool_context get_num_new_matched_tokens
        get_required_kvcache_layout get_transfer_results has_pending_block_frees
        has_pending_push_work on_new_request register_kv_caches request_finished
        requires_kv_delivery requires_piecewise_for_cudagraph reset_cache restore_kv_caches
        save_kv_layer set_xfer_handshake_metadata_pp_aware shutdown start_load_kv take_events
        unregister_kv_caches update_connector_output update_state_after_alloc wait_for_layer_load
        wait_for_save
    """,
    f"{_CONNECTORS}.v1.base:KVConnectorTransferResults": "failed_recving finished_recving",
    f"{_CONNECTORS}.v1.base:SupportsHMA": "request_finished_all_groups",
    f"{_CONNECTORS}.v1.metrics:KVConnectorPromMetrics": "observe",
    f"{_CONNECTORS}.v1.metrics:KVConnectorStats": "aggregate data is_empty reduce reset",
    f"{_CONNECTORS}.v1.multi_connector:MultiConnector": "sub_connectors",
    f"{_CONNECTORS}.v1.multi_connector:MultiConnector.__init__": "vllm_config",
    "vllm.distributed.parallel_state": "get_dcp_group get_pp_group get_tp_group",
    "vllm.distributed.parallel_state:GroupCoordinator": "rank_in_group",
    "vllm.envs": "environment_variables",
    "vllm.logger": "init_logger",
    "vllm.lora.request:LoRARequest": "load_inplace lora_int_id lora_name lora_path",
    "vllm.multimodal.inputs:MultiModalFeatureSpec": "mm_position",
    "vllm.multimodal.inputs:PlaceholderRange": "offset",
    "vllm.transformers_utils.config": "get_config",
    "vllm.v1.attention.backends.utils:resolve_kv_cache_layout": """
        candidates kv_cache_specs vllm_config
    """,
    "vllm.v1.core.block_pool:BlockPool": """
        blocks cached_block_hash_to_block emit_cached_block_events free_blocks get_cached_block
        get_num_free_blocks kv_event_queue num_gpu_blocks touch
    """,
    "vllm.v1.core.encoder_cache_manager:EncoderCacheManager": "cached",
    "vllm.v1.core.kv_cache_manager:KVCacheBlocks": "blocks get_block_ids",
    "vllm.v1.core.kv_cache_manager:KVCacheManager": """
        block_pool evict_blocks get_blocks kv_cache_config
    """,
    "vllm.v1.core.kv_cache_utils": "maybe_convert_block_hash",
    "vllm.v1.core.kv_cache_utils:KVCacheBlock": """
        block_hash block_hash_num_tokens block_id is_null ref_cnt
    """,
    "vllm.v1.core.sched.output:KVConnectorBlockState": "boundary_state_offloads",
    "vllm.v1.core.sched.output:SchedulerOutput": """
        kv_connector_block_state num_scheduled_tokens preempted_req_ids scheduled_spec_decode_tokens
    """,
    "vllm.v1.core.sched.scheduler:Scheduler": """
        connector encoder_cache_manager hash_block_size kv_cache_manager requests running
        _inflight_prefills
    """,
    "vllm.v1.engine.core:EngineCore": """
        collective_rpc is_scheduler_paused model_executor reset_encoder_cache reset_prefix_cache
        scheduler set_weight_version vllm_config wake_up
    """,
    "vllm.v1.executor.abstract:Executor": "collective_rpc sleeping_tags",
    "vllm.v1.kv_cache_interface:AttentionSpec": """
        block_size dtype head_size head_size_v kv_quant_mode num_kv_heads page_size_bytes
    """,
    "vllm.v1.kv_cache_interface:KVCacheConfig": """
        has_mamba_layers hash_block_size host_group_ids kv_cache_groups num_blocks
        prefix_cache_retention_interval prefix_cacheable_group_ids cache_hit_alignment_tokens
    """,
    "vllm.v1.metrics.cache_hit_source:CacheHitSource": "DISK HOST P2P",
    "vllm.v1.outputs:KVConnectorOutput": """
        finished_recving invalid_block_ids kv_connector_worker_meta
    """,
    "vllm.v1.request:Request": """
        all_token_ids block_hashes cache_salt kv_hints kv_transfer_params lora_request mm_features
        num_computed_tokens num_in_flight_tokens num_prompt_tokens num_tokens priority
        prompt_embeds prompt_token_ids replay_start request_id shared_prefix_boundary status
    """,
    "vllm.v1.request:RequestStatus": "PREEMPTED WAITING",
}

# These are checked in the workers. Other processes should not import the modules of a model.
WORKER = {
    "vllm.lora.utils": "get_adapter_absolute_path",
    "vllm.lora.worker_manager:WorkerLoRAManager": "_load_adapter",
    "vllm.model_executor.layers.attention.attention:Attention": "kv_cache",
    "vllm.model_executor.layers.attention_layer_base:AttentionLayerBase": "get_attn_backend",
    "vllm.model_executor.layers.mamba.mamba_utils": "get_conv_state_layout",
    f"{_LOADER}.Source": "model_or_path prefix revision subfolder",
    "vllm.v1.attention.backend:AttentionBackend": "supports_kv_connector",
    "vllm.v1.worker.gpu.model_runner:GPUModelRunner": "check_ep_fault",
    "vllm.v1.worker.gpu_worker:Worker": """
        finish_weight_update get_draft_model get_model local_rank model_runner reload_weights
        start_weight_update vllm_config
    """,
    "vllm.v1.worker.lora_model_runner_mixin:LoRAModelRunnerMixin": "lora_manager",
    "vllm.v1.worker.worker_base": "WorkerBase",
}

TIER = {
    "vllm.platforms": "current_platform",
    "vllm.platforms.interface:Platform": "get_device_name is_cpu",
    f"{_OFFLOADING}.base": "OffloadKey get_offload_group_idx",
    f"{_OFFLOADING}.base:LookupResult": "HIT MISS RETRY",
    f"{_OFFLOADING}.base:Medium": "STORAGE",
    f"{_OFFLOADING}.base:OffloadingSpec": "config",
    f"{_OFFLOADING}.base:ReqContext": "get_offload_key_position kv_hints req_id",
    f"{_OFFLOADING}.base:ScheduleEndContext": "preempted_req_ids",
    f"{_OFFLOADING}.config:OffloadingConfig": """
        cache canonical_layout engine_id groups kv_cache_layout parallel replicated_layout
    """,
    f"{_OFFLOADING}.config:OffloadingGroupConfig": "group_id sliding_window_size_in_chunks",
    f"{_OFFLOADING}.config:OffloadingParallelConfig": "dcp_size pcp_size pp_size tp_size",
    f"{_OFFLOADING}.tiering.base:JobResult": """
        success successful_keys transfer_bytes transfer_time
    """,
    f"{_OFFLOADING}.tiering.base:SecondaryTierManager": """
        _primary_kv_view block_size_bytes drain_jobs get_finished_jobs lookup medium on_new_request
        on_request_finished on_schedule_end shutdown submit_load submit_store
    """,
    f"{_OFFLOADING}.tiering.base:TransferJob": "chunk_ids is_promotion job_id keys req_context",
}


def missing_from(table: Mapping[str, str]) -> list[str]:
    """The full names of what the installed vLLM lacks."""
    missing = []
    for key, names in table.items():
        module, _, class_name = key.partition(":")
        try:
            owner = importlib.import_module(module)
        except ImportError as error:
            missing.append(f"{module} ({error})")
            continue
        try:
            owner = operator.attrgetter(class_name)(owner) if class_name else owner
        except AttributeError:
            missing.append(f"{module}.{class_name}")
            continue
        missing += [f"{key.replace(':', '.')}.{n}" for n in names.split() if not _has(owner, n)]
    return missing


def _has(owner: object, name: str) -> bool:
    """A class also has the fields that it declares, and the attributes that its methods set."""
    if inspect.isfunction(owner):
        code = inspect.unwrap(owner).__code__
        return name in code.co_varnames or name in code.co_cellvars
    if hasattr(owner, name):
        return True
    for base in getattr(owner, "__mro__", ()):
        if name in inspect.get_annotations(base):
            return True
        methods = [inspect.unwrap(each) for each in vars(base).values() if inspect.isfunction(each)]
        if any(_sets(method, name) for method in methods):
            return True
    return False


def _sets(method: object, name: str) -> bool:
    code = getattr(method, "__code__", None)
    if code is None or name not in code.co_names:
        return False
    steps = dis.get_instructions(code)
    return any(step.opname == "STORE_ATTR" and step.argval == name for step in steps)
