/* GET /ceiling: the cluster's recent hit rate, beside the one that unlimited capacity would give.
 * The same census answers GET /identities/cluster. */
#ifndef OC_KV_MANAGER_HTTP_CEILING_H
#define OC_KV_MANAGER_HTTP_CEILING_H

#include "rpc/server.h"

#define OC_KV_CLUSTER_IDENTITIES_PATH "/identities/cluster"

/* Its service is the manager. */
extern const struct oc_http_calls oc_kv_ceiling_calls;

#endif
