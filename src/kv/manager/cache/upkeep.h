/* The block store's background work, in short steps on the control loop: the GC of unreachable
 * blocks, and the expiry of blocks whose slots never all arrive, or that reach the maximum age. */
#ifndef OC_KV_MANAGER_CACHE_UPKEEP_H
#define OC_KV_MANAGER_CACHE_UPKEEP_H

#include "core/kv/block/store.h"
#include "io/loop.h"

struct oc_kv_upkeep {
    struct oc_kv_store *store;
    struct oc_kv_listener gc_due;
    struct oc_timer gc, expiry, aging;
};

void oc_kv_upkeep_start(struct oc_kv_upkeep *u, struct oc_kv_store *store, struct oc_loop *loop);
void oc_kv_upkeep_stop(struct oc_kv_upkeep *u);

#endif
