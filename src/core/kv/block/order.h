/* The eviction order of one share of a tier: two LRU queues, one for blocks that have only been
 * written and one for blocks that have been reused. A reused block may stay idle `weight` times as
 * long as a new one. The weight follows the workload: it rises while evicted reused blocks come
 * back more often than evicted new ones, and falls to 1, which is plain LRU, otherwise. If
 * the recent returns clearly favour one kind, the older ones are forgotten.
 *
 * tree.h decides which blocks are in the queues. Every call takes constant time. */
#ifndef OC_CORE_KV_BLOCK_ORDER_H
#define OC_CORE_KV_BLOCK_ORDER_H

#include "base/list.h"
#include "core/evict/ghost.h"

/* Where a node is. The first three are the queues. The next three list blocks that have children,
 * and are evicted only if the queues are empty. */
enum oc_kv_place {
    OC_KV_FRESH,
    OC_KV_REUSED,
    OC_KV_LOST,  /* no prefix can reach it, or it is surplus */
    OC_KV_SPARE, /* the next tier has a copy, so evicting it cuts no chain */
    OC_KV_HELD,  /* it is probably the last block before pinned ones */
    OC_KV_INNER,
    OC_KV_PINNED,
    OC_KV_HOLE, /* not a block: it counts the children of one that this tier lacks */
};

#define OC_KV_CHILDREN_MAX ((1u << 17) - 1)
#define OC_KV_SHARES_MAX   64u

struct oc_kv_node {
    struct oc_list link; /* in the list of its place */
    uint64_t code;       /* the hash of its namespace and key */
    uint64_t parent;     /* its code. 0, or its own: none is known. */
    union {
        uint32_t idle_since; /* on the order's clock */
        uint32_t expected;   /* of a hole: saves under way that will fill it */
    };
    unsigned children : 17;  /* on this tier */
    unsigned share : 6;      /* which of the tier's orders it belongs to */
    unsigned place : 3;      /* enum oc_kv_place */
    bool reused : 1;         /* may be set while it is pinned */
    bool backed : 1;         /* the next tier has a copy */
    bool surplus : 1;        /* another manager keeps it; see pooling.h */
    bool moving : 1;         /* it is surplus, but that manager has yet to promise it */
    bool lost : 1, seen : 1; /* see reach.h */
};

/* Decaying counts of evicted blocks, indexed by `reused`. */
struct oc_kv_returns {
    double evicted[2], returned[2];
};

struct oc_kv_order {
    struct oc_list lists[OC_KV_PINNED]; /* oldest first */
    uint32_t clock;                     /* blocks admitted, also by peers in one pool; it wraps */
    uint64_t placed[2];    /* by queue: the code of the node that oc_kv_tree_place put there last */
    struct oc_ghost ghost; /* empty until the first eviction */
    struct oc_ghost larger; /* replaces it once all its sets are filled */
    size_t filled;
    bool remembers_surplus;
    bool lost_first; /* in their queue, lost nodes come before surplus ones */
    double weight;
    struct oc_kv_returns usual, recent; /* over about four turnovers, and a quarter of one */
    size_t evictions;                   /* since the weight was adjusted */
};

void oc_kv_order_init(struct oc_kv_order *o);
/* Forgets the history, but not the clock. The lists must be empty, and the order can be used again.
 */
void oc_kv_order_reset(struct oc_kv_order *o);

/* Blocks that have been idle for longer count as equally old; see ages.c. */
#define OC_KV_AGE_MAX (UINT32_C(1) << 29)
/* The age of a block that no request is expected to use; see resume.h. */
#define OC_KV_SUPERSEDED_AGE (UINT32_C(1) << 30)

static inline bool oc_kv_order_superseded(const struct oc_kv_order *o, const struct oc_kv_node *n) {
    return o->clock - n->idle_since >= OC_KV_SUPERSEDED_AGE;
}

/* The oldest node in a place, or NULL. */
static inline struct oc_kv_node *oc_kv_order_first(const struct oc_kv_order *o,
                                                   enum oc_kv_place place) {
    const struct oc_list *list = &o->lists[place];

    return oc_list_empty(list) ? NULL : OC_CONTAINER(list->next, struct oc_kv_node, link);
}

/* The first node of the queue that is next, or NULL. `blocks` is how many the cache has. With
 * `keeps_lost`, a lost block counts as a new one. */
struct oc_kv_node *oc_kv_order_next(const struct oc_kv_order *o, size_t blocks, bool keeps_lost);

/* Goes through the queues of new and reused blocks in the order of eviction. It is valid until they
 * change. */
struct oc_kv_order_walk {
    const struct oc_kv_order *order;
    size_t blocks;
    struct oc_list *next[2];
};

static inline struct oc_kv_order_walk oc_kv_order_walk(const struct oc_kv_order *o, size_t blocks) {
    return (struct oc_kv_order_walk){
        o, blocks, {o->lists[OC_KV_FRESH].next, o->lists[OC_KV_REUSED].next}};
}

/* NULL at the end. */
struct oc_kv_node *oc_kv_order_step(struct oc_kv_order_walk *w);

/* A block with this node's code has got room. If it is remembered, it counts as reused instead. */
void oc_kv_order_recall(struct oc_kv_order *o, struct oc_kv_node *n);
/* A block was evicted, or found no room. */
void oc_kv_order_remember(struct oc_kv_order *o, uint64_t code, bool reused, size_t blocks);
/* A surplus block was evicted. If it returns it counts as reused, but has no effect on the weight.
 */
void oc_kv_order_remember_surplus(struct oc_kv_order *o, uint64_t code, size_t blocks);
bool oc_kv_order_remembers(const struct oc_kv_order *o, uint64_t code);
/* Removes the memory of a code without counting it as returned. */
void oc_kv_order_forget(struct oc_kv_order *o, uint64_t code);
/* Moves the weight towards that of a peer, so that the managers of one pool agree on it. */
void oc_kv_order_blend(struct oc_kv_order *o, double weight);

#endif
