/* Leases and their budgets. */
#include "core/block/lease.h"

#include <stdlib.h>

#include "base/plant.h"

static uint64_t left(const struct oc_kv_budget *b) {
    return b->limit - b->used;
}

uint64_t oc_kv_lease_room(const struct oc_kv_lease *l, uint64_t block_bytes) {
    if (l->manager == NULL) {
        return UINT64_MAX;
    }
    return (left(l->manager) < left(l->instance) ? left(l->manager) : left(l->instance)) /
           block_bytes;
}

bool oc_kv_lease_add(struct oc_kv_lease *l, struct oc_kv_store *s, struct oc_kv_block *b) {
    uint64_t bytes = b->ns->block_bytes;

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
        uint64_t first_bytes = b->leases == 0 || OC_PLANT(KV_CHARGED_TWICE) ? bytes : 0;

        if (first_bytes > left(l->manager) || bytes > left(l->instance)) {
            return false;
        }
        l->manager->used += first_bytes;
        l->instance->used += bytes;
        b->leases++;
    }
    oc_kv_block_ref(s, b);
    l->blocks[l->count++] = b;
    return true;
}

void oc_kv_lease_release(struct oc_kv_lease *l, struct oc_kv_store *s) {
    while (l->count > 0) {
        struct oc_kv_block *b = l->blocks[--l->count];

        if (l->manager != NULL) {
            OC_CHECK(b->leases > 0 && l->instance->used >= b->ns->block_bytes);
            l->instance->used -= b->ns->block_bytes;
            l->manager->used -= --b->leases == 0 ? b->ns->block_bytes : 0;
        }
        oc_kv_block_unref(s, b);
    }
    free(OC_TAKE(l->blocks));
    l->capacity = 0;
}
