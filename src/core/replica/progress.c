/* Finds a node whose data directory has gone back in time, after a power loss or a restore.
 *
 * A node's progress is the greatest stamp or clock reading in its store and its journal. The other
 * members witness it in hellos and in writes. A node that starts with less progress than a member
 * has witnessed cannot tell which of its entries were replaced, so it is reset: it invalidates all
 * of them and is refilled. Its hints are lost too, which each other member checks for itself. */
#include "base/plant.h"
#include "core/replica/state.h"

static void mark_reset(struct oc_replica *r) {
    oc_progress_advance(r, oc_clock_read(r));
    r->progress.reset_at = r->progress.own;
    r->layout_due = true;
}

static void reset(struct oc_replica *r, uint64_t factor, struct oc_span witness) {
    /* Without a second copy, a restored backup is all that there is. */
    bool keeps = factor == 1 || r->cfg.keep_doubted || OC_PLANT(REPLICA_NO_RESET);

    r->env.event(
        r->env.ctx, true,
        keeps
            ? "writes and hints from before the restart may be lost"
            : "the data directory may have lost writes; copying all values from other nodes again",
        witness);
    mark_reset(r);
    if (!keeps) {
        r->stats.resets++;
        oc_self_invalidate(r);
    }
}

void oc_progress_start(struct oc_replica *r, bool known) {
    r->progress.at_start = oc_greater(oc_greater(r->progress.own, r->started_stamp), 1);
    r->progress.reset_at = oc_greater(r->progress.reset_at, 1);
    if (!known && r->cfg.empty) {
        mark_reset(r); /* it may replace a lost disk */
        r->progress.at_start = r->progress.reset_at;
    } else if (r->cfg.lost_writes) {
        reset(r, oc_greater(r->factor, r->cfg.factor), OC_SPAN_EMPTY);
    }
    oc_progress_advance(r, r->progress.at_start);
    oc_fellows_each (f, r) {
        /* An earlier start may not have heard this member. */
        if (f->progress.unconfirmed == 0) {
            f->progress.unconfirmed = r->progress.at_start;
        }
    }
}

void oc_progress_tell(struct oc_replica *r, const struct oc_fellow *to, struct oc_hello *h) {
    /* New progress replaces the member's evidence, so our verdict must be in the journal first. */
    bool saved = to->progress.unconfirmed == 0 && !r->layout_due && !r->journal_broken;

    h->progress = saved ? atomic_load(&r->progress.own) : 0;
    h->to_progress = to->progress.seen;
    h->reset_at = r->progress.reset_at;
}

static void check_own(struct oc_replica *r, struct oc_fellow *f, const struct oc_hello *h) {
    uint64_t unconfirmed = f->progress.unconfirmed;

    f->progress.unconfirmed = 0;
    r->layout_due = r->layout_due || unconfirmed != 0; /* which saves it */
    if (h->to_progress <= (unconfirmed != 0 ? unconfirmed : r->progress.own)) {
        return;
    }
    (void)oc_clock_see(r, h->to_progress); /* hellos spread a step of the clock */
    reset(r, oc_greater(r->factor, h->factor), f->seat->id);
    r->progress.at_start = 0;
    oc_fellows_each (other, r) {
        other->progress.unconfirmed = 0;
    }
}

void oc_progress_hear(struct oc_replica *r, struct oc_fellow *f, const struct oc_hello *h) {
    /* With a later birth, the numbers are those of another process with the same id. */
    if (h->to_birth <= r->self->row.birth) {
        check_own(r, f, h);
    }
    if (h->birth < f->row.birth) {
        return;
    }
    if (f->progress.seen != 0 && h->reset_at > f->progress.seen &&
        h->reset_at > f->progress.reset_at) {
        f->progress.reset_at = h->reset_at;
        f->progress.was_reset = r->layout_due = true;
    }
    f->progress.seen = h->reset_at == 0 ? 0 : oc_greater(f->progress.seen, h->progress);
}

void oc_progress_witness(struct oc_replica *r, uint64_t member, uint64_t stamp) {
    struct oc_fellow *f = oc_fellow_find(r, member);

    if (f != NULL && f->progress.seen != 0) {
        f->progress.seen = oc_greater(f->progress.seen, stamp);
    }
}

bool oc_progress_lost_hints(const struct oc_replica *r, const struct oc_layout *l,
                            const struct oc_plan *plan) {
    uint32_t lost = 0;
    uint32_t cut_off = 0;
    bool away = false;

    for (uint32_t i = 0; i < plan->count; i++) {
        const struct oc_layout_member *m = &l->members[plan->parties[i]];
        const struct oc_fellow *f = oc_fellow_find(r, m->seat->key);

        lost |= (uint32_t)f->progress.was_reset << i;
        cut_off |= (uint32_t)(!m->up && m->presence != OC_PRESENCE_STOPPED) << i;
        away = away || (f->progress.was_reset && (f->may_owe || f->doubt_seq != 0));
    }
    if (lost == 0 || l->factor == 1 || r->cfg.keep_doubted || OC_PLANT(REPLICA_LOST_HINTS)) {
        return false;
    }
    /* With a new disk it joins again, as a future owner of its former ranges. */
    uint32_t owners = (lost & plan->owners) != 0 ? plan->owners : plan->future;
    bool majority = 2 * __builtin_popcount(owners & plan->up & ~lost) > __builtin_popcount(owners);

    /* A majority without it has every hint. Else it may have formed one with those out of reach. */
    return l->factor < 3 ? away : !majority && (away || (owners & cut_off & ~lost) != 0);
}

int oc_progress_save(const struct oc_replica *r, struct oc_buf *out) {
    oc_fellows_each (f, r) {
        uint64_t row[] = {f->seat->key, f->progress.seen, f->progress.unconfirmed};

        if (oc_is_member(f) && oc_buf_append(out, row, sizeof row) != 0) {
            return OC_E_EXHAUSTED;
        }
    }
    return 0;
}

void oc_progress_load(struct oc_replica *r, struct oc_span witnessed) {
    uint64_t row[3];

    for (size_t at = 0; at + sizeof row <= witnessed.len; at += sizeof row) {
        memcpy(row, witnessed.p + at, sizeof row);
        struct oc_fellow *f = oc_fellow_find(r, row[0]);

        if (f != NULL) {
            f->progress.seen = oc_lesser(row[1], OC_STAMP_MAX);
            f->progress.unconfirmed = row[2];
        }
    }
}
