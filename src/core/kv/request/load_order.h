/* The order in which a GPU's threads serve its loads. Loads that shared the link would all end
 * last, so the oldest gets as many threads as it can use, and later ones get the rest.
 *
 * A load is here for one part at a time, and only while that part is in the pool. So one that waits
 * for a disk or a peer holds up no other. A short load passes longer ones, but no part is passed by
 * more than its load has left. All calls come from one thread. */
#ifndef OC_CORE_KV_REQUEST_LOAD_ORDER_H
#define OC_CORE_KV_REQUEST_LOAD_ORDER_H

#include <stdint.h>

#include "base/list.h"

/* The caller keeps the last four fields current, and unlinks the load when it has ended. */
struct oc_kv_ordered_load {
    struct oc_list link;
    uint64_t passable_bytes; /* of the later loads that may still go before it */
    uint64_t began_us;
    uint64_t left_bytes; /* that no thread has taken, also in later parts */
    unsigned waiting_jobs, running_jobs;
};

/* Widens an engine's time. It is `now_us` if that is 0 or implausible, as from another clock. */
uint64_t oc_kv_load_began_us(uint32_t wrapped_us, uint64_t now_us);
/* `bytes` are those of this part. */
void oc_kv_load_order_add(struct oc_list *order, struct oc_kv_ordered_load *load, uint64_t bytes);
/* The load of which a waiting job should be given to the threads now, or NULL. Running jobs of
 * later loads do not count, because they give up their threads when a job is queued. */
struct oc_kv_ordered_load *oc_kv_load_order_next(struct oc_list *order, unsigned threads);

#endif
