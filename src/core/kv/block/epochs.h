/* The record of dropped namespaces. Dropping one raises its epoch, and the epoch is part of the
 * digest that names its blocks, so managers exchange blocks only within one epoch. Epochs never
 * fall, and two tables merge to the higher epoch of each name. */
#ifndef OC_CORE_KV_BLOCK_EPOCHS_H
#define OC_CORE_KV_BLOCK_EPOCHS_H

#include "core/kv/block/key.h"

/* No further name is admitted to a table of this size. */
#define OC_KV_DROPPED_NAMES_MAX 65536u
/* The rest is for the names that other managers admit at the same time. A full table still fits a
 * message between managers. */
#define OC_KV_EPOCHS_MAX 98304u

struct oc_kv_epoch {
    struct oc_kv_digest name;
    uint64_t epoch;
};

/* Zeroed, nothing has been dropped. */
struct oc_kv_epochs {
    uint64_t floor; /* the epoch of every name that is not listed */
    size_t count, capacity;
    struct oc_kv_epoch *items; /* sorted by name; each is above the floor */
};

/* Leaves it zeroed. */
void oc_kv_epochs_done(struct oc_kv_epochs *t);

/* Of one name, or with NULL the highest of all. */
uint64_t oc_kv_epochs_get(const struct oc_kv_epochs *t, const struct oc_kv_digest *name);
/* Raises one name, or with NULL all of them, to at least `epoch`. A drop must not be lost, so
 * without memory, or beyond OC_KV_EPOCHS_MAX, a new name raises all. Returns whether anything
 * changed. */
bool oc_kv_epochs_raise(struct oc_kv_epochs *t, const struct oc_kv_digest *name, uint64_t epoch);
bool oc_kv_epochs_merge(struct oc_kv_epochs *t, const struct oc_kv_epochs *other);
/* A hash of the drops. It is 1 if nothing was ever dropped, and otherwise higher. */
uint32_t oc_kv_epochs_mark(const struct oc_kv_epochs *t);

/* Whether a name, or with NULL any, was dropped after `epoch`. An entry that is just one above is
 * no drop, but a mark of the shared tier; see core/kv/shared/root.h. */
static inline bool oc_kv_epochs_dropped(const struct oc_kv_epochs *t,
                                        const struct oc_kv_digest *name, uint64_t epoch) {
    uint64_t last = oc_kv_epochs_get(t, name);

    return last > epoch && (name != NULL || last - 1 > epoch);
}

/* The low bits of an epoch say who dropped the name. They travel and are stored with it, so every
 * manager can count a tenant's names, also after a restart. The operator's tag is 0. */
uint16_t oc_kv_epoch_tag(const char *tenant);
/* An epoch with this tag that is above all in the table, and not before the wall clock. */
uint64_t oc_kv_epochs_next(const struct oc_kv_epochs *t, uint16_t tag, uint64_t wall_ns);
/* Whether one of `tenant_count` tenants may drop this name, if the table should stay within `limit`
 * names. The first half is for anyone, and most of the rest is reserved in equal parts. No tenant
 * can make it overflow. */
bool oc_kv_epochs_admit(const struct oc_kv_epochs *t, const struct oc_kv_digest *name, uint16_t tag,
                        size_t tenant_count, size_t limit);
/* Whether the operator may drop this name, or with NULL all. */
bool oc_kv_epochs_have_room(const struct oc_kv_epochs *t, const struct oc_kv_digest *name);

/* The digest of a name's blocks. In epoch 0 it is the name itself. */
struct oc_kv_digest oc_kv_epoch_digest(const struct oc_kv_digest *name, uint64_t epoch);

/* In an array whose items begin with a name and are sorted by it: the index of the first item that
 * is not before `name`. */
size_t oc_kv_digest_position(const void *items, size_t count, size_t item_bytes,
                             const struct oc_kv_digest *name);

/* A name as operators see it: 64 hexadecimal digits. */
struct oc_kv_digest_text {
    char text[2 * sizeof(struct oc_kv_digest) + 1];
};
struct oc_kv_digest_text oc_kv_digest_format(const struct oc_kv_digest *digest);
bool oc_kv_digest_parse(struct oc_span text, struct oc_kv_digest *ret);

#endif
