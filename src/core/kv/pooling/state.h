/* The states of a host's copy of a block, as in the diagram of README.md. They are read from the
 * marks that the store needs for eviction and for its write queue. */
#ifndef OC_CORE_KV_POOLING_STATE_H
#define OC_CORE_KV_POOLING_STATE_H

#include "core/kv/block/copies.h"

enum oc_kv_copy_state {
    OC_KV_COPY_KEPT,     /* this host is responsible for the block */
    OC_KV_COPY_SEEKING,  /* it is not written until the peers have said whether one lends it */
    OC_KV_COPY_BORROWED, /* a lender keeps it on SSD */
    OC_KV_COPY_MOVING,   /* it is offered to a peer, and is kept again unless that promises it */
    OC_KV_COPY_SURPLUS,  /* a peer keeps it, or it is given up */
};

/* The copy must exist. */
static inline enum oc_kv_copy_state oc_kv_copy_state(struct oc_kv_copies c) {
    OC_CHECK(oc_kv_copies_exist(c));
    if ((c.block != NULL && c.block->node.moving) || (c.entry != NULL && c.entry->node.moving)) {
        return OC_KV_COPY_MOVING;
    }
    if (oc_kv_copies_surplus(c)) {
        return OC_KV_COPY_SURPLUS;
    }
    if (c.block == NULL || c.block->loan == OC_KV_LOAN_NONE) {
        return OC_KV_COPY_KEPT;
    }
    return oc_kv_block_has_lender(c.block) ? OC_KV_COPY_BORROWED : OC_KV_COPY_SEEKING;
}

#endif
