/* Reports the blocks of a namespace that leave this manager to an engine, through that engine's
 * memory. It follows the same store events as the event port. For the control loop only. */
#ifndef OC_KV_MANAGER_ENGINES_FEED_H
#define OC_KV_MANAGER_ENGINES_FEED_H

#include "kv/manager/engines/engines.h"

struct oc_kv_feed;

/* `region` must outlive the feed. The feed follows the namespace's name, and so outlasts a drop.
 * OC_E_INVALID if the region cannot be a feed, OC_E_EXHAUSTED if the tenant has too many. */
int oc_kv_feed_new(struct oc_kv_engines *e, uint8_t tenant, const struct oc_kv_namespace *ns,
                   const struct oc_kv_region *region, struct oc_kv_feed **ret,
                   struct oc_error *err);
void oc_kv_feed_free(struct oc_kv_feed *f); /* NULL is allowed */

/* Writes an enum oc_kv_where for each key, and returns how many are in the pool or on the SSD. */
size_t oc_kv_feed_find(const struct oc_kv_feed *f, const struct oc_kv_namespace *ns,
                       struct oc_kv_keys keys, uint8_t *ret_sources);

#endif
