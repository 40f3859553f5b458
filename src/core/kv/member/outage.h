/* An outage of etcd as one manager sees it. It ends a while after the manager admits again, because
 * its peers register again one by one. Until then, a missing peer or block proves nothing. */
#ifndef OC_CORE_KV_MEMBER_OUTAGE_H
#define OC_CORE_KV_MEMBER_OUTAGE_H

#include <stdbool.h>

#include "base/clock.h"

/* A peer's last failed call and its longest backoff take 3 s each. It then registers and publishes.
 */
#define OC_KV_REJOIN_NS (8 * OC_NS_PER_S)

/* Zeroed, there is none. */
struct oc_kv_outage {
    bool had_peers;  /* when it last admitted */
    uint64_t end_ns; /* UINT64_MAX while it does not admit */
};

static inline bool oc_kv_outage_lasts(const struct oc_kv_outage *o, uint64_t now_ns) {
    return now_ns < o->end_ns;
}

/* Call it after each change of the admission or the view. */
static inline void oc_kv_outage_observe(struct oc_kv_outage *o, bool admits, bool has_peers,
                                        uint64_t now_ns) {
    if (admits) {
        o->had_peers = has_peers;
        if (o->end_ns == UINT64_MAX) {
            o->end_ns = now_ns + OC_KV_REJOIN_NS;
        }
    } else if (o->had_peers || oc_kv_outage_lasts(o, now_ns)) {
        o->end_ns = UINT64_MAX;
    }
}

#endif
