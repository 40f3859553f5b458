/* The manager's HTTP port: health, metrics and administration. */
#ifndef OC_KV_MANAGER_HTTP_HTTP_H
#define OC_KV_MANAGER_HTTP_HTTP_H

#include <jansson.h>

#include "kv/manager/manager.h"

struct oc_rpc_config oc_kv_http_config(struct oc_kv_manager *m);

/* For routes that are calls. The first takes `value`; the last is for a call that the server ends.
 */
void oc_kv_http_reply(struct oc_call *call, int status, json_t *value);
void oc_kv_http_error(struct oc_call *call, int status, const char *message);
void oc_kv_http_abort(struct oc_call *call, int code);

#endif
