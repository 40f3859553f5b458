/* Namespaces, and their drops. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "core/kv/block/private.h"

/* One step of a sweep passes so many blocks, of which a dropped one counts this many times. */
#define SWEEP_BLOCKS 16384u
#define DISCARD_COST 8u

/* ---- namespaces ---- */

static struct oc_span digest_span(const struct oc_kv_digest *digest) {
    return oc_span(digest, sizeof *digest);
}

struct oc_kv_namespace *oc_kv_namespace_find(const struct oc_kv_store *s,
                                             const struct oc_kv_digest *digest) {
    return oc_map_find(&s->namespaces, digest_span(digest));
}

static int check_geometry(const struct oc_kv_store *s, const uint64_t *slot_bytes,
                          size_t slot_count, struct oc_error *err) {
    uint64_t total = 0;

    if (slot_count == 0 || slot_count > OC_KV_BLOCK_SLOTS_MAX) {
        return oc_error_set(err, OC_E_INVALID, "a block cannot have %zu slots", slot_count);
    }
    for (size_t i = 0; i < slot_count; i++) {
        if (slot_bytes[i] == 0 || !oc_add_ok(total, slot_bytes[i], &total)) {
            return oc_error_set(err, OC_E_INVALID, "slot %zu cannot have %" PRIu64 " bytes", i,
                                slot_bytes[i]);
        }
    }
    if (total > s->extents.capacity) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "a block of %" PRIu64
                            " bytes does not fit the manager's pool of %" PRIu64
                            " bytes (raise --pool-size)",
                            total, s->extents.capacity);
    }
    return 0;
}

static bool has_geometry(const struct oc_kv_namespace *ns, const uint64_t *slot_bytes,
                         size_t slot_count) {
    bool same = ns->slot_count == slot_count;

    for (size_t i = 0; same && i < slot_count; i++) {
        same = ns->slot_offsets[i + 1] - ns->slot_offsets[i] == slot_bytes[i];
    }
    return same;
}

int oc_kv_namespace_ref(struct oc_kv_store *s, const struct oc_kv_digest *name,
                        const uint64_t *slot_bytes, size_t slot_count, struct oc_kv_namespace **ret,
                        struct oc_error *err) {
    uint64_t epoch = oc_kv_epochs_get(&s->epochs, name);
    const struct oc_kv_digest digest = oc_kv_epoch_digest(name, epoch);
    struct oc_kv_namespace *ns = oc_kv_namespace_find(s, &digest);
    int r = check_geometry(s, slot_bytes, slot_count, err);

    if (r != 0) {
        return r;
    }
    if (ns != NULL && !has_geometry(ns, slot_bytes, slot_count)) {
        return oc_error_set(err, OC_E_INVALID, "the namespace exists with other slot sizes");
    }
    if (ns == NULL) {
        ns = calloc(1, sizeof *ns + (slot_count + 1) * sizeof(uint64_t));
        if (ns == NULL) {
            return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a namespace");
        }
        ns->digest = digest;
        ns->name = *name;
        ns->store = s;
        ns->epoch = epoch;
        ns->seed = oc_hash_seeded(digest_span(&digest), s->seed);
        ns->slot_count = (uint32_t)slot_count;
        for (size_t i = 0; i < slot_count; i++) {
            ns->slot_offsets[i + 1] = ns->slot_offsets[i] + slot_bytes[i];
        }
        ns->block_bytes = ns->slot_offsets[slot_count];
        if (oc_map_put(&s->namespaces, digest_span(&ns->digest), ns, NULL) != 0) {
            free(ns);
            return oc_error_set(err, OC_E_EXHAUSTED,
                                "the manager already has %u namespaces that are open or have "
                                "blocks (POST /cache/memory/cleanup drops the blocks)",
                                OC_KV_NAMESPACES_MAX);
        }
    }
    ns->refs++;
    *ret = ns;
    return 0;
}

static void move_to_share(struct oc_kv_namespace *ns, uint8_t share) {
    if (ns->share != share) {
        ns->store->shares[share].namespaces++;
        ns->share = share;
        oc_kv_store_notify(ns->store, OC_KV_ON_NAMESPACE, &(struct oc_kv_store_event){.ns = ns});
    }
    ns->charged = true;
}

/* Share 0 leaves every other share half of its equal part. */
static bool crowds_others(const struct oc_kv_store *s) {
    uint64_t reserved = OC_KV_NAMESPACES_MAX / 2 / s->share_count, needed = s->namespaces.count;

    for (size_t i = 1; i < s->share_count; i++) {
        needed += reserved > s->shares[i].namespaces ? reserved - s->shares[i].namespaces : 0;
    }
    return needed > OC_KV_NAMESPACES_MAX;
}

int oc_kv_namespace_charge(struct oc_kv_namespace *ns, uint8_t share, struct oc_error *err) {
    const struct oc_kv_share *to = &ns->store->shares[share];

    if (share == 0 && ns->refs == 1 && crowds_others(ns->store)) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "the remaining namespaces are reserved for other tenants");
    }
    if (ns->share == share) {
        ns->charged = true;
        return 0;
    }
    OC_CHECK(ns->share == 0 && share < ns->store->share_count);
    if (ns->block_bytes > to->quota_bytes) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "a block of %" PRIu64
                            " bytes does not fit the tenant's quota of %" PRIu64 " bytes",
                            ns->block_bytes, to->quota_bytes);
    }
    if (to->namespaces >= OC_KV_NAMESPACES_MAX / ns->store->share_count) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "the tenant already has %" PRIu64
                            " namespaces that are open or have blocks",
                            to->namespaces);
    }
    move_to_share(ns, share);
    return 0;
}

void oc_kv_namespace_add_ref(struct oc_kv_namespace *ns) {
    OC_CHECK(ns->refs > 0);
    ns->refs++;
}

void oc_kv_namespace_set_model(struct oc_kv_namespace *ns, struct oc_span model) {
    free(ns->model);
    ns->model = strndup((const char *)model.p, model.len);
}

void oc_kv_namespace_set_layout_due(struct oc_kv_namespace *ns, uint64_t due_ns) {
    ns->layout_due_ns = due_ns;
}

void oc_kv_namespace_unref(struct oc_kv_store *s, struct oc_kv_namespace *ns) {
    OC_CHECK(ns->refs > 0);
    if (--ns->refs == 0) {
        OC_CHECK(ns->dropped || oc_map_remove(&s->namespaces, digest_span(&ns->digest)) == ns);
        if (ns->share != 0) {
            s->shares[ns->share].namespaces--;
        }
        free(ns->model);
        free(ns);
    }
}

int oc_kv_namespace_renew(struct oc_kv_namespace **ns, struct oc_error *err) {
    struct oc_kv_namespace *old = *ns;

    if (!old->dropped) {
        return 0;
    }
    uint64_t *slot_bytes = calloc(old->slot_count, sizeof *slot_bytes);
    if (slot_bytes == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a namespace");
    }
    for (size_t i = 0; i < old->slot_count; i++) {
        slot_bytes[i] = old->slot_offsets[i + 1] - old->slot_offsets[i];
    }
    int r = oc_kv_namespace_ref(old->store, &old->name, slot_bytes, old->slot_count, ns, err);
    free(slot_bytes);
    if (r == 0) {
        if (old->charged) {
            (*ns)->charged = true;
        }
        if (old->model != NULL && (*ns)->model == NULL) {
            oc_kv_namespace_set_model(*ns, oc_span_str(old->model));
        }
        if (old->share != 0) {
            move_to_share(*ns, old->share);
        }
        oc_kv_namespace_unref(old->store, old);
    }
    return r;
}

uint64_t oc_kv_pool_bytes(const struct oc_kv_namespace *ns) {
    uint64_t align = ns->store->align_bytes;

    return oc_max((ns->block_bytes + align - 1) / align * align, OC_KV_BLOCK_BYTES_MIN);
}

/* ---- drops ---- */

/* False at the end of the pool. */
static bool discard_dropped(struct oc_kv_store *s) {
    for (size_t work = 0; s->sweep.next != NULL && work < SWEEP_BLOCKS; work++) {
        struct oc_kv_block *b = oc_kv_scan_block(s, &s->sweep);

        if (b->ns->dropped) {
            oc_kv_block_remove(b, OC_KV_REMOVE_DROPPED);
            work += DISCARD_COST - 1;
        }
    }
    return s->sweep.next != NULL;
}

/* A pass is never restarted, so that a series of drops cannot keep it from its end. */
bool oc_kv_store_sweep(struct oc_kv_store *s) {
    if (s->sweeping_version == 0 && s->dropped_version > s->swept_version) {
        s->sweeping_version = s->epochs_version;
        oc_kv_scan_begin(s, &s->sweep);
        s->sweep.internal = true;
    }
    if (s->sweeping_version != 0 && !discard_dropped(s)) {
        oc_kv_scan_end(&s->sweep);
        s->swept_version = s->sweeping_version;
        s->sweeping_version = 0;
    }
    if (s->dropped_version <= s->swept_version) {
        s->swept_version = s->epochs_version;
    }
    return s->swept_version < s->epochs_version;
}

struct oc_kv_epochs *oc_kv_store_edit_epochs(struct oc_kv_store *s) {
    return &s->epochs;
}

void oc_kv_store_apply_epochs(struct oc_kv_store *s) {
    struct oc_kv_namespace *dropped[OC_KV_NAMESPACES_MAX];
    size_t count = 0;
    struct oc_span key;
    void *value;

    s->epochs_version++;
    for (size_t at = 0; oc_map_next(&s->namespaces, &at, &key, &value);) {
        struct oc_kv_namespace *ns = value;

        if (ns->epoch != oc_kv_epochs_get(&s->epochs, &ns->name)) {
            dropped[count++] = ns;
        }
    }
    for (size_t i = 0; i < count; i++) {
        OC_CHECK(oc_map_remove(&s->namespaces, digest_span(&dropped[i]->digest)) == dropped[i]);
        dropped[i]->dropped = true;
        oc_kv_store_notify(s, OC_KV_ON_NAMESPACE, &(struct oc_kv_store_event){.ns = dropped[i]});
    }
    if (count > 0) {
        s->dropped_version = s->epochs_version;
    }
    if (s->sweeping_version == 0) {
        (void)oc_kv_store_sweep(s); /* the caller goes on with it */
    }
    oc_kv_store_notify(s, OC_KV_ON_EPOCHS, &(struct oc_kv_store_event){0});
}
