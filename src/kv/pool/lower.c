/* What the tiers below the pool have in common: their waiters, and room for what they read. */
#include "kv/pool/lower.h"

#define STEP_EVICTIONS   4096u
#define STEP_MOVED_BYTES (UINT64_C(4) << 20)
/* Saves may refill the range that it clears. After so many pauses for one block it goes on. */
#define PAUSES_MAX 256u

void oc_kv_lower_waiter_init(struct oc_kv_lower_waiter *w,
                             void (*wake)(struct oc_kv_lower_waiter *w)) {
    *w = (struct oc_kv_lower_waiter){
        .wake = wake, .miss = OC_KV_LOWER_NO_MISS, .unlocated = SIZE_MAX};
    oc_list_init(&w->link);
}

void oc_kv_lower_wake(struct oc_list *waiters, enum oc_kv_lower_miss miss) {
    struct oc_list due, *link;

    oc_list_insert_before(waiters, &due);
    oc_list_remove(waiters);
    while ((link = oc_list_pop_front(&due)) != NULL) {
        struct oc_kv_lower_waiter *w = OC_CONTAINER(link, struct oc_kv_lower_waiter, link);

        w->miss = miss;
        w->wake(w);
    }
}

struct oc_kv_block *oc_kv_intake_alloc(struct oc_kv_intake *in, struct oc_kv_namespace *ns,
                                       struct oc_span hash) {
    const struct oc_kv_store_stats *stats = &ns->store->stats;
    uint64_t moved_bytes = stats->moved_bytes, evictions = stats->evictions;
    uint64_t most = in->waiter->pauses < PAUSES_MAX ? STEP_MOVED_BYTES : UINT64_MAX;

    in->paused = in->moved_bytes >= STEP_MOVED_BYTES || in->evictions >= STEP_EVICTIONS;
    if (in->paused) {
        return NULL;
    }
    struct oc_kv_block *b = oc_kv_block_alloc(ns->store, ns, hash, OC_KV_CLAIM_ANY, most);
    in->moved_bytes += stats->moved_bytes - moved_bytes;
    in->evictions += stats->evictions - evictions;
    in->paused = b == NULL && stats->moved_bytes - moved_bytes >= most;
    in->waiter->pauses = in->paused ? in->waiter->pauses + 1 : 0;
    return b;
}
