/* The gap after an extent is not stored: it ends where the next extent begins. */
#include "core/kv/block/extent.h"

#define CLASS_BITS 3u
/* Gaps of the request's own class may be too small; this many are tried before a larger class. */
#define COUNTED_GAPS 256u /* twice the blocks of one move between managers */
#define FIT_TRIES    8u

static unsigned class_of(uint64_t bytes) {
    unsigned top = 63u - (unsigned)__builtin_clzll(bytes);

    return top << CLASS_BITS | ((unsigned)(bytes >> (top - CLASS_BITS)) & ((1u << CLASS_BITS) - 1));
}

struct oc_extent *oc_extents_next(const struct oc_extents *a, const struct oc_extent *e) {
    return e->order.next == &a->start.order ? NULL
                                            : OC_CONTAINER(e->order.next, struct oc_extent, order);
}

uint64_t oc_extents_gap_after(const struct oc_extents *a, const struct oc_extent *e) {
    const struct oc_extent *next = oc_extents_next(a, e);

    return (next != NULL ? next->offset : a->capacity) - e->offset - e->bytes;
}

/* Whether the gap after it is. */
static bool is_fenced(const struct oc_extents *a, const struct oc_extent *e) {
    return a->fence_end > 0 &&
           (e == a->cursor || (e != &a->start && e->offset < a->fence_end &&
                               e->offset >= a->cursor->offset + a->cursor->bytes));
}

static void list_gap(struct oc_extents *a, struct oc_extent *e) {
    uint64_t gap = oc_extents_gap_after(a, e);

    if (gap > 0 && !is_fenced(a, e)) {
        unsigned c = class_of(gap);

        oc_list_push_front(&a->classes[c], &e->gap);
        a->filled[c / 64] |= UINT64_C(1) << (c % 64);
    }
}

static void unlist_gap(struct oc_extents *a, struct oc_extent *e) {
    if (oc_list_empty(&e->gap)) {
        return;
    }
    unsigned c = class_of(oc_extents_gap_after(a, e));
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
    a->cursor = &a->start;
    oc_list_init(&a->start.order);
    oc_list_init(&a->start.gap);
    list_gap(a, &a->start);
}

static struct oc_extent *find_gap(struct oc_extents *a, uint64_t bytes) {
    unsigned c = class_of(bytes), tries = 0;

    oc_list_each (it, &a->classes[c]) {
        struct oc_extent *e = OC_CONTAINER(it, struct oc_extent, gap);

        if (oc_extents_gap_after(a, e) >= bytes) {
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

bool oc_extents_has_gap(struct oc_extents *a, uint64_t bytes) {
    return find_gap(a, bytes) != NULL;
}

bool oc_extents_alloc(struct oc_extents *a, struct oc_extent *e, uint64_t bytes) {
    OC_CHECK(bytes > 0 && bytes % OC_EXTENT_ALIGN == 0);
    struct oc_extent *before = find_gap(a, bytes);

    if (before == NULL) {
        return false;
    }
    uint64_t start = before->offset + before->bytes, rest = oc_extents_gap_after(a, before) - bytes;
    unlist_gap(a, before);
    /* A gap that has just grown downwards will probably go on, and can then use the rest. */
    e->offset = start == a->freed_offset && start > 0 && rest < bytes ? start + rest : start;
    e->bytes = bytes;
    oc_list_init(&e->gap);
    oc_list_insert_before(before->order.next, &e->order);
    list_gap(a, before);
    list_gap(a, e);
    a->used += bytes;
    return true;
}

void oc_extents_free(struct oc_extents *a, struct oc_extent *e) {
    struct oc_extent *before = OC_CONTAINER(e->order.prev, struct oc_extent, order);

    OC_CHECK(e != &a->start && a->used >= e->bytes);
    unlist_gap(a, e);
    unlist_gap(a, before);
    oc_list_remove(&e->order);
    a->cursor = a->cursor == e ? before : a->cursor;
    list_gap(a, before);
    a->used -= e->bytes;
    a->freed_offset = e->offset;
}

void oc_extents_fence(struct oc_extents *a, struct oc_extent *after, uint64_t bytes) {
    a->cursor = after;
    a->fence_end = after->offset + after->bytes + bytes;
    for (struct oc_extent *e = after; e != NULL && is_fenced(a, e); e = oc_extents_next(a, e)) {
        unlist_gap(a, e);
    }
}

struct oc_extent *oc_extents_fenced(const struct oc_extents *a) {
    struct oc_extent *e = oc_extents_next(a, a->cursor);

    return e != NULL && e->offset < a->fence_end ? e : NULL;
}

void oc_extents_move(struct oc_extents *a, struct oc_extent *e) {
    OC_CHECK(e != a->cursor && is_fenced(a, e));
    oc_extents_free(a, e);
    OC_CHECK(oc_extents_alloc(a, e, e->bytes));
}

void oc_extents_unfence(struct oc_extents *a) {
    uint64_t end = a->fence_end;

    a->fence_end = 0;
    for (struct oc_extent *e = a->cursor; e != NULL && e->offset < end; e = oc_extents_next(a, e)) {
        list_gap(a, e);
    }
}

void oc_extents_push(struct oc_extents *a, struct oc_extent *e) {
    struct oc_extent *before = OC_CONTAINER(e->order.prev, struct oc_extent, order);

    unlist_gap(a, before);
    unlist_gap(a, e);
    e->offset = before->offset + before->bytes;
    list_gap(a, e);
}

const struct oc_extent *oc_extents_before_largest(const struct oc_extents *a) {
    for (unsigned c = OC_EXTENT_CLASSES; c-- > 0;) {
        if (!oc_list_empty(&a->classes[c])) {
            return OC_CONTAINER(a->classes[c].next, struct oc_extent, gap);
        }
    }
    return &a->start;
}

uint64_t oc_extents_largest(const struct oc_extents *a) {
    return oc_extents_gap_after(a, oc_extents_before_largest(a));
}

uint64_t oc_extents_usable(const struct oc_extents *a, uint64_t bytes) {
    uint64_t count = 0, gaps = 0;

    for (unsigned c = class_of(bytes); c < OC_EXTENT_CLASSES; c++) {
        oc_list_each (it, &a->classes[c]) {
            if (++gaps > COUNTED_GAPS) {
                return a->capacity - a->used;
            }
            count += oc_extents_gap_after(a, OC_CONTAINER(it, struct oc_extent, gap)) / bytes;
        }
    }
    return count * bytes;
}
