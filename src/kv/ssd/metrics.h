/* The metrics of the SSD tier. */
#ifndef OC_KV_SSD_METRICS_H
#define OC_KV_SSD_METRICS_H

#include "kv/transfer/metrics.h"

enum oc_kv_ssd_fallback { OC_KV_NO_URING, OC_KV_NO_DIRECT_IO };
enum oc_kv_write_failure { OC_KV_DISK_FULL, OC_KV_WRITE_ERROR };

#define OC_KV_SSD_METRICS(X)                                                                       \
    X(GAUGE, CAPACITY, "orbitkv_ssd_capacity_bytes", "Space that the SSD tier may use.")           \
    X(GAUGE, FILESYSTEM, "orbitkv_ssd_filesystem_bytes",                                           \
      "Total size of the file systems that held the SSD tier's directories at startup.")           \
    X(GAUGE, USED, "orbitkv_ssd_used_bytes", "Size of the SSD tier's files.")                      \
    X(GAUGE, BLOCKS, "orbitkv_ssd_resident_blocks", "Blocks that have a copy on SSD.")             \
    X(GAUGE, BYTES, "orbitkv_ssd_resident_bytes", "Bytes of those copies.")                        \
    X(GAUGE, FAILING, "orbitkv_ssd_failing_paths",                                                 \
      "Directories that failed at start or in their last write, or in which I/O has stalled.")     \
    X(COUNTER, DAMAGED, "orbitkv_ssd_damaged_segments_total",                                      \
      "Segments that could not be recovered in full at start.")                                    \
    X(COUNTER, EVICTIONS, "orbitkv_ssd_evictions_total", "Blocks evicted from SSD.")               \
    X(GAUGE, CLEANING, "orbitkv_ssd_erase_pending",                                                \
      "Segments that wait for an erasure of blocks or a record of their uses, or are in one.")     \
    X(COUNTER, FALLBACKS, "orbitkv_ssd_fallbacks_total",                                           \
      "Batches that ran without io_uring or without O_DIRECT.", .labels = {&by_fallback})          \
    X(COUNTER, WRITE_BYTES, "orbitkv_ssd_write_bytes_total", "Block bytes written to SSD.")        \
    X(COUNTER, MOVED_BYTES, "orbitkv_ssd_moved_bytes_total",                                       \
      "Bytes copied between segments by compaction.")                                              \
    X(HISTOGRAM, WRITE_TIME, "orbitkv_ssd_write_duration_seconds", "Latency of a write batch.",    \
      OC_KV_TIMED)                                                                                 \
    X(COUNTER, WRITE_FAILURES, "orbitkv_ssd_write_failures_total",                                 \
      "Batches of writes that failed.", .labels = {&by_failure})                                   \
    X(GAUGE, WRITE_QUEUE, "orbitkv_ssd_write_queue_pending", "Blocks that wait to be written.")    \
    X(GAUGE, WRITING, "orbitkv_ssd_write_inflight", "Blocks that are being written.")              \
    X(COUNTER, SKIPS, "orbitkv_ssd_write_admission_skips_total",                                   \
      "Blocks that left the write queue unwritten.", .labels = {&by_skip})                         \
    X(COUNTER, READ_BYTES, "orbitkv_ssd_prefetch_bytes_total",                                     \
      "Verified bytes read from SSD into the pool.")                                               \
    X(HISTOGRAM, READ_TIME, "orbitkv_ssd_prefetch_duration_seconds", "Latency of a read batch.",   \
      OC_KV_TIMED)                                                                                 \
    X(COUNTER, READ_FAILURES, "orbitkv_ssd_prefetch_failures_total",                               \
      "Blocks that could not be read from SSD.", .labels = {&by_miss})                             \
    X(COUNTER, READ_PAUSES, "orbitkv_ssd_prefetch_pauses_total",                                   \
      "Times that a read paused while it made room in the pool, to let other requests run.")       \
    X(GAUGE, READING, "orbitkv_ssd_prefetch_inflight", "Blocks that are queued or being read.")    \
    X(COUNTER, MISSES, "orbitkv_ssd_misses_total",                                                 \
      "Queries that neither the SSD nor a peer completed, by the SSD's reason.",                   \
      .labels = {&by_miss})

#define OC_KV_SSD_ID(kind, id, ...) OC_KV_S_##id,
enum oc_kv_ssd_metric { OC_KV_SSD_METRICS(OC_KV_SSD_ID) };

struct oc_kv_ssd;
/* Writing the table reads the tier, so do that on the control loop. */
int oc_kv_ssd_metrics_new(struct oc_kv_ssd *ssd, struct oc_metrics **ret);

#endif
