"""Every setting of SGLang 1.0.1 and 1.0.2, by what it does to the bytes of a page.

    covered     an entry of the identity follows it
    irrelevant  it changes nothing in a page, or only how a kernel rounds
    always      it changes the model's results or the meaning of the bytes
    draft       the same, with a draft model
    media       the same, if clients may name their images (--trust-mm-content-hashes)
    pools       the same, for a model with several host pools

A setting that is missing here counts as `always`, and tests/kv/engine/test_identities.py fails.
Moving a setting to or from the first two kinds changes the identity of the engines that use it.
"""

from .._identity.model import Settings

ARGUMENTS = Settings(
    paths="""
        dllm_algorithm_config kt_weight_path modelopt_checkpoint_restore_path rl_quant_profile
        uno_lora_path
    """,
    covered="""
        attention_backend attn_cp_size attn_dp_size context_length dcp_size decode_attention_backend
        decrypted_config_file decrypted_draft_config_file device disable_hybrid_swa_memory
        download_dir dtype enable_lora hicache_mem_layout json_model_override_args kv_cache_dtype
        load_format lora_paths lora_target_modules mamba_ssm_dtype model_config_parser model_impl
        model_loader_extra_config model_path page_size pp_size prefill_attention_backend
        quantization quantization_param_path revision speculative_algorithm
        speculative_draft_load_format speculative_draft_model_path
        speculative_draft_model_quantization speculative_draft_model_revision tp_size weight_version
    """,
    always="""
        activation_monitor_publish_probes activation_monitors dllm_algorithm dllm_algorithm_config
        enable_deterministic_inference enable_mis enable_page_major_kv_layout
        enable_w4a4_mxfp4_megamoe forward_hooks inkling2_loop_num_passes inkling2_loop_share_cache
        kt_max_deferred_experts_per_token kt_weight_path kv_cache_dtype_skip_layers
        model_forward_backend modelopt_checkpoint_restore_path modelopt_quant quantize_and_serve
        rl_on_policy_target rl_quant_profile rocm_quick_reduce_quantization training_free_loop
        uocr_doc_page_window uocr_doc_split uocr_max_page_tokens
    """,
    draft="""
        _allow_legacy_dspine enable_multi_layer_eagle speculative_dflash_draft_kv_ring
        speculative_draft_attention_backend speculative_draft_kv_cache_dtype
        speculative_draft_sink_size speculative_draft_window_size uno_lora_path
    """,
    media="""
        enable_precise_embedding_interpolation image_processor_backend mm_preprocessing_device
        mm_process_config
    """,
    pools="""
        c128_page_size dsa_decode_backend dsa_prefill_backend dsv4_attn_backend enable_bf16_indexer
        enable_cp_tp_group_sharing enable_decoder_swa_bounded_replay enable_deepseek_v4_fp4_indexer
        enable_dsa_cache_layer_split enable_dsa_fp4_indexer enable_dsa_fused_indexer
        enable_encoder_swa_bounded_replay enable_flashindexer enable_fp4_indexer
        enable_int8_mamba_checkpoint enable_linear_replayssm enable_linear_replayssm_spec
        enable_scattered_sconv enable_unified_memory hicache_mamba_dtype indexer_kv_cache_dtype
        linear_attn_backend linear_attn_decode_backend linear_attn_prefill_backend
        linear_replayssm_cache_len mamba_backend qsa_indexer_dtype
    """,
    irrelevant="""
        _max_running_requests_explicitly_set _moe_runner_backend_explicitly_set
        _radix_eviction_policy_explicitly_set _speculative_draft_quantization_explicitly_set
        _speculative_moe_runner_backend_explicitly_set _swa_full_tokens_ratio_explicitly_set
        abort_on_priority_when_disabled activation_monitor_publish_endpoint
        activation_monitor_publish_input_scores activation_monitor_publish_queue_bytes admin_api_key
        allow_auto_truncate allow_local_media_files allow_private_media_hosts
        allowed_local_media_paths allowed_media_domains api_key asr_max_buffer_seconds
        asr_max_concurrent_sessions aux_hidden_state_capture base_gpu_id batch_notify_size
        bf16_gemm_backend boundary_reduction bucket_e2e_request_latency bucket_inter_token_latency
        bucket_time_to_first_token chat_template checkpoint_engine_wait_weights_before_ready
        checkpoint_prepare_on_startup chunked_prefill_size completion_template
        constrained_json_disable_any_whitespace constrained_json_max_whitespace_cnt
        constrained_json_whitespace_pattern cp_decode_attn_mode cp_kv_layout cp_strategy
        cpu_offload_gb crash_dump_folder cuda_graph_backend_decode cuda_graph_backend_prefill
        cuda_graph_bs_decode cuda_graph_bs_prefill cuda_graph_config cuda_graph_max_bs_decode
        cuda_graph_max_bs_prefill cuda_graph_max_seq_len_prefill cuda_graph_persistence
        cuda_graph_persistence_config cuda_graph_prefill_max_context custom_sigquit_handler
        custom_weight_loader dcp_comm_backend dcp_replicate_q_proj debug_cuda_graph
        debug_tensor_dump_input_file debug_tensor_dump_layers debug_tensor_dump_output_folder
        decode_log_interval decode_state_free_radix_default decoupled_spec_bind_endpoint
        decoupled_spec_connect_endpoints decoupled_spec_rank decoupled_spec_role deepep_config
        deepep_dispatcher_output_dtype deepep_mode deepep_v2_mode default_chat_template_kwargs
        default_priority_value delete_ckpt_after_loading dense_dwdp_size detokenizer_worker_num
        device_lora_eviction_policy disable_aiter_allreduce_fusion_in_decode
        disable_aiter_allreduce_fusion_in_prefill disable_attn_tp_gather
        disable_chunked_prefix_cache disable_cuda_graph disable_cuda_graph_padding
        disable_custom_all_reduce disable_decode_cuda_graph disable_flash_rebalance
        disable_flashinfer_autotune disable_flashinfer_cutlass_moe_fp4_allgather
        disable_mamba_decode_tracking disable_multimodal disable_normalize_embedding
        disable_overlap_schedule disable_prefill_cuda_graph disable_priority_preemption
        disable_radix_cache disable_shared_experts_fusion disable_tokenizer_batch_decode
        disaggregation_bootstrap_port disaggregation_decode_admission_cap
        disaggregation_decode_admission_max_wait_ms disaggregation_decode_allocation_policy
        disaggregation_decode_enable_offload_kvcache disaggregation_decode_enable_radix_cache
        disaggregation_decode_extra_slots disaggregation_decode_first_token_stream
        disaggregation_decode_host_receive_threshold disaggregation_decode_polling_interval
        disaggregation_decode_radix_cache_prompt_only disaggregation_decode_retraction_backup
        disaggregation_enable_kv_checksum disaggregation_ib_device
        disaggregation_max_top_logprobs_num disaggregation_mode disaggregation_transfer_backend
        dist_init_addr dist_timeout dllm_fdfo dp_size dsa_paged_mqa_logits_backend dsa_topk_backend
        dsa_triton_union dsv41_lora_can_fuse_wqa_wkv dsv4_prefill_backend dwdp_size
        dynamic_batch_tokenizer_batch_size dynamic_batch_tokenizer_batch_timeout elastic_ep_backend
        elastic_ep_initial_size elastic_ep_live_scale elastic_ep_retiree_lifecycle
        elastic_ep_reuse_cuda_graph elastic_ep_scale_timeout enable_adaptive_dispatch_to_encoder
        enable_aiter_allreduce_fusion enable_amd_monokernel enable_attn_tp_input_scattered
        enable_broadcast_mm_inputs_process enable_cache_report enable_cp_decode_attn_tp
        enable_cudagraph_gc enable_custom_logit_processor enable_dense_mlp_attn_tp
        enable_dp_attention_local_control_broadcast enable_dp_lm_head
        enable_draft_weights_cpu_backup enable_dynamic_batch_tokenizer enable_dynamic_chunking
        enable_elastic_expert_backup enable_eplb enable_flashmla_prefill_token_packing enable_flexkv
        enable_forward_pass_metrics enable_fp32_lm_head enable_fused_moe_sum_all_reduce
        enable_fused_qk_norm_rope enable_hi_engram enable_hierarchical_cache enable_hisparse
        enable_http2 enable_http_worker_reuseport enable_kv_cache_sharding enable_layernorm_sp
        enable_layerwise_nvtx_marker enable_lean_attention enable_linker_mla_dedup enable_lmcache
        enable_lora_overlap_loading enable_mamba_cache_stochastic_rounding enable_megakernel
        enable_megamoe_for_layernorm_sp enable_memory_saver enable_metrics
        enable_metrics_for_all_schedulers enable_mfu_metrics enable_mixed_chunk
        enable_mm_global_cache enable_mscclpp enable_multimodal enable_nccl_nvls
        enable_npu_megakernel enable_nvidia_megakernel enable_p2p_check enable_paged_experts
        enable_pd_role_switch enable_prefill_cp enable_prefill_delayer
        enable_prefill_weight_versions enable_prefix_mm_cache enable_priority_scheduling
        enable_profile_cuda_graph enable_quant_communications enable_request_time_stats_logging
        enable_response_store enable_return_aux_hidden_states enable_return_hidden_states
        enable_return_indexer_topk enable_return_routed_experts enable_session_radix_cache
        enable_shared_experts_attn_tp enable_single_batch_overlap enable_ssl_refresh
        enable_streaming_session enable_strict_thinking enable_symm_mem enable_tf32_matmul
        enable_token_space_processor enable_tokenizer_batch_encode enable_torch_compile
        enable_torch_compile_debug_mode enable_torch_symm_mem enable_tp_lm_head_all_to_all
        enable_trace enable_two_batch_overlap enable_uniboost_gamma_ada
        enable_unified_cache_external_linker enable_waterfill enable_watermark
        enable_weights_cpu_backup enable_xpu_monokernel encoder_bootstrap_port encoder_only
        encoder_register_urls encoder_transfer_backend encoder_urls
        enforce_disable_flashinfer_allreduce_fusion enforce_shared_experts_fusion
        engine_info_bootstrap_port engram_config ep_dispatch_algorithm ep_join_mode
        ep_join_rank_offset ep_num_redundant_experts ep_size eplb_algorithm
        eplb_min_rebalancing_utilization_threshold eplb_rebalance_layers_per_chunk
        eplb_rebalance_num_iterations expert_balancedness_report_mode
        expert_distribution_recorder_buffer_size expert_distribution_recorder_mode
        experts_shared_outer_loras export_metrics_to_file export_metrics_to_file_dir
        extra_metric_labels fastapi_root_path file_storage_path flashinfer_a2a_dispatch_type
        flashinfer_allreduce_fusion_backend flashinfer_autotune_skip_ops
        flashinfer_mla_disable_ragged flashinfer_mxfp4_moe_precision flexkv_config_file
        forward_pass_metrics_ipc_name forward_pass_metrics_worker_id fp4_gemm_runner_backend
        fp8_gemm_runner_backend fuseep_mode gated_launch_port gc_freeze_after_batches
        gc_freeze_every_batches gc_freeze_on_idle_secs gc_threshold gc_warning_threshold_secs
        generation_tokens_buckets gpu_id_step grammar_backend grpc_mode grpc_port
        grpc_response_timeout_secs grpc_worker_threads hf_chat_template_name hi_engram_config
        hicache_host_memory_fraction hicache_host_memory_mode hicache_io_backend hicache_mamba_size
        hicache_ratio hicache_size hicache_storage_backend hicache_storage_backend_extra_config
        hicache_storage_head_partition hicache_storage_key_scheme hicache_storage_layer_partition
        hicache_storage_prefetch_policy hicache_storage_prefetch_retry_max_attempts
        hicache_storage_prefetch_retry_poll_interval hicache_write_policy hisparse_config host
        http2_initial_connection_window_size http2_max_concurrent_streams
        hybrid_cache_checkpoint_policy hybrid_cache_checkpoints_level incremental_streaming_output
        init_expert_location inkling2_tool_call_author_name_mode int8_mamba_ckpt_size is_embedding
        kt_cpuinfer kt_method kt_num_gpu_experts kt_threadpool_count kv_canary kv_canary_real_data
        kv_canary_sweep_interval kv_events_config language_model_only language_only
        layernorm_sp_min_tokens limit_mm_data_per_request linear_attn_verify_backend lm_head_vp_size
        lmcache_config_file load_balance_method load_publish_endpoint load_snapshot_publish_interval
        log_level log_level_http log_requests log_requests_format log_requests_level
        log_requests_target log_schedule_decisions lora_backend lora_drain_wait_threshold
        lora_strict_loading lora_use_virtual_experts mamba_cache_philox_rounds
        mamba_full_memory_ratio mamba_max_states_per_path mamba_radix_cache_strategy
        mamba_track_interval max_device_loras max_ep_size max_host_loras max_lora_chunk_size
        max_lora_rank max_mamba_cache_size max_mm_patch_tokens_per_request
        max_prefill_mm_patch_tokens max_prefill_tokens max_queued_requests max_running_requests
        max_running_requests_cap max_total_tokens media_url_max_file_size_mb media_url_timeout
        mem_fraction_static metrics_server_port min_free_slots_delay mlx_enable_sampling
        mm_attention_backend mm_decode_slots mm_enable_dp_encoder mm_feature_shm_budget_mb
        mm_feature_transport mm_global_cache_backend mm_io_worker_num mm_preprocess_cache_admission
        mm_preprocess_cache_size_mb mm_processor_worker_num model_checksum modelexpress_config
        modelopt_checkpoint_save_path modelopt_export_path moe_a2a_backend moe_ascend_ops_config
        moe_dense_tp_size moe_dp_size moe_runner_backend mooncake_ib_device mscclpp_ep_layout
        mscclpp_mode msprobe_dump_config nccl_port nnodes node_rank num_continuous_decode_steps
        num_reserved_decode_tokens numa_node offload_group_size offload_mode offload_num_in_group
        offload_prefetch_step optimistic_prefill_attempts otlp_service_name otlp_traces_endpoint
        paged_experts_enable_disk paged_experts_host_memory_gb paged_experts_num_resident
        plaintext_listener_routes ple_offload_backend ple_offload_dir ple_offload_embedding port
        pp_async_batch_depth pp_max_micro_batch_size pp_transport_backend pre_warm_nccl
        preferred_sampling_params prefill_chunk_share_min_tokens prefill_decode_interval
        prefill_decode_interval_min_bs prefill_delayer_fill_ratio
        prefill_delayer_forward_passes_buckets prefill_delayer_kv_high_watermark
        prefill_delayer_max_delay_ms prefill_delayer_max_delay_passes prefill_delayer_mode
        prefill_delayer_queue_min_ratio prefill_delayer_stall_ticks
        prefill_delayer_token_usage_low_watermark prefill_delayer_ttft_ticks
        prefill_delayer_wait_seconds_buckets prefill_kv_cache_dequant_dtype prefill_max_requests
        prefill_only_disable_kv_cache priority_scheduling_preemption_threshold prompt_tokens_buckets
        radix_cache_backend radix_eviction_policy radix_eviction_policy_config random_seed
        reasoning_parser remote_instance_weight_loader_backend
        remote_instance_weight_loader_seed_instance_ip
        remote_instance_weight_loader_seed_instance_service_port
        remote_instance_weight_loader_send_weights_group_ports
        remote_instance_weight_loader_start_seed_via_transfer_engine retraction_policy
        return_aux_hidden_state_layer_ids return_hidden_states_mode return_input_ids
        return_output_ids sampling_backend sampling_defaults sampling_mask_max_tokens
        schedule_conservativeness schedule_low_priority_values_first schedule_policy
        scheduler_recv_interval served_model_name shared_experts_dwdp_size shared_experts_tp_size
        shortest_prefill_age_cap_s shortest_prefill_aging_factor shortest_prefill_hard_age_cap_s
        shortest_prefill_small_bypass_tokens sidecar sidecar_args skip_server_warmup
        skip_tokenizer_init sleep_on_idle soft_watchdog_timeout spec_trace_dir
        speculative_accept_threshold_acc speculative_accept_threshold_single speculative_adaptive
        speculative_adaptive_config speculative_attention_mode speculative_boundary_reduction
        speculative_clover_accept_delta speculative_clover_accept_ratio
        speculative_clover_accept_rule speculative_dflash_block_size speculative_dfly_block_size
        speculative_domino_candidate_pool_size speculative_dsa_topk_backend
        speculative_dspark_align_verify_tokens_to_graph_tier speculative_dspark_block_size
        speculative_dspark_confidence_sts_path speculative_dspark_lm_head_dtype
        speculative_dspark_sps_table_path speculative_eagle_topk
        speculative_enable_w4a4_mxfp4_megamoe speculative_moe_a2a_backend
        speculative_moe_runner_backend speculative_ngram_capacity
        speculative_ngram_external_corpus_max_tokens speculative_ngram_external_corpus_path
        speculative_ngram_external_sam_budget speculative_ngram_match_type
        speculative_ngram_max_bfs_breadth speculative_ngram_max_trie_depth
        speculative_ngram_min_bfs_breadth speculative_num_draft_tokens speculative_num_steps
        speculative_token_map speculative_token_map_record speculative_token_map_record_path
        speculative_token_map_size speculative_use_block_verification
        speculative_use_rejection_sampling ssl_allowed_client_identities ssl_ca_certs ssl_certfile
        ssl_client_auth ssl_keyfile ssl_keyfile_password ssl_port startup_weight_load_mode
        stat_loggers stream_interval stream_response_default_include_usage strip_thinking_cache
        swa_full_tokens_ratio swa_prefix_tails tbo_token_distribution_threshold tokenizer_backend
        tokenizer_metrics_allowed_custom_labels tokenizer_metrics_custom_labels_header
        tokenizer_mode tokenizer_path tokenizer_worker_num tool_call_parser tool_server
        torch_compile_max_bs trace_modules triton_attention_num_kv_splits
        triton_attention_split_tile_size trust_mm_content_hashes trust_remote_code
        trust_request_chat_template uniboost_gamma unified_cache_external_linker_backend
        unified_cache_external_linker_config use_ray uses_mamba_radix_cache
        uvicorn_access_log_exclude_prefixes warmups watchdog_timeout watermark_algorithm
        watermark_config watermark_context_history_size watermark_context_window
        watermark_default_enabled watermark_enforce_all watermark_key watermark_key_b watermark_keys
        watermark_max_probability watermark_mixing_probability watermark_ngram_len
        watermark_num_candidates watermark_skip_first_ngram_calls weight_cache_mode
        weight_cache_socket weight_cache_timeout weight_cache_transport weight_loader_disable_mmap
        weight_loader_drop_cache_after_load weight_loader_prefetch_checkpoints
        weight_loader_prefetch_num_threads
    """,
)

# Without the prefix SGLANG_.
ENVIRONMENT = Settings(
    covered="MAMBA_CONV_DTYPE MAMBA_SSM_DTYPE USE_HND_KVCACHE USE_MODELSCOPE",
    always="""
        AITER_KV_CACHE_LAYOUT CPU_QUANTIZATION DISABLED_MODEL_ARCHS ENABLE_AITER_FP8_PREFILL_Q
        ENABLE_AMD_MONO_RUNTIME_K31_OPTIMIZATION ENABLE_CPU_MXFP4_W4A8
        ENABLE_DETERMINISTIC_INFERENCE EXTERNAL_MM_MODEL_ARCH EXTERNAL_MODEL_PACKAGE
        FP4_IGNORED_LAYERS FP8_IGNORED_LAYERS HUMMING_INPUT_QUANT_CONFIG HUMMING_ONLINE_QUANT_CONFIG
        INT4_WEIGHT MINICPM_DENSE_AS_SPARSE MINICPM_FORCE_DENSE NPU_USE_MLAPO
        NVFP4_CKPT_FP8_GEMM_IN_ATTN NVFP4_ONLINE_DENSE_LINEAR OPT_USE_INKLING2_AITER_MOE
        SAIL_DEEPGEMM_MXFP4_W4A8 SIMULATE_ROUND_ROBIN_EXPERTS SIMULATE_UNIFORM_EXPERTS
        SKIP_SOFTMAX_DECODE_THRESHOLD_SCALE_FACTOR SKIP_SOFTMAX_PREFILL_THRESHOLD_SCALE_FACTOR
    """,
    draft="""
        DSPARK_DRAFT_FP8 ENABLE_DFLASH_DRAFT_KV_RING ENABLE_DSPARK_DRAFT_KV_RING
        ENABLE_MTP_BOUNDARY_KV_FIX NPU_MINIMAX_DSPARK_APPLY_QUAROT_TO_BF16_DRAFT
        NVFP4_CKPT_FP8_NEXTN_MOE OPT_NPU_MTP_KV_ONLY_PREFILL
    """,
    media="""
        EXTERNAL_MM_PROCESSOR_PACKAGE IMAGE_MAX_PIXELS MM_DEFERRED_IMAGE_PREPROCESS RESIZE_RESAMPLE
        USE_NPU_QWEN_VL_FIXED_POINT_RESIZE VIT_MAX_TILES
    """,
    pools="""
        DISABLE_AITER_FUSED_FP8_DSA_INDEXER DISABLE_DSA_INDEXER_FUSION DSA_HIP_DISABLE_PRESHUFFLE
        DSV4_COMPRESSED_KV_LAYOUT DSV4_COMPRESS_STATE_DTYPE DSV4_KV_LAYOUT DSV4_UNIFIED_KV_FP8
        HACK_FLASHMLA_BACKEND HIP_DSV41_INDEX_K_PAGE8 HIP_DSV4_ATTN_BLOCK HIP_FP4_INDEXER_ROWGROUP
        MINIMAX_M3_AMD_KV_FORMAT MINIMAX_M3_INDEX_TOPK_FREQ NPU_FLASH_KDA NPU_FUSED_INDEXER_PREP
        OPT_MINIMAX_M3_FP8_INDEX_CACHE OPT_USE_ONLINE_COMPRESS ROCM_GDN_ONLINE_MXFP4
        ROCM_GFX950_GDN_PREFILL SAIL_PLA USE_AITER
    """,
    irrelevant="""
        ADMIN_API_KEY AITER_ASM_PREFILL_HD128 AITER_CAPTURE_COPY_IN AITER_DECODE_PARTITION_BUCKETS
        AITER_FUSE_RMSNORM_PAD AITER_GFX942_BLOCKSCALE_USE_CK AITER_HONOR_EXPLICIT_MEM_FRACTION
        AITER_INTREE_GEMM_TUNE AITER_INTREE_MHC_TILE_M16 AITER_MEGA_EPLB_FUSED_MAP_RECORD
        AITER_MEGA_EPLB_PREFILL_ONLY AITER_MEGA_RANK_SYNC AITER_MLA_AUTO_KV_SPLITS
        AITER_MLA_DECODE_BACKEND AITER_MLA_GFX1250_ASM_SPLITS AITER_MLA_GFX1250_ASM_STATIC_Q
        AITER_MLA_GFX1250_DCP_FUSED_ROPE AITER_MLA_GLUON AITER_MLA_VERIFY_BACKEND
        AITER_MOE_SORTING_DISPATCH_POLICY AITER_PAGED_PREFILL_ASM AITER_UNIFIED_DRAFT_EXTEND
        ALLOW_OVERWRITE_LONGER_CONTEXT_LEN AMD_FLYDSL_MEGA_MOE_DECODE_MTPR AMD_FLYDSL_MEGA_MOE_MTPR
        AMD_FLYDSL_MEGA_QUANT ASCEND_NPU_PHY_ID AUTO_NUMA_BIND BACKUP_PORT_BASE
        BATCH_INVARIANT_OPS_ENABLE_MM_COMPARISON_TEST BATCH_INVARIANT_OPS_ENABLE_MM_DEEPGEMM
        BATCH_INVARIANT_OPS_ENABLE_MM_FALLBACK_VARIANT BATCH_TOKENIZER_OUTPUTS
        BEAM_DECODE_GRAPH_FIXED_WIDTH BEAM_DECODE_GRAPH_NEW_TOKEN_CAPACITY
        BEAM_SHARED_CONTEXT_KERNEL BLACKWELL_OVERLAP_SHARED_EXPERTS_OUTSIDE_SBO
        BLOCK_NONZERO_RANK_CHILDREN CACHE_DIR CACHE_DIT_ADAPTIVE_RDT CACHE_HIT_RATE_WINDOW_SECONDS
        CHECK_KV_PAGE_INVARIANTS CHUNKED_PREFIX_CACHE_THRESHOLD CLIP_MAX_NEW_TOKENS_ESTIMATION
        COMPACTION_MAX_PAGES_PER_MOVE CPU_GRAPH_COMPILE_BACKEND CPU_GRAPH_SKIP_GUARD_EVAL_UNSAFE
        CRASH_ON_JIT_COMPILE CRASH_ON_NUMA_BIND_FAILURE CRASH_ON_TRITON_LOAD_AFTER_READY
        CUDA_COREDUMP CUDA_COREDUMP_BEFORE_CRASH CUDA_COREDUMP_BEFORE_CRASH_WAIT_SECS
        CUDA_COREDUMP_DIR CUSTOM_ALL_REDUCE_V2_MAX_SIZE_KB CUSTOM_MEM_POOL CUTE_AOT_CACHE_DIR
        DCP_PUSH_COMBINE_MAX_ROWS DEBUG_DSV41_RADIX_TOPK DEBUG_ENGRAM_STAGING DEBUG_FP4_INDEXER_OPUS
        DEBUG_FUSED_WO_B_AR DEBUG_HISPARSE_SKIP_IO DEBUG_MEMORY_POOL DEBUG_POISON_POOL
        DEBUG_REVERT_PR DEBUG_SYMM_MEM DECODE_PROJECTION_HEADROOM DECODE_STATE_FREE_RADIX
        DEEPEP_BF16_DISPATCH DEEPEP_LL_COMBINE_SEND_NUM_SMS DEEPEP_NUM_MAX_DISPATCH_TOKENS_PER_RANK
        DEEPEP_V2_ENABLE_PREFILL_EXPAND DEEPEP_V2_FORCE_MAX_LEN
        DEEPEP_V2_NUM_MAX_DISPATCH_TOKENS_PER_RANK DEEPEP_V2_NUM_SMS DEEPEP_V2_TRACE_CONTIG
        DEEPEP_V2_TRACE_MASKED DEEPGEMM_MASKED_MEMORY_BUDGET_FRACTION DEEPGEMM_PDL
        DEEPGEMM_SANITY_CHECK DEEPGEMM_STANDARD_LAYOUT DEEP_NORMAL_MODE_USE_INT8_QUANT
        DEEP_SELECT_MULTIWAVE DEFAULT_THINKING DETECT_SLOW_RANK DETERMINISTIC_NCCL_NCHANNELS
        DETOKENIZER_MAX_STATES DFLASH_EAGER_DRAFT_SAMPLER DG_CACHE_DIR DG_USE_NVRTC
        DIAG_BYPASS_HEALTH_GENERATE DISABLE_DFLASH2_FUSED_SELECT DISABLE_DFLASH_COMPACT_SWA_WINDOW
        DISABLE_DRAFT_EXTEND_CUDA_GRAPH DISABLE_FUSED_MAMBA_SLOT_OPS DISABLE_GFX115_KERNELS
        DISABLE_GFX1250_FP8_GEMM DISABLE_HISPARSE_PREFETCH DISABLE_KDA_PREFILL_GRAPH_EXTEND
        DISABLE_LAZY_COMPACTION DISABLE_LEAN_ATTENTION DISABLE_M3_FP8_ATTN_GEMM DISABLE_MSA
        DISABLE_OPENAPI_DOC DISABLE_OVERLAP_AFTER_PREFILL DISABLE_SILU_FP4_QUANT_FUSION
        DISABLE_SM120_DRAFT_LM_HEAD_NVFP4 DISABLE_STATIC_WATERFILL DISABLE_THP
        DISAGGREGATION_ALL_CP_RANKS_TRANSFER DISAGGREGATION_BOOTSTRAP_ENTRY_CLEANUP_INTERVAL
        DISAGGREGATION_BOOTSTRAP_LISTEN_BACKLOG DISAGGREGATION_BOOTSTRAP_TIMEOUT
        DISAGGREGATION_DEFERRED_DECODE_KV_RELEASE DISAGGREGATION_DEFERRED_DECODE_KV_RELEASE_TIMEOUT
        DISAGGREGATION_ENGINE_INIT_TIMEOUT DISAGGREGATION_FORCE_QUERY_PREFILL_DP_RANK
        DISAGGREGATION_HEARTBEAT_INTERVAL DISAGGREGATION_HEARTBEAT_MAX_FAILURE
        DISAGGREGATION_MAX_HEADER_VER DISAGGREGATION_NIXL_BACKEND DISAGGREGATION_NIXL_BACKEND_PARAMS
        DISAGGREGATION_PREFILL_RELEASE_DRAIN_TIMEOUT DISAGGREGATION_QUEUE_SIZE
        DISAGGREGATION_THREAD_POOL_SIZE DISAGGREGATION_WAITING_TIMEOUT
        DISAGGREGATION_ZMQ_MAX_SOCKETS DISAGGREGATION_ZMQ_SEND_TIMEOUT
        DISAGG_CUSTOMIZED_INFO_MAX_BYTES DISAGG_PREFILL_EARLY_SEND_CACHED_PREFIX
        DISAGG_PREFILL_POLL_HICACHE_WHILE_WAITING DISAGG_PREFILL_POLL_TRANSFERS_WHILE_WAITING
        DISAGG_STAGING_BUFFER DISAGG_STAGING_POOL_SIZE_MB DISTRIBUTED_INIT_METHOD_OVERRIDE
        DP_USE_REDUCE_SCATTER DSA_FUSE_TOPK DSA_INDEXER_BF16_LOGITS DSA_MQA_LOGITS_FREE_MEM_FRACTION
        DSA_PREFILL_DENSE_ATTN_KV_LEN_THRESHOLD DSA_TOPK_BROADCAST DSA_TOPK_FLASHINFER_DETERMINISTIC
        DSA_TOPK_FLASHINFER_TIE_BREAK DSA_TOPK_TRITON DSPARK_BLOCK_ACCEPT_ESTIMATE_PATH
        DSPARK_BLOCK_ACCEPT_ONLINE_INTERVAL DSPARK_CONFIDENCE_RELAY_LAG_STEPS
        DSPARK_DEBUG_CONFIDENCE_METRICS DSPARK_DEBUG_CONFIDENCE_PREFIX_SCHEDULER DSPARK_DEBUG_DUMP
        DSPARK_EMBED_IN_GRAPH DSPARK_ENABLE_MULTI_STREAM DSPARK_ENABLE_SPS_RECORD
        DSPARK_FOLDED_PROPOSAL DSPARK_FP32_LM_HEAD DSPARK_LOG_SPS_PRED_INTERVAL
        DSPARK_NVLINK_VOCAB_GATHER DSPARK_OPT_INT8_MARKOV_WALK DSPARK_OPT_MARKOV_W2_BF16
        DSPARK_OPT_MARKOV_W2_TP_SHARD DSPARK_SIMULATE_FOLD DSPARK_STACKED_CTX_KV
        DSPARK_STS_COLLECT_PATH DSPARK_USE_GREEDY_DRAFT DSPARK_USE_ONLINE_ESTIMATOR
        DSV41_MOE_CHECK_REPLICAS DSV41_MOE_LEADER_LANE DSV41_REASONING_EFFORT
        DSV4_DECODER_TAIL_GRAPH_MAX_ROWS DSV4_DECODER_TAIL_GRAPH_MIN_PREFILL_TOKENS
        DSV4_DENSE_MXSCALE DSV4_DENSE_MXSCALE_SHAPES DSV4_FLYDSL_DECODE DSV4_FLYDSL_DECODE_H128
        DSV4_FLYDSL_DECODE_SOURCE DSV4_FP4_DEQUANT DSV4_FP4_EXPERTS DSV4_FP4_LOGITS_BUDGET_MB
        DSV4_FP8_DECODE_SPLIT_CTX DSV4_FP8_DECODE_SPLIT_MODEL DSV4_FP8_HCA_PERSIST
        DSV4_FP8_HCA_PERSIST_MIN_ROWS DSV4_REASONING_EFFORT DSV4_USE_BF16_KV_QUANT_SOURCE
        DYNAMIC_CHUNKING_SMOOTH_FACTOR EAGER_INPUT_NO_COPY EMBEDDINGS_SPARSE_HEAD
        EMBEDDING_POOL_SIZE_MB EMPTY_CACHE_INTERVAL ENABLE_ASCEND_TRANSFER_WITH_MOONCAKE
        ENABLE_ASYNC_ASSERT ENABLE_BEAM_DECODE_GRAPH ENABLE_BEAM_SHARED_CONTEXT_ATTENTION
        ENABLE_BEAM_TRIE_SELECTION_GRAPH ENABLE_COLOCATED_BATCH_GEN ENABLE_CUDA_GRAPH_CAPTURE_TRACE
        ENABLE_CUDA_GRAPH_DEDUP ENABLE_DCP_PUSH_COMBINE ENABLE_DETERMINISTIC_FLASHINFER_BI_KERNELS
        ENABLE_DISAGG_DECODE_ASYNC_SEND_METADATA ENABLE_DISAGG_DECODE_DEFERRED_PUBLISH
        ENABLE_DISAGG_DECODE_NONBLOCKING_ADMIT ENABLE_DISAGG_PREFILL_CONTINUOUS_INPUT_POLLING
        ENABLE_DISAGG_SAMPLING_MASK ENABLE_DP_GATHER_FP8 ENABLE_DP_LANE
        ENABLE_DP_SPEC_PREFILL_COORDINATION ENABLE_DSA_DCP_FUSED_TOPK ENABLE_DSA_Q8KV8_BORN_FP8_Q
        ENABLE_DSA_Q8KV8_KV_CAT_FUSION ENABLE_DSA_Q8KV8_QPREP_OVERLAP
        ENABLE_EAGLE_DRAFT_NOSEED_CUDA_GRAPH ENABLE_EAGLE_POST_VERIFY_CUDA_GRAPH
        ENABLE_ELASTIC_SCALE_REBALANCE ENABLE_EMBED_REPLICATION ENABLE_EXPERIMENTAL_RUST_AUDIO
        ENABLE_EXTERNAL_ENCODER_HANDOFF ENABLE_FAILED_SESSION_PROBE ENABLE_FAST_INPUT_LOGPROBS
        ENABLE_FLUX3_PRIMS_TS_AUTOTUNE ENABLE_FP8_BLOCK_GEMV ENABLE_FP8_SMALL_M_W8A16
        ENABLE_FUSED_KDA_OUTPUT_QUANT ENABLE_GDN_DECODE_FUSED_PROJ_CONV
        ENABLE_GDN_PREFILL_GRAPH_EXTEND ENABLE_GDN_REPLAYSSM_VERIFY_CUDA
        ENABLE_GLM47_FULL_ASSISTANT_CONSTRAINT ENABLE_GRAPH_POOL_BORROW ENABLE_GRAPH_POOL_PRECARVE
        ENABLE_HEALTH_ENDPOINT_GENERATION ENABLE_HICACHE_SWA_TAIL_ONLY_BACKUP ENABLE_JIT_DEEPGEMM
        ENABLE_KV_SHARD_ZERO_SM_GATHER ENABLE_LILICORR_SAMPLING ENABLE_LOGPROB_CHUNK
        ENABLE_LORA_CSGMV_SPLIT_K ENABLE_LORA_DUAL_GRAPH ENABLE_METADATA_GLUE_GRAPH
        ENABLE_METRICS_DEVICE_TIMER ENABLE_METRICS_DP_ATTENTION
        ENABLE_MINIMAX_M3_AMD_QUICK_REDUCE_INT4 ENABLE_MLP_SYNC_METADATA_FILL
        ENABLE_MOE_DEFERRED_FINALIZE ENABLE_MUSE_SPARK_AG_NORM_FUSION ENABLE_NAN_LOGITS_CHECK
        ENABLE_NIXL_KV_PACKING ENABLE_NPU_MEGA_MOE_SHARED ENABLE_NVTX_FORWARD ENABLE_NVTX_OPERATIONS
        ENABLE_NVTX_SCHEDULER ENABLE_NV_MEGA_PDDEC_RUNTIME_OPTIMIZATION
        ENABLE_NV_MEGA_RUNTIME_K31_GB_OPTIMIZATION ENABLE_NV_MEGA_RUNTIME_OPTIMIZATION
        ENABLE_OVERLAP_PLAN_STREAM ENABLE_PCG_DSV2_DUAL_STREAM ENABLE_PCIE_IPC_ALLREDUCE
        ENABLE_POST_CAPTURE_KV_SIZING ENABLE_PP_OUTPUT_RECV_AFTER_FORWARD ENABLE_PP_PD_LOCAL_RESULT
        ENABLE_PP_PD_PREFILL_EARLY_SEND ENABLE_PP_PREFILL_RESULT_ASYNC_D2H ENABLE_PP_SPEC
        ENABLE_PREFILL_GRAPH_IDLE_RANK_EAGER ENABLE_PREFILL_KV_BACKOFF ENABLE_PREFILL_WAR_READ_DONE
        ENABLE_QWEN4_PLE_FUSION ENABLE_QWEN_DEEPEP_SHARED_OVERLAP
        ENABLE_QWEN_MOE_FINALIZE_GATE_FUSION ENABLE_RANK_CONSENSUS_CHECKER
        ENABLE_REQUEST_DECOMPRESSION ENABLE_REQUEST_HEADER_OVERRIDES ENABLE_REQUEST_TRACE_LEVEL
        ENABLE_RESPONSE_TEMPLATE_TURN_GRAMMAR ENABLE_ROCM_EARLY_PREFILL_RESULT_WHEN_IDLE
        ENABLE_ROCM_K3_ROW_SHARDED_ROUTED_FRONT ENABLE_ROCM_K3_ROW_SHARDED_STREAM
        ENABLE_ROCM_SERVING_EXPANDABLE_SEGMENTS ENABLE_RUNNING_REQS_CHECK ENABLE_SINGLE_CG_DRAFT
        ENABLE_STRICT_MEM_CHECK_DURING_BUSY ENABLE_STRICT_MEM_CHECK_DURING_IDLE ENABLE_TORCH_COMPILE
        ENABLE_TORCH_INFERENCE_MODE ENABLE_TP_MEMORY_INBALANCE_CHECK ENABLE_TREE_CACHE_SANITY_CHECK
        ENABLE_UOCR_ASYNC_SHM_MATERIALIZATION ENABLE_UOCR_CROP_PREFETCH ENABLE_UOCR_DOC_PREFETCH
        ENABLE_UOCR_SHM_WRAP_MODEL_DATA ENABLE_WAITING_PREFIX_REFRESH ENABLE_WAR_BARRIER
        ENABLE_WEIGHT_LOADER_V2 ENABLE_WEIGHT_PAGE_CACHE_PREFETCH ENCODER_BOOTSTRAP_EVICTED_TTL
        ENCODER_BOOTSTRAP_HEALTH_CHECK_INTERVAL ENCODER_BOOTSTRAP_HEALTH_CHECK_TIMEOUT
        ENCODER_DISPATCH_MIN_ITEMS ENCODER_DP_WORKER_MAX_INFLIGHT ENCODER_GRPC_TIMEOUT_SECS
        ENCODER_HTTP_TIMEOUT ENCODER_IMAGE_PROCESSOR_USE_GPU ENCODER_MAX_BATCH_SIZE
        ENCODER_MM_LOAD_WORKERS ENCODER_MM_RECEIVER_MODE ENCODER_PREPROC_WORKERS
        ENCODER_RECV_TIMEOUT ENCODER_REQ_TIMEOUT ENCODER_SEND_TIMEOUT
        EPLB_HEATMAP_COLLECTION_INTERVAL EPLB_P2P_BATCH_CHUNK_SIZE EPOCHAL_API_KEY EXA_API_KEY
        EXA_INCLUDE_HIGHLIGHTS EXA_NUM_RESULTS EXA_SEARCH_TYPE EXPERIMENTAL_LORA_OPTI
        EXPERIMENTAL_ONLINE_C128_MTP EXPERT_DISTRIBUTION_RECORDER_DIR EXPERT_LOCATION_UPDATER_CANARY
        EXPERT_LOCATION_UPDATER_LOG_INPUT EXPERT_LOCATION_UPDATER_LOG_METRICS EXPERT_PACK_PATH
        EXPOSE_OWN_ENV_VARS FAILED_SESSION_IDLE_TIMEOUT_S FAILED_SESSION_PROBE_INTERVAL_S
        FAILED_SESSION_PROBE_MAX_INTERVAL_S FLASHINFER_AUTOTUNE_CACHE FLASHINFER_AUTOTUNE_EXTEND
        FLASHINFER_AUTOTUNE_PROFILE_REPLAYS FLASHINFER_CUTEDSL_NVFP4_W4A16
        FLASHINFER_DECODE_SPLIT_TILE_SIZE FLASHINFER_MEGAMOE_COMBINE_DTYPE
        FLASHINFER_MEGAMOE_DECODE_MAX_TOKENS_PER_RANK FLASHINFER_MEGAMOE_IN_KERNEL_FC2_REDUCE
        FLASHINFER_MEGAMOE_MAX_TOKENS_PER_RANK FLASHINFER_MEGAMOE_SM120_TRANSPORT_TABLE
        FLASHINFER_MOE_FUSED_FINALIZE FLASHINFER_NUM_MAX_DISPATCH_TOKENS_PER_RANK
        FLASHINFER_NVFP4_4OVER6 FLASHINFER_NVFP4_4OVER6_E4M3_USE_256
        FLASHINFER_NVFP4_4OVER6_ERR_MODE FLASHINFER_NVFP4_4OVER6_ERR_USE_FAST_MATH
        FLASHINFER_NVFP4_PER_TOKEN_ACTIVATION FLASHINFER_PREFILL_SPLIT_TILE_SIZE
        FLASHINFER_USE_PAGED FLASHINFER_USE_TENSOR_CORE FLASHINFER_WORKSPACE_SIZE
        FORCE_COARSE_WAR_BARRIER FORCE_CONFIDENTIAL_COMPUTE FORCE_CPU_IMAGE_PREPROCESSING
        FORCE_CUSTOM_ALL_REDUCE_V2_PULL_SIZE_KB FORCE_CUSTOM_ALL_REDUCE_V2_PUSH_SIZE_KB
        FORCE_FP8_MARLIN FORCE_FUSED_OP_BACKEND FORCE_LEAN_GRID_CU_MULT FORCE_MM_KV_NAMESPACE
        FORCE_MXFP8_BLOCK_CONVERT_DENSE FORCE_PYTHON_MM_PROCESSOR FORCE_SHUTDOWN
        FORCE_STREAM_INTERVAL FORWARD_UNKNOWN_TOOLS FP8_PAGED_MQA_LOGITS_TORCH
        FUSED_MLA_ENABLE_ROPE_FUSION FUSED_ROPE_KV_TILED GATED_TRANSFER_WATCHDOG_MS
        GDN_DECODE_FUSION_LOG_LAYER_HITS GDN_DECODE_FUSION_VERIFY_REAL_TENSORS
        GDN_PREFILL_GRAPH_MAX_SEQS GDN_REPLAYSSM_VERIFY_NUM_STAGES GEMMA4_AR_FUSION
        GEMMA4_AR_FUSION_MAX_TOKENS GEMMA_OUT_OF_PLACE_POSITION_MUTATION GFX1250_W4A8_BACKEND
        GFX1250_W4A8_BYPASS_TOPK GFX1250_W4A8_FLYDSL GFX1250_W4A8_FLYDSL_MIN_TOKENS
        GFX1250_W4A8_FUSED_GATHER_QUANT GFX1250_W4A8_KERNEL_GATHER GLM_NEXTN_MOE_PTPC
        GRAMMAR_MAX_POLL_ITERATIONS GRAMMAR_POLL_INTERVAL GRAPH_BATCH_CAPTURE GRPC_PORT
        HF_CACHE_READ_ONLY HF_HUB_DISABLE_XET HICACHE_BLOCK_QUOTA HICACHE_BUFFER_ANCHOR_LOCK_CAP
        HICACHE_DECODE_OFFLOAD_STRIDE HICACHE_FILE_BACKEND_ENABLE_METADATA_CACHE
        HICACHE_FILE_BACKEND_EVICTION_RATIO HICACHE_FILE_BACKEND_MAX_SIZE
        HICACHE_FILE_BACKEND_METADATA_TTL HICACHE_FILE_BACKEND_MIN_FREE_SPACE
        HICACHE_FILE_BACKEND_STORAGE_DIR HICACHE_HF3FS_CONFIG_PATH
        HICACHE_HOST_PARALLEL_ALLOC_THREADS HICACHE_HOST_REGISTER_CHUNK_GB HICACHE_LOAD_BLOCK_QUOTA
        HICACHE_MAMBA_HOST_RATIO HICACHE_MEMCACHE_CONFIG_PATH HICACHE_MOONCAKE_CONFIG_PATH
        HICACHE_MOONCAKE_REUSE_TE HICACHE_NIXL_BACKEND_PLUGIN HICACHE_NIXL_BACKEND_STORAGE_DIR
        HICACHE_NIXL_USE_DIRECT_IO HICACHE_SKIP_HOST_DUPLICATE_RECLAIM HIP_DP_FUSED_PAD_GATHER
        HIP_DP_MASK_PAD_TOPK HIP_DP_ROUTED_MXFP8_GATHER HIP_DP_ROUTED_MXFP8_GATHER_PREFILL
        HIP_DSPARK_DRAFT_RAW_METADATA HIP_DSV41_MEGA_MHC HIP_DSV41_MEGA_MHC_MAX_ROWS
        HIP_DSV41_Q_ROPE_QUANT HIP_DSV41_Q_ROPE_QUANT_MIN_TOKENS HIP_DSV41_RADIX_TOPK
        HIP_DSV41_RADIX_TOPK_MIN_ROWS HIP_DSV41_RADIX_TOPK_MIN_WIDTH HIP_DSV4_MEGA_MOE_ROUTER
        HIP_DSV4_O_PROJ_GEMM HIP_DSV4_TP_MOE_ROUTER_SORT HIP_DSV4_WQKV_A_GEMM
        HIP_FOLD_ENCODER_SWA_REPLAY HIP_FP4_INDEXER_OPUS_PREFILL HIP_GLM5_MOE_FRONT
        HIP_GLM5_SHARED_EP_FUSION HIP_REQUEST_WINDOW_DIRECT HIP_SILU_MXFP8_FLYDSL
        HIP_SILU_MXFP8_FLYDSL_MIN_M HIP_VMM_HANDLE_TYPE HTTP_SERVER_APP_PATH HUGEPAGE_MODE
        HUGEPAGE_SIZE HUMMING_MOE_GEMM_TYPE HUMMING_USE_F16_ACCUM HY4_IHC_DECODE_POLICY
        HY4_IHC_PRE_T_THRESHOLD INIT_NEW_TOKEN_RATIO INKLING2_DSPARK_SHARDED_VERIFY
        INKLING_DEFAULT_REASONING_EFFORT INKLING_RS_MM_PREPROCESS INVARIANT_CHECK
        IN_DEEPGEMM_PRECOMPILE_STAGE IS_FIRST_RANK_ON_NODE IS_FLASHINFER_AVAILABLE IS_H200 IS_IN_CI
        IS_IN_CI_AMD JIT_BENCHMARK_CASE_FILTER JIT_BENCHMARK_DISABLE_LOG_BANDWIDTH
        JIT_BENCHMARK_DISABLE_LOG_FLOPS JIT_BENCHMARK_FORCE_FULL JIT_BENCHMARK_OUTPUT
        JIT_BENCHMARK_RUN_KIND JIT_CACHE_DEBUG JIT_CACHE_DIR JIT_CACHE_KEEP JIT_CUDA_ARCH_POLICY
        JIT_DEBUG_TRACE JIT_DEEPGEMM_FAST_WARMUP JIT_DEEPGEMM_PRECOMPILE JIT_ENABLE_LINEINFO
        JIT_FORCE_RECOMPILE JIT_KERNEL_RUN_FULL_TESTS JIT_LOG_LEVEL JIT_LOG_RESOURCE_USAGE
        K3_AR_FUSION K3_FUSED_FRONT K3_RADIX4_TOPK K3_SHARDED_MOE K3_SP_ATTN_RES K3_SP_COLLECTIVE
        KDA_PREFILL_GRAPH_MAX_SEQS KILLPG_ON_SCHEDULER_EXCEPTION
        KIMI_K3_VIT_CUDA_GRAPH_CACHE_CAPACITY KIMI_K3_VIT_CUDA_GRAPH_MAX_SEQLEN
        KIMI_K3_VIT_CUDA_GRAPH_MIN_HITS KV_CANARY_ENABLE_INFO KV_CANARY_ENABLE_MHA_V
        KV_CANARY_ENABLE_TOKEN_ORACLE KV_CANARY_ENABLE_VERIFY_TOKEN_ASSERT
        KV_CANARY_ENABLE_WRITE_INPUT_ASSERT KV_CANARY_PERTURB_DETOKENIZER_SWAP_AT_OUTPUT
        KV_CANARY_PERTURB_NEXT_TOKEN_SWAP_PROB KV_CANARY_PERTURB_REAL_KV_POST_FORWARD_PROB
        KV_CANARY_PERTURB_REAL_KV_UNUSED_CACHE_PROB KV_CANARY_PERTURB_REAL_KV_USED_PROB
        KV_CANARY_PERTURB_REQ_TO_TOKEN_PROB KV_CANARY_PERTURB_TARGET_GROUP
        KV_CANARY_PERTURB_WARMUP_STEPS KV_CANARY_RING_CAPACITY KV_CANARY_STATS_PRINT_EVERY_N_STEPS
        KV_CANARY_SWA_DIVERGENCE_STATS_INTERVAL LAZY_COMPACTION_MAX_MOVES_PER_CALL
        LILICORR_REQUIRE_SAMPLING LOAD_SNAPSHOT_USE_ZMQ LOGPROB_CHUNK_SIZE LOG_DECODE_GRAPH_KEY
        LOG_EXPERT_LOCATION_METADATA LOG_FORWARD_ITERS LOG_GC LOG_LAZY_COMPACTION_STATS
        LOG_LAZY_COMPACTION_STATS_INTERVAL_SEC LOG_MS LOG_PICKLE_IPC_OBJECTS LOG_REQUEST_EXCEEDED_MS
        LOG_REQUEST_HEADERS LOG_SCHEDULER_STATUS_INTERVAL LOG_SCHEDULER_STATUS_TARGET
        LORA_CONFIG_DIR LORA_DENSE_CONFIG_DIR LORA_MOE_CONFIG_DIR M3_ALLOW_CUSTOM_AR
        M3_USE_AITER_FUSED_QKNORM MAX_BATCH_REQS_PER_HTTP_REQ MAX_KV_CHUNK_CAPACITY
        MAX_NEW_TOKENS_LIMIT MAX_THINK_TOKENS MEMORY_SAVER_CUDA_GRAPH MEM_PROFILE_MAX_ENTRIES
        MINICPM_FUSE_TOPK MINIMAX_M3_FUSED_MOE_COMBINE MINIMAX_M3_FUSED_SWIGLU_MXFP8
        MINIMAX_M3_INDEXER_CP MINIMAX_NPU_NATIVE_ATTN MINIMAX_NPU_NATIVE_INDEXER
        MINIMAX_NPU_PREFILL_FIA MINIMAX_VIT_TOKEN_BLOCK MIN_NEW_TOKEN_RATIO_FACTOR MLA_DECODE_TUNE
        MLA_DEDUP_CHUNK_TOKENS MLA_HCA_KV_SPLITS MLX_CACHE_LIMIT_GB MLX_CLEAR_CACHE_STEPS
        MLX_FUSE_SWIGLU MLX_USE_CUSTOM_ROPE MM_AVOID_RETOKENIZE MM_BUFFER_SIZE_MB
        MM_FAMILY_ADMISSION_HIGH_WATER MM_FEATURE_CACHE_MB MM_ITEM_MEM_POOL_RECYCLE_INTERVAL_SEC
        MM_PRECOMPUTE_HASH MM_QUEUE_CAPACITY MM_QUEUE_FULL_SHED MM_RS_MAX_REQUEST_MB MM_RS_THREADS
        MM_SKIP_COMPUTE_HASH MM_VIDEO_SPLIT_MIN_TOKENS MM_VIT_MAX_PATCHES_PER_CALL MOE_CONFIG_DIR
        MOE_COPY_WEIGHT_VIEWS_BEFORE_H2D MOE_DEFERRED_FINALIZE_MAX_TOKENS MOE_NVFP4_DISPATCH
        MOE_PADDING MOONCAKE_CHECK_SERVER MOONCAKE_CLIENT MOONCAKE_CUSTOM_MEM_POOL MOONCAKE_DEVICE
        MOONCAKE_EGM_NUMA_NODES MOONCAKE_ENABLE_EGM_STORE_POOL MOONCAKE_ENABLE_ROOM_QUEUE_SHARDING
        MOONCAKE_ENABLE_SSD_OFFLOAD MOONCAKE_EP_BF16_DISPATCH
        MOONCAKE_EP_NUM_MAX_DISPATCH_TOKENS_PER_RANK MOONCAKE_GLOBAL_SEGMENT_SIZE
        MOONCAKE_HBM_SEGMENT_SIZE MOONCAKE_LOCAL_HOSTNAME MOONCAKE_MASTER
        MOONCAKE_MASTER_METRICS_PORT MOONCAKE_MAX_TRANSFER_BATCH_INDICES
        MOONCAKE_OFFLOAD_FILE_STORAGE_PATH MOONCAKE_PROTOCOL MOONCAKE_SEND_AUX_TCP
        MOONCAKE_STANDALONE_STORAGE MOONCAKE_TENANT_ID MOONCAKE_TE_META_DATA_SERVER
        MOONCAKE_TRANSFER_ENGINE MORI_COMBINE_DTYPE MORI_DISPATCH_DTYPE MORI_EP_V2
        MORI_MOE_MAX_INPUT_TOKENS MORI_NUM_MAX_DISPATCH_TOKENS_PER_RANK MORI_NUM_WORKERS
        MORI_POST_BATCH_SIZE MORI_PREALLOC_MAX_RECV_TOKENS MORI_QP_PER_TRANSFER MORI_RECV_BOUND
        MORI_SEND_AUX_RDMA MORI_TRANSFER_SHARDS MORI_TRANSFER_TIMEOUT_MS MORI_WAIT_POLL_MS
        MSCCLPP_ENABLE_DIRECT_SEND MSCCLPP_ENABLE_SHARED_EXPERTS_OVERLAP
        MUSA_FA3_FORCE_UPDATE_METADATA MUSE_SPARK_HOPPER_KERNELS NATIVE_MOVE_KV_CACHE
        NCCL_ALL_GATHER_IN_OVERLAP_SCHEDULER_SYNC_BATCH NEW_TOKEN_RATIO_DECAY_STEPS
        NIXL_EP_BF16_DISPATCH NIXL_EP_NUM_MAX_DISPATCH_TOKENS_PER_RANK NIXL_KV_PACK_BUFFER_SIZE_MB
        NPU_ARCH35_REQUANT_BLOCK_FP8 NPU_ATTN_BACKEND_NEEDS_CPU_SEQ_LENS
        NPU_DCP_EXTEND_GATHER_PIECE_ROWS NPU_DCP_EXTEND_QUERY_GATHER_MAX_TOKENS
        NPU_DISABLE_ACL_FORMAT_WEIGHT NPU_DSV41_EARLY_VERIFY_METADATA
        NPU_DSV41_FUSED_RING_COMMIT_INJECT NPU_ENABLE_FUSED_GMM_SWIGLU_QUANT
        NPU_ENABLE_FUSED_LIM_COPYSFA NPU_ENABLE_SPARSE_KV_OFFLOAD NPU_ENABLE_STATIC_KERNEL
        NPU_FINE_GRAINED_MOE_DUAL_STREAM NPU_FORWARD_NATIVE_GELUTANH
        NPU_FORWARD_NATIVE_GEMMA_RMS_NORM NPU_GLM_DSPARK_APPLY_QUAROT_TO_DRAFT
        NPU_MEMCACHE_ENABLE_WARMUP NPU_MOE_SITU_MXFP8_FUSED NPU_SHARE_DSPARK_GRAPH_POOL
        NPU_SPARSE_KV_CACHE_SIZE NPU_USE_CANN_FLASH_ATTN NPU_USE_FIAS_V2_BSND NPU_USE_MULTI_STREAM
        NPU_USE_SCATTER_PA_KV_CACHE NPU_USE_TRITON_PREFIX_KV_CACHE_STORE NPU_W4A4_NEW_PACKING
        NUMA_BIND_V2 NVIDIA_MEGAKERNEL_SLOTS ONE_VISIBLE_DEVICE_PER_PROCESS OPT_BEAM_DECODE_GEMV
        OPT_BF16_FP32_GEMM_ALGO OPT_COSMOS3_SM120_GEMM OPT_CUDA_GRAPH_FILL_FAST_PATH
        OPT_CUTEDSL_EP_DEFERRED_FINALIZE OPT_DEEPGEMM_HC_PRENORM OPT_DEEPGEMM_MEGA_GATE
        OPT_DEEPGEMM_MEGA_MOE_LOCALIZE OPT_DEEPGEMM_MEGA_MOE_NUM_MAX_TOKENS_PER_RANK
        OPT_DEEPGEMM_MEGA_MOE_RESERVED_SMS OPT_DFLASH_AUX_OVERLAP OPT_DFLASH_BATCHED_SMALL_COPY
        OPT_DFLASH_COMMIT_METADATA OPT_DFLASH_DEFER_PLAIN_GATHER OPT_DFLASH_DRAFT_L2_PREFETCH
        OPT_DFLASH_FUSED_CANDIDATE_AG OPT_DFLASH_SPARSE_VERIFY OPT_DFLASH_TP_AUX_FC
        OPT_DG_COMPACT_EAGER OPT_DG_MASKED_M_CAP OPT_DSPARK_SPLIT_ACCEPT_MIN_LOGITS
        OPT_DSV41_BF16_INDEX_LOGITS OPT_DSV41_BLOCKWISE_REJECTION OPT_DSV41_DSPARK_MID_FOLD
        OPT_DSV41_DSPARK_POST_FOLD OPT_DSV41_DSPARK_PREPARE_INPUTS_ONCE
        OPT_DSV41_DSPARK_SIM_DRAW_LEAN OPT_DSV41_DSPARK_SKIP_PREFILLED_INPUTS
        OPT_DSV41_ENGRAM_HOST_STAGING OPT_DSV41_LARGE_PREFILL_SCORE_BUDGET
        OPT_DSV41_MEGA_MHC_PREFILL OPT_DSV41_POST_FORWARD_CUDA_GRAPH OPT_DSV41_SM103_WO_A_EINSUM
        OPT_DSV41_SM90_DEEPGEMM_PREFILL OPT_DSV41_TRITON_PREFILL_SELECTION
        OPT_DSV41_VERIFY_INDEXER_BF16_K_REUSE OPT_DSV4_INDEXER_TP_SHARD OPT_DSV4_NONPAGED_INDEXER
        OPT_DSV4_NONPAGED_INDEXER_MIN_QUERY_TOKENS OPT_ENGRAM_EXTEND_HASH OPT_ERNIE5_5_FUSE_INEXACT
        OPT_FLASHINFER_DRAFT_HOST_INDPTR OPT_FLASHINFER_VERIFY_HOST_PLAN OPT_FLASHMLA_SPARSE_PREFILL
        OPT_FLUX3_PRIMS_TS_TUNING_BUCKETS OPT_FP8_WO_A_FUSED_INVROPE OPT_FP8_WO_A_GEMM
        OPT_FREEZE_ENV_READS OPT_FUSED_KDA_VERIFY OPT_FUSED_QK_NORM_ROPE_VERIFY OPT_FUSED_WO_B_AR
        OPT_FUSED_WO_B_AR_FP8_GATHER OPT_FUSED_WO_B_AR_GATHER_TRANSPORT
        OPT_FUSED_WO_B_AR_SELF_TEST_TIMEOUT_S OPT_FUSED_WO_B_AR_SHAPE_LOG OPT_FUSE_MHC_POST_PRE
        OPT_FUSE_SWIGLU_INTERLEAVED OPT_FUSE_WQA_WKV OPT_GATE_GEMV_MODE OPT_GLM53_KDA_PTPC_MODULES
        OPT_HIP_OPUS_SPARSE_PREFILL OPT_HOPPER_BLOCK_FP8_BF16 OPT_INKLING2_ATTN_PUSH_ALL_REDUCE
        OPT_INKLING2_EP_PARTIAL_COMBINE OPT_INKLING2_MEGA_MOE_LOCAL_INPUT
        OPT_INKLING2_MEGA_MOE_MIN_TOKENS OPT_INKLING2_ROCM_VERIFY_LONG_KV
        OPT_INKLING2_ROCM_VERIFY_LONG_KV_LMIN OPT_INKLING2_ROCM_VERIFY_LONG_KV_LSTAGES
        OPT_INKLING2_VERIFY_REL_BIAS_KERNEL OPT_INKLING_MXFP8_FUSED_QUANT_STORE
        OPT_LINEARIZED_SHARED_SINK OPT_MAMBA_HOST_ONLY_CHECKPOINT OPT_MAMBA_SKIP_DECODE_LOCK
        OPT_MASK_DP_PAD_MOE OPT_MOE_LOCALITY_DOMAIN OPT_MOE_QUANT_ONCE
        OPT_MUSE_DFLASH_FC_TOKEN_SHARD OPT_MXFP4_DEFERRED_FINALIZED_SHAPE OPT_NPU_BF16_WO_A_GEMM
        OPT_Q8KV8_QPREP_VARIANT OPT_RELEASE_PREFILL_SWA OPT_SCHEDULER_SHM_SYNC
        OPT_SCHEDULER_SHM_SYNC_LEADER_TCP OPT_SCHEDULER_SHM_SYNC_MULTIHOST
        OPT_SKIP_GLUED_REPLAY_VIEW OPT_SM120_DIRECT_SWA_KV OPT_SM120_NVFP4_PHASE_LAYOUT
        OPT_SMALL_FIELD_COPY_VECTORIZED OPT_SPEC_COMPACT_VERIFY_SAMPLING
        OPT_SPEC_DECODE_HEADROOM_PAGES OPT_SPEC_FUSED_TOP_P_MASS OPT_SPEC_PACKED_VERIFY_BCAST
        OPT_SPEC_POST_VERIFY_ONE_LAUNCH_LOAD OPT_SPEC_RELAY_IN_PLACE
        OPT_SPEC_VERIFY_REUSE_STAGED_INPUTS OPT_TRTLLM_MHA_CHAIN_VERIFY
        OPT_UNIFIED_CACHE_FREE_OUT_OF_WINDOW_SLOTS OPT_USE_AITER_SILU_MUL OPT_USE_BF16_ROUTER_GEMM
        OPT_USE_CUSTOM_ALL_REDUCE_V2 OPT_USE_EARLY_PDL_MHC_POST OPT_USE_FLASHINFER_MHC
        OPT_USE_FUSED_DRAFT_SAMPLE OPT_USE_FUSED_GATE_TOPK OPT_USE_FUSED_HASH_TOPK
        OPT_USE_GATE_TOPK_JIT OPT_USE_GUMBEL_SAMPLE OPT_USE_INKLING2_BF16_EP_COMBINE
        OPT_USE_INKLING_CUSTOM_AR OPT_USE_INKLING_FUSED_AR_SCONV OPT_USE_INKLING_FUSED_AR_SCONV_NORM
        OPT_USE_INKLING_FUSED_AR_SHARED OPT_USE_INKLING_FUSED_ATTN_PROLOGUE
        OPT_USE_INKLING_FUSED_LOG_TAU OPT_USE_INKLING_MULTI_STREAM_OVERLAP
        OPT_USE_INKLING_REL_PROJ_DISPATCH OPT_USE_INKLING_SHARED_FUSED_MOE
        OPT_USE_INKLING_SHEARED_BIAS OPT_USE_JIT_INDEXER_METADATA OPT_USE_JIT_KERNEL_GROUPED_TOPK
        OPT_USE_MINIMAX_DECODE_TOPK_RADIX OPT_USE_MINIMAX_DENSE_SPARSE_DECODE
        OPT_USE_MINIMAX_FUSED_KV_INDEX_STORE OPT_USE_MINIMAX_GLUON_PREFILL
        OPT_USE_MSA_DECODE_UNDER_GRAPH OPT_USE_MULTI_STREAM_OVERLAP OPT_USE_PREFILL_LITE_TOPK
        OPT_USE_TILELANG_INDEXER OPT_USE_TILELANG_MHC_POST OPT_USE_TILELANG_MHC_PRE OPT_USE_TOPK_V2
        OTLP_EXPORTER_MAX_EXPORT_BATCH_SIZE OTLP_EXPORTER_SCHEDULE_DELAY_MILLIS
        PARALLEL_PROMPT_ENCODE PARALLEL_PROMPT_ENCODE_MIN_CHARS PATCH_TOKENIZER PCIE_IPC_MAX_NUMEL
        PHASE_CHECKER_DEBUG PLATFORM PLB_SCATTER_CTAS PLB_SCATTER_DEFER PLB_STREAM_PRIORITY PLUGINS
        PORT PPLX_NUM_MAX_DISPATCH_TOKENS_PER_RANK PP_COMM_OVERLAP PP_PARALLEL_DEEPGEMM_WARMUP
        PP_SKIP_PURE_CHUNKED_OUTPUT_COMM PREFETCH_BLOCK_SIZE_MB
        PREFILL_DELAYER_MAX_PREFILL_BS_WINDOW_SIZE PREFILL_TILE_BUDGET PREFILL_TILE_BUDGET_MODE
        PROFILE_BY_STAGE_DECODE_MIN_BS PROFILE_RECORD_SHAPES PROFILE_V2 PROFILE_WITH_STACK
        PROMPT_SEGMENT_CACHE_MAX_TOKENS PYSPY_DUMP_BEFORE_CRASH QSA_FP4_KV_NATIVE_DECODE
        QSA_HIP_SPLITK_DECODE QUANT_ALLOW_DOWNCASTING QWEN4_PLE_FILE_DIR QWEN4_PLE_FILE_PREFETCH
        QWEN4_PLE_FILE_RSS_BUDGET_GB QWEN4_PLE_FILE_RSS_INTERVAL_S QWEN4_PLE_FILE_SKIP_DEVICE_CHECK
        RADIX_FORCE_MISS RAGGED_VERIFY_MODE RAY_BUNDLE_INDICES RECORD_STEP_TIME
        REQUEST_STATE_WAIT_TIMEOUT REQUIRED_PLUGINS REQ_RUNNING_TIMEOUT REQ_WAITING_TIMEOUT
        RETRACT_DECODE_STEPS RETURN_ORIGINAL_LOGPROB ROCM_DISABLE_AITER_TOPK_GATING
        ROCM_DISABLE_LINEARQUANT ROCM_DSPARK_SPLIT_ACCEPT ROCM_ENABLE_DFLASH_SWA_DRAFT_KV
        ROCM_FUSED_DECODE_MLA ROCM_GFX950_HC ROCM_GFX950_QSA_ATTN ROCM_K3_FUSE_KDA_INPROJ
        ROCM_K3_FUSE_KDA_INPROJ_MAX_TOKENS ROCM_KEEP_INHERITED_ROCPROFILER_REGISTER
        ROCM_MUSE_A4W4_MOE ROCM_MUSE_COMPACT_A4_VERIFY ROCM_MUSE_DENSE_FP8 ROCM_MUSE_DENSE_TILED
        ROCM_MUSE_DENSE_TUNED ROCM_MUSE_DFLASH_DENSE ROCM_MUSE_DFLASH_FUSED_CANDIDATES
        ROCM_MUSE_DFLASH_FUSED_CONV ROCM_MUSE_DFLASH_SPLITKV ROCM_MUSE_EXTEND_FLYDSL
        ROCM_MUSE_EXTEND_FP8_Q ROCM_MUSE_EXTEND_GLUON ROCM_MUSE_EXTEND_SWA_GLUON
        ROCM_MUSE_EXTEND_TLX ROCM_MUSE_FINALIZE_AR_PUSH ROCM_MUSE_FUSED_QKV_CACHE
        ROCM_MUSE_FUSED_UNPOOL_BOUNDARY ROCM_MUSE_GFX1250_A8W4 ROCM_MUSE_GFX1250_EXTEND
        ROCM_MUSE_GFX1250_EXTEND_FLY ROCM_MUSE_GFX950_EXPERT_PLACEMENT
        ROCM_MUSE_GFX950_EXPERT_PLACEMENT_VERIFY_ROWS ROCM_MUSE_JOINT_ROUTER_MAX_ROWS
        ROCM_MUSE_JOINT_ROUTER_POOLER ROCM_MUSE_PREFILL_DENSE_FP8 ROCM_MUSE_PREFILL_FP8_PRESHUFFLE
        ROCM_MUSE_PREFILL_SP ROCM_MUSE_PREFILL_ULYSSES ROCM_MUSE_QK_ROPE_CACHE
        ROCM_MUSE_QK_ROPE_CACHE_MAX_ROWS ROCM_MUSE_REUSE_EXTEND_METADATA
        ROCM_MUSE_REUSE_VERIFY_LENGTHS ROCM_MUSE_SHARDED_GREEDY_LOGITS
        ROCM_MUSE_SHARED_ROUTER_POOLER ROCM_MUSE_SYNC_FREE_VERIFY ROCM_MUSE_ULYSSES_LOCAL_GATE
        ROCM_MUSE_ULYSSES_PIPELINE ROCM_MUSE_VERIFY_BALANCED ROCM_MUSE_VERIFY_FLYDSL
        ROCM_MUSE_VERIFY_FP8 ROCM_MUSE_VERIFY_FULL_GQA ROCM_MUSE_VERIFY_FULL_V2
        ROCM_MUSE_VERIFY_REDUCE_NORM_GATE ROCM_MUSE_VERIFY_SWA_FLYDSL ROCM_MUSE_VERIFY_SWA_GQA
        ROCM_MUSE_VERIFY_SWA_SPLITKV ROCM_MUSE_VERIFY_TLX ROCM_MXFP8_AITER_PRESHUFFLE
        ROCM_OPT_QWEN4_FUSED_HC ROCM_QUICK_ALL_REDUCE_JIT ROCM_QUICK_REDUCE_INT8_BELOW_MB
        ROCM_RUNTIME_RESERVE_GB ROCM_SMALLM_FP8_BS ROCM_SMALLM_MOE ROCM_SPARSE_MLA_KV_WINDOW
        ROCM_USE_AITER_FP4_ASM_GEMM ROCM_USE_MULTI_STREAM ROLE_NAMESPACES ROLE_NAMESPACES_OUT
        ROPE_CACHE_ALIGN ROPE_CACHE_FP32 ROPE_CACHE_SAFETY_MARGIN RUST_BUILD_MODE
        RUST_REQUEST_LOG_FULL_BUFFER RUST_SERVER SAIL_DEEPEP_RECV_HOOK SAIL_DEEPGEMM_DENSE
        SAIL_DEEPGEMM_MOE SAIL_DEEPGEMM_MOE_TP_FUSED SAIL_DEEPGEMM_MXFP4_W4A16
        SAIL_DEEPGEMM_MXFP4_W4A16_MMA SAIL_GPU_ARCH SAIL_MNNVL_FABRIC_SUPPORTED
        SAIL_NORMAL_DISPATCH_TIMEOUT SAIL_QWEN_MEGAMOE_OVERLAP
        SAIL_SILU_MUL_MASKED_QUANT_FP8_CHANNEL_CUDA SANITIZE_NAN_LOGITS SCHEDULER_MAX_RECV_PER_POLL
        SCHEDULER_RECV_SKIPPER_WEIGHT_DECODE SCHEDULER_RECV_SKIPPER_WEIGHT_DEFAULT
        SCHEDULER_RECV_SKIPPER_WEIGHT_NONE SCHEDULER_RECV_SKIPPER_WEIGHT_TARGET_VERIFY
        SCHEDULER_SKIP_ALL_GATHER SET_CPU_AFFINITY SHARED_EXPERT_TP1 SIMULATE_ACC_GREEDY
        SIMULATE_ACC_LEN SIMULATE_ACC_METHOD SIMULATE_ACC_TOKEN_MODE SKIP_P2P_CHECK
        SKIP_SGL_KERNEL_VERSION_CHECK SM120_FLASHMLA_BACKEND SORT_WEIGHT_FILES
        SPEC_EXPANSION_SAFETY_FACTOR SPEC_SKIP_ZERO_STEP_DRAFT_EXTEND SPEC_TP_SYNC STAGING_USE_TORCH
        SWA_EVICTION_INTERVAL SWA_L1_CHECKPOINT_INTERVAL SWA_L3_CHECKPOINT_INTERVAL
        SYMM_MEM_PREALLOC_GB_SIZE SYNC_TOKEN_IDS_ACROSS_TP TBO_DEBUG TCP_STORE_PORT
        TENT_CONFIG_OVERRIDE TEST_CRASH_AFTER_STREAM_OUTPUTS TEST_DISAGG_FAILURE_PROB
        TEST_DISAGG_KV_CHECKSUM_MISMATCH_PROB TEST_FORCE_OPTIMISTIC_PREFILL_RETRY_PROB
        TEST_FORCE_SKIP_CHUNK_PROB TEST_HICACHE_BACKEND_RANDOM_DELAY
        TEST_HICACHE_BACKEND_RANDOM_FAILURE TEST_HICACHE_H2D_DELAY_CYCLES TEST_MAMBA_LAZY_POOL_FULL
        TEST_MAX_RETRY TEST_METRICS_FILE TEST_OFFLINE_CACHED_MODELS TEST_PD_DISAGG_BACKEND
        TEST_PD_DISAGG_DEVICES TEST_PD_ROUTER_BINARY TEST_RAGGED_VERIFY_FORCE_UNIFORM_CAPTURE
        TEST_REQUEST_TIME_STATS TEST_RETRACT TEST_RETRACT_INTERVAL TEST_RETRACT_NO_PREFILL_BS
        TEST_SCRIPTED_RUNTIME TEST_SCRIPTED_RUNTIME_IPC_ADDR
        TEST_SCRIPTED_RUNTIME_OUT_OF_BAND_ERROR_PATH TEST_SCRIPTED_RUNTIME_SYS_PATH_ENTRY
        TEST_SKIP_CACHE_HIT_ASSERT TEST_STUCK_DETOKENIZER TEST_STUCK_DP_CONTROLLER
        TEST_STUCK_SCHEDULER_INIT TEST_STUCK_TOKENIZER TEST_TI2I_INPUT_IMAGE TIMEOUT_KEEP_ALIVE
        TLX_ALLREDUCE_MAX_BYTES TLX_SP_ALL_GATHER_MAX_BYTES TLX_SP_WORKSPACE_MB TOOL_STRICT_LEVEL
        TOPK_V2_MODE TORCH_COMPILE_MODE TORCH_DYNAMIC_SHAPE TORCH_PROFILER_DIR TRACE_ASYNC
        TRACE_ASYNC_FLUSH_THRESHOLD TRACE_DECODE_MAX_STEPS TRACE_LOGITS_E2E TRACE_LOGITS_E2E_SYNC
        TRACE_QWEN_MOE_DEEPEP_E2E TRACE_SAMPLER_E2E TRITON_COMPACT_EXTEND_ATTENTION
        TRITON_DECODE_ATTN_STATIC_KV_SPLITS TRITON_DECODE_SPLIT_TILE_SIZE TRITON_FP8_PREFILL_ATTN
        TRITON_GQA_DECODE_TUNE TRITON_LOAD_WARNING_THRESHOLD_GB TRITON_SLOW_COMPILE_THRESHOLD_SECS
        TRTLLM_MHA_DECODE_SEQ_LEN_SPLITS TRTLLM_MHA_FULL_ATTN_KV_SPLITS
        TRTLLM_MHA_FULL_ATTN_KV_SPLITS_MIN_BS TRTLLM_MLA_WORKSPACE_MB TRTLLM_MOE_PDL_MAX_TOKENS
        UNIBOOST_ALPHA_US_PER_TOKEN UNIFIED_RADIX_TREE_CORE_BACKEND UOCR_ASYNC_SHM_MAX_MB
        UOCR_CROP_PREFETCH_MAX_MB UOCR_DOC_PREFETCH_MAX_MB USAGE_HEADER_PREFIX USE_1STAGE_ALLREDUCE
        USE_AG_AFTER_QLORA USE_AITER_AG USE_AITER_FP8_PER_TOKEN USE_AITER_MOE_GU_ITLV
        USE_AITER_UNIFIED_ATTN USE_ATTN_TP_NGRAM USE_BEAM_FAST_VOCAB_SELECTION USE_CPU_ENGINE
        USE_CUDA_MXFP4_DECODE_MOE USE_CUDA_MXFP4_PREFILL_MOE USE_CUSTOM_ROUTER_SUM
        USE_CUSTOM_TRITON_KERNEL_CACHE USE_DEEPGEMM_BMM USE_HIP_K3_FLYDSL_SOURCE
        USE_HIP_K3_KDA_FUSED_BACKEND USE_IPC_POOL_HANDLE_CACHE USE_MESSAGE_QUEUE_BROADCASTER
        USE_MLA_ABSORB_BF16 USE_MLX USE_PICKLE_IPC USE_QUACK_SWIGLU_GEMM USE_ROCM_AITER_ROPE_BACKEND
        USE_SAGE_ATTENTION_IMPL USE_SGL_FA3_KERNEL USE_TLX_ALLREDUCE USE_TLX_ALL_REDUCE_BOUNDARY
        USE_TLX_ATTN_BOUNDARY_ROUTE USE_TLX_BOUNDARY_NORM USE_TLX_GEMM USE_TLX_MOE_ROUTING
        USE_TLX_MOE_SORT_QUANT USE_TLX_PAGED_DECODE USE_TLX_QK_NORM_ROPE USE_TLX_RMSNORM_GATE
        USE_TLX_ROUTER_GEMM USE_TLX_SP_COLLECTIVES USE_TLX_TP_MOE USE_TRITON_W8A8_FP8_KERNEL
        UVICORN_WORKER_HEALTHCHECK_TIMEOUT VALIDATE_MAMBA_REPLAY_STATE_INDICES
        VISION_ATTENTION_AUTO_CACHE_DIR VIT_ENABLE_CUDA_GRAPH VIT_ENABLE_VECTORIZED_POS_EMBED
        VLM_CACHE_SIZE_MB VLM_HOST_CACHE_SIZE_MB WAITING_PREFIX_REFRESH_BOOTSTRAP_MAX
        WAITING_QUEUE_PREFIX_MATCH_MAX WARMUP_BF16_GEMM_MAX_M WARMUP_TIMEOUT WEB_SEARCH_MAX_CALLS
        WEB_SEARCH_NUM_RESULTS WEB_SEARCH_PROVIDER WEIGHT_CACHE_READY_TEMPLATE
        WEIGHT_CACHE_SOCKET_TEMPLATE ZBAL_BOOTSTRAP_URL ZBAL_LOCAL_MEM_SIZE ZMQ_ALLOWED_PEERS
        ZMQ_SOURCE_IP
    """,
)
