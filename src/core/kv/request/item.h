/* One block of a copy between the pool and an engine. */
#ifndef OC_CORE_KV_REQUEST_ITEM_H
#define OC_CORE_KV_REQUEST_ITEM_H

#include "core/kv/block/store.h"

enum oc_kv_item_state { OC_KV_ITEM_DUE, OC_KV_ITEM_SKIP, OC_KV_ITEM_COPIED, OC_KV_ITEM_CORRUPT };

struct oc_kv_item {
    struct oc_kv_block *block; /* referenced; NULL if a save has no room for it */
    uint32_t id;               /* of the engine's block */
    enum oc_kv_item_state state;
    /* Of a save: NULL, or for each slot of the block whether another save has taken it. */
    bool *taken;
    /* Of a restore; see kv/device/checks.h. */
    bool unverified;           /* it is not in the sample */
    struct oc_kv_check *check; /* if it is verified for a GPU */
};

static inline bool oc_kv_item_skips(const struct oc_kv_item *item, uint32_t slot) {
    return item->taken != NULL && item->taken[slot];
}

#endif
