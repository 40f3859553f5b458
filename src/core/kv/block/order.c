/* Space is best divided when the last block of each queue is equally likely to be needed. The share
 * of evicted blocks that return estimates that likelihood. */
#include "core/kv/block/order.h"

#define GHOSTS_PER_BLOCK 4u
#define ADJUSTMENTS      8u  /* while the cache is replaced once */
#define GRACE            16u /* a new block stays until this part of the cache has been replaced */
/* A new ghost table is filled in steps before its use, so that no eviction takes many page faults.
 */
#define FILL_SETS    16u
#define SMALL_SETS   4096u
#define DECAY        0.97
#define RECENT_DECAY 0.5
#define CLEAR_FACTOR 3.0
#define CLEAR_MARGIN 0.03
#define LARGE_STEP   1.3
#define STEP         1.04
#define WEIGHT_START 4.0
#define WEIGHT_MAX   256.0

void oc_kv_order_init(struct oc_kv_order *o) {
    *o = (struct oc_kv_order){.weight = WEIGHT_START};
    for (size_t i = 0; i < OC_ARRAY_LEN(o->lists); i++) {
        oc_list_init(&o->lists[i]);
    }
}

void oc_kv_order_reset(struct oc_kv_order *o) {
    uint32_t clock = o->clock;

    oc_ghost_done(&o->ghost);
    oc_ghost_done(&o->larger);
    oc_kv_order_init(o);
    o->clock = clock;
}

/* The queue is kept in the lowest bit, which does not affect the choice of the ghost's set. */
static uint64_t ghost_key(uint64_t code, bool reused) {
    return reused ? code ^ 1 : code;
}

static uint64_t surplus_key(uint64_t code) {
    return code ^ 2;
}

/* Changes also go to a table that is being filled, since it may have copied their set already. */
static void note(struct oc_kv_order *o, uint64_t key) {
    if (oc_ghost_set_index(&o->larger, key) < o->filled) {
        oc_ghost_note(&o->larger, key);
    }
    oc_ghost_note(&o->ghost, key);
}

static bool take(struct oc_kv_order *o, uint64_t key) {
    if (oc_ghost_set_index(&o->larger, key) < o->filled) {
        (void)oc_ghost_take(&o->larger, key); /* the current table has the answer */
    }
    return oc_ghost_take(&o->ghost, key);
}

void oc_kv_order_recall(struct oc_kv_order *o, struct oc_kv_node *n) {
    if (o->remembers_surplus && take(o, surplus_key(n->code))) {
        n->reused = true;
    }
    for (unsigned from = 0; from < 2 && o->ghost.set_count > 0; from++) {
        if (take(o, ghost_key(n->code, from))) {
            o->usual.returned[from]++;
            o->recent.returned[from]++;
            n->reused = true;
        }
    }
}

/* A queue without recent evictions counts as returning one block in ten. */
static double return_rate(const struct oc_kv_returns *r, bool reused) {
    return (r->returned[reused] + 1) / (r->evicted[reused] + 10);
}

static void decay(struct oc_kv_returns *r, double factor) {
    for (unsigned i = 0; i < 2; i++) {
        r->evicted[i] *= factor;
        r->returned[i] *= factor;
    }
}

static bool returns_far_more(const struct oc_kv_returns *r, bool reused) {
    return return_rate(r, reused) > CLEAR_FACTOR * return_rate(r, !reused) + CLEAR_MARGIN;
}

/* The usual steps would take many turnovers to follow a new workload. A weight that is too high
 * can cost all hits, so it falls at once. After a false alarm it rises again in large steps. */
static void follow_clear_change(struct oc_kv_order *o) {
    if (returns_far_more(&o->recent, false) && o->weight > WEIGHT_START) {
        o->weight = WEIGHT_START;
        o->usual = o->recent;
    } else if (returns_far_more(&o->recent, true) && o->weight < WEIGHT_MAX) {
        o->weight *= LARGE_STEP;
        o->usual = o->recent;
    }
}

static void adjust(struct oc_kv_order *o) {
    follow_clear_change(o);
    bool rises = return_rate(&o->usual, true) > return_rate(&o->usual, false);
    double weight = rises ? o->weight * STEP : o->weight / STEP;

    if (weight < 1) {
        weight = 1;
    } else if (weight > WEIGHT_MAX) {
        weight = WEIGHT_MAX;
    }
    o->weight = weight;
    o->evictions = 0;
    decay(&o->usual, DECAY);
    decay(&o->recent, RECENT_DECAY);
}

/* The new table has a multiple of the old one's sets, so each of its sets gets its keys from one.
 */
static void grow_ghost(struct oc_kv_order *o, size_t blocks) {
    size_t sets = o->ghost.set_count, known = sets * OC_GHOST_WAYS,
           wanted = GHOSTS_PER_BLOCK * blocks;

    if (o->larger.set_count == 0 &&
        (wanted <= 2 * known ||
         oc_ghost_init(&o->larger, sets > 0 ? wanted - wanted % known : wanted) != 0)) {
        return;
    }
    size_t count = o->larger.set_count, end = count <= SMALL_SETS ? count : o->filled + FILL_SETS;

    for (; o->filled < end && o->filled < count; o->filled++) {
        o->larger.sets[o->filled] =
            sets > 0 ? o->ghost.sets[o->filled / (count / sets)] : (struct oc_ghost_set){0};
    }
    if (o->filled == count) {
        oc_ghost_done(&o->ghost);
        o->ghost = o->larger;
        o->larger = (struct oc_ghost){0};
        o->filled = 0;
    }
}

void oc_kv_order_remember(struct oc_kv_order *o, uint64_t code, bool reused, size_t blocks) {
    grow_ghost(o, blocks);
    if (o->ghost.set_count > 0) {
        note(o, ghost_key(code, reused));
    }
    o->usual.evicted[reused]++;
    o->recent.evicted[reused]++;
    if (++o->evictions > blocks / ADJUSTMENTS) {
        adjust(o);
    }
}

void oc_kv_order_remember_surplus(struct oc_kv_order *o, uint64_t code, size_t blocks) {
    grow_ghost(o, blocks);
    if (o->ghost.set_count > 0) {
        note(o, surplus_key(code));
        o->remembers_surplus = true;
    }
}

bool oc_kv_order_remembers(const struct oc_kv_order *o, uint64_t code) {
    return o->ghost.set_count > 0 && (oc_ghost_has(&o->ghost, ghost_key(code, false)) ||
                                      oc_ghost_has(&o->ghost, ghost_key(code, true)));
}

void oc_kv_order_forget(struct oc_kv_order *o, uint64_t code) {
    if (o->ghost.set_count > 0) {
        (void)take(o, ghost_key(code, false)); /* either way it is gone */
    }
}

void oc_kv_order_blend(struct oc_kv_order *o, double weight) {
    if (weight >= 1 && weight <= WEIGHT_MAX) {
        o->weight += (weight - o->weight) / ADJUSTMENTS;
    }
}

static uint32_t age_of(const struct oc_kv_order *o, const struct oc_kv_node *n) {
    return o->clock - n->idle_since;
}

static bool outlives(const struct oc_kv_order *o, const struct oc_kv_node *fresh,
                     const struct oc_kv_node *reused, size_t blocks) {
    uint32_t fresh_age = age_of(o, fresh);

    return (double)age_of(o, reused) >
           (double)fresh_age * (fresh_age < blocks / GRACE ? 1 : o->weight);
}

struct oc_kv_node *oc_kv_order_next(const struct oc_kv_order *o, size_t blocks, bool keeps_lost) {
    struct oc_kv_node *n = oc_kv_order_first(o, OC_KV_FRESH);
    struct oc_kv_node *reused = oc_kv_order_first(o, OC_KV_REUSED);
    struct oc_kv_node *lost = oc_kv_order_first(o, OC_KV_LOST);

    if (lost != NULL && !keeps_lost) {
        return lost;
    }
    if (n == NULL || (lost != NULL && age_of(o, lost) > age_of(o, n))) {
        n = lost;
    }
    return n == NULL || (reused != NULL && outlives(o, n, reused, blocks)) ? reused : n;
}

struct oc_kv_node *oc_kv_order_step(struct oc_kv_order_walk *w) {
    struct oc_kv_node *heads[2];

    for (size_t i = 0; i < 2; i++) {
        heads[i] = w->next[i] != &w->order->lists[i]
                       ? OC_CONTAINER(w->next[i], struct oc_kv_node, link)
                       : NULL;
    }
    size_t i = 0;
    if (heads[0] == NULL ||
        (heads[1] != NULL && outlives(w->order, heads[0], heads[1], w->blocks))) {
        i = 1;
    }
    if (heads[i] != NULL) {
        w->next[i] = w->next[i]->next;
    }
    return heads[i];
}
