/* The table of labels: a sorted array, since it changes rarely. */
#include "core/kv/block/labels.h"

#include <assert.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "core/kv/block/private.h"

const struct oc_kv_labels *oc_kv_store_labels(const struct oc_kv_store *s) {
    return &s->labels;
}

static_assert(offsetof(struct oc_kv_label, name) == 0, "labels are found by their first bytes");

static size_t position(const struct oc_kv_labels *t, const struct oc_kv_digest *name) {
    return oc_kv_digest_position(t->items, t->count, sizeof *t->items, name);
}

const struct oc_kv_label *oc_kv_store_find_label(const struct oc_kv_store *s,
                                                 const struct oc_kv_digest *name) {
    const struct oc_kv_labels *t = &s->labels;
    size_t at = position(t, name);

    if (at == t->count || memcmp(&t->items[at].name, name, sizeof *name) != 0) {
        return NULL;
    }
    return &t->items[at];
}

static bool is_in_store(const struct oc_kv_store *s, const struct oc_kv_digest *name) {
    const struct oc_kv_digest digest = oc_kv_epoch_digest(name, oc_kv_epochs_get(&s->epochs, name));

    return oc_kv_namespace_find(s, &digest) != NULL;
}

static void forget_oldest(struct oc_kv_store *s) {
    struct oc_kv_labels *t = &s->labels;
    size_t oldest = t->count;

    for (size_t i = 0; i < t->count; i++) {
        if ((oldest == t->count || t->items[i].version < t->items[oldest].version) &&
            !is_in_store(s, &t->items[i].name)) {
            oldest = i;
        }
    }
    OC_CHECK(oldest < t->count); /* the table is larger than that of the namespaces */
    t->count--;
    memmove(&t->items[oldest], &t->items[oldest + 1], (t->count - oldest) * sizeof *t->items);
}

static bool make_room(struct oc_kv_store *s) {
    struct oc_kv_labels *t = &s->labels;

    if (t->count == OC_KV_LABELS_MAX) {
        forget_oldest(s);
    }
    if (t->count < t->capacity) {
        return true;
    }
    size_t capacity = oc_min(2 * t->capacity + 8, OC_KV_LABELS_MAX);
    struct oc_kv_label *items = realloc(t->items, capacity * sizeof *items);
    if (items == NULL) {
        return false;
    }
    t->items = items;
    t->capacity = capacity;
    return true;
}

void oc_kv_store_add_label(struct oc_kv_store *s, const struct oc_kv_digest *name,
                           const struct oc_kv_digest *model) {
    struct oc_kv_labels *t = &s->labels;
    bool is_new = oc_kv_store_find_label(s, name) == NULL;

    if (is_new && !make_room(s)) {
        return;
    }
    size_t at = position(t, name);
    struct oc_kv_label *label = &t->items[at];
    if (is_new) {
        memmove(label + 1, label, (t->count++ - at) * sizeof *label);
        *label = (struct oc_kv_label){.name = *name};
    }
    for (size_t i = 0; i < label->model_count; i++) {
        if (memcmp(&label->models[i], model, sizeof *model) == 0) {
            return;
        }
    }
    if (label->model_count == OC_KV_LABEL_MODELS) {
        memmove(label->models, label->models + 1, --label->model_count * sizeof *model);
    }
    label->models[label->model_count++] = *model;
    label->version = ++t->version;
    oc_kv_store_notify(s, OC_KV_ON_LABEL, &(struct oc_kv_store_event){0});
}
