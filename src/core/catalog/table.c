/* Linear hashing (Litwin, 1980) with chains. The buckets lie in segments of doubling size, which
 * are never copied and are touched only as buckets come into use. There are at most two buckets
 * for each replica. */
#include "core/catalog/table.h"

#include <stdlib.h>

static unsigned floor_log2(size_t n) {
    return 63u - (unsigned)__builtin_clzll(n);
}

/* The bucket that bucket `n` was split from, which is also its position in its segment. */
static size_t parent_of(size_t n) {
    return n - ((size_t)1 << floor_log2(n));
}

static struct oc_kv_replica **bucket_at(struct oc_kv_table *t, size_t n) {
    return n == 0 ? &t->first_bucket : &t->segments[floor_log2(n)][parent_of(n)];
}

static struct oc_kv_replica **bucket_of(struct oc_kv_table *t, uint64_t id) {
    size_t mask = ((size_t)2 << floor_log2(t->buckets)) - 1;
    size_t n = oc_kv_mix(id ^ t->seed) & mask;

    return bucket_at(t, n < t->buckets ? n : n & (mask >> 1));
}

static void push(struct oc_kv_table *t, struct oc_kv_replica *r) {
    struct oc_kv_replica **bucket = bucket_of(t, r->id);

    r->next[t->kind] = *bucket;
    *bucket = r;
}

static void push_chain(struct oc_kv_table *t, struct oc_kv_replica *chain) {
    while (chain != NULL) {
        struct oc_kv_replica *r = chain;

        chain = r->next[t->kind];
        push(t, r);
    }
}

static void grow(struct oc_kv_table *t) {
    size_t n = t->buckets;
    unsigned segment = floor_log2(n);

    if (parent_of(n) == 0) {
        if (segment == OC_KV_TABLE_SEGMENTS) {
            return;
        }
        t->segments[segment] = malloc(n * sizeof(void *));
        if (t->segments[segment] == NULL) {
            return;
        }
    }
    t->buckets++;
    *bucket_at(t, n) = NULL;
    push_chain(t, OC_TAKE(*bucket_at(t, parent_of(n))));
}

static void shrink(struct oc_kv_table *t) {
    size_t n = --t->buckets;

    push_chain(t, *bucket_at(t, n));
    if (parent_of(n) == 0) {
        free(OC_TAKE(t->segments[floor_log2(n)]));
    }
}

void oc_kv_table_init(struct oc_kv_table *t, enum oc_kv_table_kind kind, uint64_t seed) {
    *t = (struct oc_kv_table){.buckets = 1, .seed = seed, .kind = kind};
}

struct oc_kv_replica *oc_kv_table_find(struct oc_kv_table *t, uint64_t id) {
    struct oc_kv_replica *r = *bucket_of(t, id);

    while (r != NULL && r->id != id) {
        r = r->next[t->kind];
    }
    return r;
}

void oc_kv_table_add(struct oc_kv_table *t, struct oc_kv_replica *r) {
    OC_DCHECK(oc_kv_table_find(t, r->id) == NULL);
    push(t, r);
    if (++t->count > t->buckets) {
        grow(t);
    }
}

void oc_kv_table_remove(struct oc_kv_table *t, struct oc_kv_replica *r) {
    struct oc_kv_replica **link = bucket_of(t, r->id);

    while (*link != r) {
        OC_CHECK(*link != NULL);
        link = &(*link)->next[t->kind];
    }
    *link = r->next[t->kind];
    t->count--;
    while (t->buckets > 1 && t->buckets > 2 * t->count) {
        shrink(t);
    }
}

struct oc_kv_replica *oc_kv_table_any(struct oc_kv_table *t) {
    while (t->buckets > 1 && *bucket_at(t, t->buckets - 1) == NULL) {
        shrink(t);
    }
    return *bucket_at(t, t->buckets - 1);
}
