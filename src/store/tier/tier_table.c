/* The hash table of a part. Buckets of one line; an entry whose bucket is full lies in one of the
 * next, and the buckets that it passed count it, so that a search ends at the first that nothing
 * passed, and removing leaves no marks. In a small table that has aged, every bucket can be passed
 * at once, so a search also ends when it has seen them all. */
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/err.h"
#include "store/tier/tier_impl.h"

#define BUCKETS_MIN    8u
#define BUCKETS_MAX    (1u << 27)
#define GHOST_A_BUCKET 4u /* remembered keys; about as many as the table has entries */
#define PREFETCH_LINES 3u /* header, a short key, and a value that is not much longer */
#define HUGE_PAGE      ((size_t)2 << 20)

static uint64_t bytes_of(uint64_t buckets) {
    return buckets * (sizeof(struct oc_tier_bucket) + GHOST_A_BUCKET * sizeof(uint32_t));
}

uint64_t tier_table_bytes(const struct oc_tier_part *p) {
    return bytes_of((uint64_t)p->bucket_mask + 1);
}

static struct oc_tier_bucket *buckets_new(size_t n) {
    size_t bytes = n * sizeof(struct oc_tier_bucket);
    struct oc_tier_bucket *b = aligned_alloc(bytes >= HUGE_PAGE ? HUGE_PAGE : 64, bytes);

    if (b == NULL) {
        return NULL;
    }
    if (bytes >= HUGE_PAGE) {
        (void)madvise(b, bytes, MADV_HUGEPAGE); /* only faster */
    }
    memset(b, 0, bytes);
    return b;
}

int tier_table_init(struct oc_tier_part *p) {
    p->buckets = buckets_new(BUCKETS_MIN);
    p->bucket_mask = BUCKETS_MIN - 1;
    if (p->buckets == NULL || oc_ghost_init(&p->ghost, BUCKETS_MIN * GHOST_A_BUCKET) != 0) {
        free(p->buckets);
        return OC_E_EXHAUSTED;
    }
    atomic_fetch_add(&p->tier->table_bytes, tier_table_bytes(p));
    return 0;
}

void tier_table_done(struct oc_tier_part *p) {
    atomic_fetch_sub(&p->tier->table_bytes, tier_table_bytes(p));
    oc_ghost_done(&p->ghost);
    free(p->buckets);
}

static void put_slot(struct oc_tier_bucket *buckets, uint32_t mask, uint64_t slot) {
    uint32_t at = (uint32_t)(slot >> TIER_HANDLE_BITS) & mask;

    for (uint32_t seen = 0;; seen++, at = (at + 1) & mask) {
        OC_CHECK(seen <= mask); /* the table is never full */
        for (unsigned i = 0; i < TIER_SLOTS; i++) {
            if (buckets[at].slots[i] == 0) {
                buckets[at].slots[i] = slot;
                return;
            }
        }
        buckets[at].passed++;
    }
}

static int grow(struct oc_tier_part *p) {
    uint64_t n = ((uint64_t)p->bucket_mask + 1) * 2;
    struct oc_tier_bucket *b = n <= BUCKETS_MAX ? buckets_new(n) : NULL;
    struct oc_ghost ghost;

    if (b == NULL || oc_ghost_init(&ghost, n * GHOST_A_BUCKET) != 0) {
        free(b);
        return OC_E_EXHAUSTED;
    }
    for (uint64_t i = 0; i <= p->bucket_mask; i++) {
        for (unsigned k = 0; k < TIER_SLOTS; k++) {
            if (p->buckets[i].slots[k] != 0) {
                put_slot(b, (uint32_t)n - 1, p->buckets[i].slots[k]);
            }
        }
    }
    free(p->buckets);
    oc_ghost_done(&p->ghost);
    p->ghost = ghost; /* what was remembered is not worth carrying over: the part was growing */
    atomic_fetch_add(&p->tier->table_bytes, bytes_of(n) - tier_table_bytes(p));
    /* Atomic for oc_tier_prefetch, which may see the one without the other: it follows neither. */
    __atomic_store_n(&p->buckets, b, __ATOMIC_RELAXED);
    __atomic_store_n(&p->bucket_mask, (uint32_t)n - 1, __ATOMIC_RELAXED);
    return 0;
}

int tier_table_reserve(struct oc_tier_part *p) {
    uint64_t slots = ((uint64_t)p->bucket_mask + 1) * TIER_SLOTS;

    if (p->entries < slots / 4 * 3) {
        return 0;
    }
    if (grow(p) == 0) {
        return 0;
    }
    return p->entries < slots / 16 * 15 ? 0 : OC_E_EXHAUSTED;
}

void tier_table_insert(struct oc_tier_part *p, uint64_t hash, uint64_t handle) {
    put_slot(p->buckets, p->bucket_mask, tier_slot(hash, handle));
    p->entries++;
}

struct tier_record *tier_table_find(const struct oc_tier_part *p, uint64_t hash,
                                    struct oc_span key) {
    uint64_t tag = hash & TIER_TAG_MASK;
    uint32_t at = (uint32_t)tag & p->bucket_mask;

    for (uint32_t seen = 0; seen <= p->bucket_mask; seen++, at = (at + 1) & p->bucket_mask) {
        const struct oc_tier_bucket *b = &p->buckets[at];

        for (unsigned i = 0; i < TIER_SLOTS; i++) {
            if (b->slots[i] >> TIER_HANDLE_BITS == tag && b->slots[i] != 0) {
                struct tier_record *r = tier_record_at(p, tier_slot_handle(b->slots[i]));

                if (r->key_len == key.len && memcmp(r->data, key.p, key.len) == 0) {
                    return r;
                }
            }
        }
        if (b->passed == 0) {
            break;
        }
    }
    return NULL;
}

/* The slot of an entry that is there; *ret_bucket is where. */
static uint64_t *slot_of(const struct oc_tier_part *p, uint64_t hash, uint64_t handle,
                         uint32_t *ret_bucket) {
    uint64_t slot = tier_slot(hash, handle);
    uint32_t at = (uint32_t)(hash & TIER_TAG_MASK) & p->bucket_mask;

    for (uint32_t seen = 0;; seen++, at = (at + 1) & p->bucket_mask) {
        for (unsigned i = 0; i < TIER_SLOTS; i++) {
            if (p->buckets[at].slots[i] == slot) {
                *ret_bucket = at;
                return &p->buckets[at].slots[i];
            }
        }
        OC_CHECK(p->buckets[at].passed > 0 && seen < p->bucket_mask);
    }
}

void tier_table_move(struct oc_tier_part *p, uint64_t hash, uint64_t handle, uint64_t to) {
    uint32_t at;

    *slot_of(p, hash, handle, &at) = tier_slot(hash, to);
}

void tier_table_remove(struct oc_tier_part *p, uint64_t hash, uint64_t handle) {
    uint32_t home = (uint32_t)(hash & TIER_TAG_MASK) & p->bucket_mask, at;

    *slot_of(p, hash, handle, &at) = 0;
    for (uint32_t i = home; i != at; i = (i + 1) & p->bucket_mask) {
        p->buckets[i].passed--;
    }
    p->entries--;
}

void oc_tier_prefetch(const struct oc_tier_part *p, uint64_t hash) {
    const struct oc_tier_bucket *buckets = __atomic_load_n(&p->buckets, __ATOMIC_RELAXED);
    uint32_t mask = __atomic_load_n(&p->bucket_mask, __ATOMIC_RELAXED);

    /* Only an address: nothing is read, so it may be one that was freed. */
    __builtin_prefetch((const void *)((uintptr_t)buckets + ((hash & TIER_TAG_MASK) & mask) *
                                                               sizeof(struct oc_tier_bucket)));
}

void oc_tier_prefetch_record(const struct oc_tier_part *p, uint64_t hash) {
    uint64_t tag = hash & TIER_TAG_MASK;
    const struct oc_tier_bucket *b = &p->buckets[(uint32_t)tag & p->bucket_mask];

    for (unsigned i = 0; i < TIER_SLOTS; i++) {
        if (b->slots[i] >> TIER_HANDLE_BITS == tag && b->slots[i] != 0) {
            const char *r = (const char *)tier_record_at(p, tier_slot_handle(b->slots[i]));

            for (unsigned line = 0; line < PREFETCH_LINES; line++) {
                __builtin_prefetch(r + line * 64);
            }
            return;
        }
    }
}
