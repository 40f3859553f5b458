/* The cache of one manager: its store and tiers, and the requests on them. Loads start in
 * core/kv/request/load.h. Saves and restores copy bytes, so they start here. It knows nothing of
 * the channel's format, and belongs to the control loop. */
#ifndef OC_KV_MANAGER_CACHE_CACHE_H
#define OC_KV_MANAGER_CACHE_CACHE_H

#include "core/kv/curve/curve.h"
#include "core/kv/request/slide.h"
#include "kv/device/copy.h"
#include "kv/manager/cache/hints.h"
#include "kv/manager/cache/metrics.h"
#include "kv/shared/shared.h"
#include "kv/ssd/ssd.h"

struct oc_kv_cache {
    struct oc_kv_store *store;
    struct oc_kv_budget query_budget;
    struct oc_kv_requests requests;
    struct oc_loop *loop;
    struct oc_timer timer; /* for `requests` */
    struct oc_kv_hints hints;
    struct oc_kv_curve curve;
    struct oc_kv_demand demand;
    struct oc_kv_copier copier;
    struct oc_kv_gpus gpus;
    struct oc_kv_ssd ssd;
    struct oc_kv_shared shared;
    struct oc_kv_fetcher *peers; /* NULL: standalone */
    struct oc_metrics *metrics;
};

/* Call it on the control loop, before any request. The store and the tiers must be open, and
 * `query_budget.limit` set. */
void oc_kv_cache_start(struct oc_kv_cache *c, struct oc_loop *loop, struct oc_kv_queue_config cfg);
void oc_kv_cache_add_peers(struct oc_kv_cache *c, struct oc_kv_fetcher *fetcher);
void oc_kv_cache_stop(struct oc_kv_cache *c); /* after the last request, and before the loop */
/* Counts keys as the hits and misses of an engine's query. */
void oc_kv_cache_count_query(struct oc_kv_cache *c, const struct oc_kv_tally *t);

/* These two copy the keys, ids and target if they need them later. */

/* With a target of no pieces it stores nothing, and reports the prefix that is already sealed. */
void oc_kv_cache_save(struct oc_kv_cache *c, struct oc_kv_save_request request,
                      const struct oc_kv_target *from, const uint32_t *ids, struct oc_kv_waiter *w);
/* Copies the leading keys that are in the pool, or that a sliding lease brings there. *reading
 * counts it while it waits for one. */
void oc_kv_cache_restore(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                         const struct oc_kv_target *to, const uint32_t *ids,
                         _Atomic uint32_t *reading, struct oc_kv_waiter *w);

#endif
