/* Who may use the manager's HTTP port. */
#ifndef OC_KV_MANAGER_HTTP_ACCESS_H
#define OC_KV_MANAGER_HTTP_ACCESS_H

#include "kv/manager/manager.h"

/* The server's `authorize`, if there is a token file. Every request then needs a token. */
int oc_kv_http_authorize(void *manager, struct oc_span path, struct oc_span authorization,
                         struct oc_grant *ret);
/* Whether the call may change something, or ask for a prefix. If not, it has been answered. */
bool oc_kv_http_admit(struct oc_call *call, const struct oc_kv_manager *m);

#endif
