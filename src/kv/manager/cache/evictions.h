/* Follows the store's evictions: it records them for core/kv/demand, and measures their ages. */
#ifndef OC_KV_MANAGER_CACHE_EVICTIONS_H
#define OC_KV_MANAGER_CACHE_EVICTIONS_H

#include "core/kv/demand/idle.h"
#include "kv/manager/cache/cache.h"

struct oc_kv_tier_clock {
    const struct oc_kv_order *order;
    struct oc_kv_idle_clock idle;
};

struct oc_kv_share_clocks {
    uint64_t read_ns;
    struct oc_kv_tier_clock pool, ssd;
};

struct oc_kv_evictions {
    struct oc_kv_cache *cache;
    struct oc_kv_listener unpinned, removal, entry_evicted;
    struct oc_kv_share_clocks shares[OC_KV_SHARES_MAX];
};

/* On the control loop, after oc_kv_cache_start. The store must have all its shares. */
void oc_kv_evictions_start(struct oc_kv_evictions *e, struct oc_kv_cache *cache);
void oc_kv_evictions_stop(struct oc_kv_evictions *e);

#endif
