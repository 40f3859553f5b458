/* GET /ceiling: the cluster's recent hit rate, beside the one that unlimited capacity would give.
 */
#ifndef OC_KV_MANAGER_HTTP_CEILING_H
#define OC_KV_MANAGER_HTTP_CEILING_H

#include "rpc/server.h"

/* Its service is the manager. */
extern const struct oc_http_calls oc_kv_ceiling_calls;

#endif
