/* The catalog's metrics. The labels are defined in catalog_metrics.c. */
#ifndef OC_KV_CLUSTER_CATALOG_METRICS_H
#define OC_KV_CLUSTER_CATALOG_METRICS_H

#include "base/metrics.h"

enum oc_kv_catalog_method { OC_KV_METHOD_SYNC, OC_KV_METHOD_LOCATE };
enum oc_kv_lookup_result { OC_KV_LOOKUP_OK, OC_KV_LOOKUP_ERROR, OC_KV_LOOKUP_TIMEOUT };

/* clang-format off */
#define OC_KV_CATALOG_METRICS(X) \
    X(COUNTER, RECORDS_SENT, "orbitkv_inventory_records_sent_total", \
      "Inventory records that catalog hosts have acknowledged.") \
    X(COUNTER, SYNC_FAILURES, "orbitkv_inventory_sync_failures_total", \
      "Inventory updates that were refused or not answered.") \
    X(COUNTER, SNAPSHOTS_STARTED, "orbitkv_inventory_snapshots_started_total", \
      "Inventory snapshots started, one for each catalog host.") \
    X(COUNTER, SNAPSHOTS_COMPLETED, "orbitkv_inventory_snapshots_completed_total", \
      "Inventory snapshots that a catalog host has committed.") \
    X(COUNTER, HISTORY_GAPS, "orbitkv_inventory_history_gaps_total", \
      "Overflows of the inventory journal. A snapshot repairs each.") \
    X(GAUGE, MISSING, "orbitkv_inventory_missing_blocks", \
      "Blocks of this manager that did not fit the budget of their catalog host.") \
    X(COUNTER, HEARTBEAT_FAILURES, "orbitkv_catalog_heartbeat_failures_total", \
      "Heartbeats to catalog hosts that were refused or not answered.") \
    X(COUNTER, UNREGISTER_FAILURES, "orbitkv_catalog_unregister_failures_total", \
      "Withdrawals of the inventory that failed during shutdown.") \
    X(GAUGE, ENTRIES, "orbitkv_catalog_store_entries", \
      "Distinct blocks in a shard, including staged ones and those about to be freed.", \
      .labels = {&by_shard}) \
    X(GAUGE, REPLICAS, "orbitkv_catalog_block_owners", \
      "Replicas that lookups can find in a shard.", .labels = {&by_shard}) \
    X(GAUGE, BYTES, "orbitkv_catalog_metadata_bytes", \
      "Bytes that a shard has charged to its budget.", .labels = {&by_shard}) \
    X(GAUGE, BUDGET, "orbitkv_catalog_budget_bytes", \
      "The budget of a shard; 0 if it is placed on another manager.", .labels = {&by_shard}) \
    X(COUNTER, REFUSED, "orbitkv_catalog_refused_records_total", \
      "Records left out of a shard because its budget was full.", .labels = {&by_shard}) \
    X(COUNTER, DROPPED, "orbitkv_catalog_dropped_records_total", \
      "Refused records that a shard had accepted, and then evicted for a newer one.", \
      .labels = {&by_shard}) \
    X(COUNTER, SWEPT_NODES, "orbitkv_catalog_sweep_removed_nodes_total", \
      "Owners removed because they left the cluster.") \
    X(COUNTER, SWEPT_OWNERS, "orbitkv_catalog_sweep_removed_owners_total", \
      "Replicas freed after their owner left or a snapshot replaced them.") \
    X(COUNTER, SWEPT_KEYS, "orbitkv_catalog_sweep_removed_keys_total", \
      "Blocks whose last replica was freed in that way.") \
    X(COUNTER, RPC_REQUESTS, "orbitkv_catalog_rpc_requests_total", \
      "Catalog requests served.", .labels = {&by_method, &by_status}, .sparse = true) \
    X(HISTOGRAM, RPC_DURATION, "orbitkv_catalog_rpc_duration_seconds", \
      "Time to serve a catalog request.", .labels = {&by_method, &by_status}, \
      .buckets = &oc_buckets_latency, .decimals = 9, .sparse = true) \
    X(COUNTER, CACHE_LOOKUPS, "orbitkv_candidate_cache_lookups_total", \
      "Keys that lookups have checked in the candidate cache.", .labels = {&by_hit}) \
    X(COUNTER, LOOKUP_RPCS, "orbitkv_candidate_lookup_rpcs_total", \
      "LocateBlocks calls that have ended.", .labels = {&by_result}) \
    X(COUNTER, LOOKUP_KEYS, "orbitkv_candidate_lookup_keys_total", \
      "Keys sent in LocateBlocks calls.") \
    X(COUNTER, LOOKUP_COALESCED, "orbitkv_candidate_lookup_coalesced_total", \
      "Batches that shared the call of an identical batch.") \
    X(COUNTER, FAILOVERS, "orbitkv_catalog_failovers_total", \
      "Lookups that went to another replica because a catalog host failed or was slow.") \
    X(GAUGE, REPLICAS_UP, "orbitkv_catalog_replicas_available", \
      "Minimum over all shards of the replicas that are members and respond.") \
    X(GAUGE, REPLICAS_WANTED, "orbitkv_catalog_replicas", \
      "Number of replicas that the placement assigns to each shard.")
/* clang-format on */

#define OC_KV_CATALOG_METRIC_ID(kind, id, ...) OC_KV_CM_##id,
enum oc_kv_catalog_metric { OC_KV_CATALOG_METRICS(OC_KV_CATALOG_METRIC_ID) };

struct oc_kv_catalog;
int oc_kv_catalog_metrics_new(struct oc_kv_catalog *c);

#endif
