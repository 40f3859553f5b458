/* Which blocks no prefix can reach. A block is lost if one of its known ancestors is on no local
 * tier. Lost blocks are evicted first, are not written to SSD, and are removed from there. Where
 * chains span hosts, an absent ancestor counts as being on a peer, unless this store has refused
 * it, or has given it up and the catalog knows no other copy.
 *
 * A new block takes its verdict from its parent. Blocks do not list their children, so when one
 * with children leaves or arrives, a census visits all blocks, a few at a time. It also cuts
 * cycles, which bad links can form and which would never be evicted. */
#ifndef OC_CORE_KV_BLOCK_REACH_H
#define OC_CORE_KV_BLOCK_REACH_H

#include "core/kv/block/scan.h"
#include "core/kv/block/tree.h"

/* Why a census is needed, in rising order of urgency. */
enum oc_kv_census_cause {
    OC_KV_NO_CENSUS,
    OC_KV_MAY_CYCLE,
    OC_KV_MAY_BE_LOST,
    OC_KV_MAY_BE_FOUND, /* until it has ended, lost blocks are not evicted early */
};

struct oc_kv_census {
    enum oc_kv_census_cause running, due;
    bool seen; /* the value of that bit in the nodes that this census has judged */
    enum { OC_KV_VISITING, OC_KV_CLIMBING, OC_KV_MARKING, OC_KV_DROPPING } phase;
    struct oc_kv_scan scan;
    /* The climb from `start` to a node with a verdict. It has a cycle if it returns to `anchor`. */
    uint64_t start, at, anchor, steps;
    bool lost;
    /* Called when `due` rises. It must not call the store. May be NULL. */
    void (*on_due)(void *arg);
    void *on_due_arg;
};

static inline enum oc_kv_census_cause oc_kv_census_urgency(const struct oc_kv_census *c) {
    return c->running > c->due ? c->running : c->due;
}

/* Works for about a millisecond. Call it again while it returns a cause. */
enum oc_kv_census_cause oc_kv_census_step(struct oc_kv_store *s);

/* ---- for core/kv/block only ---- */

void oc_kv_census_request(struct oc_kv_store *s, enum oc_kv_census_cause cause);
/* The node of a block that is on either tier or is being saved, or NULL. */
struct oc_kv_node *oc_kv_reach_find(const struct oc_kv_store *s, uint64_t code);
/* As oc_kv_tree_add and oc_kv_tree_remove. The two copies of a block share link and verdict. */
bool oc_kv_reach_add(struct oc_kv_store *s, struct oc_kv_tree *t, struct oc_kv_node *n);
void oc_kv_reach_remove(struct oc_kv_store *s, struct oc_kv_tree *t, struct oc_kv_node *n);
/* If entries on SSD follow this block and it is absent, it does not count as being on a peer. */
void oc_kv_reach_give_up(struct oc_kv_store *s, uint64_t code);
/* Sets the parent of a block, unless that is 0, and renews its verdict. */
void oc_kv_reach_follow(struct oc_kv_store *s, struct oc_kv_node *n, uint64_t parent);
/* Whether it is lost. If its parent is, it gets that verdict now, ahead of the census. */
bool oc_kv_reach_judge(struct oc_kv_store *s, struct oc_kv_node *n);
/* A running scan may miss this node, because it has moved. */
void oc_kv_reach_moved(struct oc_kv_store *s, struct oc_kv_node *n);

#endif
