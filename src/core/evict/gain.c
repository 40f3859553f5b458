/* The choice of the next reclaim action. The pressure sets the least yield that is worth copying
 * for, and the best compaction or release above it wins. See gain.h for the terms. */
#include "core/evict/gain.h"

#include <stdlib.h>

#include "base/check.h"
#include "base/minmax.h"
#include "core/evict/policy.h"

#define REMOVE_YIELD 0.875 /* a segment without values goes at once from here on */
#define LAST_YIELD   0.02  /* below it, footers and partial blocks would use up the gain */
#define SMALL_PART   64u   /* less than this part of the data is not worth a pass over all of it */
#define NONE         SIZE_MAX

struct planner {
    const struct oc_gain_store *store;
    size_t lowest;      /* the oldest segment with the lowest base */
    uint64_t next_base; /* the lowest base of the others */
    uint64_t record_bytes, pinned_bytes;
    size_t removable, best;
    double best_yield;
};

/* ---- single segments ---- */

static uint64_t pinned_bytes(const struct planner *p, size_t i) {
    const struct oc_gain_segment *segments = p->store->segments;
    uint64_t base = i == p->lowest ? p->next_base : segments[p->lowest].base;

    if (oc_min(base, p->store->checkpoint.base) >= segments[i].newest_tombstone) {
        return 0;
    }
    return segments[i].tombstone_bytes;
}

static uint64_t copy_bytes(const struct planner *p, size_t i) {
    const struct oc_gain_segment *seg = &p->store->segments[i];

    return seg->value_bytes + seg->commit_bytes + pinned_bytes(p, i);
}

static double yield_of(uint64_t old_bytes, uint64_t new_bytes) {
    if (old_bytes == 0) {
        return 1;
    }
    return 1 - (double)new_bytes / (double)old_bytes;
}

/* A copy that stops halfway only uses up room. A stuck store tries anyway, because some of the
 * tombstones that count as pinned may be free. */
static bool fits(const struct planner *p, size_t i) {
    return copy_bytes(p, i) <= p->store->copy_room_bytes || p->store->pressure == OC_GAIN_STUCK;
}

static void find_lowest_bases(struct planner *p) {
    const struct oc_gain_segment *segments = p->store->segments;

    p->next_base = UINT64_MAX;
    for (size_t i = 1; i < p->store->count; i++) {
        if (segments[i].base < segments[p->lowest].base) {
            p->next_base = segments[p->lowest].base;
            p->lowest = i;
        } else {
            p->next_base = oc_min(p->next_base, segments[i].base);
        }
    }
}

/* Background work forces no sync. Copies fill an open segment further unless puts wait. */
static bool is_candidate(const struct planner *p, enum oc_gain_state state) {
    switch (state) {
    case OC_GAIN_READY:
        return true;
    case OC_GAIN_UNSYNCED:
    case OC_GAIN_BUSY:
        return p->store->pressure != OC_GAIN_ROOM;
    case OC_GAIN_OPEN:
        return p->store->pressure >= OC_GAIN_FULL;
    case OC_GAIN_BLOCKED:
        break;
    }
    return false;
}

static void rank_segments(struct planner *p) {
    p->removable = p->best = NONE;
    for (size_t i = 0; i < p->store->count; i++) {
        const struct oc_gain_segment *seg = &p->store->segments[i];
        double yield = yield_of(seg->record_bytes, copy_bytes(p, i));

        p->record_bytes += seg->record_bytes;
        p->pinned_bytes += pinned_bytes(p, i);
        if (!is_candidate(p, seg->state) || !fits(p, i)) {
            continue;
        }
        if (p->removable == NONE && seg->state == OC_GAIN_READY && seg->value_bytes == 0 &&
            yield >= REMOVE_YIELD) {
            p->removable = i;
        }
        if (yield > p->best_yield) {
            p->best = i;
            p->best_yield = yield;
        }
    }
}

uint64_t oc_gain_cheap_bytes(const struct oc_gain_store *store) {
    uint64_t bytes = 0;

    for (size_t i = 0; i < store->count; i++) {
        const struct oc_gain_segment *seg = &store->segments[i];
        uint64_t copied = seg->value_bytes + seg->commit_bytes + seg->tombstone_bytes;

        if ((seg->state == OC_GAIN_READY || seg->state == OC_GAIN_UNSYNCED) &&
            yield_of(seg->record_bytes, copied) >= OC_GAIN_FULL_YIELD) {
            bytes += oc_excess(seg->record_bytes, copied);
        }
    }
    return bytes;
}

/* ---- releases ---- */

/* Positive if the rewrite yields more than `yield`. Unlike yields, profits add up. */
static double profit_of(uint64_t old_bytes, uint64_t new_bytes, double yield) {
    return (1 - yield) * (double)old_bytes - (double)new_bytes;
}

/* How the profit of a release changes as it reaches further. Past the segment's base it must
 * rewrite the segment. From the newest tombstone on, none is copied. Returns the events' number. */
static size_t add_events(const struct planner *p, size_t i, double yield,
                         struct oc_gain_event *events) {
    const struct oc_gain_segment *seg = &p->store->segments[i];
    double forced = profit_of(seg->record_bytes, copy_bytes(p, i), yield);
    double released = (double)pinned_bytes(p, i);

    if (pinned_bytes(p, i) == 0) {
        events[0] = (struct oc_gain_event){seg->base + 1, forced, false};
        return 1;
    }
    if (seg->newest_tombstone <= seg->base) {
        /* Between the two versions it is rewritten only if that pays. */
        double both = forced + released;

        released = both > 0 ? both : 0;
        forced = both - released;
    }
    events[0] = (struct oc_gain_event){seg->base + 1, forced, false};
    events[1] = (struct oc_gain_event){seg->newest_tombstone, released, true};
    return 2;
}

static int by_version(const void *a, const void *b) {
    const struct oc_gain_event *x = a, *y = b;

    if (x->version != y->version) {
        return x->version < y->version ? -1 : 1;
    }
    return (int)x->releases - (int)y->releases; /* costs count first */
}

/* The version up to which a release is most profitable; 0 if none beats `yield`. */
static uint64_t best_release(const struct planner *p, double yield) {
    const struct oc_gain_store *s = p->store;
    uint64_t reach = UINT64_MAX, best = 0;
    double profit = 0, best_profit = 0;
    size_t count = 0;

    if (p->pinned_bytes <= p->record_bytes / SMALL_PART) {
        return 0;
    }
    for (size_t i = 0; i < s->count; i++) {
        if (s->segments[i].state == OC_GAIN_OPEN || is_candidate(p, s->segments[i].state)) {
            count += add_events(p, i, yield, s->scratch + count);
        } else {
            reach = oc_min(reach, s->segments[i].base);
        }
    }
    if (s->checkpoint.base != UINT64_MAX) {
        double renewal = profit_of(s->checkpoint.next_bytes, s->checkpoint.next_bytes, yield);

        s->scratch[count++] = (struct oc_gain_event){s->checkpoint.base + 1, renewal, false};
    }
    OC_CHECK(count <= OC_GAIN_EVENTS(s->count));
    qsort(s->scratch, count, sizeof *s->scratch, by_version);
    for (size_t i = 0; i < count && s->scratch[i].version <= reach; i++) {
        profit += s->scratch[i].profit;
        if (s->scratch[i].releases && profit > best_profit) {
            best_profit = profit;
            best = s->scratch[i].version;
        }
    }
    return best;
}

/* ---- the choice ---- */

static bool checkpoint_is_lowest(const struct planner *p) {
    return p->store->count > 0 && p->store->checkpoint.base <= p->store->segments[p->lowest].base;
}

/* The live records and two checkpoints; rather too little. An entry of a checkpoint is smaller
 * than its record. */
static uint64_t needed_bytes(const struct oc_gain_store *s) {
    uint64_t checkpoint =
        oc_excess(s->checkpoint.next_bytes, s->checkpoint.dead_bytes + s->expired_bytes);

    return oc_excess(s->live_bytes, s->expired_bytes) + 2 * checkpoint;
}

static bool values_fit(const struct oc_gain_store *s) {
    return (double)needed_bytes(s) <= OC_GAIN_PROTECTED_SHARE * (double)s->limit_bytes;
}

/* A release may copy every value before it frees a byte. So it must run while there still is other
 * garbage, which keeps puts going meanwhile. */
static bool release_is_urgent(const struct planner *p) {
    const struct oc_gain_store *s = p->store;

    return values_fit(s) && p->pinned_bytes > (s->limit_bytes - needed_bytes(s)) / 2;
}

/* The best segment or the next step of the best release, if it yields `least`. */
static struct oc_gain_choice best_copy(const struct planner *p, double least) {
    struct oc_gain_choice choice = {.action = OC_GAIN_NOTHING};

    if (p->best != NONE && p->best_yield >= least) {
        choice = (struct oc_gain_choice){.action = OC_GAIN_COMPACT, .segment = p->best};
        least = p->best_yield;
    }
    if (least > OC_EVICT_FREED_MIN_SHARE && release_is_urgent(p)) {
        least = OC_EVICT_FREED_MIN_SHARE;
    }
    uint64_t version = best_release(p, least);

    choice.renew_checkpoint = p->store->checkpoint.base < version;
    if (version == 0 || checkpoint_is_lowest(p) || !fits(p, p->lowest)) {
        return choice;
    }
    choice.action = OC_GAIN_COMPACT;
    choice.segment = p->lowest;
    if (p->store->overdue && p->best_yield >= OC_EVICT_FREED_MIN_SHARE) {
        choice.segment = p->best;
    }
    return choice;
}

/* A checkpoint is garbage as far as the next one is smaller. Once it is older than all segments,
 * it also makes evictions write tombstones. */
static bool renewal_pays(const struct planner *p, double yield) {
    const struct oc_gain_store *s = p->store;
    uint64_t old_bytes = s->checkpoint.bytes;

    if (checkpoint_is_lowest(p)) {
        old_bytes += p->pinned_bytes;
    }
    return old_bytes > s->checkpoint.next_bytes + s->segment_bytes / 2 &&
           yield_of(old_bytes, s->checkpoint.next_bytes) >= yield;
}

static struct oc_gain_choice best_rewrite(const struct planner *p, double yield) {
    struct oc_gain_choice choice = best_copy(p, yield);

    choice.renew_checkpoint = choice.renew_checkpoint || renewal_pays(p, yield);
    return choice;
}

/* No cheap copy is left, and values must not or cannot be evicted. */
static struct oc_gain_choice plan_without_eviction(const struct planner *p) {
    const struct oc_gain_store *s = p->store;

    if (s->dead_file_bytes > 0) {
        return (struct oc_gain_choice){.action = OC_GAIN_REMOVE_FILES};
    }
    if (s->expired_bytes > s->limit_bytes / SMALL_PART) {
        return (struct oc_gain_choice){.action = OC_GAIN_EXPIRE};
    }
    struct oc_gain_choice choice = best_rewrite(p, OC_EVICT_FREED_MIN_SHARE);

    if (choice.action == OC_GAIN_NOTHING && !choice.renew_checkpoint &&
        s->pressure != OC_GAIN_LOW) {
        choice = best_rewrite(p, LAST_YIELD);
    }
    if (choice.action != OC_GAIN_NOTHING) {
        return choice;
    }
    if (s->pressure == OC_GAIN_LOW || (choice.renew_checkpoint && s->checkpoint.renewable)) {
        choice.action = OC_GAIN_WAIT;
    } else if (choice.renew_checkpoint) {
        choice.action = OC_GAIN_REMOVE_CHECKPOINT;
    } else if (s->pressure == OC_GAIN_FULL) {
        choice.action = OC_GAIN_EVICT; /* there is no garbage: uploads take the space */
    }
    return choice;
}

struct oc_gain_choice oc_gain_choose(const struct oc_gain_store *s) {
    struct planner p = {.store = s};

    OC_CHECK(s->segment_bytes > 0 && s->scratch != NULL);
    find_lowest_bases(&p);
    rank_segments(&p);
    if (p.removable != NONE) {
        return (struct oc_gain_choice){.action = OC_GAIN_REMOVE, .segment = p.removable};
    }
    if (s->pressure == OC_GAIN_ROOM) {
        if (s->background_yield <= 0) {
            return (struct oc_gain_choice){.action = OC_GAIN_NOTHING};
        }
        return best_copy(&p, s->background_yield);
    }
    if (s->pressure == OC_GAIN_STUCK) {
        if (s->checkpoint.base != UINT64_MAX && !s->checkpoint.renewable) {
            return (struct oc_gain_choice){.action = OC_GAIN_REMOVE_CHECKPOINT};
        }
        return plan_without_eviction(&p);
    }
    struct oc_gain_choice choice = best_rewrite(&p, OC_GAIN_FULL_YIELD);

    if (choice.action == OC_GAIN_NOTHING && values_fit(s)) {
        if (s->limit_bytes >=
            oc_min(OC_GAIN_PROTECTED_BYTES, OC_GAIN_PROTECTED_SEGMENTS * s->segment_bytes)) {
            return plan_without_eviction(&p);
        }
        choice = best_rewrite(&p, OC_EVICT_FREED_MIN_SHARE);
    }
    if (choice.action == OC_GAIN_NOTHING) {
        choice.action = OC_GAIN_EVICT;
    }
    return choice;
}
