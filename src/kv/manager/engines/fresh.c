/* Older blocks keep their place, because the drops will usually show that they are valid. An engine
 * that is refused one recomputes it, and its save then makes that key fresh. */
#include "kv/manager/engines/fresh.h"

#include <stdlib.h>

#include "core/kv/request/fill.h"

#define SLOTS    ((size_t)1 << 21)
#define KEYS_MAX (SLOTS / 2)

/* The slot that has this code, or the empty one that it would take. */
static uint64_t *slot_of(const struct oc_kv_fresh_keys *f, uint64_t code) {
    size_t at = code % SLOTS;

    while (f->codes[at] != 0 && f->codes[at] != code) {
        at = (at + 1) % SLOTS;
    }
    return &f->codes[at];
}

/* As for a prefetch over HTTP. That read would bring the older bytes back after their removal. */
static bool is_being_read(const struct oc_kv_requests *r, const struct oc_kv_namespace *ns,
                          struct oc_span hash) {
    for (size_t i = 0; i < r->tier_count; i++) {
        if (oc_kv_arrival_find(r->tiers[i], ns, hash) != NULL) {
            return true;
        }
    }
    return false;
}

static bool admit_key(struct oc_kv_fresh_keys *f, const struct oc_kv_requests *r,
                      enum oc_kv_fresh_use use, const struct oc_kv_namespace *ns,
                      struct oc_span hash) {
    uint64_t code = oc_kv_code(ns, hash), *slot = slot_of(f, code);

    if (*slot != 0) {
        return true;
    }
    struct oc_kv_block *block = oc_kv_store_find(r->store, ns, hash);
    bool has_older = block != NULL || oc_kv_entry_find(r->store, ns, hash) != NULL;
    if ((has_older && use == OC_KV_FRESH_READ) || is_being_read(r, ns, hash)) {
        return false;
    }
    if (block != NULL) {
        oc_kv_block_remove(block, OC_KV_REMOVE_CLEARED);
    }
    struct oc_kv_entry *entry = oc_kv_entry_find(r->store, ns, hash);
    if (entry != NULL) {
        oc_kv_entry_remove(r->store, entry);
    }
    *slot = code;
    f->count++;
    return true;
}

bool oc_kv_fresh_keys_admit(struct oc_kv_fresh_keys *f, const struct oc_kv_requests *r,
                            enum oc_kv_fresh_use use, const struct oc_kv_set_part *parts,
                            size_t part_count) {
    size_t key_count = 0;

    for (size_t i = 0; i < part_count; i++) {
        key_count += parts[i].keys.count;
    }
    OC_CHECK(use != OC_KV_FRESH_NO_USE && key_count <= KEYS_MAX);
    if (f->count + key_count > KEYS_MAX) {
        oc_kv_fresh_keys_done(f);
    }
    if (f->codes == NULL && (f->codes = calloc(SLOTS, sizeof *f->codes)) == NULL) {
        return false;
    }
    for (size_t i = 0; i < part_count; i++) {
        for (struct oc_kv_keys keys = parts[i].keys; keys.count > 0;) {
            if (!admit_key(f, r, use, parts[i].ns, oc_kv_keys_next(&keys))) {
                return false;
            }
        }
    }
    return true;
}

void oc_kv_fresh_keys_done(struct oc_kv_fresh_keys *f) {
    free(f->codes);
    *f = (struct oc_kv_fresh_keys){0};
}
