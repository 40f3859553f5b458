/* The table of the manager's metrics, and the values that are read from the store. */
#include "kv/manager/cache/metrics.h"

#include "kv/manager/cache/cache.h"

static const char *const tiers[] = {"ram", "ssd", "remote", "shared", "miss"};
static const char *const outcomes[] = {"stored", "duplicate", "no_room", "aborted"};
static const char *const reasons[] = {"not_cached", "budget",     "pool_full",   "deadline",
                                      "cancelled",  "ssd_failed", "peer_failed", "shared_failed"};
static_assert(OC_ARRAY_LEN(reasons) == OC_KV_REASONS, "a name for each");
static const char *const events[] = {"granted", "refused", "released", "expired", "dropped"};
static_assert(OC_ARRAY_LEN(events) == OC_KV_RETENTION_EVENTS, "a name for each");
static const char *const scales[OC_KV_CURVE_POINTS] = {"0.25", "0.5", "1", "2", "4", "8"};
static const char *const demands[] = {"hit", "evicted", "new", "failed"};
static const uint64_t age_limits_ms[] = {1000,     3000,     10000,    30000,     60000,    120000,
                                         300000,   600000,   1200000,  1800000,   3600000,  7200000,
                                         14400000, 28800000, 86400000, 259200000, 604800000};
static const struct oc_metric_buckets ages = {age_limits_ms, OC_ARRAY_LEN(age_limits_ms)};
static const char *const suppliers[] = {"engine", "orbitkv", "prefill"};
static const struct oc_metric_label by_supplier = {"source", suppliers, OC_ARRAY_LEN(suppliers)};
static const struct oc_metric_label by_demand = {"outcome", demands, OC_ARRAY_LEN(demands)};
static const struct oc_metric_label by_scale = {"pool_scale", scales, OC_ARRAY_LEN(scales)};
static const struct oc_metric_label by_event = {"event", events, OC_ARRAY_LEN(events)};
static const struct oc_metric_label by_reason = {"reason", reasons, OC_ARRAY_LEN(reasons)};
static const struct oc_metric_label by_tier = {"tier", tiers, OC_ARRAY_LEN(tiers)};
static const struct oc_metric_label by_source = {"tier", tiers, OC_KV_TIER_MISS};
static const struct oc_metric_label by_local_tier = {"tier", tiers, OC_KV_TIER_REMOTE};
static const struct oc_metric_label by_outcome = {"outcome", outcomes, OC_ARRAY_LEN(outcomes)};

static const struct oc_metric table[] = {OC_KV_MANAGER_METRICS(OC_METRIC_ROW)};

static void collect_curve(struct oc_metrics *m, const struct oc_kv_curve *curve) {
    for (unsigned i = 0; i < OC_KV_CURVE_POINTS; i++) {
        double ratio = oc_kv_curve_ratio(curve, i);

        oc_metrics_set(m, OC_KV_M_PREDICTED, oc_metrics_series(m, OC_KV_M_PREDICTED, i, 0, 0),
                       ratio > 0 ? (int64_t)(ratio * 1e4 + 0.5) : 0);
    }
    oc_kv_gauge(m, OC_KV_M_PREDICTED_BLOCKS,
                oc_kv_curve_ratio(curve, 0) < 0 ? 0 : (uint64_t)(curve->asked + 0.5));
    oc_kv_gauge(m, OC_KV_M_PREDICTION_BYTES, oc_kv_curve_bytes(curve));
}

static void set_series(struct oc_metrics *m, unsigned id, const uint64_t *values, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        oc_metrics_set(m, id, oc_metrics_series(m, id, i, 0, 0), (int64_t)values[i]);
    }
}

static void set_outcomes(struct oc_metrics *m, unsigned id,
                         const struct oc_kv_demand_counts *totals) {
    const uint64_t blocks[] = {totals->hits, totals->evicted, totals->absent - totals->evicted,
                               totals->failed};
    static_assert(OC_ARRAY_LEN(blocks) == OC_ARRAY_LEN(demands), "one for each label");

    set_series(m, id, blocks, OC_ARRAY_LEN(blocks));
}

static void collect_demand(struct oc_metrics *m, const struct oc_kv_cache *c) {
    const uint64_t *from = c->requests.demanded.hits;
    const uint64_t hits[] = {[OC_KV_TIER_RAM] = from[OC_KV_FROM_DRAM],
                             [OC_KV_TIER_SSD] = from[OC_KV_FROM_SSD],
                             [OC_KV_TIER_REMOTE] = from[OC_KV_FROM_PEER],
                             [OC_KV_TIER_SHARED] = from[OC_KV_FROM_SHARED]};

    set_outcomes(m, OC_KV_M_DEMAND, &c->demand.totals);
    set_outcomes(m, OC_KV_M_PLAIN_LOOKUPS, &c->demand.plain.totals);
    set_series(m, OC_KV_M_DEMAND_HITS, hits, OC_ARRAY_LEN(hits));
    set_series(m, OC_KV_M_DEMAND_MISSES, c->requests.demanded.misses, OC_KV_REASONS);
}

static void collect(struct oc_metrics *m, void *arg) {
    const struct oc_kv_cache *c = arg;
    const struct oc_kv_store *s = c->store;

    oc_kv_gauge(m, OC_KV_M_POOL_CAPACITY, oc_kv_store_capacity(s));
    oc_kv_gauge(m, OC_KV_M_POOL_USED, oc_kv_store_used(s));
    oc_kv_gauge(m, OC_KV_M_POOL_LARGEST, oc_kv_store_largest_gap(s));
    oc_kv_gauge(m, OC_KV_M_POOL_PINNED, oc_kv_store_stats(s)->referenced_bytes);
    oc_kv_gauge(m, OC_KV_M_ALLOC_FAILURES, oc_kv_store_stats(s)->alloc_failures);
    oc_kv_gauge(m, OC_KV_M_BLOCKS, oc_kv_store_stats(s)->blocks);
    oc_kv_gauge(m, OC_KV_M_BYTES, oc_kv_store_stats(s)->bytes);
    oc_metrics_set(m, OC_KV_M_UNREACHABLE,
                   oc_metrics_series(m, OC_KV_M_UNREACHABLE, OC_KV_TIER_RAM, 0, 0),
                   (int64_t)oc_kv_store_lost_bytes(s));
    oc_metrics_set(m, OC_KV_M_UNREACHABLE,
                   oc_metrics_series(m, OC_KV_M_UNREACHABLE, OC_KV_TIER_SSD, 0, 0),
                   (int64_t)oc_kv_store_lost_entry_bytes(s));
    oc_kv_gauge(m, OC_KV_M_MOVED_BYTES, oc_kv_store_stats(s)->moved_bytes);
    oc_kv_gauge(m, OC_KV_M_INSERTIONS, oc_kv_store_stats(s)->insertions);
    oc_kv_gauge(m, OC_KV_M_EVICTIONS, oc_kv_store_stats(s)->evictions);
    oc_kv_gauge(m, OC_KV_M_EVICTED_BYTES, oc_kv_store_stats(s)->evicted_bytes);
    oc_kv_gauge(m, OC_KV_M_INFLIGHT_BYTES, oc_kv_store_used(s) - oc_kv_store_stats(s)->bytes);
    oc_kv_gauge(m, OC_KV_M_EXPIRED, oc_kv_store_stats(s)->expired);
    oc_kv_gauge(m, OC_KV_M_INFLIGHT_EXPIRED, oc_kv_store_stats(s)->partial_expired);
    oc_kv_gauge(m, OC_KV_M_QUERY_BYTES, c->query_budget.used);
    oc_kv_gauge(m, OC_KV_M_QUERY_WAITING, c->requests.admission.count);
    oc_kv_gauge(m, OC_KV_M_RETENTIONS, c->hints.retentions.names[OC_KV_ORDINARY].count);
    oc_kv_gauge(m, OC_KV_M_HANDOFFS, c->hints.retentions.names[OC_KV_HANDOFF].count);
    oc_kv_gauge(m, OC_KV_M_RETAINED, oc_kv_store_stats(s)->retained_bytes);
    for (unsigned i = 0; i < OC_KV_RETENTION_EVENTS; i++) {
        oc_metrics_set(m, OC_KV_M_RETENTION_EVENTS,
                       oc_metrics_series(m, OC_KV_M_RETENTION_EVENTS, i, 0, 0),
                       (int64_t)c->hints.retentions.events[OC_KV_ORDINARY][i]);
        oc_metrics_set(m, OC_KV_M_HANDOFF_EVENTS,
                       oc_metrics_series(m, OC_KV_M_HANDOFF_EVENTS, i, 0, 0),
                       (int64_t)c->hints.retentions.events[OC_KV_HANDOFF][i]);
    }
    collect_curve(m, &c->curve);
    collect_demand(m, c);
    size_t handles = 0;
    for (size_t i = 0; i < c->gpus.count; i++) {
        handles += c->gpus.items[i].handles;
    }
    size_t lost = oc_kv_gpus_lost(&c->gpus);
    oc_kv_gauge(m, OC_KV_M_GPUS, c->gpus.count - lost);
    oc_kv_gauge(m, OC_KV_M_GPUS_LOST, lost);
    oc_kv_gauge(m, OC_KV_M_GPU_MISSING, c->gpus.missing.code != 0);
    oc_kv_gauge(m, OC_KV_M_GPU_PINNED, c->gpus.pinned != NULL ? c->gpus.pinned->bytes : 0);
    oc_kv_gauge(m, OC_KV_M_GPU_HANDLES, handles);
}

int oc_kv_manager_metrics_new(struct oc_kv_cache *cache, struct oc_metrics **ret) {
    int r = oc_metrics_new(table, OC_ARRAY_LEN(table), ret);

    if (r == 0) {
        oc_metrics_on_collect(*ret, collect, cache);
    }
    return r;
}
