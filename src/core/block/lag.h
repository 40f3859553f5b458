/* Whether requests should wait for work that depends on other hosts. That work goes on when nobody
 * waits, so its recovery is seen at no cost. One delay is forgiven. */
#ifndef OC_CORE_BLOCK_LAG_H
#define OC_CORE_BLOCK_LAG_H

#include <stdbool.h>

#define OC_KV_LAG_COST 8u /* the prompt results that make up for a late one */
#define OC_KV_LAG_MAX  (3 * OC_KV_LAG_COST)

/* It starts zeroed. */
struct oc_kv_lag {
    unsigned debt;
};

static inline void oc_kv_lag_note(struct oc_kv_lag *l, bool late) {
    l->debt = late ? l->debt + OC_KV_LAG_COST : l->debt - (l->debt > 0);
    l->debt = l->debt < OC_KV_LAG_MAX ? l->debt : OC_KV_LAG_MAX;
}

static inline bool oc_kv_lags(const struct oc_kv_lag *l) {
    return l->debt > OC_KV_LAG_COST;
}

#endif
