/* Sliding leases. Such a lease pins the blocks that fit its reservation and records the keys of the
 * others. When a restore, of any connection, needs one of those and it is not in the pool, the
 * lease gives up its blocks and uses their room for the blocks from that key on. */
#ifndef OC_KV_MANAGER_CACHE_SLIDE_H
#define OC_KV_MANAGER_CACHE_SLIDE_H

#include "kv/manager/cache/cache.h"

/* Adds keys to the lease's record, in the order in which they will be restored. False if its
 * entries or the memory do not allow that. With `linked`, each continues the one before it. */
bool oc_kv_slider_record(struct oc_kv_cache *c, struct oc_kv_lease *lease,
                         struct oc_kv_namespace *ns, struct oc_kv_keys keys, bool linked);
/* While a query adds to the lease, it keeps its blocks. */
void oc_kv_slider_set_filling(struct oc_kv_lease *lease, bool filling);
/* Call it before the lease is released. */
void oc_kv_slider_end(struct oc_kv_lease *lease);

/* As oc_kv_cache_restore, with the help of sliding leases. *reading counts it while it waits. */
void oc_kv_sliding_restore(struct oc_kv_cache *c, struct oc_kv_namespace *ns,
                           struct oc_kv_keys keys, const struct oc_kv_target *to,
                           const uint32_t *ids, _Atomic uint32_t *reading, struct oc_kv_waiter *w);

#endif
