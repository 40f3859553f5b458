/* The HTTP routes of hints. prefix.c reads the bodies of those that name blocks. */
#ifndef OC_KV_MANAGER_HTTP_HINT_ROUTES_H
#define OC_KV_MANAGER_HTTP_HINT_ROUTES_H

#include "kv/manager/http/http.h"

/* POST /cache/retain and /cache/prefetch. `digest` is the namespace's in its current epoch. */
void oc_kv_hint_start(struct oc_call *call, struct oc_kv_manager *m,
                      const struct oc_kv_digest *digest, struct oc_kv_keys keys);
/* Ends it without an answer. Does nothing for a call that has no hint under way. */
void oc_kv_hint_cancel(struct oc_call *call);
/* POST /cache/release. */
void oc_kv_hint_release(struct oc_call *call, struct oc_kv_manager *m);
/* GET /retentions. */
json_t *oc_kv_retentions_page(const struct oc_kv_manager *m);

#endif
