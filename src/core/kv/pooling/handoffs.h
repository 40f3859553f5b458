/* Moves of displaced handoffs (lease/overflow.h). A peer takes one if its own limit on pins has
 * room, however warm the blocks are that it has to evict. */
#ifndef OC_CORE_KV_POOLING_HANDOFFS_H
#define OC_CORE_KV_POOLING_HANDOFFS_H

#include "core/kv/lease/retention.h"
#include "core/kv/pooling/moves.h"

/* Fills an empty offer with the next blocks of `d` that are here. It may stay empty. It is an open
 * question, for oc_kv_displaced_settle. */
void oc_kv_displaced_take(struct oc_kv_displaced *d, struct oc_kv_pooling *p,
                          struct oc_kv_offer *o);
/* A peer has taken the promised blocks of that offer. The others will be offered again. */
void oc_kv_displaced_settle(struct oc_kv_displaced *d, struct oc_kv_pooling *p,
                            struct oc_kv_offer *o);
/* The receiver's bid for the leading keys. The peer with the most room for pins wins. */
struct oc_kv_bid oc_kv_displaced_bid(const struct oc_kv_retentions *all,
                                     const struct oc_kv_retention_part *part);

#endif
