/* The Mooncake transport: one-sided READs, over RDMA or over Mooncake's own TCP. Mooncake cannot
 * cancel a READ, and some of its calls block for a minute. The control loop therefore never calls
 * it, and this object and its threads last until the process exits. */
#ifndef OC_KV_TRANSFER_MOONCAKE_H
#define OC_KV_TRANSFER_MOONCAKE_H

#include "kv/transfer/mooncake_engine.h"
#include "kv/transfer/verify.h"

/* `te` has started. It and `verifier`, with its control loop, must last until the process exits.
 */
int oc_kv_mooncake_new(const struct oc_te *te, const struct oc_kv_verifier *verifier,
                       struct oc_kv_transport **ret, struct oc_error *err);

#endif
