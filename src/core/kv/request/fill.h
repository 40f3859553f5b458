/* A fill is one read of a tier into the pool. This module owns its blocks: it allocates them, lists
 * them in the one table of reads in flight, and seals them. The tier moves and verifies the bytes.
 *
 * A block stays private until it is verified, so a stalled fill never keeps an engine from saving
 * the same block. A tier asks for room only when the bytes are about to come, so a peer that does
 * not answer causes no eviction. */
#ifndef OC_CORE_KV_REQUEST_FILL_H
#define OC_CORE_KV_REQUEST_FILL_H

#include "core/kv/request/tier.h"

/* One block of a fill. */
struct oc_kv_arrival {
    struct oc_kv_fill *fill;
    uint64_t key;              /* in the table */
    struct oc_kv_block *block; /* referenced, or NULL */
    bool listed;               /* it may be in the table */
    bool arrived;              /* the tier no longer touches its bytes */
};

enum oc_kv_fill_state {
    OC_KV_FILL_PLANNED, /* it has no room yet */
    OC_KV_FILL_RUNNING, /* reads that find no room wait for its end */
    OC_KV_FILL_STALLED, /* it keeps its memory, but nobody should count on its end */
};

struct oc_kv_fill {
    struct oc_kv_tier *tier;
    struct oc_kv_namespace *ns; /* referenced; NULL after the end */
    enum oc_kv_fill_state state;
    bool moved_in; /* the tier sets it if a peer moves the blocks here */
    struct oc_kv_arrival *arrivals;
    size_t count;
};

/* `arrivals` has room for all that will be added. */
void oc_kv_fill_init(struct oc_kv_fill *f, struct oc_kv_tier *tier, struct oc_kv_namespace *ns,
                     struct oc_kv_arrival *arrivals);
struct oc_kv_arrival *oc_kv_fill_add(struct oc_kv_fill *f, struct oc_span hash);
void oc_kv_fill_stall(struct oc_kv_fill *f);
/* Later readers no longer find it. */
void oc_kv_fill_unlist(struct oc_kv_fill *f);
/* Releases all its blocks. Nothing may still write to them. */
void oc_kv_fill_end(struct oc_kv_fill *f);
/* Whether a fill of any tier is running. */
bool oc_kv_fills_hold_room(const struct oc_kv_tier *tier);

/* The read of this block that a later reader should join, or NULL. Those of other tiers do not
 * count, because a load turns to a farther tier when a nearer one has failed it. */
const struct oc_kv_arrival *oc_kv_arrival_find(const struct oc_kv_tier *tier,
                                               const struct oc_kv_namespace *ns,
                                               struct oc_span hash);
void oc_kv_arrival_list(struct oc_kv_arrival *a);
/* If the pool has the block already, keeps it there until the fill ends. */
void oc_kv_arrival_pin_resident(struct oc_kv_arrival *a, struct oc_span hash);
/* False if there is no room, or if `effort` has paused. */
bool oc_kv_arrival_allocate(struct oc_kv_arrival *a, struct oc_span hash,
                            struct oc_kv_effort *effort);
/* Its bytes and CRCs are verified. False without memory, or if its namespace was dropped. */
bool oc_kv_arrival_seal(struct oc_kv_arrival *a);
/* Gives up its block, in any state, and its place in the table. */
void oc_kv_arrival_release(struct oc_kv_arrival *a);

/* NULL unless it has arrived. */
static inline struct oc_kv_block *oc_kv_arrival_sealed(const struct oc_kv_arrival *a) {
    return a->arrived ? a->block : NULL;
}

#endif
