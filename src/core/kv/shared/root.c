/* The merge of the root with this manager's drops, and the pauses after failures. */
#include "core/kv/shared/root.h"

#include "base/minmax.h"
#include "base/plant.h"

/* After this long without a failure, the next pause is the shortest again. */
#define CALM_NS (10 * OC_NS_PER_S)
/* Above any clock, and below what a stored table may hold. */
#define FLOOR_MAX (UINT64_C(1) << 62)
/* Times are rounded down, so managers that get their first blocks together make few marks. */
#define EARLY_BLOCKS_STEP_MS 128u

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

/* ---- marks ---- */

/* Says since when blocks may exist here: since a generation began, or since a time at which the
 * generation was unknown. */
struct root_mark {
    enum { MARK_GENERATION, MARK_TIME } kind;
    union {
        uint64_t generation;
        uint64_t wall_ms;
    };
};

static struct root_mark generation_mark(uint64_t generation) {
    return (struct root_mark){.kind = MARK_GENERATION, .generation = generation};
}

static struct root_mark time_mark(uint64_t wall_ms) {
    return (struct root_mark){.kind = MARK_TIME, .wall_ms = wall_ms};
}

static uint64_t generation_ms(uint64_t generation) {
    return generation >> OC_KV_GENERATION_RANDOM_BITS;
}

/* SSDs and peers get a mark as an entry in the table of epochs. In place of a namespace's name it
 * has this text and a number. An odd number is a generation. An even one is a time in the layout of
 * a generation, with TIME_TAG for the random bits. Only the next three functions know this. */
#define MARK_TEXT  "shared tier's generation"
#define MARK_BYTES (sizeof MARK_TEXT - 1)
#define TIME_TAG   2u

static bool is_mark(const struct oc_kv_epoch *e) {
    return memcmp(e->name.bytes, MARK_TEXT, MARK_BYTES) == 0;
}

static struct oc_kv_digest encode_mark(struct root_mark m) {
    struct oc_kv_digest name = {MARK_TEXT};

    if (m.kind == MARK_GENERATION) {
        oc_store64(name.bytes + MARK_BYTES, m.generation);
    } else {
        oc_store64(name.bytes + MARK_BYTES, m.wall_ms << OC_KV_GENERATION_RANDOM_BITS | TIME_TAG);
    }
    return name;
}

static struct root_mark decode_mark(const struct oc_kv_epoch *e) {
    uint64_t number = oc_load64(e->name.bytes + MARK_BYTES);

    if (number % 2 == 1) {
        return generation_mark(number);
    }
    return time_mark(generation_ms(number));
}

static void copy_drops(struct oc_kv_epochs *to, const struct oc_kv_epochs *from) {
    to->floor = from->floor;
    to->count = 0;
    for (size_t i = 0; i < from->count; i++) {
        const struct oc_kv_epoch *e = &from->items[i];

        if (!is_mark(e)) {
            (void)oc_kv_epochs_raise(to, &e->name, e->epoch); /* each is new */
        }
    }
}

struct other_marks {
    size_t generations;
    uint64_t earliest_ms; /* of either kind; UINT64_MAX if there is none */
};

static struct other_marks marks_other_than(const struct oc_kv_epochs *t, struct root_mark own) {
    const struct oc_kv_digest own_name = encode_mark(own);
    struct other_marks others = {.earliest_ms = UINT64_MAX};

    for (size_t i = 0; i < t->count; i++) {
        const struct oc_kv_epoch *e = &t->items[i];

        if (!is_mark(e) || memcmp(&e->name, &own_name, sizeof own_name) == 0) {
            continue;
        }
        const struct root_mark m = decode_mark(e);
        if (m.kind == MARK_GENERATION) {
            others.generations++;
            others.earliest_ms = oc_min(others.earliest_ms, generation_ms(m.generation));
        } else {
            others.earliest_ms = oc_min(others.earliest_ms, m.wall_ms);
        }
    }
    return others;
}

/* Returns whether the table has changed. Marks take entries that drops need, and serve only
 * may_have_lost_drop. So a mark is left out if it could not change that answer for any root. */
static bool add_mark(struct oc_kv_epochs *t, struct root_mark m) {
    if (t->count >= OC_KV_EPOCHS_MAX || t->floor >= FLOOR_MAX) {
        return false;
    }
    const struct other_marks others = marks_other_than(t, m);
    /* Whichever generation a root has, one of two marked generations differs from it. */
    if (others.generations >= 2) {
        return false;
    }
    /* A time matters to the roots that began after it. Those also began after any earlier mark. */
    if (m.kind == MARK_TIME && others.earliest_ms < m.wall_ms) {
        return false;
    }
    /* It lies just above the floor, so the next drop of all names removes it with its blocks. */
    const struct oc_kv_digest name = encode_mark(m);
    return oc_kv_epochs_raise(t, &name, t->floor + 1);
}

/* Marks the time of a drop of all names that has removed the mark of the last known generation. */
static bool mark_floor(const struct oc_kv_root *r, struct oc_kv_epochs *t) {
    const struct oc_kv_digest name = encode_mark(generation_mark(r->generation));

    if (r->generation == 0 || oc_kv_epochs_get(t, &name) > t->floor) {
        return false;
    }
    return add_mark(t, time_mark(t->floor / OC_NS_PER_MS));
}

/* Whether blocks here may be from the time of another generation, whose drops are unknown. */
static bool may_have_lost_drop(const struct oc_kv_root *r, const struct oc_kv_epochs *t) {
    if (r->generation == 0 || r->dropped_all || OC_PLANT(KV_SHARED_KEEPS_OLD_BLOCKS)) {
        return false;
    }
    const struct other_marks others = marks_other_than(t, generation_mark(r->generation));
    return others.generations > 0 || others.earliest_ms <= generation_ms(r->generation);
}

/* ---- the root ---- */

/* The drop is dated after the start of the generation even if this clock is late, so that a mark of
 * its time causes no second drop. False if the epochs, which must be forged, cannot rise. */
static bool drop_all(struct oc_kv_epochs *t, uint64_t generation, uint64_t fresh) {
    uint64_t wall_ms = generation_ms(fresh);
    uint64_t began_ms = generation_ms(generation);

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
        /* The mark of the known generation dates its blocks, unless a drop has removed it. */
        return outage && mark_floor(r, oc_kv_store_edit_epochs(store));
    }
    if (oc_kv_store_sequence(store) == 0) {
        return false; /* it has never had a block */
    }
    /* It has blocks but knows no generation, so a time must date them. The first call takes the
     * present. Later calls advance that only to the floor, which is the wall time of the last drop
     * of all names: no older block is left. */
    uint64_t floor = oc_kv_store_epochs(store)->floor;
    uint64_t since_ms = wall_ns / OC_NS_PER_MS;

    if (r->has_early_blocks) {
        since_ms = oc_min(since_ms, floor / OC_NS_PER_MS);
    }
    r->has_early_blocks = true;
    r->early_blocks_ms = oc_max(r->early_blocks_ms, since_ms - since_ms % EARLY_BLOCKS_STEP_MS);
    return outage && add_mark(oc_kv_store_edit_epochs(store), time_mark(r->early_blocks_ms));
}

/* A read has found that the root covers this version. One version is timed at once: it counts as
 * held when a read that began after its due time still finds it. Only then does the newest version
 * take its place, so a stream of drops cannot keep postponing the first one. */
static void hold(struct oc_kv_root *r, uint64_t version, uint64_t began_ns, uint64_t now_ns) {
    r->stored_version = version;
    if (began_ns >= r->holding_until_ns) {
        r->held_version = r->holding_version;
    }
    if (r->held_version == r->holding_version) {
        r->holding_version = version;
        r->holding_until_ns = now_ns + OC_KV_ROOT_HOLD_NS;
    }
    if (OC_PLANT(KV_SHARED_NO_HOLD)) {
        r->held_version = version;
    }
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
    if (add_mark(t, generation_mark(generation))) {
        step.raised = true;
    }
    /* A higher floor in the root removes the old blocks together with their marks. */
    step.dropped = !OC_PLANT(KV_SHARED_DROPS_UNREAD) && oc_kv_epochs_merge(t, stored);
    if (may_have_lost_drop(r, t)) {
        step.dropped_all = drop_all(t, generation, fresh);
        r->dropped_all = true;
    }
    /* Mark it again: a floor that the merge or the drop has raised removes the first mark. */
    if (add_mark(t, generation_mark(generation)) || step.dropped || step.dropped_all) {
        step.raised = true;
    }
    return step;
}

struct oc_kv_root_step oc_kv_root_read(struct oc_kv_root *r, struct oc_kv_store *store,
                                       struct oc_span value, uint64_t began_ns, uint64_t now_ns,
                                       uint64_t fresh, struct oc_buf *put) {
    struct oc_kv_root_step step = {0};
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs stored = {0};
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs drops = {0};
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
        /* The root is missing or damaged. No drop can have been made and confirmed since the last
         * read, so this manager knows them all, and the stored objects stay valid. */
        step.restored = true;
        step.raised = add_mark(oc_kv_store_edit_epochs(store), generation_mark(r->generation));
        generation = r->generation;
    } else {
        /* A confirmed drop may have been lost with the root, so propose a new generation. Another
         * manager's may win, so the tier stays unused until a read shows the result. */
        step.raised = mark_floor(r, oc_kv_store_edit_epochs(store));
        generation = OC_PLANT(KV_SHARED_ONE_GENERATION) ? 1 : fresh | 1;
        oc_kv_root_lost(r);
    }
    copy_drops(&drops, oc_kv_store_epochs(store));
    bool lacks = code != 0 || oc_kv_epochs_merge(&stored, &drops);

    /* The root is gone, is another, or lacks drops that it had. Drops that are not confirmed yet
     * were then not held without a break. */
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
