/* How the cluster writes a block to SSD only once.
 *
 * A host with an SSD borrows the blocks that it fetches. They are ordinary blocks of its pool, but
 * are neither written nor promised. After each use it asks the other holders. One that keeps the
 * block on SSD lends it, which counts as a use there. A block that nobody lends is written here.
 *
 * A host that fails cuts every chain of which it has a piece. So new blocks that continue a
 * borrowed chain are sent to its lender, and are then borrowed too. */
#ifndef OC_CORE_KV_POOLING_LOANS_H
#define OC_CORE_KV_POOLING_LOANS_H

#include "core/kv/pooling/pooling.h"

#define OC_KV_LOANS_TICK_MS 1000u

void oc_kv_loans_tick(struct oc_kv_pooling *p);

/* ---- the borrower ---- */

void oc_kv_loans_init(struct oc_kv_loans *l);
/* Ends all loans. Only blocks without a lender are written. */
void oc_kv_loans_done(struct oc_kv_pooling *p);
/* Whether this host's SSD is larger than its pool. Only such hosts borrow and lend. */
bool oc_kv_loans_apply(const struct oc_kv_pooling *p);
/* Whether the next fetch will probably need no room on SSD. `p` may be NULL. */
bool oc_kv_loans_expected(const struct oc_kv_pooling *p);

/* For the store's events. The first two return whether the block is borrowed now. */
bool oc_kv_loans_note_sealed(struct oc_kv_pooling *p, struct oc_kv_block *b);
bool oc_kv_loans_note_use(struct oc_kv_pooling *p, struct oc_kv_block *b);
void oc_kv_loans_note_removal(struct oc_kv_pooling *p, struct oc_kv_block *b);
/* A lender may have gone. */
void oc_kv_loans_recheck(struct oc_kv_pooling *p);
/* A lender may have lost blocks. */
void oc_kv_loans_hear_revocation(struct oc_kv_pooling *p);

/* Fills an empty offer with the next blocks to ask about. False if none are waiting. */
bool oc_kv_loans_take(struct oc_kv_pooling *p, struct oc_kv_offer *o);
/* The promised blocks of that offer have a lender. */
void oc_kv_loans_confirm(struct oc_kv_pooling *p, const struct oc_kv_offer *o);
/* All holders have answered. It leaves in the offer what is to be sent to one of them, and returns
 * that one's number in `wanted_by`, or 0. */
uint8_t oc_kv_loans_settle(struct oc_kv_pooling *p, struct oc_kv_offer *o);
/* This host becomes the keeper of the offer's borrowed blocks. */
void oc_kv_loans_end(struct oc_kv_pooling *p, const struct oc_kv_offer *o);

/* ---- the lender ---- */

/* Marks the block as promised. A borrower takes that to mean that it will be written. */
void oc_kv_loans_promise(struct oc_kv_pooling *p, struct oc_kv_block *b);
/* Whether this host keeps that block of a peer's offer on SSD. If so, the peer's use counts here.
 */
bool oc_kv_loans_lend(struct oc_kv_pooling *p, const struct oc_kv_offer *o, size_t i);
/* Marks the blocks of a borrower's offer as promised or as wanted. */
void oc_kv_loans_answer(struct oc_kv_pooling *p, struct oc_kv_offer *o);

#endif
