/* What sets and sliding leases use of query.c. */
#ifndef OC_KV_MANAGER_CACHE_QUERY_H
#define OC_KV_MANAGER_CACHE_QUERY_H

#include "kv/manager/cache/cache.h"

/* Keys that are leased like a prefix, within the lease's reservation and without being counted. */
struct oc_kv_run {
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    struct oc_kv_lease *lease;
    uint8_t *sources; /* NULL, or it receives the source of each leased block */
    bool linked;      /* each key continues the one before it */
    bool pool_only;
    bool no_peer; /* the peers have just been asked for its first key */
    bool patient; /* it waits while others have pinned the whole pool */
};

void oc_kv_run_start(struct oc_kv_cache *c, const struct oc_kv_run *run, struct oc_kv_waiter *w);

/* The fate of each block that a query has asked for. */
struct oc_kv_tally {
    int64_t hits[OC_KV_FROM_SHARED + 1]; /* by enum oc_kv_where */
    int64_t misses[OC_KV_REASONS];
};

void oc_kv_tally_count(const struct oc_kv_tally *t, struct oc_metrics *m);
/* The reason for a block that the peers did not supply. */
enum oc_kv_reason oc_kv_peer_reason(enum oc_kv_miss miss);
/* The same for a tier below the pool, which has `failed` as its own reason. */
enum oc_kv_reason oc_kv_lower_reason(enum oc_kv_lower_miss miss, enum oc_kv_reason failed);

#endif
