/* POST /prefix: which managers hold how much of a prefix. It changes nothing, so any host may ask.
 */
#ifndef OC_KV_MANAGER_PREFIX_H
#define OC_KV_MANAGER_PREFIX_H

#include "core/block/key.h"
#include "rpc/server.h"

#define OC_KV_PREFIX_HASHES 8192u

struct oc_kv_prefix {
    struct oc_kv_digest name; /* of the namespace */
    struct oc_kv_keys keys;
    uint8_t lengths[OC_KV_PREFIX_HASHES];
};

/* Reads a request's body, and overwrites it with the hashes. Returns NULL, or what is wrong. */
const char *oc_kv_prefix_parse(uint8_t *body, size_t len, struct oc_kv_prefix *ret);

/* The route's service is the struct oc_kv_manager. */
extern const struct oc_http_calls oc_kv_prefix_calls;

#endif
