/* The room that a pool keeps for its next requests, and whether a request waits for more.
 *
 * A reserve makes the cluster's cache smaller. So it grows to the size of large requests only while
 * that costs no hits, which is while engines hardly ever compute an evicted block again.
 *
 * Blocks that are about as cold as the peers' coldest count as room, since moving them would gain
 * nothing. */
#ifndef OC_CORE_KV_POOLING_RESERVE_H
#define OC_CORE_KV_POOLING_RESERVE_H

#include "core/kv/pooling/pooling.h"

/* How a save or a query fills the pool. It starts zeroed. */
struct oc_kv_pace {
    uint64_t blocks;              /* that it may allocate before it asks again */
    uint64_t since_ns, waited_ns; /* since_ns: 0 unless it waits */
    bool stepped;                 /* it has been given less than it asked for */
    bool restores;                /* the caller sets it if an engine waits for these blocks */
};

uint64_t oc_kv_reserve_bytes(const struct oc_kv_area *a);
void oc_kv_reserve_note_admitted(struct oc_kv_area *a, uint64_t bytes);
void oc_kv_reserve_note_recomputed(struct oc_kv_area *a, uint64_t bytes);
/* Whether this host's engines compute evicted blocks again. Offers pass that on, because a host
 * that only decodes would never notice. */
bool oc_kv_reserve_is_scarce(const struct oc_kv_area *a);
void oc_kv_reserve_note_scarce_peer(struct oc_kv_area *a);
/* A round of probes has ended. `coldest` is the greatest of that field in their bids. */
void oc_kv_reserve_note_peers(struct oc_kv_area *a, uint32_t coldest);

/* A request beyond the room would evict warm blocks, so it goes in steps and lets them move out in
 * between. This sets pace->blocks for a request that has `left` blocks to go; after 0, call it
 * again after `on_room` or an unpin, or when its patience ends. `p` is NULL if pooling is off. */
void oc_kv_pooling_pace(struct oc_kv_pooling *p, const struct oc_kv_namespace *ns, uint64_t left,
                        bool may_wait, uint64_t now_ns, struct oc_kv_pace *pace);
/* Makes a request that has just got room wait all the same, unless its patience has ended. */
void oc_kv_pooling_defer(const struct oc_kv_pooling *p, uint64_t now_ns, struct oc_kv_pace *pace);
/* An offer has ended after this time. It is `decisive` if it has settled whether there is room. */
void oc_kv_pooling_note_time(struct oc_kv_pooling *p, uint64_t took_ns, bool decisive);
/* No move will come soon, so the waiting requests go on. */
void oc_kv_pooling_relent(struct oc_kv_pooling *p);

#endif
