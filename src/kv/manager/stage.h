/* Lets peers read blocks that are only on SSD. It stands before the source's authorization: it
 * reads the blocks that a request names into the pool, and then passes the request on unchanged.
 * The ticket is spent only then, so a close that arrives meanwhile fences it as usual. */
#ifndef OC_KV_MANAGER_STAGE_H
#define OC_KV_MANAGER_STAGE_H

#include "rpc/server.h"

/* Changes the authorization method in a copy of the source's methods. */
void oc_kv_stage_install(struct oc_method *methods, size_t count);

#endif
