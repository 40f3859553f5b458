/* What /status and /ui show besides the metrics. */
#ifndef OC_KV_MANAGER_HTTP_STATUS_H
#define OC_KV_MANAGER_HTTP_STATUS_H

#include <jansson.h>

#include "kv/manager/manager.h"

/* Why the manager is not ready, or NULL. Once it has joined, etcd is no reason: a DaemonSet that is
 * being upgraded replaces all unready pods at once. */
const char *oc_kv_manager_unready(const struct oc_kv_manager *m);
/* The same, or else why it does not share with its peers. */
const char *oc_kv_manager_problem(const struct oc_kv_manager *m);
/* The body of /status; NULL without memory. */
json_t *oc_kv_manager_status(const struct oc_kv_manager *m);

void oc_kv_ui_page(struct oc_http *req, void *service);
void oc_kv_ui_script(struct oc_http *req, void *service);
/* The body of /pooling. */
json_t *oc_kv_pooling_page(const struct oc_kv_manager *m);
/* What the engine socket tells `orbitkv`; see `describe` of struct oc_kv_engines. */
char *oc_kv_manager_describe(void *manager, uint8_t tenant);

#endif
