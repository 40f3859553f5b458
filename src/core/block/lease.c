/* Leases and their budgets. */
#include "core/block/lease.h"

#include <stdlib.h>

#include "base/plant.h"

static uint64_t least(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

static uint64_t left(const struct oc_kv_budget *b) {
    return b != NULL ? b->limit - b->used : UINT64_MAX;
}

static uint64_t manager_room(const struct oc_kv_lease *l) {
    return least(left(l->manager),
                 l->rations != NULL ? oc_kv_ration_room(&l->rations->bytes, l->share) : UINT64_MAX);
}

static uint64_t entry_room(const struct oc_kv_lease *l) {
    return least(left(l->entries), l->rations != NULL
                                       ? oc_kv_ration_room(&l->rations->entries, l->share)
                                       : UINT64_MAX);
}

uint64_t oc_kv_lease_room(const struct oc_kv_lease *l, uint64_t block_bytes) {
    if (l->manager == NULL) {
        return UINT64_MAX;
    }
    return least(least(manager_room(l), left(l->instance)) / block_bytes, entry_room(l));
}

bool oc_kv_lease_add(struct oc_kv_lease *l, struct oc_kv_store *s, struct oc_kv_block *b) {
    uint64_t bytes = b->ns->block_bytes, first_bytes = 0;

    if (entry_room(l) == 0) {
        return false;
    }
    if (l->count == l->capacity) {
        size_t capacity = l->capacity == 0 ? 16 : 2 * l->capacity;
        struct oc_kv_block **blocks = reallocarray(l->blocks, capacity, sizeof(void *));

        if (blocks == NULL) {
            return false;
        }
        l->blocks = blocks;
        l->capacity = capacity;
    }
    if (l->manager != NULL) {
        first_bytes = b->leases == 0 || OC_PLANT(KV_CHARGED_TWICE) ? bytes : 0;
        if (first_bytes > manager_room(l) || bytes > left(l->instance)) {
            return false;
        }
        l->manager->used += first_bytes;
        l->instance->used += bytes;
        l->bytes += bytes;
        b->leases++;
    }
    if (l->rations != NULL) {
        oc_kv_ration_take(&l->rations->bytes, l->share, first_bytes);
        oc_kv_ration_take(&l->rations->entries, l->share, 1);
    }
    if (l->entries != NULL) {
        l->entries->used++;
    }
    oc_kv_block_ref(s, b);
    l->blocks[l->count++] = b;
    return true;
}

static void refund_connection(struct oc_kv_lease *l, uint64_t bytes, size_t count) {
    if (l->instance != NULL) {
        OC_CHECK(l->instance->used >= bytes);
        l->instance->used -= bytes;
        l->bytes -= bytes;
    }
    if (l->entries != NULL) {
        l->entries->used -= count;
    }
}

size_t oc_kv_lease_shrink(struct oc_kv_lease *l, struct oc_kv_store *s, size_t count) {
    uint64_t bytes = 0, last_bytes = 0;

    count = least(count, l->count);
    for (size_t i = 0; i < count; i++) {
        struct oc_kv_block *b = l->blocks[--l->count];

        if (l->manager != NULL) {
            OC_CHECK(b->leases > 0);
            bytes += b->ns->block_bytes;
            last_bytes += --b->leases == 0 ? b->ns->block_bytes : 0;
        }
        oc_kv_block_unref(s, b);
    }
    refund_connection(l, bytes, count);
    if (l->manager != NULL) {
        l->manager->used -= last_bytes;
    }
    if (l->rations != NULL) {
        oc_kv_ration_give(&l->rations->bytes, l->share, last_bytes);
        oc_kv_ration_give(&l->rations->entries, l->share, count);
    }
    if (l->count == 0) {
        free(OC_TAKE(l->blocks));
        l->capacity = 0;
    }
    return count;
}

void oc_kv_lease_release(struct oc_kv_lease *l, struct oc_kv_store *s) {
    (void)oc_kv_lease_shrink(l, s, SIZE_MAX); /* all of them */
}

void oc_kv_lease_disown(struct oc_kv_lease *l) {
    refund_connection(l, l->bytes, l->count);
    l->instance = l->entries = NULL;
}
