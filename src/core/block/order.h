/* The eviction order of the block store: two LRU queues, one for blocks that have only been written
 * and one for blocks that have been reused. A reused block may stay idle `weight` times as long as
 * a new one. The weight follows the workload: it rises while evicted reused blocks come back more
 * often than evicted new ones, and falls to 1, which is plain LRU, otherwise.
 *
 * The beginning of a prefix is used at least as often and as recently as its end, so it is never
 * evicted first. Every call takes constant time. */
#ifndef OC_CORE_BLOCK_ORDER_H
#define OC_CORE_BLOCK_ORDER_H

#include "base/list.h"
#include "core/evict/ghost.h"

struct oc_kv_order_node {
    struct oc_list link; /* in its queue while it can be evicted */
    uint64_t hash;
    uint32_t idle_since; /* on the order's clock */
    bool reused;         /* may be set while it is in no queue */
    uint8_t share;       /* which of the store's orders it belongs to */
};

/* The arrays are indexed by `reused`. */
struct oc_kv_order {
    struct oc_list queues[2]; /* oldest first */
    uint32_t clock;           /* blocks admitted; it wraps */
    struct oc_ghost ghost;    /* empty until the first eviction */
    size_t ghost_blocks;      /* the cache size that it was made for */
    double weight;
    double evicted[2], returned[2]; /* decaying counts */
    size_t evictions;               /* since the weight was adjusted */
};

void oc_kv_order_init(struct oc_kv_order *o);
/* Also forgets the history. The order can be used again. */
void oc_kv_order_reset(struct oc_kv_order *o);

/* A block with this node's hash has entered the cache. It is in no queue yet. */
void oc_kv_order_admit(struct oc_kv_order *o, struct oc_kv_order_node *n);
/* Makes it evictable, as the newest of its queue. To undo this, remove its link. */
void oc_kv_order_release(struct oc_kv_order *o, struct oc_kv_order_node *n);
static inline bool oc_kv_order_is_empty(const struct oc_kv_order *o) {
    return oc_list_empty(&o->queues[0]) && oc_list_empty(&o->queues[1]);
}
/* Removes and returns the next victim, or NULL. `blocks` is how many the cache has. */
struct oc_kv_order_node *oc_kv_order_evict(struct oc_kv_order *o, size_t blocks);

#endif
