/* POST /prefix: which managers hold how much of a prefix. It changes nothing, so any host may ask.
 * The hints that have the same body are read here too. */
#ifndef OC_KV_MANAGER_HTTP_PREFIX_H
#define OC_KV_MANAGER_HTTP_PREFIX_H

#include "rpc/server.h"

/* The requests in progress. They are answered in order and a few in each loop iteration, so that
 * engines are served in between. */
struct oc_kv_questions {
    struct oc_list waiting;
    struct oc_timer timer;
    size_t bytes;         /* allocated */
    size_t locating_keys; /* that the catalog is being asked for */
};

void oc_kv_questions_init(struct oc_kv_questions *all, struct oc_loop *loop);

/* The route's service is the struct oc_kv_manager. */
extern const struct oc_http_calls oc_kv_prefix_calls;

#endif
