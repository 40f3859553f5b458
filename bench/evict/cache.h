/* A cache's order of eviction, entry by entry: LRU, FIFO or S3-FIFO behind one interface, for
 * caches in memory that free entries one at a time. Nodes are embedded in the caller's entries;
 * the cache never allocates for one, and knows nothing of what they are. Sizes and the budget are
 * bytes. Every call is O(1), eviction amortised: S3-FIFO may pass over an entry up to three times
 * for each read of it. Not thread-safe.
 *
 *     while ((n = oc_cache_evict(c, bytes)) != NULL) { free what contains n }
 *     oc_cache_insert(c, &e->node, hash, bytes);
 *     … oc_cache_hit(c, &e->node); … oc_cache_remove(c, &e->node); */
#ifndef OC_BENCH_EVICT_CACHE_H
#define OC_BENCH_EVICT_CACHE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/list.h"
#include "core/evict/policy.h"

struct oc_cache_node {
    struct oc_list link; /* in its queue, oldest first */
    uint64_t hash;
    uint64_t bytes;
    uint8_t recency; /* policy.h */
    uint8_t queue;   /* enum oc_evict_queue */
};

struct oc_cache {
    enum oc_evict_policy policy;
    uint64_t budget_bytes;
    struct oc_list queues[2]; /* by enum oc_evict_queue; LRU and FIFO use the first */
    uint64_t bytes[2];
    size_t count;
    struct oc_ghost ghost;
};

/* ghost_entries: how many evicted keys S3-FIFO remembers, best as many as fit into the budget; the
 * other policies take none. OC_E_EXHAUSTED. */
int oc_cache_init(struct oc_cache *c, enum oc_evict_policy policy, uint64_t budget_bytes,
                  size_t ghost_entries);
/* Entries that are still in it stay the caller's. */
void oc_cache_done(struct oc_cache *c);

static inline uint64_t oc_cache_used(const struct oc_cache *c) {
    return c->bytes[0] + c->bytes[1];
}

/* While an entry of `need_bytes` has no room: takes the next one to go out of the cache and returns
 * it. NULL when there is room, or nothing left to evict (the entry is larger than the budget). */
struct oc_cache_node *oc_cache_evict(struct oc_cache *c, uint64_t need_bytes);
/* A node that is in no cache. Goes over the budget if the caller did not evict. */
void oc_cache_insert(struct oc_cache *c, struct oc_cache_node *n, uint64_t hash, uint64_t bytes);
void oc_cache_hit(struct oc_cache *c, struct oc_cache_node *n);
/* Deleted by the caller; not remembered as evicted. */
void oc_cache_remove(struct oc_cache *c, struct oc_cache_node *n);
/* Returns a removed node to the newest end of the queue that it was in, with its reads. */
void oc_cache_put_back(struct oc_cache *c, struct oc_cache_node *n);

#endif
