/* Allocates ranges of the pool. An extent is embedded in its owner and also describes the free gap
 * after it, so neither allocating nor freeing needs memory, and free neighbours are always merged.
 * Gaps are kept in size classes, eight for each power of two. Not thread-safe. */
#ifndef OC_CORE_KV_BLOCK_EXTENT_H
#define OC_CORE_KV_BLOCK_EXTENT_H

#include <stdint.h>

#include "base/list.h"

#define OC_EXTENT_ALIGN   64u
#define OC_EXTENT_CLASSES 512u

struct oc_extent {
    struct oc_list order; /* all extents, by offset */
    struct oc_list gap;   /* in the size class of the gap after it, if there is one */
    uint64_t offset, bytes;
};

struct oc_extents {
    struct oc_extent start; /* empty, at offset 0: the head of `order` */
    uint64_t capacity, used;
    uint64_t freed_offset;    /* of the last extent that was freed */
    struct oc_extent *cursor; /* for the owner; if it is freed, the one before it takes its role */
    uint64_t fence_end;       /* 0, or where the fenced range ends, which begins after `cursor` */
    uint64_t filled[OC_EXTENT_CLASSES / 64]; /* a bit for each class that has a gap */
    struct oc_list classes[OC_EXTENT_CLASSES];
};

void oc_extents_init(struct oc_extents *a, uint64_t capacity_bytes);
/* `bytes` is a positive multiple of OC_EXTENT_ALIGN. False if no gap was found. */
bool oc_extents_alloc(struct oc_extents *a, struct oc_extent *e, uint64_t bytes);
/* Whether oc_extents_alloc would succeed. */
bool oc_extents_has_gap(struct oc_extents *a, uint64_t bytes);
void oc_extents_free(struct oc_extents *a, struct oc_extent *e);

/* Keeps allocations out of the `bytes` after an extent, so that they can be cleared. */
void oc_extents_fence(struct oc_extents *a, struct oc_extent *after, uint64_t bytes);
/* The first extent that is left in that range, or NULL. */
struct oc_extent *oc_extents_fenced(const struct oc_extents *a);
/* Gives a fenced extent another offset. There must be a gap for it. */
void oc_extents_move(struct oc_extents *a, struct oc_extent *e);
void oc_extents_unfence(struct oc_extents *a);
/* Moves it up to the extent before it, so that the gap between them joins the one after it. */
void oc_extents_push(struct oc_extents *a, struct oc_extent *e);

/* The next extent by offset, or NULL. */
struct oc_extent *oc_extents_next(const struct oc_extents *a, const struct oc_extent *e);
uint64_t oc_extents_gap_after(const struct oc_extents *a, const struct oc_extent *e);
/* The largest gap, to within its size class, and the extent before it. */
uint64_t oc_extents_largest(const struct oc_extents *a);
const struct oc_extent *oc_extents_before_largest(const struct oc_extents *a);
/* How many of the free bytes could be allocated in extents of `bytes`. It looks at a limited number
 * of gaps, and if there are more of that size, all free bytes count. */
uint64_t oc_extents_usable(const struct oc_extents *a, uint64_t bytes);

#endif
