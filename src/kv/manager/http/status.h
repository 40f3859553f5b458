/* What /status and /ui show besides the metrics. */
#ifndef OC_KV_MANAGER_HTTP_STATUS_H
#define OC_KV_MANAGER_HTTP_STATUS_H

#include <jansson.h>

#include "kv/manager/manager.h"

/* NULL if the manager is ready, otherwise a constant text. */
const char *oc_kv_manager_problem(const struct oc_kv_manager *m);
/* The body of /status; NULL without memory. */
json_t *oc_kv_manager_status(const struct oc_kv_manager *m);

void oc_kv_ui_page(struct oc_http *req, void *service);
void oc_kv_ui_script(struct oc_http *req, void *service);
/* The body of /pooling. */
json_t *oc_kv_pooling_page(const struct oc_kv_manager *m);

#endif
