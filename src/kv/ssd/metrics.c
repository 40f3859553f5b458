/* The table of the SSD tier's metrics, and the values that are read from its state. */
#include "kv/ssd/path.h"

static const char *const misses[] = {"not_found", "checksum", "io_error", "timeout", "pool_full"};
static const char *const fallbacks[] = {"no_io_uring", "no_direct_io"};
static const char *const failures[] = {"disk_full", "io_error"};
static const char *const skips[] = {"evicted", "too_large", "unavailable", "unreachable"};
static const struct oc_metric_label by_miss = {"reason", misses, OC_ARRAY_LEN(misses)};
static const struct oc_metric_label by_fallback = {"reason", fallbacks, OC_ARRAY_LEN(fallbacks)};
static const struct oc_metric_label by_failure = {"reason", failures, OC_ARRAY_LEN(failures)};
static const struct oc_metric_label by_skip = {"reason", skips, OC_ARRAY_LEN(skips)};

static const struct oc_metric table[] = {OC_KV_SSD_METRICS(OC_METRIC_ROW)};

/* Directories may share a file system. */
static uint64_t filesystem_bytes(const struct oc_kv_ssd *ssd) {
    uint64_t total = 0;

    for (const struct oc_kv_path *p = ssd->paths; p < ssd->paths + ssd->path_count; p++) {
        const struct oc_kv_path *first = ssd->paths;

        while (first->files.device != p->files.device || first->files.size != p->files.size) {
            first++;
        }
        if (first == p) {
            total += p->files.size;
        }
    }
    return total;
}

static void collect(struct oc_metrics *m, void *arg) {
    const struct oc_kv_ssd *ssd = arg;
    const struct oc_kv_ssd_index *index = &ssd->index;
    const struct oc_kv_store_stats *stats = oc_kv_store_stats(ssd->store);
    uint64_t capacity = 0, used = 0, failing = 0, writing = 0, cleaning = 0;

    for (const struct oc_kv_path *p = ssd->paths; p < ssd->paths + ssd->path_count; p++) {
        capacity += p->volume.capacity;
        used += p->volume.used;
        if (oc_kv_ssd_path_fails(ssd, (size_t)(p - ssd->paths), NULL)) {
            failing++;
        }
        writing += p->write.count;
        cleaning += p->volume.cleaning_count + p->cleanings.count;
    }
    oc_kv_gauge(m, OC_KV_S_CAPACITY, capacity);
    oc_kv_gauge(m, OC_KV_S_FILESYSTEM, filesystem_bytes(ssd));
    oc_kv_gauge(m, OC_KV_S_USED, used);
    oc_kv_gauge(m, OC_KV_S_FAILING, failing);
    oc_kv_gauge(m, OC_KV_S_CLEANING, cleaning);
    oc_kv_gauge(m, OC_KV_S_WRITING, writing);
    oc_kv_gauge(m, OC_KV_S_BLOCKS, stats->entries);
    oc_kv_gauge(m, OC_KV_S_BYTES, stats->entry_bytes);
    oc_kv_gauge(m, OC_KV_S_EVICTIONS, stats->entry_evictions);
    oc_kv_gauge(m, OC_KV_S_MOVED_BYTES, index->moved_bytes);
    oc_kv_gauge(m, OC_KV_S_WRITE_QUEUE, index->queued);
    oc_kv_gauge(m, OC_KV_S_READING, ssd->reading_blocks);
    for (unsigned i = 0; i < OC_KV_SKIPS; i++) {
        oc_metrics_set(m, OC_KV_S_SKIPS, oc_metrics_series(m, OC_KV_S_SKIPS, i, 0, 0),
                       (int64_t)index->skips[i]);
    }
}

int oc_kv_ssd_metrics_new(struct oc_kv_ssd *ssd, struct oc_metrics **ret) {
    int r = oc_metrics_new(table, OC_ARRAY_LEN(table), ret);

    if (r == 0) {
        oc_metrics_on_collect(*ret, collect, ssd);
    }
    return r;
}
