/* Verifies a block that arrives in stripes, which are ranges of bytes that travel on different
 * flows. Each slot has one CRC32C, and a stripe may begin or end inside a slot. So each stripe
 * checks the slots that it has whole, and keeps terms for the others, which are combined at the
 * end. A block on one flow is one stripe. */
#ifndef OC_CORE_KV_TICKET_STRIPE_H
#define OC_CORE_KV_TICKET_STRIPE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The slots of a block. Slot i has the bytes from offsets[i] up to offsets[i + 1]. */
struct oc_stripe_slots {
    const uint64_t *offsets;
    const uint32_t *crcs;
};

struct oc_stripe {
    uint64_t from, to; /* in the block */
    uint64_t at;       /* of the next byte */
    uint32_t crc;      /* of what has arrived of the current slot; the caller continues it */
    uint32_t slot;
    bool ends_slot;      /* one that an earlier stripe has begun */
    uint32_t head, tail; /* its terms for that slot, and for the one that a later stripe ends */
};

/* Stripe `index` of `count`, which is at most `block_bytes`. */
void oc_stripe_init(struct oc_stripe *s, uint64_t block_bytes, unsigned index, unsigned count);
/* How many of the next bytes belong to the stripe and to one slot. It must not have ended. */
uint64_t oc_stripe_run(struct oc_stripe *s, struct oc_stripe_slots slots);
/* So many bytes of that run have arrived, and `crc` includes them. False if a slot is wrong. */
bool oc_stripe_advance(struct oc_stripe *s, struct oc_stripe_slots slots, uint64_t bytes);
/* Call it for a block's stripes in their order once all have ended, with *sum at 0 for the first.
 * False if a slot that several of them share is wrong. */
bool oc_stripe_join(const struct oc_stripe *s, uint32_t *sum);

#endif
