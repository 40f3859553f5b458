/* The catalog's metrics table, and the figures that it reads from core/catalog at each scrape. */
#include "kv/cluster/catalog_int.h"

#define LABEL(id, name, ...)                                                                       \
    static const char *const id##_values[] = {__VA_ARGS__};                                        \
    static const struct oc_metric_label id = {name, id##_values, OC_ARRAY_LEN(id##_values)}

LABEL(by_shard, "shard", "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13",
      "14", "15");
LABEL(by_method, "method", "SyncInventory", "LocateBlocks");
/* By gRPC status code, up to the last one that the catalog uses. */
LABEL(by_status, "status", "ok", "cancelled", "unknown", "invalid_argument", "deadline_exceeded",
      "not_found", "already_exists", "permission_denied", "resource_exhausted",
      "failed_precondition", "aborted");
LABEL(by_hit, "result", "hit", "miss");
LABEL(by_result, "result", "ok", "error", "timeout");

static const struct oc_metric table[] = {OC_KV_CATALOG_METRICS(OC_METRIC_ROW)};

static void set(struct oc_metrics *m, enum oc_kv_catalog_metric id, unsigned label,
                uint64_t value) {
    oc_metrics_set(m, id, oc_metrics_series(m, id, label, 0, 0), (int64_t)value);
}

static void collect_publishers(struct oc_metrics *m, const struct oc_kv_catalog *c) {
    struct oc_kv_publisher_stats sum = {0};
    uint64_t missing = 0;

    for (size_t i = 0; i < c->placement.host_count; i++) {
        const struct oc_kv_publisher *p = &c->links[i].publisher;

        sum.records_sent += p->stats.records_sent;
        sum.failures += p->stats.failures;
        sum.heartbeat_failures += p->stats.heartbeat_failures;
        sum.snapshots_started += p->stats.snapshots_started;
        sum.snapshots_completed += p->stats.snapshots_completed;
        sum.history_gaps += p->stats.history_gaps;
        missing += p->ack.missing < p->blocks ? p->ack.missing : p->blocks;
    }
    set(m, OC_KV_CM_RECORDS_SENT, 0, sum.records_sent);
    set(m, OC_KV_CM_SYNC_FAILURES, 0, sum.failures);
    set(m, OC_KV_CM_HEARTBEAT_FAILURES, 0, sum.heartbeat_failures);
    set(m, OC_KV_CM_SNAPSHOTS_STARTED, 0, sum.snapshots_started);
    set(m, OC_KV_CM_SNAPSHOTS_COMPLETED, 0, sum.snapshots_completed);
    set(m, OC_KV_CM_HISTORY_GAPS, 0, sum.history_gaps);
    set(m, OC_KV_CM_MISSING, 0, missing);
}

static void collect(struct oc_metrics *m, void *arg) {
    const struct oc_kv_catalog *c = arg;
    const struct oc_kv_directory *d = &c->directory;

    collect_publishers(m, c);
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        set(m, OC_KV_CM_ENTRIES, s, d->shards[s].keys.count);
        set(m, OC_KV_CM_REPLICAS, s, d->shards[s].replicas);
        set(m, OC_KV_CM_BYTES, s, d->shards[s].bytes);
        set(m, OC_KV_CM_BUDGET, s, (d->hosted & 1u << s) != 0 ? d->shard_budget_bytes : 0);
        set(m, OC_KV_CM_REFUSED, s, d->shards[s].refused);
    }
    set(m, OC_KV_CM_SWEPT_NODES, 0, d->departed_owners);
    set(m, OC_KV_CM_SWEPT_OWNERS, 0, d->reaped_replicas);
    set(m, OC_KV_CM_SWEPT_KEYS, 0, d->reaped_keys);
    set(m, OC_KV_CM_CACHE_LOOKUPS, 0, c->cache_hits);
    set(m, OC_KV_CM_CACHE_LOOKUPS, 1, c->cache_misses);
    set(m, OC_KV_CM_LOOKUP_COALESCED, 0, c->finder.coalesced);
}

int oc_kv_catalog_metrics_new(struct oc_kv_catalog *c) {
    int r = oc_metrics_new(table, OC_ARRAY_LEN(table), &c->metrics);

    if (r == OC_OK) {
        oc_metrics_on_collect(c->metrics, collect, c);
    }
    return r;
}

int oc_kv_catalog_write_metrics(struct oc_kv_catalog *c, struct oc_buf *out) {
    return oc_metrics_write(c->metrics, out);
}
