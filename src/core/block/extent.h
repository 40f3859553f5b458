/* Allocates ranges of the pool. An extent is embedded in its owner and also describes the free gap
 * after it, so neither allocating nor freeing needs memory, and free neighbours are always merged.
 * Gaps are kept in size classes, eight for each power of two. Not thread-safe. */
#ifndef OC_CORE_BLOCK_EXTENT_H
#define OC_CORE_BLOCK_EXTENT_H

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
    uint64_t filled[OC_EXTENT_CLASSES / 64]; /* a bit for each class that has a gap */
    struct oc_list classes[OC_EXTENT_CLASSES];
};

void oc_extents_init(struct oc_extents *a, uint64_t capacity_bytes);
/* `bytes` is a positive multiple of OC_EXTENT_ALIGN. False if no gap was found. */
bool oc_extents_alloc(struct oc_extents *a, struct oc_extent *e, uint64_t bytes);
/* Returns the extent before it (or `start`), whose gap now includes the range. */
struct oc_extent *oc_extents_free(struct oc_extents *a, struct oc_extent *e);
/* The next extent by offset, or NULL. */
struct oc_extent *oc_extents_next(const struct oc_extents *a, const struct oc_extent *e);
/* The largest gap, to within its size class. */
uint64_t oc_extents_largest(const struct oc_extents *a);

#endif
