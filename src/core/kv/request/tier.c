/* What all tiers have in common: their waiters and their misses. */
#include "core/kv/request/tier.h"

#include "core/kv/request/requests.h"

static void on_room(struct oc_kv_wait *room) {
    struct oc_kv_tier_waiter *w = OC_CONTAINER(room, struct oc_kv_tier_waiter, room);

    w->miss = OC_KV_NO_MISS;
    w->wake(w);
}

void oc_kv_tier_waiter_init(struct oc_kv_tier_waiter *w,
                            void (*wake)(struct oc_kv_tier_waiter *w)) {
    *w = (struct oc_kv_tier_waiter){.wake = wake, .miss = OC_KV_NO_MISS, .unlocated = SIZE_MAX};
    oc_list_init(&w->link);
    oc_kv_wait_init(&w->room, on_room);
}

bool oc_kv_tier_read(struct oc_kv_tier *t, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                     uint64_t max_blocks, struct oc_kv_tier_waiter *w) {
    struct oc_kv_requests *r = t->requests;

    OC_CHECK(oc_list_empty(&w->room.link));
    oc_kv_effort_resume(&w->effort);
    if (t->ops->read(t, ns, keys, max_blocks, w)) {
        return true;
    }
    if (w->miss != OC_KV_MISS_POOL_FULL) {
        return false;
    }
    if (w->effort.paused) {
        oc_kv_wait_begin(r, &w->room, 0, OC_KV_NEXT_ITERATION);
        return true;
    }
    if (w->no_wait || r->running_fills == 0) {
        return false;
    }
    /* Each fill ends or stalls within the limits of its tier. */
    oc_kv_wait_begin(r, &w->room, OC_KV_SIGNAL_FILL, UINT64_MAX);
    return true;
}

void oc_kv_tier_wake(struct oc_list *waiters, enum oc_kv_miss miss) {
    struct oc_list due, *link;

    oc_list_insert_before(waiters, &due);
    oc_list_remove(waiters);
    while ((link = oc_list_pop_front(&due)) != NULL) {
        struct oc_kv_tier_waiter *w = OC_CONTAINER(link, struct oc_kv_tier_waiter, link);

        w->miss = miss;
        w->wake(w);
    }
}

void oc_kv_tier_cancel(struct oc_kv_tier *t, struct oc_kv_tier_waiter *w) {
    oc_list_remove(&w->link);
    oc_kv_wait_cancel(&w->room);
    if (w->state != NULL) {
        t->ops->cancel(w);
    }
    oc_kv_tier_waiter_init(w, w->wake);
}

enum oc_kv_reason oc_kv_tier_reason(const struct oc_kv_tier *t, enum oc_kv_miss miss) {
    if (miss == OC_KV_MISS_POOL_FULL) {
        return OC_KV_POOL_FULL;
    }
    if (oc_kv_is_failure(miss)) {
        return t->ops->failure;
    }
    return OC_KV_NOT_CACHED;
}

unsigned oc_kv_storage_label(enum oc_kv_miss miss) {
    static const enum oc_kv_miss labels[OC_KV_STORAGE_LABELS] = {
        OC_KV_MISS_NOT_FOUND,        OC_KV_MISS_CHECKSUM,  OC_KV_MISS_TRANSFER_FAILED,
        OC_KV_MISS_TRANSFER_TIMEOUT, OC_KV_MISS_POOL_FULL, OC_KV_MISS_UNREACHABLE};
    unsigned label = 0;

    while (labels[label] != miss) {
        label++;
        OC_CHECK(label < OC_KV_STORAGE_LABELS);
    }
    return label;
}
