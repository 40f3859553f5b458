/* Sliding leases. Such a lease pins the blocks that fit its reservation and records the keys of the
 * others. When a restore, of any connection, needs one of those and it is not in the pool, the
 * lease gives up its blocks and uses their room for a load from that key on.
 *
 * With a time limit, it records only the keys that it can expect to read in that time. A slide has
 * only the deadlines of its tiers, because a restore that fails costs more than a late one.
 *
 * A lease that overlaps is answered while its load still reads. Restores wait for that load as they
 * do for a slide, and copy each block once it has arrived. If the load fails or reaches the time
 * limit, the lease keeps what it has pinned and slides no more. */
#ifndef OC_CORE_KV_REQUEST_SLIDE_H
#define OC_CORE_KV_REQUEST_SLIDE_H

#include "core/kv/request/load.h"

/* A restore that needs a block which is not in the pool. */
struct oc_kv_slide_waiter {
    struct oc_list link; /* remove it to stop waiting */
    struct oc_kv_namespace *ns;
    struct oc_span hash;
    void (*wake)(struct oc_kv_slide_waiter
                     *w); /* when the block has arrived, or a load of that lease ends */
    bool tried;           /* the slide was made for this key, so another would not help */
};

/* The caller has set `ns`, `hash` and `wake`. False if no lease has recorded the key. */
bool oc_kv_slide_await(struct oc_kv_requests *r, struct oc_kv_slide_waiter *w);
/* Whether a load that has answered still adds to the lease. No other load may do so meanwhile. */
bool oc_kv_slider_overlaps(const struct oc_kv_lease *lease);
/* Call it before any lease is released. */
void oc_kv_slider_end(struct oc_kv_lease *lease);

/* ---- for core/kv/request only ---- */

/* Adds keys to the lease's record, in the order in which they will be restored. False if its
 * entries or the memory do not allow that. With `linked`, each continues the one before it. */
bool oc_kv_slider_record(struct oc_kv_requests *r, struct oc_kv_lease *lease,
                         struct oc_kv_namespace *ns, struct oc_kv_keys keys, bool linked);
/* While a load adds to the lease, it keeps its blocks. */
void oc_kv_slider_set_filling(struct oc_kv_lease *lease, bool filling);
/* Takes over the load that `from` waits for, whose keys are recorded. Returns its new waiter. */
struct oc_kv_waiter *oc_kv_slider_adopt(struct oc_kv_lease *lease, struct oc_kv_waiter *from);

#endif
