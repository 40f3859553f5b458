/* Replicas of one owner in order of age, internal to the directory. A snapshot brings them in any
 * order, so this is a heap. */
#ifndef OC_CORE_KV_CATALOG_AGES_H
#define OC_CORE_KV_CATALOG_AGES_H

#include "core/kv/catalog/records.h"

struct oc_kv_age {
    uint32_t tick, replica;
};

#define OC_KV_PAGE_AGES 1024u

/* All zero is empty. The slots lie in pages, so growth copies at most the first page. */
struct oc_kv_ages {
    struct oc_kv_age **pages;
    size_t count, capacity;
};

/* Position 0 is the oldest. */
static inline struct oc_kv_age *oc_kv_age_at(const struct oc_kv_ages *a, size_t position) {
    return &a->pages[position / OC_KV_PAGE_AGES][position % OC_KV_PAGE_AGES];
}

/* An owner's clock is its sequence. A shard gets about one record of the owner in each tick. */
static inline uint32_t oc_kv_tick(uint64_t sequence) {
    return (uint32_t)(sequence / OC_KV_SHARDS);
}

/* Ticks wrap around. oc_kv_ages_limit keeps them near enough to compare. */
static inline bool oc_kv_tick_before(uint32_t a, uint32_t b) {
    return (int32_t)(a - b) < 0;
}

static inline uint32_t oc_kv_tick_limited(uint32_t tick, uint32_t now) {
    return now - tick > UINT32_C(1) << 30 ? now - (UINT32_C(1) << 29) : tick;
}

void oc_kv_ages_done(struct oc_kv_ages *a);
/* Makes room for one oc_kv_ages_add. False without memory. */
bool oc_kv_ages_reserve(struct oc_kv_ages *a);
/* These keep the `position` of every replica up to date. */
void oc_kv_ages_add(struct oc_kv_ages *a, const struct oc_kv_records *all, struct oc_kv_age age);
void oc_kv_ages_set(struct oc_kv_ages *a, const struct oc_kv_records *all, size_t position,
                    struct oc_kv_age age);
/* Makes the oldest replica younger if its age nears the wrap. Call it about once in a tick. */
void oc_kv_ages_limit(struct oc_kv_ages *a, const struct oc_kv_records *all, uint32_t now);
void oc_kv_ages_remove(struct oc_kv_ages *a, const struct oc_kv_records *all, size_t position);

#endif
