/* The memory of the tier in DRAM: pages of 64 KiB, and bodies made of parts of pages.
 *
 * One range of addresses is reserved at the start and made usable slab by slab (2 MiB); what was
 * taken once is kept and reused. A page is either whole (a page of a part's log) or cut into
 * extents of 4 to 64 KiB for bodies. A body may be made of several extents, so that no free piece
 * of 4 KiB is ever too small to be of use: nothing fragments but the last extent of a body.
 *
 * Thread-safe; the mutex is a leaf, taken under shard mutexes. */
#ifndef OC_STORE_TIER_MEM_H
#define OC_STORE_TIER_MEM_H

#include <assert.h>
#include <pthread.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/mem.h"

#define OC_TIER_PAGE        ((size_t)64 << 10)
#define OC_TIER_SLAB        ((size_t)2 << 20)
#define OC_TIER_BLOCK       ((size_t)4 << 10) /* the smallest extent */
#define OC_TIER_ORDERS      5u                /* extents of 4, 8, 16, 32, 64 KiB */
#define OC_TIER_EXTENTS_MAX 40u               /* of a body */
#define OC_TIER_BODY_ROOM   256u              /* in front of the value, in the first extent */
#define OC_TIER_NO_PAGE     UINT32_MAX

struct oc_tier_page {
    uint32_t prev, next; /* in the list of its order */
    uint16_t free_mask;  /* blocks that are free; of a page cut into extents */
    uint8_t order;       /* of its largest free extent; OC_TIER_ORDERS: in no list */
};

struct oc_tier_mem {
    pthread_mutex_t mu;
    uint8_t *base; /* aligned to a slab */
    void *mapping;
    size_t mapping_bytes;
    uint32_t page_limit, pages_grown;
    struct oc_tier_page *pages;
    uint32_t free_pages; /* list, by next */
    uint32_t partial[OC_TIER_ORDERS];
    _Atomic uint64_t used_bytes;   /* whole pages and extents in use */
    _Atomic uint64_t mapped_bytes; /* slabs made usable */
    _Atomic uint64_t bodies;
};

/* A value in extents. Written once, by whoever made it, before others see it; then only read. The
 * last reference gives its memory back, on any thread. */
struct oc_tier_body {
    struct oc_ref ref;
    struct oc_tier_mem *mem;
    uint64_t len;                          /* value bytes */
    uint32_t blocks;                       /* 4 KiB each */
    uint32_t count;                        /* extents */
    uint32_t extents[OC_TIER_EXTENTS_MAX]; /* number of the first block times 8, plus the order */
};
static_assert(sizeof(struct oc_tier_body) <= OC_TIER_BODY_ROOM, "it lies in front of its value");

#define OC_TIER_MEMORY_MAX ((uint64_t)1 << 40) /* what block numbers and handles reach */

/* OC_E_EXHAUSTED when the addresses cannot be reserved, INVALID above OC_TIER_MEMORY_MAX.
 * `limit_bytes` is rounded down to slabs. */
int oc_tier_mem_init(struct oc_tier_mem *m, uint64_t limit_bytes);
/* Every body must be released. */
void oc_tier_mem_done(struct oc_tier_mem *m);

/* A page, or OC_TIER_NO_PAGE. Its content is undefined. */
uint32_t oc_tier_page_get(struct oc_tier_mem *m);
void oc_tier_page_put(struct oc_tier_mem *m, uint32_t page);
static inline uint8_t *oc_tier_page_at(const struct oc_tier_mem *m, uint32_t page) {
    return m->base + page * OC_TIER_PAGE;
}

/* One reference held by the caller; NULL when the memory does not suffice. */
struct oc_tier_body *oc_tier_body_new(struct oc_tier_mem *m, size_t len_bytes);
/* What a body of this length takes. */
size_t oc_tier_body_bytes(size_t len_bytes);
/* The value from `offset` to the end of the extent in which it lies; empty behind the end. */
struct oc_span oc_tier_body_piece(const struct oc_tier_body *b, uint64_t offset);
/* Only before others see it. */
void oc_tier_body_write(struct oc_tier_body *b, uint64_t offset, struct oc_span bytes);

#endif
