/* Compares the peers that this manager reads from, and reports those that are slow. */
#ifndef OC_KV_TRANSFER_REVIEW_H
#define OC_KV_TRANSFER_REVIEW_H

#include "kv/transfer/peers.h"

/* Call it about once a second. It sets each member's `verdict` and the metric, and logs changes. */
void oc_kv_peers_review(struct oc_kv_peers *p);

#endif
