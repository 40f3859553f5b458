/* The page that lists the manager's namespaces. */
#ifndef OC_KV_MANAGER_HTTP_NAMESPACES_H
#define OC_KV_MANAGER_HTTP_NAMESPACES_H

#include <jansson.h>

#include "kv/manager/engines.h"

/* NULL without memory. */
json_t *oc_kv_namespaces_page(const struct oc_kv_engines *e);

#endif
