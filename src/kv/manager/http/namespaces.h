/* The page that lists the manager's namespaces. */
#ifndef OC_KV_MANAGER_HTTP_NAMESPACES_H
#define OC_KV_MANAGER_HTTP_NAMESPACES_H

#include "kv/manager/engines/engines.h"

/* JSON text, which the caller frees. NULL without memory. */
char *oc_kv_namespaces_page(const struct oc_kv_engines *e);

#endif
