/* The table of epochs: a sorted array, since it changes rarely. */
#include "core/kv/block/epochs.h"

#include <assert.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"

/* Left free by tenants, for the drops that other managers admit at the same time. */
#define SPARE_NAMES 64u

void oc_kv_epochs_done(struct oc_kv_epochs *t) {
    free(t->items);
    *t = (struct oc_kv_epochs){0};
}

static bool make_room(struct oc_kv_epochs *t) {
    if (t->count < t->capacity) {
        return true;
    }
    size_t capacity = oc_min(2 * t->capacity + 8, OC_KV_EPOCHS_MAX);
    struct oc_kv_epoch *items =
        capacity > t->count ? realloc(t->items, capacity * sizeof *items) : NULL;
    if (items == NULL) {
        return false;
    }
    t->items = items;
    t->capacity = capacity;
    return true;
}

size_t oc_kv_digest_position(const void *items, size_t count, size_t item_bytes,
                             const struct oc_kv_digest *name) {
    size_t low = 0, high = count;

    while (low < high) {
        size_t middle = (low + high) / 2;

        if (memcmp((const uint8_t *)items + middle * item_bytes, name, sizeof *name) < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

static_assert(offsetof(struct oc_kv_epoch, name) == 0, "epochs are found by their first bytes");

static size_t position(const struct oc_kv_epochs *t, const struct oc_kv_digest *name) {
    return oc_kv_digest_position(t->items, t->count, sizeof *t->items, name);
}

static bool is_at(const struct oc_kv_epochs *t, size_t at, const struct oc_kv_digest *name) {
    return at < t->count && memcmp(&t->items[at].name, name, sizeof *name) == 0;
}

uint64_t oc_kv_epochs_get(const struct oc_kv_epochs *t, const struct oc_kv_digest *name) {
    uint64_t highest = t->floor;

    if (name != NULL) {
        size_t at = position(t, name);

        return is_at(t, at, name) ? t->items[at].epoch : t->floor;
    }
    for (size_t i = 0; i < t->count; i++) {
        highest = t->items[i].epoch > highest ? t->items[i].epoch : highest;
    }
    return highest;
}

uint32_t oc_kv_epochs_mark(const struct oc_kv_epochs *t) {
    uint64_t hash = t->floor;

    if (!oc_kv_epochs_dropped(t, NULL, 0)) {
        return 1;
    }
    for (size_t i = 0; i < t->count; i++) {
        const struct oc_kv_epoch *e = &t->items[i];
        const struct oc_span name = {(const uint8_t *)&e->name, sizeof e->name};

        /* The shared tier's entries lie just above the floor, and are no drops. */
        if (e->epoch - 1 > t->floor) {
            hash += oc_hash_seeded(name, e->epoch);
        }
    }
    return (uint32_t)oc_hash_seeded(OC_SPAN_LIT("drops"), hash) | 2u;
}

static bool raise_floor(struct oc_kv_epochs *t, uint64_t epoch) {
    size_t kept = 0;

    if (epoch <= t->floor) {
        return false;
    }
    for (size_t i = 0; i < t->count; i++) {
        if (t->items[i].epoch > epoch) {
            t->items[kept++] = t->items[i];
        }
    }
    t->count = kept;
    t->floor = epoch;
    return true;
}

bool oc_kv_epochs_raise(struct oc_kv_epochs *t, const struct oc_kv_digest *name, uint64_t epoch) {
    if (name == NULL) {
        return raise_floor(t, epoch);
    }
    if (epoch <= oc_kv_epochs_get(t, name)) {
        return false;
    }
    size_t at = position(t, name);
    if (!is_at(t, at, name)) {
        if (!make_room(t)) {
            uint64_t highest = oc_kv_epochs_get(t, NULL);

            return raise_floor(t, epoch > highest ? epoch : highest);
        }
        memmove(&t->items[at + 1], &t->items[at], (t->count++ - at) * sizeof *t->items);
    }
    t->items[at] = (struct oc_kv_epoch){*name, epoch};
    return true;
}

bool oc_kv_epochs_merge(struct oc_kv_epochs *t, const struct oc_kv_epochs *other) {
    bool changed = raise_floor(t, other->floor);

    for (size_t i = 0; i < other->count; i++) {
        if (oc_kv_epochs_raise(t, &other->items[i].name, other->items[i].epoch)) {
            changed = true;
        }
    }
    return changed;
}

uint16_t oc_kv_epoch_tag(const char *tenant) {
    return (uint16_t)(1 + oc_hash_key(oc_span_str(tenant)) % UINT16_MAX);
}

uint64_t oc_kv_epochs_next(const struct oc_kv_epochs *t, uint16_t tag, uint64_t wall_ns) {
    uint64_t least = oc_kv_epochs_get(t, NULL) + 1;

    least = wall_ns > least ? wall_ns : least;
    return least + (uint16_t)(tag - least);
}

bool oc_kv_epochs_admit(const struct oc_kv_epochs *t, const struct oc_kv_digest *name, uint16_t tag,
                        size_t tenant_count, size_t limit) {
    size_t own = 0;

    if (t->count < limit / 2 || is_at(t, position(t, name), name)) {
        return true;
    }
    for (size_t i = 0; i < t->count; i++) {
        if ((uint16_t)t->items[i].epoch == tag) {
            own++;
        }
    }
    return t->count < limit - SPARE_NAMES && own < (limit / 2 - SPARE_NAMES) / tenant_count;
}

bool oc_kv_epochs_have_room(const struct oc_kv_epochs *t, const struct oc_kv_digest *name) {
    return name == NULL || t->count < OC_KV_DROPPED_NAMES_MAX || is_at(t, position(t, name), name);
}

struct oc_kv_digest oc_kv_epoch_digest(const struct oc_kv_digest *name, uint64_t epoch) {
    struct oc_kv_digest digest = *name;

    /* Names are SHA-256 digests: the other 24 bytes keep them apart. */
    oc_store64(digest.bytes, oc_load64(digest.bytes) ^ epoch);
    return digest;
}

static const char digits[16] = "0123456789abcdef";

struct oc_kv_digest_text oc_kv_digest_format(const struct oc_kv_digest *digest) {
    struct oc_kv_digest_text name = {{0}};

    for (size_t i = 0; i < sizeof *digest; i++) {
        name.text[2 * i] = digits[digest->bytes[i] >> 4];
        name.text[2 * i + 1] = digits[digest->bytes[i] & 15];
    }
    return name;
}

bool oc_kv_digest_parse(struct oc_span text, struct oc_kv_digest *ret) {
    for (size_t i = 0; text.len == 2 * sizeof *ret && i < sizeof *ret; i++) {
        const char *high = memchr(digits, text.p[2 * i], sizeof digits);
        const char *low = memchr(digits, text.p[2 * i + 1], sizeof digits);

        if (high == NULL || low == NULL) {
            return false;
        }
        ret->bytes[i] = (uint8_t)((high - digits) << 4 | (low - digits));
    }
    return text.len == 2 * sizeof *ret;
}
