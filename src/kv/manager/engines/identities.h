/* The identities of connected engines, from which `orbitkv status` and /ui tell why two engines of
 * one model share no blocks. On the control loop. */
#ifndef OC_KV_MANAGER_ENGINES_IDENTITIES_H
#define OC_KV_MANAGER_ENGINES_IDENTITIES_H

#include <jansson.h>

#include "kv/manager/engines/engines.h"

/* {"identities": [row, ...], "truncated": bool}. NULL without memory. */
json_t *oc_kv_identities_page(const struct oc_kv_engines *e);

/* The distinct rows of several managers. Zero it first. */
struct oc_kv_identities {
    json_t *rows; /* by their text without the engine's name */
    size_t bytes;
    bool truncated;
};

/* Adds the rows of a page, which may be NULL or malformed, and frees it. */
void oc_kv_identities_add(struct oc_kv_identities *all, const char *node_id, json_t *page);
/* A list of the rows, each with the first `node_id` that had it. */
json_t *oc_kv_identities_list(const struct oc_kv_identities *all);
void oc_kv_identities_done(struct oc_kv_identities *all);

#endif
