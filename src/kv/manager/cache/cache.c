/* Drives core/kv/request on the control loop: its clock, its timer and its metrics. */
#include "kv/manager/cache/cache.h"

#include "kv/transfer/tier.h"

static struct oc_kv_cache *cache_of(struct oc_kv_requests *r) {
    return OC_CONTAINER(r, struct oc_kv_cache, requests);
}

/* ---- metrics ---- */

static int64_t sum(const int64_t *counts, size_t length) {
    int64_t total = 0;

    for (size_t i = 0; i < length; i++) {
        total += counts[i];
    }
    return total;
}

void oc_kv_cache_count_query(struct oc_kv_cache *c, const struct oc_kv_tally *t) {
    static const enum oc_kv_tier_label labels[] = {[OC_KV_FROM_DRAM] = OC_KV_TIER_RAM,
                                                   [OC_KV_FROM_SSD] = OC_KV_TIER_SSD,
                                                   [OC_KV_FROM_PEER] = OC_KV_TIER_REMOTE,
                                                   [OC_KV_FROM_SHARED] = OC_KV_TIER_SHARED};
    static_assert(OC_ARRAY_LEN(labels) == OC_KV_SOURCES, "a label for each tier");

    for (unsigned i = OC_KV_FROM_DRAM; i < OC_KV_SOURCES; i++) {
        if (t->hits[i] > 0) {
            oc_kv_count(c->metrics, OC_KV_M_HITS, 0, t->hits[i]);
            oc_kv_count(c->metrics, OC_KV_M_TIER_REQUESTS, labels[i], t->hits[i]);
        }
    }
    for (unsigned i = 0; i < OC_KV_REASONS; i++) {
        if (t->misses[i] > 0) {
            oc_kv_count(c->metrics, OC_KV_M_MISSES, 0, t->misses[i]);
            oc_kv_count(c->metrics, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_MISS, t->misses[i]);
            oc_kv_count(c->metrics, OC_KV_M_MISS_REASONS, i, t->misses[i]);
        }
    }
    if (t->misses[OC_KV_BUDGET] + t->misses[OC_KV_POOL_FULL] > 0) {
        oc_kv_count(c->metrics, OC_KV_M_QUERY_LIMITED, 0, 1);
    }
}

static void count_load(struct oc_kv_requests *r, const struct oc_kv_tally *t) {
    struct oc_metrics *m = cache_of(r)->metrics;
    int64_t hits = sum(t->hits, OC_KV_SOURCES);

    switch (t->kind) {
    case OC_KV_LOAD_LOOKUP:
        oc_kv_count(m, OC_KV_M_LOOKUP_HITS, 0, hits);
        oc_kv_count(m, OC_KV_M_LOOKUP_MISSES, 0, sum(t->misses, OC_KV_REASONS));
        break;
    case OC_KV_LOAD_LEASE:
    case OC_KV_LOAD_SLIDING:
        oc_kv_cache_count_query(cache_of(r), t);
        break;
    case OC_KV_LOAD_PREFETCH:
        oc_kv_count(m, OC_KV_M_PREFETCHED, 0, hits - t->hits[OC_KV_FROM_DRAM]);
        break;
    case OC_KV_LOAD_SLIDE: /* its lease has counted these keys */
    case OC_KV_LOAD_REST:
        break;
    }
}

static void count_budget_wait(struct oc_kv_requests *r, uint64_t waited_ns) {
    oc_kv_observe(cache_of(r)->metrics, OC_KV_M_QUERY_WAIT_TIME, 0, waited_ns);
}

static void count_slide(struct oc_kv_requests *r) {
    oc_kv_count(cache_of(r)->metrics, OC_KV_M_SLIDES, 0, 1);
}

/* ---- time ---- */

static uint64_t now_ns(struct oc_kv_requests *r) {
    return oc_loop_now(cache_of(r)->loop).mono_ns;
}

static bool set_timer(struct oc_kv_requests *r, uint64_t delay_ns) {
    uint64_t delay_ms = (delay_ns + OC_NS_PER_MS - 1) / OC_NS_PER_MS;

    return OC_COUNT(oc_timer_start(&cache_of(r)->timer, delay_ms, 0) == 0);
}

static void on_timer(struct oc_timer *timer) {
    oc_kv_requests_step(&OC_CONTAINER(timer, struct oc_kv_cache, timer)->requests);
}

/* ---- starting ---- */

static void on_refund(struct oc_kv_budget *budget) {
    oc_kv_requests_budget_changed(
        &OC_CONTAINER(budget, struct oc_kv_cache, query_budget)->requests);
}

void oc_kv_cache_start(struct oc_kv_cache *c, struct oc_loop *loop, struct oc_kv_queue_config cfg) {
    static const struct oc_kv_requests_ops ops = {.now_ns = now_ns,
                                                  .set_timer = set_timer,
                                                  .count_load = count_load,
                                                  .count_budget_wait = count_budget_wait,
                                                  .count_slide = count_slide};

    c->loop = c->copier.loop = loop;
    c->query_budget.on_room = on_refund;
    oc_timer_init(&c->timer, loop, on_timer);
    oc_kv_requests_init(&c->requests, &ops, c->store, cfg);
    c->requests.demand = &c->demand;
    oc_kv_requests_add_tier(&c->requests, &c->ssd.tier);
    oc_kv_requests_add_tier(&c->requests, &c->shared.tier);
}

void oc_kv_cache_add_peers(struct oc_kv_cache *c, struct oc_kv_fetcher *fetcher) {
    c->peers = fetcher;
    oc_kv_requests_add_tier(&c->requests, oc_kv_peer_tier(fetcher));
}

void oc_kv_cache_stop(struct oc_kv_cache *c) {
    oc_kv_requests_done(&c->requests);
    oc_timer_done(&c->timer);
}
