/* Which blocks no prefix can reach. A block is lost if one of its known ancestors is on no local
 * tier. Lost blocks are evicted first, are not written to SSD, and are removed from there. Where
 * chains span hosts, an absent ancestor counts as being on a peer, unless this store has refused
 * it, or has given it up and the catalog knows no other copy.
 *
 * A new block takes its verdict from its parent. Blocks do not list their children, so when one
 * with children leaves or arrives, a garbage collection (GC) pass visits all blocks, a few at a
 * time. It also cuts cycles, which bad links can form and which would never be evicted. */
#ifndef OC_CORE_KV_BLOCK_REACH_H
#define OC_CORE_KV_BLOCK_REACH_H

#include "core/kv/block/scan.h"
#include "core/kv/block/tree.h"

/* Why a GC pass is needed, in rising order of urgency. */
enum oc_kv_gc_cause {
    OC_KV_NO_GC,
    OC_KV_MAY_CYCLE,
    OC_KV_MAY_BE_LOST,
    OC_KV_MAY_BE_FOUND, /* until it has ended, lost blocks are not evicted early */
};

/* Works for about a millisecond. Call it again while it returns a cause. */
enum oc_kv_gc_cause oc_kv_gc_step(struct oc_kv_store *s);

/* The node of a block that is on either tier or is being saved, or NULL. */
struct oc_kv_node *oc_kv_reach_find(const struct oc_kv_store *s, uint64_t code);
/* Sets the parent of a block, unless that is 0, and renews its verdict. */
void oc_kv_reach_follow(struct oc_kv_store *s, struct oc_kv_node *n, uint64_t parent);
/* Whether it is lost. If its parent is, it gets that verdict now, ahead of the GC pass. */
bool oc_kv_reach_judge(struct oc_kv_store *s, struct oc_kv_node *n);

#endif
