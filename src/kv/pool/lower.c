/* What the tiers below the pool have in common: their waiters. */
#include "kv/pool/lower.h"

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
