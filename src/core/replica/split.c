/* The split log: the keys and prefixes that were written while a member was out of reach, with
 * their stamps. That member may be serving the same keys. Hints do not cover this: they end when it
 * is removed, and a key of which it is no party has none. See "Splits" in
 * docs/design/replication.md.
 *
 * oc_row.split says for each member whether the log has every write since we lost it. */
#include "base/plant.h"
#include "core/replica/state.h"

#define TURNOVER_MAX 16u /* times its size: this limits the cost if the same keys are written */

static bool is_rejoining(const struct oc_replica *r) {
    return r->leftover_op == OC_ITEM_OUTDATE;
}

static bool is_full(const struct oc_replica *r) {
    return r->split.spoiled || r->split.bytes > r->cfg.hint_bytes ||
           r->split.turnover / TURNOVER_MAX > r->cfg.hint_bytes;
}

static void free_log(struct oc_replica *r) {
    oc_index_free(OC_TAKE(r->split.log));
    r->split.count = r->split.bytes = r->split.turnover = 0;
    r->split.spoiled = r->split.disputed = false;
}

bool oc_split_add(struct oc_replica *r, struct oc_span hint, uint64_t stamp) {
    struct oc_entry old;
    bool had = false;

    if (hint.len == 0) {
        free_log(r);
        return false;
    }
    r->split.log = r->split.log != NULL ? r->split.log : oc_index_new();
    int rc =
        r->split.log == NULL
            ? OC_E_EXHAUSTED
            : oc_index_apply(r->split.log, hint, &(struct oc_entry){.version = stamp}, &old, &had);

    r->split.spoiled = r->split.spoiled || rc < 0;
    r->split.turnover += rc > 0 ? oc_hint_cost(hint) : 0;
    r->split.bytes += rc > 0 && !had ? oc_hint_cost(hint) : 0;
    r->split.count += rc > 0 && !had;
    return rc > 0;
}

static void append(struct oc_replica *r, struct oc_span hint, uint64_t stamp) {
    /* After a failure the journal is rewritten from memory. */
    (void)oc_journal_append(r,
                            &(struct oc_journal_record){.split = 1, .hint = hint, .stamp = stamp});
}

static bool log_hint(struct oc_replica *r, enum oc_hint_type type, struct oc_span key,
                     uint64_t stamp) {
    struct oc_span hint = oc_hint_make(r, type, key);
    bool added = !OC_PLANT(REPLICA_NO_SPLIT_LOG) && oc_split_add(r, hint, stamp);

    if (added) {
        append(r, hint, stamp);
    }
    return added;
}

void oc_split_note(struct oc_replica *r, enum oc_hint_type type, struct oc_span key,
                   uint64_t stamp) {
    r->split.spoiled = r->split.spoiled || type == OC_HINT_DIRTY;
    /* Until the next review a full log grows on, so that a crash finds it complete. */
    if (r->split.logging && type != OC_HINT_DIRTY && !(is_full(r) && is_rejoining(r))) {
        (void)log_hint(r, type, key, stamp); /* it may be there already */
    }
    if (r->split.no_owner) {
        r->split.ownerless_stamp = oc_greater(r->split.ownerless_stamp, stamp);
    }
    if (r->split.unlogged > 0) {
        r->apart_stamp = oc_greater(r->apart_stamp, stamp);
    }
}

void oc_split_note_stored(struct oc_replica *r, const struct oc_item *item) {
    /* A purge from a hint or from another node's log has no view. It must not spread further. */
    if (atomic_load(&r->split.open) && (item->op == OC_ITEM_WRITE || item->view != 0)) {
        oc_replica_lock(r);
        oc_split_note(r, oc_hint_type_of(item), item->key, item->stamp);
        oc_replica_unlock(r);
    }
}

void oc_split_lose(struct oc_replica *r, struct oc_fellow *f) {
    if (f->row.split == OC_SPLIT_NONE) {
        f->row.split = OC_SPLIT_LOGGED;
        r->split.logging = true;
        r->split.open = true;
    }
}

void oc_split_hear(struct oc_replica *r, const struct oc_fellow *f) {
    /* Each of us may have served without the other. */
    if ((f->flags & OC_HELLO_MISSED) != 0 && (f->missed || f->hint_count > 0) &&
        r->split.log != NULL && !r->split.disputed && !OC_PLANT(REPLICA_NO_REPLAY)) {
        r->split.disputed = true;
        r->split.replayed = false;
        r->layout_due = true; /* which saves it */
    }
}

/* Both of us report it, since each may copy old values until it sees the other as up. */
void oc_split_reunite(struct oc_replica *r, const struct oc_fellow *f) {
    if (!f->missed || (f->flags & (OC_HELLO_MISSED | OC_HELLO_OWES)) == 0) {
        return;
    }
    r->split.replayed = false;
    if (f->row.split == OC_SPLIT_UNLOGGED || (f->flags & OC_HELLO_UNLOGGED) != 0) {
        r->split.lapse_due = true;
    }
}

static void outdate_all(struct oc_replica *r, const struct oc_fellow *f, uint64_t stamp) {
    if (log_hint(r, OC_HINT_PURGE, OC_SPAN_EMPTY, stamp)) {
        r->env.event(
            r->env.ctx, true,
            "the writes during the split are not all known; the other side will drop its values",
            f->seat->id);
        r->split.replayed = false;
    }
}

void oc_split_yield_joining(struct oc_replica *r, const struct oc_fellow *f) {
    if (r->split.ownerless_stamp != 0 &&
        (f->row.split == OC_SPLIT_UNLOGGED || r->split.unlogged > 0 || is_full(r))) {
        outdate_all(r, f, r->split.ownerless_stamp + 1);
    }
}

void oc_split_yield(struct oc_replica *r, const struct oc_fellow *f, uint64_t owners) {
    /* A side with more owners than we had lost includes some that saw our writes. */
    if (oc_is_member(f) && f->row.split == OC_SPLIT_UNLOGGED && r->split.unlogged >= owners) {
        outdate_all(r, f, r->apart_stamp + 1);
    }
}

void oc_split_survey(struct oc_replica *r) {
    const struct oc_fellow *unlogged = NULL;
    bool witness = false;

    oc_fellows_each (f, r) {
        if (f->row.birth == f->forgotten_birth && (oc_is_member(f) || oc_was_drained(&f->row))) {
            unlogged = f->former == OC_FORMER_UNLOGGED ? f : unlogged;
            witness = witness || f->former == OC_FORMER_WITNESS;
        }
    }
    if (unlogged != NULL && !witness && is_rejoining(r)) {
        outdate_all(r, unlogged, r->apart_stamp + 1);
    }
}

void oc_split_meet(struct oc_replica *r, const struct oc_fellow *f) {
    if (is_rejoining(r)) {
        outdate_all(r, f, r->self->row.birth);
    }
}

/* Whether each of us has the other's writes, or their hints. */
static bool is_reunited(const struct oc_replica *r, const struct oc_fellow *f, uint64_t now_ns) {
    return oc_is_up(f) && f->hint_count == 0 && now_ns < f->lease_ends_ns &&
           now_ns < atomic_load(&r->fresh_ns);
}

static void give_up(struct oc_replica *r) {
    oc_fellows_each (f, r) {
        if (f->row.split == OC_SPLIT_LOGGED && oc_is_member(f)) {
            r->split.unlogged++;
            r->apart_stamp = oc_clock_read(r);
        }
        f->row.split = f->row.split == OC_SPLIT_LOGGED ? OC_SPLIT_UNLOGGED : f->row.split;
    }
}

bool oc_split_review(struct oc_replica *r, uint64_t now_ns) {
    uint32_t logged = 0;
    uint32_t removed = 0;
    bool changed = false;

    r->split.unlogged = 0;
    r->split.no_owner = true;
    oc_fellows_each (f, r) {
        uint64_t before = f->row.split;

        r->split.no_owner = r->split.no_owner && (!oc_is_up(f) || f->row.role == OC_ROLE_JOINING);
        if (f != r->self && oc_is_member(f) && !oc_is_up(f)) {
            oc_split_lose(r, f);
        } else if (before != OC_SPLIT_NONE && is_reunited(r, f, now_ns)) {
            f->row.split = OC_SPLIT_NONE;
        }
        r->split.suspected = r->split.suspected || f->timed_out;
        changed = changed || f->row.split != before;
        logged += f->row.split == OC_SPLIT_LOGGED;
        removed += f->row.split == OC_SPLIT_LOGGED && !oc_is_member(f);
        r->split.unlogged += f->row.split == OC_SPLIT_UNLOGGED && oc_is_member(f);
    }
    /* Only the smaller side needs its log. */
    bool wins = logged == removed && removed < oc_table_members(r);

    if (logged > 0 && (wins || is_full(r)) && !is_rejoining(r)) {
        give_up(r);
        logged = 0;
        changed = true;
    }
    if (r->split.disputed && (is_full(r) || r->fallback) && !is_rejoining(r)) {
        r->split.disputed = false;
        r->split.lapse_due = true;
    }
    /* Each report is a new view, and many members may come up at once. */
    if (r->split.lapse_due && now_ns >= r->split.next_lapse_ns) {
        r->split.lapse_due = false;
        r->split.next_lapse_ns = now_ns + OC_NS_PER_S;
        r->drop_tentative = true;
        r->self->row.lapses++;
        oc_self_changed(r);
    }
    r->split.logging = logged > 0;
    r->split.open = logged + r->split.unlogged > 0;
    r->split.ownerless_stamp = r->split.open || r->split.no_owner ? r->split.ownerless_stamp : 0;
    return changed;
}

void oc_split_trim(struct oc_replica *r) {
    if (r->split.logging || is_rejoining(r) || r->split.disputed) {
        return;
    }
    if (r->split.log != NULL) {
        append(r, OC_SPAN_EMPTY, 0);
    }
    free_log(r);
}
