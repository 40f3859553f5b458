/* Linear hashing (Litwin, 1980) with chains. The buckets lie in segments of doubling size, which
 * are never copied and are touched only as buckets come into use. There are at most three buckets
 * for two replicas. */
#include "core/kv/catalog/table.h"

#include <stdlib.h>

#include "base/check.h"

#define SPLITS_AHEAD 2u

static unsigned floor_log2(size_t n) {
    return 63u - (unsigned)__builtin_clzll(n);
}

/* The bucket that bucket `n` was split from, which is also its position in its segment. */
static size_t parent_of(size_t n) {
    return n - ((size_t)1 << floor_log2(n));
}

static uint32_t *bucket_at(struct oc_kv_table *t, size_t n) {
    return n == 0 ? &t->first_bucket : &t->segments[floor_log2(n)][parent_of(n)];
}

static uint32_t *bucket_of(struct oc_kv_table *t, uint64_t id) {
    size_t mask = ((size_t)2 << floor_log2(t->buckets)) - 1;
    size_t n = oc_kv_mix(id ^ t->seed) & mask;

    return bucket_at(t, n < t->buckets ? n : n & (mask >> 1));
}

static uint32_t *next_of(const struct oc_kv_table *t, uint32_t replica) {
    return &oc_kv_record_at(t->all, replica)->next[t->kind];
}

static void push(struct oc_kv_table *t, uint32_t replica) {
    uint32_t *bucket = bucket_of(t, oc_kv_record_at(t->all, replica)->id);

    *next_of(t, replica) = *bucket;
    *bucket = replica;
}

static void push_chain(struct oc_kv_table *t, uint32_t chain) {
    while (chain != 0) {
        uint32_t replica = chain;

        chain = *next_of(t, replica);
        push(t, replica);
    }
}

static void grow(struct oc_kv_table *t) {
    size_t n = t->buckets;
    unsigned segment = floor_log2(n);

    if (parent_of(n) == 0) {
        if (segment == OC_KV_TABLE_SEGMENTS) {
            return;
        }
        t->segments[segment] = malloc(n * sizeof(uint32_t));
        if (t->segments[segment] == NULL) {
            return;
        }
    }
    t->buckets++;
    uint32_t chain = *bucket_at(t, parent_of(n));
    *bucket_at(t, n) = *bucket_at(t, parent_of(n)) = 0;
    push_chain(t, chain);
    /* Buckets split in order, so the replicas of the next splits are known. */
    chain = *bucket_at(t, parent_of(n + SPLITS_AHEAD) % n);
    if (chain != 0) {
        __builtin_prefetch(oc_kv_record_at(t->all, chain));
    }
}

static void shrink(struct oc_kv_table *t) {
    size_t n = --t->buckets;

    push_chain(t, *bucket_at(t, n));
    if (parent_of(n) == 0) {
        free(OC_TAKE(t->segments[floor_log2(n)]));
    }
}

void oc_kv_table_init(struct oc_kv_table *t, enum oc_kv_table_kind kind,
                      const struct oc_kv_records *all, uint64_t seed) {
    *t = (struct oc_kv_table){.buckets = 1, .seed = seed, .kind = kind, .all = all};
}

uint32_t oc_kv_table_find(struct oc_kv_table *t, uint64_t id) {
    uint32_t replica = *bucket_of(t, id);

    while (replica != 0 && oc_kv_record_at(t->all, replica)->id != id) {
        replica = *next_of(t, replica);
    }
    return replica;
}

void oc_kv_table_prefetch(struct oc_kv_table *t, uint64_t id, bool replica) {
    const uint32_t *bucket = bucket_of(t, id);

    if (!replica) {
        __builtin_prefetch(bucket);
    } else if (*bucket != 0) {
        __builtin_prefetch(oc_kv_record_at(t->all, *bucket));
    }
}

void oc_kv_table_add(struct oc_kv_table *t, uint32_t replica) {
    OC_DCHECK(oc_kv_table_find(t, oc_kv_record_at(t->all, replica)->id) == 0);
    push(t, replica);
    if (++t->count > t->buckets) {
        grow(t);
    }
}

void oc_kv_table_remove(struct oc_kv_table *t, uint32_t replica) {
    uint32_t *link = bucket_of(t, oc_kv_record_at(t->all, replica)->id);

    while (*link != replica) {
        OC_CHECK(*link != 0);
        link = next_of(t, *link);
    }
    *link = *next_of(t, replica);
    t->count--;
    while (t->buckets > 1 && t->buckets > t->count + t->count / 2) {
        shrink(t);
    }
}
