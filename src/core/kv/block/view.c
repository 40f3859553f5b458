/* Read access to the store's private struct. */
#include "core/kv/block/private.h"

uint64_t oc_kv_store_capacity(const struct oc_kv_store *s) {
    return s->extents.capacity;
}

uint64_t oc_kv_store_used(const struct oc_kv_store *s) {
    return s->extents.used;
}

uint64_t oc_kv_store_largest_gap(const struct oc_kv_store *s) {
    return oc_extents_largest(&s->extents);
}

uint64_t oc_kv_store_lost_bytes(const struct oc_kv_store *s) {
    return s->tree.lost_bytes;
}

uint64_t oc_kv_store_lost_entry_bytes(const struct oc_kv_store *s) {
    return s->ssd.tree.lost_bytes;
}

const struct oc_kv_store_stats *oc_kv_store_stats(const struct oc_kv_store *s) {
    return &s->stats;
}

const struct oc_kv_epochs *oc_kv_store_epochs(const struct oc_kv_store *s) {
    return &s->epochs;
}

const struct oc_map *oc_kv_store_namespaces(const struct oc_kv_store *s) {
    return &s->namespaces;
}

size_t oc_kv_store_share_count(const struct oc_kv_store *s) {
    return s->share_count;
}

const struct oc_kv_share *oc_kv_store_share(const struct oc_kv_store *s, size_t share) {
    OC_CHECK(share < s->share_count);
    return &s->shares[share];
}

const struct oc_kv_order *oc_kv_store_order(const struct oc_kv_store *s, size_t share) {
    OC_CHECK(share < s->share_count);
    return &s->orders[share];
}

const struct oc_kv_order *oc_kv_store_entry_order(const struct oc_kv_store *s, size_t share) {
    OC_CHECK(share < s->share_count);
    return &s->ssd.orders[share];
}

uint64_t oc_kv_store_seed(const struct oc_kv_store *s) {
    return s->seed;
}

uint64_t oc_kv_store_sequence(const struct oc_kv_store *s) {
    return s->sequence;
}

size_t oc_kv_store_unproven_gaps(const struct oc_kv_store *s) {
    return s->unproven_gaps;
}

enum oc_kv_gc_cause oc_kv_store_gc_urgency(const struct oc_kv_store *s) {
    return oc_kv_gc_urgency(&s->gc);
}

uint64_t oc_kv_store_epochs_version(const struct oc_kv_store *s) {
    return s->epochs_version;
}

uint64_t oc_kv_store_dropped_version(const struct oc_kv_store *s) {
    return s->dropped_version;
}

uint64_t oc_kv_store_swept_version(const struct oc_kv_store *s) {
    return s->swept_version;
}

uint64_t oc_kv_store_scattered(const struct oc_kv_store *s, uint64_t bytes) {
    return s->extents.capacity - s->extents.used - oc_extents_usable(&s->extents, bytes);
}
