/* Leases and their budgets. */
#include "core/kv/lease/lease.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/plant.h"

static uint64_t left(const struct oc_kv_budget *b) {
    return b != NULL ? b->limit - b->used : UINT64_MAX;
}

static uint64_t entry_room(const struct oc_kv_lease *l) {
    return oc_min(left(l->entries), l->rations != NULL
                                        ? oc_kv_ration_room(&l->rations->entries, l->share)
                                        : UINT64_MAX);
}

struct oc_kv_charge oc_kv_lease_available(const struct oc_kv_lease *l) {
    uint64_t ration =
        l->rations != NULL ? oc_kv_ration_room(&l->rations->bytes, l->share) : UINT64_MAX;

    return (struct oc_kv_charge){oc_min(left(l->manager), ration), left(l->instance)};
}

struct oc_kv_charge oc_kv_lease_ceiling(const struct oc_kv_lease *l) {
    const struct oc_kv_ration *r = l->rations != NULL ? &l->rations->bytes : NULL;
    uint64_t ration = r != NULL && r->limited ? r->reserved[l->share] + r->common : UINT64_MAX;

    return (struct oc_kv_charge){oc_min(l->manager->limit, ration), l->instance->limit};
}

void oc_kv_lease_reserve(struct oc_kv_lease *l, struct oc_kv_charge total) {
    struct oc_kv_charge more = oc_kv_lease_available(l);

    more.manager = oc_min(more.manager, oc_excess(total.manager, l->reserved.manager));
    more.instance = oc_min(more.instance, oc_excess(total.instance, l->reserved.instance));
    l->manager->used += more.manager;
    l->instance->used += more.instance;
    l->reserved.manager += more.manager;
    l->reserved.instance += more.instance;
    if (l->rations != NULL) {
        oc_kv_ration_take(&l->rations->bytes, l->share, more.manager);
    }
}

static void report_room(struct oc_kv_budget *b) {
    if (b->on_room != NULL) {
        b->on_room(b);
    }
}

static void refund(struct oc_kv_lease *l, struct oc_kv_charge amount) {
    if (l->manager == NULL || (amount.manager | amount.instance) == 0) {
        return;
    }
    OC_CHECK(l->manager->used >= amount.manager);
    l->manager->used -= amount.manager;
    if (l->instance != NULL) {
        OC_CHECK(l->instance->used >= amount.instance);
        l->instance->used -= amount.instance;
    }
    if (l->rations != NULL) {
        oc_kv_ration_give(&l->rations->bytes, l->share, amount.manager);
    }
    if (!l->gave_up && (l->manager->oldest_refund == 0 || l->number < l->manager->oldest_refund)) {
        l->manager->oldest_refund = l->number;
    }
    report_room(l->manager);
}

void oc_kv_lease_unreserve(struct oc_kv_lease *l) {
    refund(l, l->reserved);
    l->reserved = (struct oc_kv_charge){0};
}

bool oc_kv_lease_take_entries(struct oc_kv_lease *l, uint64_t count) {
    if (count > entry_room(l)) {
        return false;
    }
    if (l->rations != NULL) {
        oc_kv_ration_take(&l->rations->entries, l->share, count);
    }
    if (l->entries != NULL) {
        l->entries->used += count;
    }
    return true;
}

void oc_kv_lease_give_entries(struct oc_kv_lease *l, uint64_t count) {
    if (l->rations != NULL) {
        oc_kv_ration_give(&l->rations->entries, l->share, count);
    }
    if (l->entries != NULL) {
        l->entries->used -= count;
    }
}

uint64_t oc_kv_lease_room(const struct oc_kv_lease *l, uint64_t block_bytes) {
    if (l->manager == NULL) {
        return UINT64_MAX;
    }
    return oc_min(oc_min(l->reserved.manager, l->reserved.instance) / block_bytes, entry_room(l));
}

bool oc_kv_lease_add(struct oc_kv_lease *l, struct oc_kv_store *s, struct oc_kv_block *b) {
    uint64_t bytes = b->ns->block_bytes;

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
        uint64_t first_bytes = b->leases == 0 || OC_PLANT(KV_CHARGED_TWICE) ? bytes : 0;

        if (first_bytes > l->reserved.manager || bytes > l->reserved.instance) {
            return false;
        }
        l->reserved.manager -= first_bytes;
        l->reserved.instance -= bytes;
        l->bytes += bytes;
        oc_kv_block_add_lease(b);
    }
    OC_CHECK(oc_kv_lease_take_entries(l, 1));
    oc_kv_block_ref(s, b);
    l->blocks[l->count++] = b;
    return true;
}

size_t oc_kv_lease_shrink(struct oc_kv_lease *l, struct oc_kv_store *s, size_t count) {
    struct oc_kv_charge freed = {0};

    oc_kv_lease_unreserve(l);
    count = oc_min(count, l->count);
    for (size_t i = 0; i < count; i++) {
        struct oc_kv_block *b = l->blocks[--l->count];

        if (l->manager != NULL) {
            oc_kv_block_remove_lease(b);
            freed.instance += b->ns->block_bytes;
            if (b->leases == 0) {
                freed.manager += b->ns->block_bytes;
            }
        }
        oc_kv_block_unref(s, b);
    }
    l->bytes -= freed.instance;
    refund(l, freed);
    oc_kv_lease_give_entries(l, count);
    if (l->count == 0) {
        free(OC_TAKE(l->blocks));
        l->capacity = 0;
    }
    if (l->count == 0 && l->manager != NULL && l->passed > 0) {
        l->manager->passed -= l->passed;
        l->passed = 0;
        report_room(l->manager); /* another small query may pass now */
    }
    return count;
}

void oc_kv_lease_release(struct oc_kv_lease *l, struct oc_kv_store *s) {
    (void)oc_kv_lease_shrink(l, s, SIZE_MAX); /* all of them */
}

void oc_kv_lease_disown(struct oc_kv_lease *l) {
    oc_kv_lease_unreserve(l);
    refund(l, (struct oc_kv_charge){.instance = l->bytes});
    if (l->entries != NULL) {
        l->entries->used -= l->count;
    }
    l->instance = l->entries = NULL;
}
