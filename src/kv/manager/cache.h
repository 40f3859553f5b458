/* The typed interface between the engine channel and the places that hold blocks: lookup, query,
 * save and restore. It knows nothing of the channel's format. It belongs to the control loop. */
#ifndef OC_KV_MANAGER_CACHE_H
#define OC_KV_MANAGER_CACHE_H

#include "core/block/lease.h"
#include "kv/device/copy.h"
#include "kv/manager/metrics.h"
#include "kv/ssd/ssd.h"

struct oc_kv_cache {
    struct oc_kv_store store;
    struct oc_kv_budget query_budget;
    struct oc_kv_copier copier;
    struct oc_kv_gpus gpus;
    struct oc_kv_ssd ssd;
    struct oc_kv_fetcher *peers; /* NULL: standalone */
    struct oc_metrics *metrics;
};

struct oc_kv_result {
    size_t blocks;                /* the completed prefix */
    bool limited;                 /* more exists, but a budget or the pool has no room for it */
    const struct oc_error *error; /* NULL, or why a GPU copy failed */
    /* Of a set: an enum oc_kv_where for each key. `blocks` is then the number of hits. */
    const uint8_t *sources;
    size_t source_count;
};

/* `done` is called once for each operation, possibly before the function that starts it returns.
 * The functions copy the keys, ids and target if they need them later. */
struct oc_kv_waiter {
    void (*done)(struct oc_kv_waiter *w, struct oc_kv_result result);
    struct oc_kv_query *query; /* while a query waits for the SSD or a peer */
    struct oc_kv_set *set;     /* the same for a set */
    /* NULL, or where a query writes the source of each leased block. Its caller then counts. */
    uint8_t *sources;
};

/* The keys of a set that are in one namespace. */
struct oc_kv_set_part {
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    bool chain;      /* every key after its first miss is a miss */
    uint32_t beyond; /* keys of the chain that the engine sends later, unless one of these misses */
};

/* With a lease: brings the longest prefix into the pool and adds it to the
 * lease. Without one: only measures that prefix. */
void oc_kv_cache_query(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       struct oc_kv_lease *lease, struct oc_kv_waiter *w);
/* With a lease: brings the keys that exist into the pool and adds them to it, part by part. A limit
 * ends one part. Without one: only reports where they are. */
void oc_kv_cache_set(struct oc_kv_cache *c, const struct oc_kv_set_part *parts, size_t part_count,
                     struct oc_kv_lease *lease, struct oc_kv_waiter *w);
/* Ends a waiting query or set now, with what it has. Does nothing for any other operation. */
void oc_kv_cache_cancel(struct oc_kv_waiter *w);
void oc_kv_set_cancel(struct oc_kv_set *s); /* for oc_kv_cache_cancel */

/* How the keys of a save relate. Each key after the first continues the one before it. */
struct oc_kv_lineage {
    struct oc_span parent; /* the hash before the first key; empty if there is none or not named */
    bool unchained;        /* each block is useful alone and has no parent */
};

/* With a target of no pieces it stores nothing, and reports the prefix that is already sealed. The
 * blocks are added to `hold`, if that is not NULL, before this returns. */
void oc_kv_cache_save(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                      struct oc_kv_lineage lineage, const struct oc_kv_target *from,
                      const uint32_t *ids, struct oc_kv_lease *hold, struct oc_kv_waiter *w);
void oc_kv_cache_restore(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                         const struct oc_kv_target *to, const uint32_t *ids,
                         struct oc_kv_waiter *w);

#endif
