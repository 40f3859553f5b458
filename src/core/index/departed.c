/* Open addressing. Nothing is removed singly: a full table is rebuilt without what has passed. */
#include "core/index/departed.h"

#include <stdlib.h>

#include "base/minmax.h"

#define SLOTS_MIN 64u

struct oc_departed_slot {
    uint64_t hash;
    uint64_t until; /* 0: free */
};

/* The slot of that hash, or else the free one where it belongs. */
static struct oc_departed_slot *slot_of(const struct oc_departed *d, uint64_t hash) {
    uint32_t mask = d->slot_count - 1, at = (uint32_t)hash & mask;

    while (d->slots[at].until != 0 && d->slots[at].hash != hash) {
        at = (at + 1) & mask;
    }
    return &d->slots[at];
}

static void insert(struct oc_departed *d, struct oc_departed_slot item) {
    struct oc_departed_slot *slot = slot_of(d, item.hash);

    if (slot->until == 0) {
        d->used++;
    }
    *slot = (struct oc_departed_slot){item.hash, oc_max(slot->until, item.until)};
}

/* A table that cannot grow gives up its keys, so that a rebuild always makes room. */
static void rebuild(struct oc_departed *d, uint64_t reached) {
    struct oc_departed old = *d;
    uint32_t live = 0, count = SLOTS_MIN;

    for (uint32_t i = 0; i < old.slot_count; i++) {
        if (old.slots[i].until > reached) {
            live++;
        }
    }
    while (count < 4 * live) {
        count *= 2;
    }
    d->slots = count <= OC_DEPARTED_SLOTS_MAX ? calloc(count, sizeof *d->slots) : NULL;
    d->used = 0;
    if (d->slots == NULL) {
        d->slot_count = 0;
        d->all_until = d->until;
    } else {
        d->slot_count = count;
        for (uint32_t i = 0; i < old.slot_count; i++) {
            if (old.slots[i].until > reached) {
                insert(d, old.slots[i]);
            }
        }
    }
    free(old.slots);
}

void oc_departed_add(struct oc_departed *d, uint64_t hash, uint64_t until, uint64_t reached) {
    if (until <= reached || until <= d->all_until) {
        return;
    }
    d->until = oc_max(d->until, until);
    if (d->used >= d->slot_count / 2) {
        rebuild(d, reached);
    }
    if (d->slots != NULL) {
        insert(d, (struct oc_departed_slot){hash, until});
    }
}

bool oc_departed_has(const struct oc_departed *d, uint64_t hash, uint64_t reached) {
    if (d->until <= reached) {
        return false;
    }
    return d->all_until > reached || (d->slots != NULL && slot_of(d, hash)->until > reached);
}

void oc_departed_done(struct oc_departed *d) {
    free(d->slots);
    *d = (struct oc_departed){0};
}
