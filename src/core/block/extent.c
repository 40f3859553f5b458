/* The gap after an extent is not stored: it ends where the next extent begins. */
#include "core/block/extent.h"

#define CLASS_BITS 3u
/* Gaps of the request's own class may be too small; this many are tried before a larger class. */
#define FIT_TRIES 8u

static unsigned class_of(uint64_t bytes) {
    unsigned top = 63u - (unsigned)__builtin_clzll(bytes);

    return top << CLASS_BITS | ((unsigned)(bytes >> (top - CLASS_BITS)) & ((1u << CLASS_BITS) - 1));
}

struct oc_extent *oc_extents_next(const struct oc_extents *a, const struct oc_extent *e) {
    return e->order.next == &a->start.order ? NULL
                                            : OC_CONTAINER(e->order.next, struct oc_extent, order);
}

static uint64_t gap_after(const struct oc_extents *a, const struct oc_extent *e) {
    const struct oc_extent *next = oc_extents_next(a, e);

    return (next != NULL ? next->offset : a->capacity) - e->offset - e->bytes;
}

static void list_gap(struct oc_extents *a, struct oc_extent *e) {
    uint64_t gap = gap_after(a, e);

    if (gap > 0) {
        unsigned c = class_of(gap);

        oc_list_push_front(&a->classes[c], &e->gap);
        a->filled[c / 64] |= UINT64_C(1) << (c % 64);
    }
}

static void unlist_gap(struct oc_extents *a, struct oc_extent *e) {
    if (oc_list_empty(&e->gap)) {
        return;
    }
    unsigned c = class_of(gap_after(a, e));
    oc_list_remove(&e->gap);
    if (oc_list_empty(&a->classes[c])) {
        a->filled[c / 64] &= ~(UINT64_C(1) << (c % 64));
    }
}

void oc_extents_init(struct oc_extents *a, uint64_t capacity_bytes) {
    *a = (struct oc_extents){.capacity = capacity_bytes - capacity_bytes % OC_EXTENT_ALIGN};
    for (unsigned c = 0; c < OC_EXTENT_CLASSES; c++) {
        oc_list_init(&a->classes[c]);
    }
    oc_list_init(&a->start.order);
    oc_list_init(&a->start.gap);
    list_gap(a, &a->start);
}

static struct oc_extent *find_gap(struct oc_extents *a, uint64_t bytes) {
    unsigned c = class_of(bytes), tries = 0;

    oc_list_each (it, &a->classes[c]) {
        struct oc_extent *e = OC_CONTAINER(it, struct oc_extent, gap);

        if (gap_after(a, e) >= bytes) {
            return e;
        }
        if (++tries == FIT_TRIES) {
            break;
        }
    }
    for (c++; c < OC_EXTENT_CLASSES; c = (c / 64 + 1) * 64) {
        uint64_t rest = a->filled[c / 64] >> (c % 64);

        if (rest != 0) {
            c += (unsigned)__builtin_ctzll(rest);
            return OC_CONTAINER(a->classes[c].next, struct oc_extent, gap);
        }
    }
    return NULL;
}

bool oc_extents_alloc(struct oc_extents *a, struct oc_extent *e, uint64_t bytes) {
    OC_CHECK(bytes > 0 && bytes % OC_EXTENT_ALIGN == 0);
    struct oc_extent *before = find_gap(a, bytes);

    if (before == NULL) {
        return false;
    }
    unlist_gap(a, before);
    e->offset = before->offset + before->bytes;
    e->bytes = bytes;
    oc_list_init(&e->gap);
    oc_list_insert_before(before->order.next, &e->order);
    list_gap(a, e);
    a->used += bytes;
    return true;
}

struct oc_extent *oc_extents_free(struct oc_extents *a, struct oc_extent *e) {
    struct oc_extent *before = OC_CONTAINER(e->order.prev, struct oc_extent, order);

    OC_CHECK(e != &a->start && a->used >= e->bytes);
    unlist_gap(a, e);
    unlist_gap(a, before);
    oc_list_remove(&e->order);
    list_gap(a, before);
    a->used -= e->bytes;
    return before;
}

uint64_t oc_extents_largest(const struct oc_extents *a) {
    for (unsigned c = OC_EXTENT_CLASSES; c-- > 0;) {
        if (!oc_list_empty(&a->classes[c])) {
            return gap_after(a, OC_CONTAINER(a->classes[c].next, struct oc_extent, gap));
        }
    }
    return 0;
}
