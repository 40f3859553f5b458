/* The merge of the root with this manager's drops, and the pauses after failures. */
#include "core/kv/shared/root.h"

#include "base/minmax.h"
#include "base/plant.h"

/* After this long without a failure, the next pause is the shortest again. */
#define CALM_NS (10 * OC_NS_PER_S)
/* A mark's name is this text and a generation, which is odd, or a time, which is even and not 0. */
#define MARK_TEXT  "shared tier's generation"
#define MARK_BYTES (sizeof MARK_TEXT - 1)
/* Above any clock, and below what a stored table may hold. */
#define FLOOR_MAX (UINT64_C(1) << 62)
/* 128 ms, so that managers which get their first blocks together make few marks. */
#define UNSEEN_STEP oc_kv_generation(128 * OC_NS_PER_MS, 0)

void oc_kv_pause_begin(struct oc_kv_pause *p, uint64_t now_ns) {
    if (now_ns < p->until_ns) {
        return; /* the calls that were under way fail together */
    }
    if (p->length_ns == 0 || now_ns - p->until_ns > CALM_NS) {
        p->length_ns = OC_KV_PAUSE_MIN_NS;
    } else {
        p->length_ns = oc_min(2 * p->length_ns, OC_KV_PAUSE_MAX_NS);
    }
    p->until_ns = now_ns + p->length_ns;
}

static bool is_mark(const struct oc_kv_epoch *e) {
    return memcmp(e->name.bytes, MARK_TEXT, MARK_BYTES) == 0;
}

static void copy_drops(struct oc_kv_epochs *to, const struct oc_kv_epochs *from) {
    to->floor = from->floor;
    to->count = 0;
    for (const struct oc_kv_epoch *e = from->items; e < from->items + from->count; e++) {
        if (!is_mark(e)) {
            to->items[to->count++] = *e;
        }
    }
}

/* Counts the other generations, and finds the earliest other mark of either kind. */
static size_t other_marks(const struct oc_kv_epochs *t, uint64_t generation, uint64_t *earliest) {
    size_t count = 0;

    *earliest = UINT64_MAX;
    for (const struct oc_kv_epoch *e = t->items; e < t->items + t->count; e++) {
        uint64_t marked = oc_load64(e->name.bytes + MARK_BYTES);

        if (is_mark(e) && marked != generation) {
            count += marked % 2;
            *earliest = marked < *earliest ? marked : *earliest;
        }
    }
    return count;
}

static struct oc_kv_digest mark_name(uint64_t generation) {
    struct oc_kv_digest name = {MARK_TEXT};

    oc_store64(name.bytes + MARK_BYTES, generation);
    return name;
}

/* Returns whether the mark is new. None is made that would change nothing: one of two generations
 * differs from that of any root, and an earlier mark covers a time. */
static bool mark(struct oc_kv_epochs *t, uint64_t generation) {
    const struct oc_kv_digest name = mark_name(generation);
    uint64_t earliest;

    return generation != 0 && t->count < OC_KV_EPOCHS_MAX && t->floor < FLOOR_MAX &&
           other_marks(t, generation, &earliest) < 2 &&
           (generation % 2 == 1 || generation < earliest) &&
           oc_kv_epochs_raise(t, &name, t->floor + 1);
}

/* Marks the time of a drop of all names that has removed the mark of the last known generation. */
static bool mark_floor(const struct oc_kv_root *r, struct oc_kv_epochs *t) {
    const struct oc_kv_digest name = mark_name(r->generation);

    if (r->generation == 0 || oc_kv_epochs_get(t, &name) > t->floor) {
        return false;
    }
    return mark(t, oc_kv_generation(t->floor, 0) + 2);
}

/* Whether blocks here may be from the time of another generation, whose drops are unknown. */
static bool may_have_lost_drop(const struct oc_kv_root *r, const struct oc_kv_epochs *t) {
    uint64_t earliest;

    if (r->generation == 0 || r->dropped_all || OC_PLANT(KV_SHARED_KEEPS_OLD_BLOCKS)) {
        return false;
    }
    return other_marks(t, r->generation, &earliest) > 0 || earliest < r->generation;
}

/* The drop is dated after the start of the generation even if this clock is late, so that a mark of
 * its time causes no second drop. False if the epochs, which must be forged, cannot rise. */
static bool drop_all(struct oc_kv_epochs *t, uint64_t generation, uint64_t fresh) {
    uint64_t wall_ms = fresh >> OC_KV_GENERATION_RANDOM_BITS;
    uint64_t began_ms = generation >> OC_KV_GENERATION_RANDOM_BITS;

    if (oc_kv_epochs_get(t, NULL) >= FLOOR_MAX) {
        return false;
    }
    if (wall_ms <= began_ms) {
        wall_ms = began_ms + 1;
    }
    return oc_kv_epochs_raise(t, NULL, oc_kv_epochs_next(t, 0, wall_ms * OC_NS_PER_MS));
}

void oc_kv_root_epochs_changed(struct oc_kv_root *r, const struct oc_kv_epochs *epochs) {
    if (may_have_lost_drop(r, epochs)) {
        oc_kv_root_lost(r);
    }
}

bool oc_kv_root_await(struct oc_kv_root *r, struct oc_kv_store *store, bool outage,
                      uint64_t wall_ns) {
    if (r->generation != 0) {
        return outage && mark_floor(r, oc_kv_store_edit_epochs(store));
    }
    if (oc_kv_store_sequence(store) == 0) {
        return false;
    }
    /* The floor is the wall time of the last drop of all names, which left no block. */
    uint64_t floor = oc_kv_store_epochs(store)->floor;
    uint64_t since = oc_kv_generation(r->first_block != 0 && floor < wall_ns ? floor : wall_ns, 0);

    since = since / UNSEEN_STEP * UNSEEN_STEP + 2;
    r->first_block = since > r->first_block ? since : r->first_block;
    return outage && mark(oc_kv_store_edit_epochs(store), r->first_block);
}

/* A read has found that the root covers this version. */
static void hold(struct oc_kv_root *r, uint64_t version, uint64_t began_ns, uint64_t now_ns) {
    r->stored_version = version;
    if (began_ns >= r->holding_until_ns) {
        r->held_version = r->holding_version;
    }
    if (r->held_version == r->holding_version) {
        r->holding_version = version;
        r->holding_until_ns = now_ns + OC_KV_ROOT_HOLD_NS;
    }
    r->held_version = OC_PLANT(KV_SHARED_NO_HOLD) ? version : r->held_version;
}

/* Takes over the generation and the drops of a root that has been read. */
static struct oc_kv_root_step adopt(struct oc_kv_root *r, struct oc_kv_epochs *t,
                                    uint64_t generation, const struct oc_kv_epochs *stored,
                                    uint64_t fresh) {
    struct oc_kv_root_step step = {.renewed = r->generation != 0 && r->generation != generation};

    if (step.renewed) {
        step.raised = mark_floor(r, t);
        r->dropped_all = false;
    }
    r->generation = generation;
    /* The mark comes first, because the merge can fill the table. */
    if (mark(t, generation)) {
        step.raised = true;
    }
    /* A higher floor in the root removes the old blocks together with their marks. */
    step.dropped = !OC_PLANT(KV_SHARED_DROPS_UNREAD) && oc_kv_epochs_merge(t, stored);
    if (may_have_lost_drop(r, t)) {
        step.dropped_all = drop_all(t, generation, fresh);
        r->dropped_all = true;
    }
    if (mark(t, generation) || step.dropped || step.dropped_all) {
        step.raised = true;
    }
    return step;
}

struct oc_kv_root_step oc_kv_root_read(struct oc_kv_root *r, struct oc_kv_store *store,
                                       struct oc_span value, uint64_t began_ns, uint64_t now_ns,
                                       uint64_t fresh, uint8_t *put) {
    struct oc_kv_root_step step = {0};
    struct oc_kv_epochs stored, drops;
    uint64_t generation = 0;
    int code = oc_kv_root_parse(value, &generation, &stored);

    if (code == OC_E_UNIMPLEMENTED) {
        oc_kv_root_lost(r);
        return (struct oc_kv_root_step){.foreign = true};
    }
    if (code == 0) {
        step = adopt(r, oc_kv_store_edit_epochs(store), generation, &stored, fresh);
        r->seen_ns = began_ns;
        r->valid_until_ns = began_ns + 2 * (OC_KV_ROOT_POLL_NS + r->timeout_ns);
    } else if (r->generation != 0 &&
               (now_ns < r->seen_ns + OC_KV_ROOT_HOLD_NS || OC_PLANT(KV_SHARED_ROOT_PUT_BACK))) {
        step.restored = true;
        step.raised = mark(oc_kv_store_edit_epochs(store), r->generation);
        generation = r->generation;
    } else {
        step.raised = mark_floor(r, oc_kv_store_edit_epochs(store));
        generation = OC_PLANT(KV_SHARED_ONE_GENERATION) ? 1 : fresh | 1;
        oc_kv_root_lost(r);
    }
    copy_drops(&drops, oc_kv_store_epochs(store));
    bool lacks = code != 0 || oc_kv_epochs_merge(&stored, &drops);

    if (code != 0 || step.renewed ||
        (lacks && r->stored_version == oc_kv_store_epochs_version(store))) {
        r->stored_version = r->holding_version = r->held_version; /* the hold begins again */
    }
    if (!lacks) {
        uint64_t version = oc_kv_store_epochs_version(store);

        if (step.raised) {
            version++; /* the caller is about to apply the epochs */
        }
        hold(r, version, began_ns, now_ns);
    }
    if (lacks || (r->wrote_blocks && began_ns >= r->rewrite_ns)) {
        step.to_put = oc_kv_root_encode(generation, &drops, put);
        r->wrote_blocks = false;
        r->rewrite_ns = began_ns + OC_KV_ROOT_REWRITE_NS;
    }
    return step;
}

void oc_kv_root_lost(struct oc_kv_root *r) {
    r->valid_until_ns = 0;
}

void oc_kv_root_trip(struct oc_kv_root *r, uint64_t now_ns) {
    oc_kv_root_lost(r);
    oc_kv_pause_begin(&r->pause, now_ns);
}

bool oc_kv_root_usable(const struct oc_kv_root *r, uint64_t now_ns) {
    return now_ns < r->valid_until_ns && now_ns >= r->pause.until_ns;
}

bool oc_kv_root_covers(const struct oc_kv_root *r, const struct oc_kv_store *store,
                       uint64_t epochs_version) {
    return r->stored_version >= epochs_version ||
           !oc_kv_epochs_dropped(oc_kv_store_epochs(store), NULL, 0);
}
