/* The body of POST /prefix: {"namespace": NAME, "hashes": [HEX, ...]}. It is read in one pass and
 * without allocating, so a body costs no more than its length. Other members are skipped. */
#ifndef OC_CORE_KV_EVENTS_QUESTION_H
#define OC_CORE_KV_EVENTS_QUESTION_H

#include "core/kv/block/key.h"

#define OC_KV_PREFIX_HASHES 8192u

struct oc_kv_prefix {
    struct oc_kv_digest name; /* of the namespace */
    struct oc_kv_keys keys;
    bool has_others; /* members that were skipped */
    uint8_t lengths[OC_KV_PREFIX_HASHES];
};

/* Reads a request's body, and overwrites it with the hashes. Returns NULL, or what is wrong. */
const char *oc_kv_prefix_parse(uint8_t *body, size_t len, struct oc_kv_prefix *ret);

#endif
