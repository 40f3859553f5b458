/* The catalog's metrics table, and the figures that it reads from core/kv/catalog at each scrape.
 */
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

void oc_kv_totals_add(struct oc_kv_totals *sum, const struct oc_kv_layout *l) {
    for (size_t i = 0; i < l->hosts.count; i++) {
        const struct oc_kv_publisher_stats *stats = &l->links[i].publisher.stats;

        sum->streams.records_sent += stats->records_sent;
        sum->streams.failures += stats->failures;
        sum->streams.heartbeat_failures += stats->heartbeat_failures;
        sum->streams.snapshots_started += stats->snapshots_started;
        sum->streams.snapshots_completed += stats->snapshots_completed;
        sum->streams.history_gaps += stats->history_gaps;
    }
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        sum->refused[s] += l->directory.shards[s].refused;
        sum->dropped[s] += l->directory.shards[s].dropped;
    }
    sum->departed_owners += l->directory.departed_owners;
    sum->reaped_replicas += l->directory.reaped_replicas;
    sum->reaped_keys += l->directory.reaped_keys;
    sum->coalesced += l->finder.coalesced;
    sum->failovers += l->finder.failovers;
}

static void collect_totals(struct oc_metrics *m, const struct oc_kv_catalog *c) {
    struct oc_kv_totals sum = c->freed;

    oc_kv_each_layout (l, c) {
        oc_kv_totals_add(&sum, l);
    }
    set(m, OC_KV_CM_RECORDS_SENT, 0, sum.streams.records_sent);
    set(m, OC_KV_CM_SYNC_FAILURES, 0, sum.streams.failures);
    set(m, OC_KV_CM_HEARTBEAT_FAILURES, 0, sum.streams.heartbeat_failures);
    set(m, OC_KV_CM_SNAPSHOTS_STARTED, 0, sum.streams.snapshots_started);
    set(m, OC_KV_CM_SNAPSHOTS_COMPLETED, 0, sum.streams.snapshots_completed);
    set(m, OC_KV_CM_HISTORY_GAPS, 0, sum.streams.history_gaps);
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        set(m, OC_KV_CM_REFUSED, s, sum.refused[s]);
        set(m, OC_KV_CM_DROPPED, s, sum.dropped[s]);
    }
    set(m, OC_KV_CM_SWEPT_NODES, 0, sum.departed_owners);
    set(m, OC_KV_CM_SWEPT_OWNERS, 0, sum.reaped_replicas);
    set(m, OC_KV_CM_SWEPT_KEYS, 0, sum.reaped_keys);
    set(m, OC_KV_CM_LOOKUP_COALESCED, 0, sum.coalesced);
    set(m, OC_KV_CM_FAILOVERS, 0, sum.failovers);
}

/* Memory counts in every layout, and what lookups find in the current one. */
static void collect_shard(struct oc_metrics *m, const struct oc_kv_catalog *c, unsigned s) {
    uint64_t entries = 0, bytes = 0, budget_bytes = 0;

    oc_kv_each_layout (l, c) {
        const struct oc_kv_directory *d = &l->directory;

        entries += d->shards[s].keys.count;
        bytes += d->shards[s].bytes;
        budget_bytes += (d->hosted & 1u << s) != 0 ? d->shard_budget_bytes : 0;
    }
    set(m, OC_KV_CM_ENTRIES, s, entries);
    set(m, OC_KV_CM_BYTES, s, bytes);
    set(m, OC_KV_CM_BUDGET, s, budget_bytes);
    set(m, OC_KV_CM_REPLICAS, s, c->layouts[OC_KV_CURRENT]->directory.shards[s].replicas);
}

static unsigned available_hosts(const struct oc_kv_layout *l, unsigned s) {
    unsigned count = 0;

    for (size_t i = 0; i < l->hosts.count; i++) {
        if ((l->placement.shards_of[i] & 1u << s) != 0 && !l->finder.standings.hosts[i].absent &&
            !oc_kv_link_unreachable(&l->links[i])) {
            count++;
        }
    }
    return count;
}

/* `l` may be NULL. */
static uint64_t missing_blocks(const struct oc_kv_layout *l) {
    uint64_t missing = 0;

    for (size_t i = 0; l != NULL && i < l->hosts.count; i++) {
        const struct oc_kv_publisher *p = &l->links[i].publisher;

        missing += p->ack.missing < p->blocks ? p->ack.missing : p->blocks;
    }
    return missing;
}

static void collect(struct oc_metrics *m, void *arg) {
    const struct oc_kv_catalog *c = arg;
    const struct oc_kv_layout *l = c->layouts[OC_KV_CURRENT];
    unsigned fewest = l->hosts.replicas;

    collect_totals(m, c);
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        unsigned available = available_hosts(l, s);

        collect_shard(m, c, s);
        fewest = available < fewest ? available : fewest;
    }
    set(m, OC_KV_CM_REPLICAS_UP, 0, fewest);
    set(m, OC_KV_CM_REPLICAS_WANTED, 0, l->hosts.replicas);
    set(m, OC_KV_CM_MISSING, 0, missing_blocks(l) + missing_blocks(c->layouts[OC_KV_NEXT]));
    set(m, OC_KV_CM_CACHE_LOOKUPS, 0, c->cache_hits);
    set(m, OC_KV_CM_CACHE_LOOKUPS, 1, c->cache_misses);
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
