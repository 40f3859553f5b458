/* The table of the shared tier's metrics, and the values that are read from its state. */
#include "kv/shared/shared.h"

static const char *const ops[] = {"root", "lookup", "read", "check", "write", "delete"};
static const char *const misses[] = {"not_found", "checksum",  "error",
                                     "timeout",   "pool_full", "unavailable"};
static const char *const skips[] = {"evicted", "queue_full", "failed", "doubted"};
static_assert(OC_ARRAY_LEN(misses) == OC_KV_STORAGE_LABELS, "a name for each");
static_assert(OC_ARRAY_LEN(skips) == OC_KV_UNWRITTEN_REASONS, "a name for each");
static const struct oc_metric_label by_op = {"op", ops, OC_ARRAY_LEN(ops)};
static const struct oc_metric_label by_miss = {"reason", misses, OC_ARRAY_LEN(misses)};
static const struct oc_metric_label by_skip = {"reason", skips, OC_ARRAY_LEN(skips)};

static const struct oc_metric table[] = {OC_KV_SHARED_METRICS(OC_METRIC_ROW)};

static void collect(struct oc_metrics *m, void *arg) {
    const struct oc_kv_shared *s = arg;

    oc_kv_gauge(m, OC_KV_H_FAILING, oc_kv_shared_problem(s) != NULL);
    oc_kv_gauge(m, OC_KV_H_READING, s->fetching_bytes);
    oc_kv_gauge(m, OC_KV_H_PURGING, oc_kv_shared_on(s) && !oc_kv_shared_is_purged(s));
    oc_kv_gauge(m, OC_KV_H_PENDING, oc_kv_shared_pending(s));
    for (unsigned i = 0; i < OC_KV_UNWRITTEN_REASONS; i++) {
        oc_metrics_set(m, OC_KV_H_SKIPS, oc_metrics_series(m, OC_KV_H_SKIPS, i, 0, 0),
                       (int64_t)s->backlog.skips[i]);
    }
}

int oc_kv_shared_metrics_new(struct oc_kv_shared *shared, struct oc_metrics **ret) {
    int r = oc_metrics_new(table, OC_ARRAY_LEN(table), ret);

    if (r == 0) {
        oc_metrics_on_collect(*ret, collect, shared);
    }
    return r;
}
