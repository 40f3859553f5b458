/* How long a prefix each other manager holds. The catalog names only OC_KV_CANDIDATES_MAX owners of
 * a block, so a manager that is missing from a full list may still have that block. */
#ifndef OC_CORE_KV_EVENTS_HOLDERS_H
#define OC_CORE_KV_EVENTS_HOLDERS_H

#include "core/kv/catalog/types.h"

#define OC_KV_HOLDERS_MAX 64u

/* Zero it. */
struct oc_kv_holders {
    size_t blocks, count;
    bool closed; /* a list was not full, so no further manager can hold a prefix */
    struct oc_kv_holder {
        struct oc_kv_uuid owner;
        size_t blocks; /* up to the last block for which it was named */
        bool ended;
    } items[OC_KV_HOLDERS_MAX];
};

/* Adds the candidates of the next block. */
void oc_kv_holders_add(struct oc_kv_holders *h, const struct oc_kv_candidate *list, size_t count);

#endif
