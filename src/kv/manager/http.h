/* The manager's HTTP port: health, metrics and administration. */
#ifndef OC_KV_MANAGER_HTTP_H
#define OC_KV_MANAGER_HTTP_H

#include "kv/manager/manager.h"

struct oc_rpc_config oc_kv_http_config(struct oc_kv_manager *m);

#endif
