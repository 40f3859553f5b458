/* What restore.c uses of copies.c. */
#ifndef OC_KV_MANAGER_CACHE_COPIES_H
#define OC_KV_MANAGER_CACHE_COPIES_H

#include "kv/manager/cache/cache.h"

/* As oc_kv_cache_restore, but only of the leading keys that are in the pool now. */
void oc_kv_restore_resident(struct oc_kv_cache *c, struct oc_kv_namespace *ns,
                            struct oc_kv_keys keys, const struct oc_kv_target *to,
                            const uint32_t *ids, struct oc_kv_waiter *w);

#endif
