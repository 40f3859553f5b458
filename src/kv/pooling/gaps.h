/* Asks the catalog about the gaps that this manager leaves in its own chains, and tells the store
 * of those that no peer fills. It runs on the control loop, also with pooling off. */
#ifndef OC_KV_POOLING_GAPS_H
#define OC_KV_POOLING_GAPS_H

#include "core/kv/request/requests.h"
#include "kv/pooling/parents.h"
#include "kv/transfer/fetch.h"

struct oc_kv_gaps {
    struct oc_kv_fetcher *fetcher;
    struct oc_kv_requests *requests; /* whose saves wait for the answers */
    struct oc_kv_listener listener;
    struct oc_list open;
    struct oc_kv_parent_search recovered;
};

void oc_kv_gaps_start(struct oc_kv_gaps *g, struct oc_kv_fetcher *fetcher,
                      struct oc_kv_requests *requests, struct oc_kv_ssd_index *ssd);
void oc_kv_gaps_stop(struct oc_kv_gaps *g); /* before the fetcher and the catalog */

#endif
