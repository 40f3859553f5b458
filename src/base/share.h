/* Keeps one holder, such as a token, from using up a budget. The last quarter is only for holders
 * that have less than an equal part of that quarter. A holder that has nothing else may take any
 * amount, so the largest request that fits the budget still does. Any thread. */
#ifndef OC_BASE_SHARE_H
#define OC_BASE_SHARE_H

#include <stdatomic.h>

#include "base/mem.h"

#define OC_SHARE_SLOTS 1024u

/* What the holders have of one budget. A few may share a slot. Zeroed, they have nothing. */
struct oc_shares {
    _Atomic uint64_t held[OC_SHARE_SLOTS];
};

/* Zeroed, or if it is the only one, it has no share and is limited only by the budget. */
struct oc_holder {
    uint16_t slot, count;
};

static inline struct oc_holder oc_holder(uint32_t id, uint16_t count) {
    return (struct oc_holder){(uint16_t)(id % OC_SHARE_SLOTS), count};
}

/* The rule, for a holder that would have `held` of the `used` bytes. */
static inline bool oc_share_beyond(struct oc_holder h, uint64_t held, uint64_t used,
                                   uint64_t limit) {
    return held > limit / 4 / h.count && used > limit - limit / 4;
}

/* Whether `bytes` more would exceed its share. `own` is what the asking request has already. */
static inline bool oc_share_exceeded(const struct oc_shares *s, const struct oc_budget *b,
                                     struct oc_holder h, uint64_t own, uint64_t bytes) {
    uint64_t held = h.count > 1 ? atomic_load(&s->held[h.slot]) : 0;

    return held > own && oc_share_beyond(h, held + bytes, atomic_load(&b->used) + bytes, b->limit);
}

/* Counts bytes that are already taken from the budget. */
static inline void oc_share_add(struct oc_shares *s, struct oc_holder h, uint64_t bytes) {
    if (h.count > 1) {
        atomic_fetch_add(&s->held[h.slot], bytes);
    }
}

/* As oc_budget_take. */
static inline bool oc_share_take(struct oc_shares *s, struct oc_budget *b, struct oc_holder h,
                                 uint64_t own, uint64_t bytes) {
    if (oc_share_exceeded(s, b, h, own, bytes)) {
        atomic_fetch_add(&b->denied, 1);
        return false;
    }
    bool taken = oc_budget_take(b, bytes);
    oc_share_add(s, h, taken ? bytes : 0);
    return taken;
}

static inline void oc_share_give(struct oc_shares *s, struct oc_budget *b, struct oc_holder h,
                                 uint64_t bytes) {
    oc_share_add(s, h, -bytes);
    oc_budget_give(b, bytes);
}

/* Takes or gives back so that *charged becomes `want`. False: no room, and nothing changed. */
static inline bool oc_share_settle(struct oc_shares *s, struct oc_budget *b, struct oc_holder h,
                                   uint64_t own, uint64_t *charged, uint64_t want) {
    if (want > *charged && !oc_share_take(s, b, h, own, want - *charged)) {
        return false;
    }
    if (want < *charged) {
        oc_share_give(s, b, h, *charged - want);
    }
    *charged = want;
    return true;
}

#endif
