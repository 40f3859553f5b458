/* The metrics of the shared tier. */
#ifndef OC_KV_SHARED_METRICS_H
#define OC_KV_SHARED_METRICS_H

#include "kv/transfer/metrics.h"

enum oc_kv_shared_op {
    OC_KV_SHARED_ROOT,
    OC_KV_SHARED_LOOKUP,
    OC_KV_SHARED_READ,
    OC_KV_SHARED_CHECK,
    OC_KV_SHARED_WRITE,
    OC_KV_SHARED_DELETE
};

#define OC_KV_SHARED_METRICS(X)                                                                    \
    X(GAUGE, FAILING, "orbitkv_shared_failing",                                                    \
      "1 while the shared tier is configured and queries skip it.")                                \
    X(HISTOGRAM, CALL_TIME, "orbitkv_shared_call_duration_seconds",                                \
      "Latency of a call to the object cache. A lookup or check includes inspecting the packs.",   \
      .labels = {&by_op}, OC_KV_TIMED)                                                             \
    X(COUNTER, FAILURES, "orbitkv_shared_call_failures_total",                                     \
      "Calls to the object cache that failed or timed out.", .labels = {&by_op})                   \
    X(COUNTER, READ_BYTES, "orbitkv_shared_read_bytes_total",                                      \
      "Verified bytes read from the shared tier into the pool.")                                   \
    X(GAUGE, READING, "orbitkv_shared_read_inflight_bytes", "Bytes that are being read.")          \
    X(COUNTER, DAMAGED, "orbitkv_shared_damaged_objects_total",                                    \
      "Locators and packs that failed their checksums.")                                           \
    X(COUNTER, MISSES, "orbitkv_shared_misses_total",                                              \
      "Queries that no source completed, by the shared tier's reason.", .labels = {&by_miss})      \
    X(COUNTER, WRITE_BYTES, "orbitkv_shared_write_bytes_total",                                    \
      "Block bytes written to the shared tier.")                                                   \
    X(COUNTER, PACKS, "orbitkv_shared_written_packs_total", "Objects that hold those bytes.")      \
    X(COUNTER, REFRESHED, "orbitkv_shared_refreshed_blocks_total",                                 \
      "Blocks that were not written because the shared tier had them, which counts as a use "      \
      "there.")                                                                                    \
    X(COUNTER, DELETED, "orbitkv_shared_deleted_objects_total",                                    \
      "Objects of dropped namespaces that this manager has deleted.")                              \
    X(GAUGE, PURGING, "orbitkv_shared_delete_pending",                                             \
      "1 until this manager has found no more objects of dropped namespaces.")                     \
    X(GAUGE, PENDING, "orbitkv_shared_write_queue_pending",                                        \
      "Blocks that wait for a check or a write, or are in one.")                                   \
    X(COUNTER, SKIPS, "orbitkv_shared_write_skips_total",                                          \
      "Blocks that left that queue unwritten. The reason doubted is always 0.",                    \
      .labels = {&by_skip})

#define OC_KV_SHARED_ID(kind, id, ...) OC_KV_H_##id,
enum oc_kv_shared_metric { OC_KV_SHARED_METRICS(OC_KV_SHARED_ID) };

struct oc_kv_shared;
/* Writing the table reads the tier, so do that on the control loop. */
int oc_kv_shared_metrics_new(struct oc_kv_shared *shared, struct oc_metrics **ret);

#endif
