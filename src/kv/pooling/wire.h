/* Offers as the messages of orbitkv_pooling.proto. */
#ifndef OC_KV_POOLING_WIRE_H
#define OC_KV_POOLING_WIRE_H

#include "core/kv/pooling/loans.h"
#include "core/kv/pooling/moves.h"
#include "proto/orbitkv_pooling.pb-c.h"

#define OC_KV_OFFER_PATH  "/orbitkv.v1.Pooling/Offer"
#define OC_KV_OFFER(kind) ORBITKV__V1__OFFER_KIND__OFFER_##kind

struct oc_kv_offer_keys {
    uint8_t lengths[OC_KV_OFFER_BLOCKS], hashes[OC_KV_OFFER_BLOCKS * OC_KV_HASH_MAX];
};

/* The result points into `memory`. */
struct oc_kv_keys oc_kv_offer_keys(const struct oc_kv_offer *o, struct oc_kv_offer_keys *memory);
/* A request with the clock, the namespace and the blocks; free() it. NULL without memory. */
Orbitkv__V1__OfferRequest *oc_kv_offer_write(const struct oc_kv_pooling *p,
                                             const struct oc_kv_offer *o,
                                             const char *const *tenants);
/* Fills an empty offer, which the caller clears in any case. `tenants` names the store's shares.
 * OC_E_INVALID: it is malformed. Other errors: this manager cannot hold blocks of that tenant,
 * epoch or size. */
int oc_kv_offer_read(struct oc_kv_pooling *p, const Orbitkv__V1__OfferRequest *rq,
                     const char *const *tenants, struct oc_kv_offer *o);
/* Adds the reply's promises to the offer. */
void oc_kv_offer_read_reply(struct oc_kv_pooling *p, const Orbitkv__V1__OfferReply *reply,
                            struct oc_kv_offer *o);
/* The answer to a borrower. `memory` has a byte for each block. */
void oc_kv_offer_write_loans(const struct oc_kv_offer *o, uint8_t *memory,
                             Orbitkv__V1__OfferReply *reply);
/* Adds that answer to the offer. `peer` is its sender's number for `wanted_by`. */
void oc_kv_offer_read_loans(struct oc_kv_pooling *p, const Orbitkv__V1__OfferReply *reply,
                            uint8_t peer, struct oc_kv_offer *o);

#endif
