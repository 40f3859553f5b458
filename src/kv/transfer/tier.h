/* The other managers as a tier. */
#ifndef OC_KV_TRANSFER_TIER_H
#define OC_KV_TRANSFER_TIER_H

#include "kv/transfer/fetch.h"

/* The result lives as long as the fetcher. */
struct oc_kv_tier *oc_kv_peer_tier(struct oc_kv_fetcher *f);

#endif
