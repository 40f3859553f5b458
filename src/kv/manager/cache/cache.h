/* The typed interface between the engine channel and the places that hold blocks: lookup, query,
 * save and restore. It knows nothing of the channel's format. It belongs to the control loop. */
#ifndef OC_KV_MANAGER_CACHE_CACHE_H
#define OC_KV_MANAGER_CACHE_CACHE_H

#include "core/block/curve.h"
#include "core/block/pooling.h"
#include "kv/device/copy.h"
#include "kv/manager/cache/hints.h"
#include "kv/manager/cache/metrics.h"
#include "kv/manager/cache/queue.h"
#include "kv/shared/shared.h"
#include "kv/ssd/ssd.h"

struct oc_kv_cache {
    struct oc_kv_store store;
    struct oc_kv_budget query_budget;
    struct oc_kv_queue queue;
    struct oc_list sliders;
    struct oc_kv_hints hints;
    struct oc_kv_curve curve;
    struct oc_kv_copier copier;
    struct oc_kv_gpus gpus;
    struct oc_kv_ssd ssd;
    struct oc_kv_shared shared;
    struct oc_kv_fetcher *peers;   /* NULL: standalone */
    struct oc_kv_pooling *pooling; /* NULL: off */
    struct oc_metrics *metrics;
    struct oc_list paused_saves; /* oldest first */
};

struct oc_kv_result {
    size_t blocks;                /* the completed prefix */
    enum oc_kv_reason miss;       /* of a query: why it is not longer */
    const struct oc_error *error; /* NULL, or why a GPU copy failed */
    /* Of a set: an enum oc_kv_where for each key. `blocks` is then the number of hits. */
    const uint8_t *sources;
    size_t source_count;
};

/* More exists, but there is no room for it. */
static inline bool oc_kv_is_limit(enum oc_kv_reason miss) {
    return miss == OC_KV_BUDGET || miss == OC_KV_POOL_FULL;
}

/* `done` is called once for each operation, possibly before the function that starts it returns.
 * The functions copy the keys, ids and target if they need them later. */
struct oc_kv_waiter {
    void (*done)(struct oc_kv_waiter *w, struct oc_kv_result result);
    /* Of a query with a lease; see ORBITKV_LEASE_SLIDING and ORBITKV_LEASE_NO_WAIT. */
    bool sliding, no_wait;
    bool prefetch; /* of a set: its keys count as neither hits nor misses */
    /* While the operation waits for a budget, a lower tier or a peer: what ends it now, for a
     * reason. */
    void (*interrupt)(void *operation, enum oc_kv_reason why);
    void *operation;
};

/* The keys of a set that are in one namespace. */
struct oc_kv_set_part {
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    bool chain;      /* every key after its first miss is a miss */
    bool unlinked;   /* but its blocks do not depend on each other */
    uint32_t beyond; /* keys of the chain that the engine sends later, unless one of these misses */
};

/* Call it on the control loop, before any operation. `query_budget.limit` must be set. */
void oc_kv_cache_start(struct oc_kv_cache *c, struct oc_loop *loop, struct oc_kv_queue_config cfg);

/* With a lease: waits for its budgets, brings the longest prefix into the pool and adds it to the
 * lease. Without one: only measures that prefix. */
void oc_kv_cache_query(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       struct oc_kv_lease *lease, struct oc_kv_waiter *w);
/* With a lease: waits for its budgets, brings the keys that exist into the pool and adds them to
 * it, part by part. A limit ends one part. Without one: only reports where they are. */
void oc_kv_cache_set(struct oc_kv_cache *c, const struct oc_kv_set_part *parts, size_t part_count,
                     struct oc_kv_lease *lease, struct oc_kv_waiter *w);

/* Ends an operation that is waiting, and does nothing for any other. With OC_KV_DEADLINE a query
 * first leases what has arrived in the pool. */
static inline void oc_kv_cache_interrupt(struct oc_kv_waiter *w, enum oc_kv_reason why) {
    if (w->interrupt != NULL) {
        w->interrupt(w->operation, why);
    }
}

static inline void oc_kv_cache_cancel(struct oc_kv_waiter *w) {
    oc_kv_cache_interrupt(w, OC_KV_CANCELLED);
}

/* With a target of no pieces it stores nothing, and reports the prefix that is already sealed. The
 * blocks are added to `hold`, if that is not NULL, until oc_kv_cache_end_hold. Saves with
 * the same hold get their blocks in order.
 *
 * `parents` has the hash before each key, which is empty if there is none, or has no entries at
 * all. Engines merge the blocks of many requests into one save, so without it the order of the keys
 * is only a guess at their links.
 */
void oc_kv_cache_save(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                      struct oc_kv_keys parents, const struct oc_kv_target *from,
                      const uint32_t *ids, struct oc_kv_lease *hold, struct oc_kv_waiter *w);
/* Call it before a hold is released. */
void oc_kv_cache_end_hold(struct oc_kv_cache *c, const struct oc_kv_lease *hold);
void oc_kv_cache_restore(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                         const struct oc_kv_target *to, const uint32_t *ids,
                         struct oc_kv_waiter *w);

#endif
