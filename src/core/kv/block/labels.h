/* Which models each namespace has belonged to, so that the drop of a model finds them all. A model
 * is known by the digest under which it is dropped. A label outlasts its namespace's blocks here,
 * because other tiers and hosts may still have some. */
#ifndef OC_CORE_KV_BLOCK_LABELS_H
#define OC_CORE_KV_BLOCK_LABELS_H

#include "core/kv/block/store.h"

/* Engines can serve one identity under several names. A further one replaces the oldest. */
#define OC_KV_LABEL_MODELS 4u
/* A further label replaces the oldest whose namespace is not in the store. */
#define OC_KV_LABELS_MAX (2 * (size_t)OC_KV_NAMESPACES_MAX)

struct oc_kv_label {
    struct oc_kv_digest name;
    struct oc_kv_digest models[OC_KV_LABEL_MODELS]; /* the oldest first */
    size_t model_count;
    uint64_t version; /* of the table, when it last changed */
};

struct oc_kv_labels {
    struct oc_kv_label *items; /* sorted by name */
    size_t count, capacity;
    uint64_t version; /* counts the changes */
};

const struct oc_kv_labels *oc_kv_store_labels(const struct oc_kv_store *s);
/* NULL, or valid until the next change. */
const struct oc_kv_label *oc_kv_store_find_label(const struct oc_kv_store *s,
                                                 const struct oc_kv_digest *name);
/* Emits OC_KV_ON_LABEL if it is new. Without memory, the namespace stays unnamed. */
void oc_kv_store_add_label(struct oc_kv_store *s, const struct oc_kv_digest *name,
                           const struct oc_kv_digest *model);

#endif
