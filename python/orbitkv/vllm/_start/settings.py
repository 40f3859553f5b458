"""Every setting of vLLM 0.33 to 0.36, by what it does to the bytes of a block.

    covered      an entry of the identity, or a worker's description of its tensors, follows it
    irrelevant   it changes nothing in a block, or only how a kernel rounds
    always       it changes the model's results or the meaning of the bytes
    context      the same, with context parallelism
    draft        the same, with a draft model that has a cache
    media        the same, for blocks that hold images, audio or video
    remote_code  the same, if vLLM runs the model through transformers
    state        the same, for a model with recurrent state
    unseen       the same, for an adapter that does not see the workers' tensors and kernels

A setting that is missing here counts as `always`, and tests/kv/engine/test_identities.py fails.
Moving a setting to or from the first two kinds changes the identity of the engines that use it.
"""

from typing import Any

from ..._identity.model import Settings, fields_of, portable

# These propose tokens without a model, so they write nothing into a block.
_DRAFT_FREE_METHODS = ("ngram", "ngram_gpu", "suffix")

CONFIGS = {
    "VllmConfig": Settings(
        covered="""
            attention_config cache_config device_config kernel_config load_config lora_config
            mamba_config model_config num_hash_lookahead_tokens parallel_config quant_config
            scheduler_config speculative_config
        """,
        always="diffusion_config",
        unseen="additional_config",
        irrelevant="""
            aux_output_config compilation_config ec_events_config ec_manager_config
            ec_transfer_config engram_config instance_id kv_events_config kv_transfer_config
            logging_config model_share_config observability_config offload_config optimization_level
            performance_mode profiler_config reasoning_config shutdown_timeout
            structured_outputs_config watchdog_config watermark_config weight_transfer_config
        """,
    ),
    "ModelConfig": Settings(
        covered="""
            config_format disable_sliding_window dtype hf_config hf_config_path hf_overrides
            hf_text_config max_model_len model model_class_overrides model_impl model_weights
            multimodal_config quantization quantization_config revision
        """,
        remote_code="code_revision",
        irrelevant="""
            allow_deprecated_quantization allowed_local_media_path allowed_media_domains
            checkpoint_prepare_on_startup convert disable_cascade_attn enable_cumem_allocator
            enable_nccl_comm_suspend enable_prompt_embeds enable_sleep_mode enable_trace_replay
            enforce_eager generation_config hf_token io_processor_plugin is_submodel_config
            logits_processors logprobs_mode masked_token_ids max_logprobs override_generation_config
            pooler_config renderer_num_workers return_sampling_mask runner seed served_model_name
            skip_tokenizer_init sleep_mode_backend sleep_mode_offload_cudagraph
            sleep_preserve_parameter_names spec_target_max_model_len tokenizer tokenizer_mode
            tokenizer_revision trust_remote_code use_fp64_gumbel
            word_embeddings_untied_by_checkpoint
        """,
    ),
    "CacheConfig": Settings(
        covered="""
            block_size cache_dtype effective_attention_block_size hash_block_size is_attention_free
            kv_cache_layout mamba_block_size mamba_cache_mode mamba_page_size_padded
            prefix_caching_hash_algo prefix_match_unit skip_page_size_padded sliding_window
            swa_bounded_replay
        """,
        always="sliding_window_cache_dtype",
        state="""
            mamba_cache_dtype mamba_ssm_cache_dtype replayssm_buffer_len use_kda_recoverssm
            use_replayssm
        """,
        unseen="kv_cache_dtype_skip_layers",
        irrelevant="""
            _block_size_resolved _extensible_kv_cache_resolved cache_hit_alignment_tokens
            enable_extensible_kv_cache enable_mamba_shared_prefix_checkpoint enable_prefix_caching
            gpu_memory_utilization kv_cache_max_concurrency kv_cache_memory_bytes
            kv_cache_size_tokens kv_offloading_backend kv_offloading_size kv_sharing_fast_prefill
            num_cpu_blocks num_gpu_blocks num_gpu_blocks_override prefix_cache_retention_interval
            simple_cpu_offload_num_blocks user_specified_block_size
        """,
    ),
    "ParallelConfig": Settings(
        covered="""
            decode_context_parallel_size pipeline_parallel_size prefill_context_parallel_size
            tensor_parallel_size
        """,
        context="cp_kv_cache_interleave_size dcp_kv_cache_interleave_size",
        irrelevant="""
            _all2all_backend_auto_one_sided _allow_auto_resolve_cp_interleave_size
            _api_process_count _api_process_rank _coord_store_port _data_parallel_master_port_list
            _numa_bind_auto all2all_backend all2all_timeout_seconds assigned_physical_gpu_ids
            cpu_distributed_timeout_seconds data_parallel_backend
            data_parallel_coordinator_startup_timeout_seconds data_parallel_external_lb
            data_parallel_hybrid_lb data_parallel_index data_parallel_master_ip
            data_parallel_master_port data_parallel_rank data_parallel_rank_local
            data_parallel_rpc_port data_parallel_size data_parallel_size_local
            dbo_decode_token_threshold dbo_prefill_token_threshold dbo_schedule dcp_comm_backend
            dcp_q_replicate disable_custom_all_reduce disable_nccl_for_dp_synchronization
            distributed_executor_backend distributed_timeout_seconds dp_sync_interval
            elastic_ep_max_dp_size enable_batch_sharded_sampling enable_dbo enable_elastic_ep
            enable_ep_weight_filter enable_eplb enable_expert_parallel enable_fault_tolerance
            enable_hc_sp enable_shm_tensor_arena eplb_config expert_placement_strategy
            fault_tolerance_config is_moe_model master_addr master_port max_parallel_loading_workers
            mori_ep_v2 nnodes node_rank numa_bind numa_bind_cpus numa_bind_nodes placement_group
            rank ray_runtime_env ray_workers_use_nsight ubatch_size worker_cls worker_extension_cls
            world_size
        """,
    ),
    "SchedulerConfig": Settings(
        covered="disable_hybrid_kv_cache_manager",
        irrelevant="""
            async_scheduling async_scheduling_depth cache_aware_admission_threshold
            cache_aware_admission_window disable_chunked_mm_input enable_chunked_prefill
            enable_prefill_hold encoder_cache_size is_multimodal_model long_prefill_token_threshold
            long_prefill_token_threshold_adaptive max_async_kv_loads_per_step max_num_active_seqs
            max_num_batched_tokens max_num_encoder_input_tokens max_num_inflight_kv_loads
            max_num_queued_reqs max_num_queued_tokens max_num_scheduled_tokens max_num_seqs policy
            pp_microbatch_min_tokens prefill_hold_max_wait prefill_hold_ttft_weight
            prefill_schedule_interval runner_type scheduler_cls scheduler_reserve_full_isl
            stream_interval watermark
        """,
    ),
    "LoadConfig": Settings(
        covered="download_dir ignore_patterns load_format model_loader_extra_config",
        irrelevant="""
            device pt_load_map_location release_weight_page_cache safetensors_load_strategy
            safetensors_prefetch_block_size safetensors_prefetch_num_threads
            shuffle_safetensors_files use_tqdm_on_load
        """,
    ),
    "AttentionConfig": Settings(
        covered="""
            backend backend_per_kind hisparse_config indexer_kv_dtype use_non_causal
        """,
        irrelevant="""
            disable_flashinfer_q_quantization flash_attn_max_num_splits_for_cuda_graph
            flash_attn_version flashinfer_paged_backend flex_attn_block_m flex_attn_block_n
            flex_attn_kv_block_size flex_attn_q_block_size indexer_decode_cp indexer_logits_dtype
            indexer_sparse_logits indexer_tp_shard_min_rows minimax_m3_indexer_cp
            minimax_m3_msa_decode_backend mla_prefill_backend sparse_mla_force_mqa
            sparse_mla_prefill_workspace_factor sparse_mla_shard_q sparse_mla_shard_q_min_tokens
            sparse_mla_shard_q_mode tokenspeed_mla_min_split_kv tq_max_kv_splits_for_cuda_graph
            trtllm_ragged_backend use_prefill_query_quantization use_trtllm_attention
        """,
    ),
    "MambaConfig": Settings(
        irrelevant="""
            backend enable_stochastic_rounding prefill_backend ssu_algorithm
            stochastic_rounding_philox_rounds
        """,
    ),
    "KernelConfig": Settings(
        unseen="flashinfer_sparse_mla_kernel step5_attention_backend",
        irrelevant="""
            amd_kernels b12x_moe_uncompressed_scales deepep_v2_do_cpu_sync deepep_v2_do_expand
            enable_cutedsl_warmup enable_flashinfer_autotune enable_flashinfer_mm_encoder_autotune
            enable_jit_warmup enable_rocm_aiter_gemm_warmup enable_rocm_segmented_attn_autotune
            ir_op_priority linear_backend linear_backend_per_quant moe_backend monokernel
            rdna_hybrid_w4a16_prefill_dequant sparse_indexer_topk_backend
        """,
    ),
    "LoRAConfig": Settings(
        covered="enable_embedding_modules lora_dtype target_modules",
        media="enable_tower_connector_lora",
        irrelevant="""
            default_mm_loras enable_mixed_moe_lora_format enable_moe_shared_loras
            fully_sharded_loras max_cpu_loras max_expert_lora_rank max_lora_cls_labels max_lora_rank
            max_loras specialize_active_lora split_k_reduction
        """,
    ),
    "MultiModalConfig": Settings(
        paths="mm_encoder_fp8_scale_path",
        media="""
            media_io_kwargs mm_encoder_attn_dtype mm_encoder_fp8_scale_path mm_processor_kwargs
            video_pruning_method video_pruning_rate
        """,
        irrelevant="""
            allow_missing_mm_embeddings enable_mm_embeds interleave_mm_strings language_model_only
            limit_per_prompt mm_device_do_normalize mm_encoder_attn_backend
            mm_encoder_fp8_scale_save_every_wrap mm_encoder_fp8_scale_save_margin
            mm_encoder_fp8_scale_save_path mm_encoder_only mm_encoder_tp_mode mm_hasher_algorithm
            mm_ipc_gpu_memory_gb mm_processor_cache_gb mm_processor_cache_type
            mm_shm_cache_buffer_name mm_shm_cache_max_object_size_mb mm_tensor_ipc skip_mm_profiling
        """,
    ),
    "SpeculativeConfig": Settings(
        covered="""
            code_revision disable_lookahead_block_hashes draft_load_config draft_model_config
            draft_parallel_config draft_tensor_parallel_size max_model_len method model quantization
            revision subfolder target_model_config target_parallel_config tensor_parallel_size
        """,
        draft="""
            attention_backend custom_method disable_eagle_block_drop kv_cache_dtype
            speculator_options use_heterogeneous_vocab
        """,
        context="draft_decode_context_parallel_size",
        irrelevant="""
            disable_padded_drafter_batch draft_enable_eplb draft_lm_head_quantization
            draft_sample_method draft_temperature_scale dspark_draft_topk
            enable_adaptive_verification enforce_eager fly_entropy_threshold fly_entropy_top_k
            fly_window_size index_share_for_mtp_iteration moe_backend num_speculative_tokens
            num_speculative_tokens_per_batch_size parallel_drafting prefill_context_kv_only
            prefill_skip_draft_verification prompt_lookup_max prompt_lookup_min
            rejection_sample_method resolved_draft_num_redundant_experts
            suffix_decoding_corpus_tokens suffix_decoding_max_cached_requests
            suffix_decoding_max_spec_factor suffix_decoding_max_tree_depth
            suffix_decoding_min_token_prob synthetic_acceptance_length synthetic_acceptance_rates
            use_local_argmax_reduction xpress_topc
        """,
    ),
}

ENVIRONMENT = Settings(
    covered="""
        VLLM_ALLOW_CHUNKED_LOCAL_ATTN_WITH_HYBRID_KV_CACHE VLLM_KV_CACHE_LAYOUT
        VLLM_MODEL_REDIRECT_PATH VLLM_SSM_CONV_STATE_LAYOUT VLLM_TARGET_DEVICE VLLM_USE_MODELSCOPE
    """,
    always="""
        VLLM_BATCH_INVARIANT VLLM_FP8_MOE_REQUANT VLLM_FP8_MOE_REQUANT_ACT
        VLLM_HUMMING_INPUT_QUANT_CONFIG VLLM_HUMMING_ONLINE_QUANT_CONFIG VLLM_MARLIN_INPUT_DTYPE
        VLLM_MOE_ROUTING_SIMULATION_STRATEGY VLLM_ROCM_MUSE_MOE_ONLINE_QUANT
        VLLM_ROCM_SHUFFLE_KV_CACHE_LAYOUT
    """,
    unseen="""
        VLLM_MLA_DISABLE VLLM_PP_LAYER_PARTITION VLLM_ROCM_USE_AITER VLLM_ROCM_USE_AITER_MHA
        VLLM_ROCM_USE_AITER_MLA VLLM_ROCM_USE_AITER_UNIFIED_ATTENTION
    """,
    media="VLLM_VIDEO_LOADER_BACKEND",
    draft="VLLM_KIMI_K3_AUX_ATTN_RES_STREAM",
    irrelevant="""
        AZURE_STORAGE_ACCOUNT_KEY AZURE_STORAGE_ACCOUNT_NAME AZURE_STORAGE_CONNECTION_STRING
        AZURE_STORAGE_ENDPOINT_SUFFIX AZURE_STORAGE_SAS_TOKEN CMAKE_BUILD_TYPE CUDA_HOME
        CUDA_VISIBLE_DEVICES FORCE_COLOR LD_LIBRARY_PATH LOCAL_RANK MAX_JOBS
        MOONCAKE_PREFERRED_SEGMENT MOONCAKE_REQUESTER_LOCAL_HOSTNAME NO_COLOR NVCC_THREADS
        S3_ACCESS_KEY_ID S3_ENDPOINT_URL S3_SECRET_ACCESS_KEY VERBOSE
        VLLM_ADAPTIVE_VERIFICATION_PROFILE_CONTEXT_LEN VLLM_ALLOW_INSECURE_SERIALIZATION
        VLLM_ALLOW_LONG_MAX_MODEL_LEN VLLM_ALLOW_RUNTIME_LORA_UPDATING VLLM_ALLREDUCE_USE_FLASHINFER
        VLLM_ALLREDUCE_USE_FLASHINFER_PCIE_IPC VLLM_ALLREDUCE_USE_SYMM_MEM VLLM_API_KEY
        VLLM_ASSETS_CACHE VLLM_ASSETS_CACHE_MODEL_CLEAN VLLM_AUDIO_FETCH_TIMEOUT
        VLLM_B12X_MOE_FP4_FORCE_A16 VLLM_BEAM_ALWAYS_CONSTRAIN_OUTPUT
        VLLM_BLOCKSCALE_FP8_GEMM_FLASHINFER VLLM_BUILD_COMMIT VLLM_BUILD_PIPELINE VLLM_BUILD_URL
        VLLM_CACHE_ROOT VLLM_CHAT_TEMPLATE_FUEL VLLM_CHAT_TEMPLATE_RENDER_TIMEOUT
        VLLM_COHERE2_ATTN_MOE_DUAL_STREAM_TOKEN_THRESHOLD VLLM_COMPILE_CACHE_SAVE_FORMAT
        VLLM_COMPILE_ON_ONE_RANK VLLM_COMPUTE_NANS_IN_LOGITS VLLM_CONFIDENTIAL_COMPUTE
        VLLM_CONFIGURE_LOGGING VLLM_CONFIG_ROOT VLLM_CPU_ATTN_SPLIT_KV VLLM_CPU_CI_ENV
        VLLM_CPU_INT4_W4A8 VLLM_CPU_KVCACHE_SPACE VLLM_CPU_NUM_OF_RESERVED_CPU
        VLLM_CPU_OMP_THREADS_BIND VLLM_CUDAGRAPH_WARMUP_ONCE_PER_REGIME VLLM_CUDART_SO_PATH
        VLLM_CUDA_COMPATIBILITY_PATH VLLM_CUSTOM_SCOPES_FOR_PROFILING VLLM_DBO_COMM_SMS
        VLLM_DCP_Q_REPLICATE VLLM_DEBUG_DUMP_PATH VLLM_DEBUG_LOG_API_SERVER_RESPONSE
        VLLM_DEBUG_MFU_METRICS VLLM_DEBUG_WORKSPACE VLLM_DEEPEPLL_NVFP4_DISPATCH
        VLLM_DEEPEP_BUFFER_SIZE_MB VLLM_DEEPEP_HIGH_THROUGHPUT_FORCE_INTRA_NODE
        VLLM_DEEPEP_LOW_LATENCY_USE_MNNVL VLLM_DEEPEP_V2_ALLOW_HYBRID_MODE
        VLLM_DEEPEP_V2_ALLOW_MULTIPLE_REDUCTION VLLM_DEEPEP_V2_PREFER_OVERLAP VLLM_DEEP_GEMM_WARMUP
        VLLM_DISABLED_KERNELS VLLM_DISABLE_COMPILE_CACHE
        VLLM_DISABLE_DSV4_MEGAMOE_SHARED_EXPERT_FUSION VLLM_DISABLE_LOG_LOGO VLLM_DISABLE_PYNCCL
        VLLM_DISABLE_REQUEST_ID_RANDOMIZATION VLLM_DISABLE_SHARED_EXPERTS_STREAM
        VLLM_DISTRIBUTED_USE_SPLIT_GROUP VLLM_DOCKER_BUILD_CONTEXT VLLM_DO_NOT_TRACK
        VLLM_DP_MASTER_IP VLLM_DP_MASTER_PORT VLLM_DP_RANK VLLM_DP_RANK_LOCAL VLLM_DP_SIZE
        VLLM_DSV41_EXPERT_COUNTS VLLM_EC_SIDE_CHANNEL_HOST VLLM_EC_SIDE_CHANNEL_PORT
        VLLM_ELASTIC_EP_DRAIN_REQUESTS VLLM_ELASTIC_EP_SCALE_UP_LAUNCH VLLM_ENABLE_COHERE_API
        VLLM_ENABLE_CUDAGRAPH_GC VLLM_ENABLE_CUDA_COMPATIBILITY
        VLLM_ENABLE_FLA_PACKED_RECURRENT_DECODE VLLM_ENABLE_GEMM_RS VLLM_ENABLE_HPC_OPS
        VLLM_ENABLE_INDUCTOR_COORDINATE_DESCENT_TUNING VLLM_ENABLE_INDUCTOR_MAX_AUTOTUNE
        VLLM_ENABLE_PREGRAD_PASSES VLLM_ENABLE_RESPONSES_API_STORE VLLM_ENABLE_STARTUP_PLAN
        VLLM_ENABLE_V1_MULTIPROCESSING VLLM_ENFORCE_STRICT_TOOL_CALLING VLLM_ENGINE_READY_TIMEOUT_S
        VLLM_EXECUTE_MODEL_TIMEOUT_SECONDS VLLM_FASTSAFETENSORS_QUEUE_SIZE
        VLLM_FLASHINFER_ALLREDUCE_BACKEND VLLM_FLASHINFER_AUTOTUNE_CACHE_DIR
        VLLM_FLASHINFER_AUTOTUNE_SKIP_OPS VLLM_FLASHINFER_CUTEDSL_MOE_LOCALIZE_FREE_FULL_WEIGHTS
        VLLM_FLASHINFER_CUTEDSL_MOE_LOCALIZE_MEMSET_OVERLAP
        VLLM_FLASHINFER_MOE_A2A_LOW_PRECISION_COMBINE VLLM_FLASHINFER_WORKSPACE_BUFFER_SIZE
        VLLM_FLOAT32_MATMUL_PRECISION VLLM_FORCE_AOT_LOAD VLLM_GC_DEBUG VLLM_GDN_DECODE_KERNEL
        VLLM_GPT_OSS_HARMONY_SYSTEM_INSTRUCTIONS VLLM_GPT_OSS_SYSTEM_TOOL_MCP_LABELS
        VLLM_GPU_NIC_PCIE_MAPPING VLLM_GPU_SYNC_CHECK VLLM_HAS_FLASHINFER_CUBIN VLLM_HOST_IP
        VLLM_HTTP_MAX_REQUEST_BODY_SIZE VLLM_HTTP_TIMEOUT_KEEP_ALIVE VLLM_HUMMING_MOE_GEMM_TYPE
        VLLM_HUMMING_USE_F16_ACCUM VLLM_IMAGE_FETCH_TIMEOUT VLLM_IMAGE_TAG
        VLLM_KEEP_ALIVE_ON_ENGINE_DEATH VLLM_KIMI_K3_GEMM_AR VLLM_KIMI_K3_HYBRID_EP_MOE
        VLLM_KIMI_K3_LOW_LATENCY_DECODE VLLM_KIMI_K3_SHARD_SP_SHARED_EXPERT
        VLLM_KV_EVENTS_USE_INT_BLOCK_HASHES VLLM_KV_OFFLOAD_MAX_BATCH_DESCRIPTORS VLLM_LOGGING_COLOR
        VLLM_LOGGING_CONFIG_PATH VLLM_LOGGING_LEVEL VLLM_LOGGING_PREFIX VLLM_LOGGING_STREAM
        VLLM_LOG_BATCHSIZE_INTERVAL VLLM_LOG_MODEL_INSPECTION VLLM_LOG_STATS_INTERVAL
        VLLM_LOOPBACK_IP VLLM_LORA_DISABLE_PDL VLLM_LORA_ENABLE_DUAL_STREAM
        VLLM_LORA_RESOLVER_CACHE_DIR VLLM_LORA_RESOLVER_HF_REPO_LIST VLLM_MAIN_CUDA_VERSION
        VLLM_MARLIN_USE_ATOMIC_ADD VLLM_MAX_AUDIO_CLIP_FILESIZE_MB VLLM_MAX_AUDIO_DECODE_BYTES
        VLLM_MAX_AUDIO_DECODE_DURATION_S VLLM_MAX_AUDIO_PREPROCESS_WORKERS
        VLLM_MAX_BAD_WORDS_TOTAL_TOKENS VLLM_MAX_COMPLETION_PROMPTS VLLM_MAX_EMBED_DECODE_BYTES
        VLLM_MAX_IMAGE_PIXELS VLLM_MAX_MEDIA_DOWNLOAD_SIZE_MB VLLM_MAX_MEDIA_PREPROCESSING_BYTES
        VLLM_MAX_MEDIA_REQUEST_DECODE_BYTES VLLM_MAX_MEDIA_REQUEST_DOWNLOAD_SIZE_MB
        VLLM_MAX_NUM_BAD_WORDS VLLM_MAX_N_SEQUENCES VLLM_MAX_STOP_STRINGS VLLM_MAX_STOP_TOKEN_IDS
        VLLM_MAX_TOKENIZE_TOKENS VLLM_MAX_TOKENS_PER_EXPERT_FP4_MOE VLLM_MEDIA_CACHE
        VLLM_MEDIA_CACHE_MAX_SIZE_MB VLLM_MEDIA_CACHE_TTL_HOURS VLLM_MEDIA_CONNECTOR
        VLLM_MEDIA_FETCH_MAX_RETRIES VLLM_MEDIA_LOADING_THREAD_COUNT VLLM_MEDIA_URL_ALLOW_REDIRECTS
        VLLM_MEMORY_PROFILER_ESTIMATE_CUDAGRAPHS VLLM_MOE_LOCALIZE_BACKFILL VLLM_MOE_SKIP_PADDING
        VLLM_MOE_USE_DEEP_GEMM VLLM_MOONCAKE_ABORT_REQUEST_TIMEOUT VLLM_MOONCAKE_BOOTSTRAP_PORT
        VLLM_MOONCAKE_CONNECTOR_TIMEOUT VLLM_MOONCAKE_DISK_STAGING_USABLE_RATIO
        VLLM_MOONCAKE_LOAD_RECV_THREADS VLLM_MOONCAKE_STORE_SELECTIVE_LEASE
        VLLM_MOONCAKE_STORE_TIER_LOG VLLM_MORI_DISPATCH_INTER_KERNEL_SWITCH_THRESHOLD
        VLLM_MORI_EP_V2 VLLM_MQ_MAX_CHUNK_BYTES_MB VLLM_MSGPACK_ZERO_COPY_THRESHOLD
        VLLM_MULTI_STREAM_GEMM_TOKEN_THRESHOLD VLLM_MXFP4_EMULATION_DEQUANT_AT_LOAD
        VLLM_MXFP8_EMULATION_DEQUANT_AT_LOAD VLLM_NCCL_INCLUDE_PATH VLLM_NCCL_SO_PATH
        VLLM_NIC_SELECTION_VARS VLLM_NIXL_SIDE_CHANNEL_HOST VLLM_NIXL_SIDE_CHANNEL_PORT
        VLLM_NO_USAGE_STATS VLLM_NVTX_SCOPES_FOR_PROFILING VLLM_OBJECT_STORAGE_SHM_BUFFER_NAME
        VLLM_P2P_HANDSHAKE_TIMEOUT_S VLLM_P2P_IDLE_TIMEOUT_S VLLM_P2P_MAX_PEERS
        VLLM_P2P_SIDE_CHANNEL_HOST VLLM_P2P_SIDE_CHANNEL_PORT VLLM_P2P_TRANSFER_STALL_TIMEOUT_S
        VLLM_PATTERN_MATCH_DEBUG VLLM_PLUGINS VLLM_PORT VLLM_PP_TRANSPORT VLLM_PROCESS_NAME_PREFIX
        VLLM_RAISE_ON_LOGIT_NANS VLLM_RANDOMIZE_DP_DUMMY_INPUTS VLLM_RAY_BUNDLE_INDICES
        VLLM_RAY_DP_PACK_STRATEGY VLLM_RAY_DP_PLACEMENT_NODE_IPS VLLM_RAY_EXTRA_ENV_VARS_TO_COPY
        VLLM_RAY_EXTRA_ENV_VAR_PREFIXES_TO_COPY VLLM_RAY_PER_WORKER_GPUS
        VLLM_REGEX_COMPILATION_TIMEOUT_S VLLM_RELOAD_MODE VLLM_REPLICATE_EMBED
        VLLM_REQUEST_BODY_LOG_LEVEL VLLM_RESIDUAL_SP_MIN_TOKENS VLLM_RINGBUFFER_WARNING_INTERVAL
        VLLM_ROCM_AITER_FLYDSL_SPARSE_MLA_MIN_TOKENS VLLM_ROCM_AITER_MLA_ASM_PADDING
        VLLM_ROCM_AITER_MOE_DISPATCH_POLICY VLLM_ROCM_ENGRAM_HIP_VMM VLLM_ROCM_FP8_MFMA_PAGE_ATTN
        VLLM_ROCM_FP8_PADDING VLLM_ROCM_MOE_PADDING VLLM_ROCM_MUSE_MOE_REDUCE_DTYPE
        VLLM_ROCM_MUSE_SP_MIN_TOKENS VLLM_ROCM_PARALLEL_INDEX_TOPK
        VLLM_ROCM_QUICK_REDUCE_CAST_BF16_TO_FP16 VLLM_ROCM_QUICK_REDUCE_MAX_SIZE_BYTES_MB
        VLLM_ROCM_QUICK_REDUCE_MIN_SIZE_BYTES_MB VLLM_ROCM_QUICK_REDUCE_QUANTIZATION
        VLLM_ROCM_QUICK_REDUCE_QUANTIZATION_MIN_SIZE_KB VLLM_ROCM_SLEEP_MEM_CHUNK_SIZE
        VLLM_ROCM_USE_AITER_CUSTOM_AR VLLM_ROCM_USE_AITER_FLYDSL_SPARSE_MLA
        VLLM_ROCM_USE_AITER_FP4BMM VLLM_ROCM_USE_AITER_FP8BMM
        VLLM_ROCM_USE_AITER_FUSION_SHARED_EXPERTS VLLM_ROCM_USE_AITER_LINEAR
        VLLM_ROCM_USE_AITER_LINEAR_HIPBMM VLLM_ROCM_USE_AITER_MOE VLLM_ROCM_USE_AITER_MOE_A4W4_DSV4
        VLLM_ROCM_USE_AITER_MOE_SITUV2 VLLM_ROCM_USE_AITER_RMSNORM VLLM_ROCM_USE_AITER_TRITON_GEMM
        VLLM_ROCM_USE_AITER_TRITON_ROPE VLLM_ROCM_USE_AITER_TRITON_SPARSE_MLA
        VLLM_ROCM_USE_SKINNY_GEMM VLLM_ROCM_VIT_FP8_PAD_HEAD_DIM VLLM_RPC_BASE_PATH
        VLLM_RUST_FRONTEND_PATH VLLM_SERVER_DEV_MODE VLLM_SHARED_EXPERTS_STREAM_TOKEN_THRESHOLD
        VLLM_SKINNY_GEMM_MAX_WEIGHT_BYTES VLLM_SKIP_MODEL_NAME_VALIDATION VLLM_SKIP_P2P_CHECK
        VLLM_SKIP_PRECOMPILED_VERSION_SUFFIX VLLM_SKIP_VERSION_SUFFIX
        VLLM_SPARSE_INDEXER_MAX_DECODE_LOGITS_MB VLLM_SPARSE_INDEXER_MAX_LOGITS_MB
        VLLM_STEP5_SHARD_SP_SHARED_EXPERT VLLM_STRICT_QUANT_SCHEME VLLM_SYSTEM_START_DATE
        VLLM_TEST_FORCE_LOAD_FORMAT VLLM_TOOL_JSON_ERROR_AUTOMATIC_RETRY
        VLLM_TOOL_PARSE_REGEX_TIMEOUT_SECONDS VLLM_TPU_USING_PATHWAYS VLLM_TRACE_FUNCTION
        VLLM_TRITON_FORCE_FIRST_CONFIG VLLM_TRITON_JIT_WARMUP_NUM_THREADS VLLM_TRITON_USE_TD
        VLLM_TUNED_CONFIG_FOLDER VLLM_USAGE_SOURCE VLLM_USAGE_STATS_SERVER VLLM_USE_AOT_COMPILE
        VLLM_USE_BREAKABLE_CUDAGRAPH VLLM_USE_BYTECODE_HOOK VLLM_USE_DEEP_GEMM
        VLLM_USE_DEEP_GEMM_E8M0 VLLM_USE_DEEP_GEMM_TMA_ALIGNED_SCALES VLLM_USE_DIRECT_DCP_A2A
        VLLM_USE_DIRECT_DCP_KV_GATHER VLLM_USE_DIRECT_DCP_Q_GATHER
        VLLM_USE_EXPERIMENTAL_PARSER_CONTEXT VLLM_USE_FASTOKENS VLLM_USE_FLASHINFER_MOE_INT4
        VLLM_USE_FLASHINFER_SAMPLER VLLM_USE_FUSED_MOE_GROUPED_TOPK VLLM_USE_FUSED_MQA_TOPK
        VLLM_USE_HW_AGNOSTIC VLLM_USE_LAYERNAME VLLM_USE_LOCALITY_DOMAINS VLLM_USE_MEGA_AOT_ARTIFACT
        VLLM_USE_NCCL_SYMM_MEM VLLM_USE_OINK_OPS VLLM_USE_PRECOMPILED VLLM_USE_PRECOMPILED_RUST
        VLLM_USE_RUST_BENCH VLLM_USE_RUST_FRONTEND VLLM_USE_SIMPLE_KV_OFFLOAD VLLM_USE_SPINLOOP_EXT
        VLLM_USE_STANDALONE_COMPILE VLLM_USE_TRITON_AWQ VLLM_USE_V2_MODEL_RUNNER
        VLLM_V1_OUTPUT_PROC_CHUNK_SIZE VLLM_V1_USE_OUTLINES_CACHE VLLM_VIDEO_FETCH_TIMEOUT
        VLLM_WEIGHT_OFFLOADING_DISABLE_PIN_MEMORY VLLM_WEIGHT_OFFLOADING_DISABLE_UVA
        VLLM_WORKER_MULTIPROC_METHOD VLLM_WORKER_SHUTDOWN_TIMEOUT_SECONDS
        VLLM_WSL2_ENABLE_PIN_MEMORY VLLM_XGRAMMAR_CACHE_MB VLLM_XLA_CACHE_PATH
        VLLM_XLA_CHECK_RECOMPILATION VLLM_XLA_USE_SPMD VLLM_XPU_FORCE_N_CONTIG_WEIGHT
        VLLM_XPU_INC_WNA16_BACKEND VLLM_XPU_PP_MICROBATCH VLLM_XPU_SUPPORT_FP8_QUERY
        VLLM_XPU_USE_SAMPLER_KERNEL VLLM_ZENTORCH_WEIGHT_PREPACK
    """,
)

# The fields of the cache specs and of their managers' parameters.
SPECS = Settings(
    covered="""
        alignment attention_chunk_size block_size blocks_per_request bounded_replay cache_dtype_str
        cache_role component_specs dcp_sharded dtype dtypes head_size head_size_v
        is_index_group_leader kv_cache_specs kv_head_major_slots kv_quant_mode mamba_cache_mode
        mamba_type model_version non_causal num_head_slots num_heads num_kernel_states num_kv_heads
        page_size page_size_padded rebuilt_by_replay rswa_window shapes sink_len sliding_window
        state_alignment state_content_bytes tokens_per_state topk_buffer_width tp_replicated
    """,
    # These decide where blocks lie and how many vLLM keeps.
    irrelevant="""
        block_stride_alignment enable_prefix_caching extra_retained_tokens is_draft
        max_in_flight_steps max_tp_shards non_causal_multi_token_decode num_lookahead_tokens
        num_prefill_checkpoint_blocks num_speculative_blocks num_speculative_tokens
        prefill_checkpoint_alignment prefill_chunk_alignment same_step_hits
    """,
)


def has_draft_layers(vllm_config: Any) -> bool:
    speculation = vllm_config.speculative_config
    return speculation is not None and speculation.method not in _DRAFT_FREE_METHODS


def spec_fields(spec: Any) -> dict[str, Any]:
    """The fields of a cache spec that decide the bytes of its blocks."""
    return {
        name: portable(value)
        for name, value, _ in fields_of(spec)
        if SPECS.matters(name, ["covered"])
    }
