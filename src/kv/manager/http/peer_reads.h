/* What /status shows about this manager's recent reads from each peer. */
#ifndef OC_KV_MANAGER_HTTP_PEER_READS_H
#define OC_KV_MANAGER_HTTP_PEER_READS_H

#include <jansson.h>

#include "kv/manager/manager.h"

/* A member's `recent_reads`. NULL without memory. */
json_t *oc_kv_peer_reads(const struct oc_kv_manager *m, const struct oc_kv_member *member);

#endif
