/* Loads go before saves on a GPU: a request waits for its load, but only a handoff for a save. A
 * job occupies one of the GPU's threads for some batches. Only other loads hold a load back. */
#ifndef OC_CORE_KV_REQUEST_PRIORITY_H
#define OC_CORE_KV_REQUEST_PRIORITY_H

#include <stdbool.h>
#include <stdint.h>

/* A save keeps the engine's blocks in use, so one batch runs after this many of loads. */
#define OC_KV_LOADS_PER_SAVE 16u

struct oc_kv_priority {
    unsigned loads, saves; /* jobs that the threads have been given */
    uint64_t ended_loads;  /* in batches, since the last job of a save began */
};

/* One thread stays free for the next load, unless it is the only one. */
static inline bool oc_kv_priority_admits_save(const struct oc_kv_priority *p, unsigned threads) {
    if (p->saves > 0 && p->saves + 1 >= threads) {
        return false;
    }
    return p->loads == 0 || p->ended_loads >= OC_KV_LOADS_PER_SAVE;
}

static inline void oc_kv_priority_begin(struct oc_kv_priority *p, bool save) {
    if (save) {
        p->saves++;
        p->ended_loads = 0;
    } else {
        p->loads++;
    }
}

static inline void oc_kv_priority_end(struct oc_kv_priority *p, bool save, unsigned batches) {
    if (save) {
        p->saves--;
    } else {
        p->loads--;
        p->ended_loads += batches;
    }
}

#endif
