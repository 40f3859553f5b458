/* The placement of the catalog over HTTP. Both run on the control thread. */
#ifndef OC_KV_MANAGER_HTTP_PLACEMENT_H
#define OC_KV_MANAGER_HTTP_PLACEMENT_H

#include <jansson.h>

#include "kv/manager/manager.h"

/* The current and the next hosts, with their shards and their state as this manager sees it. The
 * manager must be in a cluster. */
json_t *oc_kv_placement_page(const struct oc_kv_manager *m);
/* Starts the change that a query such as "nodes=a,b&replicas=2" asks for. OC_E_INVALID for a bad
 * query; the other errors are those of oc_kv_members_begin_change. */
int oc_kv_placement_request(struct oc_kv_manager *m, struct oc_span query, struct oc_error *err);

/* What becomes of this member's shards in a drain: {"moving": true} or {"warning": TEXT}. NULL if
 * it is no catalog node. */
json_t *oc_kv_placement_duty(const struct oc_kv_manager *m);
/* An operator has begun or cancelled a drain of this member. */
void oc_kv_placement_drain(struct oc_kv_manager *m, bool drained);

#endif
