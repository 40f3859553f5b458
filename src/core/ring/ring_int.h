/* Between the files of core/ring only. */
#ifndef OC_CORE_RING_RING_INT_H
#define OC_CORE_RING_RING_INT_H

#include "core/ring/ring.h"

/* Settle claims of two nodes to one token; true when it was done, false without memory (then
 * r->unresolved stays and the next merge tries again). */
bool oc_ring_resolve(struct oc_ring *r);
/* Take the token at this index from the node; r->scratch is used. False without memory, which only
 * a pool may need. */
bool ring_drop_token(struct oc_ring *r, struct oc_ring_node *n, uint32_t without);
/* A heartbeat arrived, whether or not it is taken. `active`: the node is known to be ACTIVE. */
void ring_clock_heard(struct oc_ring *r, struct oc_span id, int64_t timestamp_s, bool active,
                      struct oc_now now);
/* As oc_ring_next_change, for who notes that it was told. */
struct oc_ring_node *ring_next_change(struct oc_ring *r);

#endif
