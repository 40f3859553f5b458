/* The manager's metrics of its pool, its cache and its engines. */
#ifndef OC_KV_MANAGER_CACHE_METRICS_H
#define OC_KV_MANAGER_CACHE_METRICS_H

#include "core/kv/request/save.h"
#include "kv/transfer/metrics.h"

enum oc_kv_tier_label {
    OC_KV_TIER_RAM,
    OC_KV_TIER_SSD,
    OC_KV_TIER_REMOTE,
    OC_KV_TIER_SHARED,
    OC_KV_TIER_MISS
};

#define OC_KV_MANAGER_METRICS(X)                                                                   \
    X(GAUGE, POOL_CAPACITY, "orbitkv_pool_capacity_bytes", "Size of the pool.")                    \
    X(GAUGE, POOL_USED, "orbitkv_pool_used_bytes", "Allocated bytes of the pool.")                 \
    X(GAUGE, POOL_LARGEST, "orbitkv_pool_largest_free_bytes", "Largest free range of the pool.")   \
    X(GAUGE, POOL_PINNED, "orbitkv_pool_pinned_bytes",                                             \
      "Bytes that leases, copies and transfers keep from eviction.")                               \
    X(COUNTER, ALLOC_FAILURES, "orbitkv_pool_alloc_failures_total",                                \
      "Blocks that could not be allocated even after eviction.")                                   \
    X(GAUGE, BLOCKS, "orbitkv_cache_resident_blocks", "Sealed blocks in the pool.")                \
    X(GAUGE, BYTES, "orbitkv_cache_resident_bytes", "Bytes of the sealed blocks.")                 \
    X(GAUGE, UNREACHABLE, "orbitkv_cache_unreachable_bytes",                                       \
      "Bytes of blocks whose prefix has a block that is on no local tier or peer.",                \
      .labels = {&by_local_tier})                                                                  \
    X(COUNTER, MOVED_BYTES, "orbitkv_pool_moved_bytes_total",                                      \
      "Bytes moved within the pool to make room for larger blocks.")                               \
    X(COUNTER, HITS, "orbitkv_cache_block_hits_total", "Blocks that queries found.")               \
    X(COUNTER, MISSES, "orbitkv_cache_block_misses_total", "Blocks that queries did not get.")     \
    X(COUNTER, MISS_REASONS, "orbitkv_cache_block_miss_reasons_total",                             \
      "Blocks that queries did not get, by reason.", .labels = {&by_reason})                       \
    X(COUNTER, TIER_REQUESTS, "orbitkv_cache_tier_block_requests_total",                           \
      "Blocks of leases and restores, by the tier that served them, or miss. It lacks the misses " \
      "of lookups, so compute hit rates from orbitkv_demand_blocks_total.",                        \
      .labels = {&by_tier})                                                                        \
    X(COUNTER, LOOKUP_HITS, "orbitkv_cache_candidate_hits_total",                                  \
      "Blocks that lookups found on any tier or at a peer.")                                       \
    X(COUNTER, LOOKUP_MISSES, "orbitkv_cache_candidate_misses_total",                              \
      "Blocks that lookups did not find.")                                                         \
    X(COUNTER, DEMAND, "orbitkv_demand_blocks_total",                                              \
      "Blocks that restores and leases wanted, with a retried query counted once. A missing "      \
      "block is evicted "                                                                          \
      "if this host evicted or refused it in the last 24 hours, and otherwise new, even if a "     \
      "peer "                                                                                      \
      "evicted it. Other misses are failed. Hits that engines skip are left out.",                 \
      .labels = {&by_demand})                                                                      \
    X(COUNTER, DEMAND_HITS, "orbitkv_demand_hit_blocks_total",                                     \
      "The hits of orbitkv_demand_blocks_total, by the tier that served them.",                    \
      .labels = {&by_source})                                                                      \
    X(COUNTER, DEMAND_MISSES, "orbitkv_demand_missed_blocks_total",                                \
      "The other blocks of orbitkv_demand_blocks_total, by the reason for the miss.",              \
      .labels = {&by_reason})                                                                      \
    X(COUNTER, PLAIN_LOOKUPS, "orbitkv_lookup_blocks_total",                                       \
      "Blocks in the plain lookups of programs other than the engine adapters, with the outcomes " \
      "of orbitkv_demand_blocks_total, which leaves them out. Every call counts.",                 \
      .labels = {&by_demand})                                                                      \
    X(GAUGE, PREDICTED, "orbitkv_predicted_hit_ratio",                                             \
      "Predicted hit rate of this pool alone, without SSDs or peers, at this multiple of its "     \
      "size. 0 until there are 100 recent queries.",                                               \
      .labels = {&by_scale}, .decimals = 4)                                                        \
    X(GAUGE, PREDICTED_BLOCKS, "orbitkv_prediction_queried_blocks",                                \
      "Queried blocks on which the prediction is based; 0 while there are too few. Their weight "  \
      "halves each hour.")                                                                         \
    X(GAUGE, PREDICTION_BYTES, "orbitkv_prediction_memory_bytes",                                  \
      "Memory used for the prediction.")                                                           \
    X(COUNTER, INSERTIONS, "orbitkv_cache_block_insertions_total", "Blocks sealed.")               \
    X(COUNTER, EVICTIONS, "orbitkv_cache_block_evictions_total", "Blocks evicted.")                \
    X(COUNTER, EVICTED_BYTES, "orbitkv_cache_eviction_reclaimed_bytes_total",                      \
      "Bytes freed by eviction.")                                                                  \
    X(HISTOGRAM, EVICTION_AGE, "orbitkv_eviction_age_seconds",                                     \
      "How long a block had been idle when a tier evicted it, at most since the manager started. " \
      "Surplus copies, and superseded windows and states, are left out.",                          \
      .labels = {&by_local_tier}, .buckets = &ages, .decimals = 3)                                 \
    X(COUNTER, CORRUPT, "orbitkv_cache_block_corruptions_total",                                   \
      "Blocks dropped because of a checksum mismatch on restore.")                                 \
    X(GAUGE, INFLIGHT_BYTES, "orbitkv_inflight_bytes",                                             \
      "Allocated bytes that belong to no sealed block.")                                           \
    X(COUNTER, EXPIRED, "orbitkv_cache_expired_blocks_total",                                      \
      "Blocks that have left the pool and the SSD tier at --max-age.")                             \
    X(GAUGE, DROP_LIST, "orbitkv_drop_list_entries",                                               \
      "Entries in the list of dropped models and namespaces. `orbitkv drop all` empties it.")      \
    X(GAUGE, DROP_LIST_LIMIT, "orbitkv_drop_list_limit_entries",                                   \
      "Entries at which that list is full, so that drops and new namespaces can fail.")            \
    X(COUNTER, INFLIGHT_EXPIRED, "orbitkv_inflight_gc_cleaned_total",                              \
      "Blocks dropped because some of their slots never arrived.")                                 \
    X(GAUGE, QUERY_BYTES, "orbitkv_query_reserved_bytes",                                          \
      "Bytes that query leases hold or have reserved.")                                            \
    X(GAUGE, QUERY_WAITING, "orbitkv_query_waiting", "Queries that wait for a budget.")            \
    X(HISTOGRAM, QUERY_WAIT_TIME, "orbitkv_query_wait_duration_seconds",                           \
      "Time that a query spent in the queue for the budgets.", OC_KV_TIMED)                        \
    X(COUNTER, SLIDES, "orbitkv_query_lease_slides_total",                                         \
      "Times that a restore advanced its lease to blocks that had not fit in the budget.")         \
    X(COUNTER, QUERY_LIMITED, "orbitkv_query_budget_bypasses_total",                               \
      "Queries truncated by a budget or a full pool.")                                             \
    X(COUNTER, LEASES_EXPIRED, "orbitkv_query_leases_expired_total",                               \
      "Leases that an engine did not release in time.")                                            \
    X(COUNTER, PROMPT_TOKENS, "orbitkv_prompt_tokens_total",                                       \
      "Prompt tokens by what served them: the engine's own cache, OrbitKV or a prefill. The vLLM " \
      "connector and the SGLang adapters report them.",                                            \
      .labels = {&by_supplier})                                                                    \
    X(COUNTER, WANTED_TOKENS, "orbitkv_prompt_wanted_tokens_total",                                \
      "Prompt tokens that engines lacked and searched for, as they report them.")                  \
    X(COUNTER, USABLE_TOKENS, "orbitkv_prompt_usable_tokens_total",                                \
      "Wanted tokens that hit in every KV cache group, and so were not prefilled.")                \
    X(GAUGE, RETENTIONS, "orbitkv_retentions", "Retentions that have not ended.")                  \
    X(GAUGE, RETAINED, "orbitkv_pool_retained_bytes",                                              \
      "The part of the pinned bytes that retentions and handoffs keep from eviction.")             \
    X(COUNTER, RETENTION_EVENTS, "orbitkv_retention_events_total",                                 \
      "Requests to retain keys that were granted or refused, and retentions that have ended.",     \
      .labels = {&by_event})                                                                       \
    X(GAUGE, HANDOFFS, "orbitkv_handoffs",                                                         \
      "Disaggregated prefill handoffs whose blocks this manager keeps for a reader.")              \
    X(COUNTER, HANDOFF_EVENTS, "orbitkv_handoff_events_total",                                     \
      "Handoffs that have begun or ended. A refused one was displaced, or did not fit whole.",     \
      .labels = {&by_event})                                                                       \
    X(COUNTER, PREFETCHED, "orbitkv_prefetched_blocks_total",                                      \
      "Blocks that prefetches and retentions brought into the pool.")                              \
    X(COUNTER, SAVE_BLOCKS, "orbitkv_save_blocks_total",                                           \
      "Blocks that engines offered, by outcome.", .labels = {&by_outcome})                         \
    X(COUNTER, SAVE_BYTES, "orbitkv_save_bytes_total", "Bytes copied from engines into the pool.") \
    X(HISTOGRAM, SAVE_TIME, "orbitkv_save_duration_seconds", "Latency of a save request.",         \
      OC_KV_TIMED)                                                                                 \
    X(COUNTER, LOAD_BYTES, "orbitkv_load_bytes_total", "Bytes copied from the pool to engines.")   \
    X(COUNTER, VERIFIED_BYTES, "orbitkv_load_verified_bytes_total",                                \
      "Bytes that restores have checksummed. A check that ranks share counts once.")               \
    X(HISTOGRAM, LOAD_TIME, "orbitkv_load_duration_seconds", "Latency of a restore request.",      \
      OC_KV_TIMED)                                                                                 \
    X(COUNTER, LOAD_FAILURES, "orbitkv_load_failures_total",                                       \
      "Restore requests that ended before their last block.")                                      \
    X(GAUGE, GPUS, "orbitkv_gpus", "GPUs whose memory the manager can open.")                      \
    X(GAUGE, GPU_MISSING, "orbitkv_gpu_missing",                                                   \
      "1 if the manager could not use a GPU that it was expected to have.")                        \
    X(GAUGE, GPUS_LOST, "orbitkv_gpus_lost", "GPUs whose CUDA context is lost until a restart.")   \
    X(GAUGE, FEEDS, "orbitkv_events_feeds",                                                        \
      "Feeds of removals that engines follow for their KV events.")                                \
    X(GAUGE, STAGING, "orbitkv_gpu_staging_engines",                                               \
      "Engine processes that have fallen back to copying through host memory. 0 with --devices "   \
      "none.")                                                                                     \
    X(GAUGE, RDMA_MISSING, "orbitkv_rdma_missing",                                                 \
      "1 if the manager was expected to use RDMA and cannot.")                                     \
    X(GAUGE, GPU_PINNED, "orbitkv_gpu_host_registered_bytes",                                      \
      "Bytes of the pool that are page-locked for GPU copies.")                                    \
    X(GAUGE, GPU_HANDLES, "orbitkv_gpu_open_handles", "GPU allocations of engines that are open.") \
    X(COUNTER, GPU_BYTES, "orbitkv_gpu_copy_bytes_total",                                          \
      "Bytes copied directly between the pool and GPU memory.")                                    \
    X(COUNTER, GPU_FAILURES, "orbitkv_gpu_copy_failures_total",                                    \
      "Requests for which the driver could not open or copy GPU memory.")                          \
    X(GAUGE, SESSIONS, "orbitkv_engine_connections", "Connected engine processes.")                \
    X(COUNTER, BAD_SESSIONS, "orbitkv_engine_connections_refused_total",                           \
      "Engine connections refused or closed for an error.")

#define OC_KV_MANAGER_ID(kind, id, ...) OC_KV_M_##id,
enum oc_kv_manager_metric { OC_KV_MANAGER_METRICS(OC_KV_MANAGER_ID) };

struct oc_kv_cache;
/* Writing the table reads the cache, so do that on the control loop. */
int oc_kv_manager_metrics_new(struct oc_kv_cache *cache, struct oc_metrics **ret);

#endif
