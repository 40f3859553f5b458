/* The split log: the keys and prefixes that were written while a member was out of reach, with
 * their stamps. That member may be serving the same keys. Hints do not cover this: they end when it
 * is removed, and a key of which it is no party has none. See "Splits" in README.md.
 *
 * oc_row.split says for each member whether the log has every write since we lost it. */
#include "base/plant.h"
#include "core/replica/members/private.h"

#define TURNOVER_MAX 16u /* times its size: this limits the cost if the same keys are written */

static bool is_rejoining(const struct oc_members *m) {
    return m->leftover_op == OC_ITEM_OUTDATE;
}

static bool is_full(const struct oc_members *m) {
    return m->split.spoiled || m->split.bytes > m->r->cfg.hint_bytes ||
           m->split.turnover / TURNOVER_MAX > m->r->cfg.hint_bytes;
}

static void free_log(struct oc_members *m) {
    oc_index_free(OC_TAKE(m->split.log));
    m->split.count = m->split.bytes = m->split.turnover = 0;
    m->split.spoiled = m->split.disputed = false;
}

bool oc_split_add(struct oc_members *m, struct oc_span hint, uint64_t stamp) {
    struct oc_entry old;
    bool had = false;

    if (hint.len == 0) {
        free_log(m);
        return false;
    }
    m->split.log = m->split.log != NULL ? m->split.log : oc_index_new();
    int rc =
        m->split.log == NULL
            ? OC_E_EXHAUSTED
            : oc_index_apply(m->split.log, hint, &(struct oc_entry){.version = stamp}, &old, &had);

    m->split.spoiled = m->split.spoiled || rc < 0;
    m->split.turnover += rc > 0 ? oc_hint_cost(hint) : 0;
    m->split.bytes += rc > 0 && !had ? oc_hint_cost(hint) : 0;
    m->split.count += rc > 0 && !had;
    return rc > 0;
}

static void append(struct oc_members *m, struct oc_span hint, uint64_t stamp) {
    /* After a failure the journal is rewritten from memory. */
    (void)oc_journal_append(m,
                            &(struct oc_journal_record){.split = 1, .hint = hint, .stamp = stamp});
}

static bool log_hint(struct oc_members *m, enum oc_hint_type type, struct oc_span key,
                     uint64_t stamp) {
    struct oc_span hint = oc_hint_make(m, type, key);
    bool added = !OC_PLANT(REPLICA_NO_SPLIT_LOG) && oc_split_add(m, hint, stamp);

    if (added) {
        append(m, hint, stamp);
    }
    return added;
}

void oc_split_note(struct oc_members *m, enum oc_hint_type type, struct oc_span key,
                   uint64_t stamp) {
    m->split.spoiled = m->split.spoiled || type == OC_HINT_DIRTY;
    /* Until the next review a full log grows on, so that a crash finds it complete. */
    if (m->split.logging && type != OC_HINT_DIRTY && !(is_full(m) && is_rejoining(m))) {
        (void)log_hint(m, type, key, stamp); /* it may be there already */
    }
    if (m->split.no_owner) {
        m->split.ownerless_stamp = oc_greater(m->split.ownerless_stamp, stamp);
    }
    if (m->split.unlogged > 0) {
        m->apart_stamp = oc_greater(m->apart_stamp, stamp);
    }
}

void oc_split_note_stored(struct oc_members *m, const struct oc_replica_item *item) {
    /* A purge from a hint or from another node's log has no view. It must not spread further. */
    if (atomic_load(&m->split.open) && (item->op == OC_ITEM_WRITE || item->view != 0)) {
        oc_replica_lock(m->r);
        oc_split_note(m, oc_hint_type_of(item), item->key, item->stamp);
        oc_replica_unlock(m->r);
    }
}

void oc_split_note_hinted(struct oc_members *m, const struct oc_replica_item *item) {
    if (m->split.logging && m->r->layout->cut_off != 0 && !is_full(m)) {
        (void)log_hint(m, OC_HINT_KEY, item->key, item->stamp); /* it may be there already */
    }
}

void oc_split_lose(struct oc_members *m, struct peer *peer) {
    if (peer->row.split == OC_SPLIT_NONE) {
        peer->row.split = OC_SPLIT_LOGGED;
        m->split.logging = true;
        m->split.open = true;
    }
}

void oc_split_hear(struct oc_members *m, const struct peer *peer) {
    /* Each of us may have served without the other. */
    if ((peer->flags & OC_HELLO_MISSED) != 0 && (peer->missed || peer->hint_count > 0) &&
        m->split.log != NULL && !m->split.disputed && !OC_PLANT(REPLICA_NO_REPLAY)) {
        m->split.disputed = true;
        m->split.replayed = false;
        m->layout_due = true; /* which saves it */
    }
}

/* Both of us report it, since each may copy old values until it sees the other as up. */
void oc_split_reunite(struct oc_members *m, const struct peer *peer) {
    if (!peer->missed || (peer->flags & (OC_HELLO_MISSED | OC_HELLO_OWES)) == 0) {
        return;
    }
    m->split.replayed = false;
    if (peer->row.split == OC_SPLIT_UNLOGGED || (peer->flags & OC_HELLO_UNLOGGED) != 0) {
        m->split.lapse_due = true;
    }
}

static void outdate_all(struct oc_members *m, const struct peer *peer, uint64_t stamp) {
    if (log_hint(m, OC_HINT_PURGE, OC_SPAN_EMPTY, stamp)) {
        oc_members_log(
            m, true,
            "the writes during the split are not all known; the other side will drop its values",
            peer->seat->id);
        m->split.replayed = false;
    }
}

void oc_split_yield_joining(struct oc_members *m, const struct peer *peer) {
    if (m->split.ownerless_stamp != 0 &&
        (peer->row.split == OC_SPLIT_UNLOGGED || m->split.unlogged > 0 || is_full(m))) {
        outdate_all(m, peer, m->split.ownerless_stamp + 1);
    }
}

struct hint_walk {
    struct oc_members *m;
    const struct peer *peer;
};

static int log_undelivered(void *arg, struct oc_span hint, const struct oc_entry *e) {
    const struct hint_walk *walk = arg;
    struct oc_members *m = walk->m;

    if (hint.p[0] != OC_HINT_DIRTY) {
        (void)oc_split_add(m, hint, e->version); /* it may be there already */
    } else if (e->version >= m->handed_stamp) {
        outdate_all(m, walk->peer, e->version);
    }
    return 0;
}

static int find_last_stamp(void *arg, struct oc_span hint, const struct oc_entry *e) {
    uint64_t *last = arg;

    (void)hint;
    *last = oc_greater(*last, e->version);
    return 0;
}

void oc_split_note_discard(struct oc_members *m, const struct peer *peer) {
    bool is_owner = m->self->row.role == OC_ROLE_FULL || m->self->row.role == OC_ROLE_DRAINING;
    uint64_t last = 0;

    if (!is_owner || peer->row.split != OC_SPLIT_UNLOGGED || peer->hint_count == 0) {
        return;
    }
    oc_index_walk(peer->hints, OC_SPAN_EMPTY, false, find_last_stamp, &last);
    if (last >= m->handed_stamp && last >= m->split.discarded_stamp) {
        m->split.discarded_stamp = oc_lesser(last + 1, OC_STAMP_MAX);
        /* After a failure the journal keeps the hints until it is rewritten. */
        (void)oc_journal_append(
            m, &(struct oc_journal_record){.discarded_stamp = m->split.discarded_stamp});
    }
}

/* Since our removal, a member that missed our writes may have copied its old values to the keys'
 * new owners. Hints would reach only that member, whereas the log goes to all parties. */
void oc_split_log_hints(struct oc_members *m) {
    oc_table_each (peer, m) {
        if (peer->row.split == OC_SPLIT_UNLOGGED && peer->hints != NULL) {
            oc_journal_request_rewrite(m); /* an append for each would hold the lock too long */
            oc_index_walk(peer->hints, OC_SPAN_EMPTY, false, log_undelivered,
                          &(struct hint_walk){m, peer});
        }
    }
    if (m->split.discarded_stamp != 0) {
        outdate_all(m, m->self, m->split.discarded_stamp);
        m->split.discarded_stamp = 0;
    }
}

void oc_split_yield(struct oc_members *m, const struct peer *peer, uint64_t owners) {
    /* A side with more owners than we had lost includes some that saw our writes. */
    if (oc_is_member(peer) && peer->row.split == OC_SPLIT_UNLOGGED && m->split.unlogged >= owners) {
        outdate_all(m, peer, m->apart_stamp + 1);
    }
}

void oc_split_survey(struct oc_members *m) {
    const struct peer *unlogged = NULL;
    const struct peer *stranger = NULL;
    bool witness = false;
    bool related = false;

    oc_table_each (peer, m) {
        if (peer->row.birth == peer->forgotten_birth && peer->former != OC_FORMER_DRAINED &&
            (oc_is_member(peer) || oc_was_drained(&peer->row))) {
            unlogged = peer->former == OC_FORMER_UNLOGGED ? peer : unlogged;
            witness = witness || peer->former == OC_FORMER_WITNESS;
            stranger = peer->former == OC_FORMER_STRANGER ? peer : stranger;
            related = related || peer->former != OC_FORMER_STRANGER;
        }
        /* We have only lost its row, so its side knows what we wrote before this run. */
        related =
            related || (peer->progress.knew_us && !m->has_written && oc_is_member(peer) &&
                        (peer->forgotten_birth == 0 || peer->forgotten_birth == peer->row.birth ||
                         peer->progress.witness_birth == peer->row.birth));
    }
    if (unlogged != NULL && !witness && is_rejoining(m)) {
        outdate_all(m, unlogged, m->apart_stamp + 1);
    }
    /* We have kept no log for a side of which we knew nobody. */
    if (stranger != NULL && !related && is_rejoining(m) &&
        (oc_merge_flags(m) & OC_HELLO_GAPS) != 0) {
        outdate_all(m, stranger, m->has_written ? m->self->row.birth : m->earlier_write_stamp + 1);
    }
}

void oc_split_meet(struct oc_members *m, const struct peer *peer) {
    if (is_rejoining(m)) {
        outdate_all(m, peer, m->self->row.birth);
    }
}

/* Whether each of us has the other's writes, or their hints. */
static bool is_reunited(const struct oc_members *m, const struct peer *peer, uint64_t now_ns) {
    return oc_is_up(peer) && peer->hint_count == 0 && now_ns < peer->lease_ends_ns &&
           now_ns < atomic_load(&m->r->fresh_ns);
}

/* Until the members have given us leases in our view, they may be removing this node instead. */
static bool is_view_confirmed(const struct oc_members *m, uint64_t now_ns) {
    return !m->layout_due && now_ns < atomic_load(&m->r->fresh_ns);
}

static void give_up(struct oc_members *m) {
    oc_table_each (peer, m) {
        if (peer->row.split == OC_SPLIT_LOGGED && oc_is_member(peer)) {
            m->split.unlogged++;
            m->apart_stamp = oc_clock_read(m->r);
        }
        peer->row.split = peer->row.split == OC_SPLIT_LOGGED ? OC_SPLIT_UNLOGGED : peer->row.split;
    }
}

bool oc_split_review(struct oc_members *m, uint64_t now_ns) {
    uint32_t logged = 0;
    uint32_t removed = 0;
    bool changed = false;
    enum oc_footing footing = is_full(m) ? OC_FOOTING_ESTABLISHED : oc_merge_next_footing(m);

    m->split.unlogged = 0;
    m->split.no_owner = true;
    oc_table_each (peer, m) {
        uint64_t before = peer->row.split;

        m->split.no_owner =
            m->split.no_owner && (!oc_is_up(peer) || peer->row.role == OC_ROLE_JOINING);
        if (peer != m->self && oc_is_member(peer) && !oc_is_up(peer)) {
            oc_split_lose(m, peer);
        } else if (before != OC_SPLIT_NONE && is_reunited(m, peer, now_ns)) {
            peer->row.split = OC_SPLIT_NONE;
        }
        m->split.suspected = m->split.suspected || peer->timed_out;
        /* It outlasts the member's removal until the others have that row. */
        if (peer->timed_out && oc_is_member(peer)) {
            m->split.apart_until_ns = now_ns + oc_lease_ns(m);
        }
        changed = changed || peer->row.split != before;
        logged += peer->row.split == OC_SPLIT_LOGGED;
        removed += peer->row.split == OC_SPLIT_LOGGED && !oc_is_member(peer);
        m->split.unlogged += peer->row.split == OC_SPLIT_UNLOGGED && oc_is_member(peer);
    }
    /* Only the smaller side needs its log. */
    bool wins = logged == removed && removed < oc_table_members(m) && is_view_confirmed(m, now_ns);
    /* Before the first layout the log does not grow, and all members still count as lost. */
    bool overflows = is_full(m) && (m->r->layout != NULL || m->split.spoiled);

    if (logged > 0 && (wins || overflows) && !is_rejoining(m)) {
        give_up(m);
        logged = 0;
        changed = true;
    }
    if (m->split.disputed && (is_full(m) || m->fallback) && !is_rejoining(m)) {
        m->split.disputed = false;
        m->split.lapse_due = true;
    }
    /* Each report is a new view, and many members may come up at once. */
    if (m->split.lapse_due && now_ns >= m->split.next_lapse_ns) {
        m->split.lapse_due = false;
        m->split.next_lapse_ns = now_ns + OC_NS_PER_S;
        m->drop_tentative = true;
        m->self->row.lapses++;
        oc_self_changed(m);
    }
    changed = changed || footing != m->footing;
    m->footing = footing;
    m->split.logging = logged > 0 || footing != OC_FOOTING_ESTABLISHED;
    m->split.open = m->split.logging || m->split.unlogged > 0;
    m->split.ownerless_stamp = m->split.open || m->split.no_owner ? m->split.ownerless_stamp : 0;
    if (m->split.discarded_stamp != 0 && !m->split.open && is_view_confirmed(m, now_ns)) {
        m->split.discarded_stamp = 0;
        changed = true;
    }
    return changed;
}

void oc_split_trim(struct oc_members *m) {
    if (m->split.logging || is_rejoining(m) || m->split.disputed) {
        return;
    }
    if (m->split.log != NULL) {
        append(m, OC_SPAN_EMPTY, 0);
    }
    free_log(m);
}

struct oc_index *oc_split_log(const struct oc_members *m) {
    return m->split.log;
}
