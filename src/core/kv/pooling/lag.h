/* Whether requests should wait for work that depends on other hosts. That work goes on when nobody
 * waits, so its recovery is seen at no cost. */
#ifndef OC_CORE_KV_POOLING_LAG_H
#define OC_CORE_KV_POOLING_LAG_H

#include <stdbool.h>

#include "base/clock.h"
#include "base/err.h"

/* A late result adds its cost to a debt, and a prompt one pays 1. */
#define OC_KV_LAG_FORGIVEN    8u
#define OC_KV_LAG_MAX         24u
#define OC_KV_LAG_OFFER_COST  8u
#define OC_KV_LAG_LOOKUP_COST 2u
#define OC_KV_LAG_LOOKUP_NS   (100 * OC_NS_PER_MS) /* a longer one is late */
/* One lost packet delays every lookup until TCP sends it again, which counts once. */
#define OC_KV_LAG_EPISODE_NS (200 * OC_NS_PER_MS)

/* It starts zeroed. */
struct oc_kv_lag {
    unsigned debt;
    uint64_t episode_end_ns;
};

static inline void oc_kv_lag_add(struct oc_kv_lag *l, unsigned cost) {
    if (cost > 0) {
        l->debt += cost;
    } else if (l->debt > 0) {
        l->debt--;
    }
    l->debt = l->debt < OC_KV_LAG_MAX ? l->debt : OC_KV_LAG_MAX;
}

static inline void oc_kv_lag_note_offer(struct oc_kv_lag *l, bool late) {
    oc_kv_lag_add(l, late ? OC_KV_LAG_OFFER_COST : 0);
}

/* `code` is the lookup's result, or OC_AGAIN while it goes on. One that has taken no time has asked
 * no other host. */
static inline void oc_kv_lag_note_lookup(struct oc_kv_lag *l, uint64_t start_ns, uint64_t now_ns,
                                         int code) {
    bool late = code == OC_E_DEADLINE || now_ns - start_ns > OC_KV_LAG_LOOKUP_NS;

    if (now_ns >= l->episode_end_ns && now_ns > start_ns && (late || code != OC_AGAIN)) {
        oc_kv_lag_add(l, late ? OC_KV_LAG_LOOKUP_COST : 0);
        l->episode_end_ns = late ? now_ns + OC_KV_LAG_EPISODE_NS : 0;
    }
}

static inline bool oc_kv_lags(const struct oc_kv_lag *l) {
    return l->debt > OC_KV_LAG_FORGIVEN;
}

#endif
