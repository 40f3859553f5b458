/* Which members may know of writes that this node has missed.
 *
 * A write skips only the members that are out, and each of its parties keeps a hint for them. So
 * after an absence, every member that was up meanwhile may owe us hints until it grants a lease.
 * One that was up throughout is a witness: it has a hint for every write that had to reach it.
 * oc_layout_trusted_after turns the result into a decision for each key. */
#include "base/plant.h"
#include "core/replica/members/private.h"

static bool is_doubted(const struct peer *peer) {
    return peer->may_owe || peer->doubt_seq != 0;
}

static bool has_doubts(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (is_doubted(peer)) {
            return true;
        }
    }
    return false;
}

/* ---- a new table ---- */

struct table_gap {
    struct oc_members *m;
    const struct oc_table *t; /* the new one */
    const struct oc_row *own; /* in it */
    uint64_t out_epoch;       /* the first in which this node may have been out; 0: none */
    uint64_t changes;         /* of ownership, since our table */
    bool forgetful;           /* a power loss may have taken later tables from the journal */
    bool blind;               /* writes may have followed tables that we have not seen */
    bool keeps;               /* the operator accepts stale values where hints are lost */
    const struct oc_layout *sketch;
    uint64_t newest_seq;
    bool dropped;
};

static uint64_t first_epoch_out(const struct oc_members *m, const struct oc_row *now) {
    const struct oc_row *was = m->self->row;
    uint64_t unseen = m->table->head.epoch + 1;

    /* Founders are up from the start. */
    if (oc_has_table(m) && !was->up) {
        return now->up && now->in_epoch == unseen && now->outs == was->outs ? 0 : unseen;
    }
    if (now->outs == was->outs) {
        return 0;
    }
    return now->outs == was->outs + 1 ? now->out_epoch : unseen;
}

/* The member's row in the new table; NULL if it has gone, or is there with another directory. */
static const struct oc_row *next_row(const struct table_gap *g, const struct peer *peer) {
    const struct oc_member *next = oc_table_find(g->t, peer->key);

    if (next == NULL || (oc_is_member(peer) && next->row.directory_id != peer->row->directory_id)) {
        return NULL;
    }
    return &next->row;
}

static bool is_up_since(const struct oc_row *row, uint64_t epoch) {
    return epoch != 0 && (row->up || row->out_epoch > epoch);
}

static bool may_have_been_up(const struct table_gap *g, const struct peer *peer) {
    const struct oc_row *row = next_row(g, peer);

    return row != NULL ? is_up_since(row, g->out_epoch) : g->out_epoch != 0 && oc_is_member(peer);
}

static bool was_up_throughout(const struct table_gap *g, const struct oc_row *row) {
    bool to_the_end = row->up || (g->own->up && row->out_epoch >= g->own->in_epoch);

    return (row->in_epoch <= g->out_epoch && to_the_end) || OC_PLANT(REPLICA_ANY_WITNESS);
}

static bool has_lost_hints(const struct table_gap *g, const struct peer *peer) {
    const struct oc_row *row = next_row(g, peer);

    /* A drain ends only when no member has hints. */
    if (!oc_is_member(peer) || peer == g->m->self || OC_PLANT(REPLICA_LOST_HINTS) ||
        (row != NULL && (row->reset_at == peer->row->reset_at || row->role == OC_ROLE_REMOVED))) {
        return false;
    }
    return (is_doubted(peer) && !peer->row->handed) ||
           (may_have_been_up(g, peer) && g->t->head.lost_epoch > g->out_epoch);
}

static void find_witnesses(const struct table_gap *g) {
    bool had_doubts = has_doubts(g->m);
    bool clock_kept = g->out_epoch == 0;

    oc_known_each (peer, g->m) {
        const struct oc_row *row = next_row(g, peer);

        peer->overlapped = peer->overlapped && had_doubts;
        if (row == NULL || row->reset_at != peer->row->reset_at ||
            (g->out_epoch != 0 && !was_up_throughout(g, row))) {
            peer->overlapped = true;
        } else if (peer != g->m->self && row->run == peer->row->run) {
            clock_kept = true;
        }
    }
    g->m->unordered = (g->m->unordered && had_doubts) || !clock_kept;
}

/* Whether a member that comes before this stand-in may have served the range without it. */
static bool may_have_been_passed(const struct table_gap *g, const struct oc_plan *plan,
                                 uint32_t own) {
    for (uint32_t i = 0; 1u << i < own; i++) {
        const struct oc_layout_member *member = &g->sketch->members[plan->parties[i]];
        bool can_serve = g->sketch->factor > 1 || member->role != OC_ROLE_JOINING;

        if (can_serve && may_have_been_up(g, oc_known_find(g->m, member->seat->key))) {
            return true;
        }
    }
    return false;
}

/* Writes leave hints only for their parties. An owner stays one, but any other party may not. */
static bool may_have_lapsed(const struct table_gap *g, const struct oc_plan *plan) {
    uint32_t own = oc_plan_bit(plan, g->sketch->self);

    if ((own & plan->owners) != 0) {
        return false;
    }
    if ((own & plan->future) != 0) {
        return g->blind && g->changes > 0;
    }
    if (g->blind && (g->changes > 0 || g->forgetful)) {
        return true;
    }
    return may_have_been_passed(g, plan, own);
}

static void drop_unsure(void *arg, const struct oc_plan *plan, struct oc_held_range *range) {
    struct table_gap *g = arg;

    if (range->since == OC_NOT_HELD) {
        return;
    }
    if (may_have_lapsed(g, plan)) {
        range->since = g->newest_seq;
    } else if (plan->doubt_seq > range->since) {
        range->since = plan->doubt_seq;
        g->dropped = true;
    }
}

/* In the sketch, only the members whose hints are lost have doubts. Those may include the hints
 * that others have handed over. Returns whether there is such a member. */
static bool describe_losses(const struct table_gap *g, struct oc_layout *l) {
    for (struct oc_layout_member *member = l->members; member < l->members + l->count; member++) {
        const struct peer *peer = oc_known_find(g->m, member->seat->key);
        const struct oc_row *row = next_row(g, peer);
        bool lost = has_lost_hints(g, peer) && !g->keeps;
        bool owes = peer->may_owe || may_have_been_up(g, peer);

        if (lost || row == NULL || row->handed) {
            member->doubt_seq = owes ? g->newest_seq : peer->doubt_seq;
        }
        member->witness = peer != g->m->self && !peer->overlapped && member->doubt_seq == 0;
        l->doubts = l->doubts || lost;
    }
    l->steady = l->steady && !l->doubts;
    return l->doubts;
}

static void drop_all(struct oc_members *m) {
    oc_members_log(m, true, "dropping all values: a removed node may have replaced them",
                   OC_SPAN_EMPTY);
    m->r->stats.range_drops++;
    oc_self_invalidate(m);
    oc_self_note_lost_hints(m);
}

/* Whether a member that our table lacks has lost writes. */
static bool has_unknown_reset(const struct table_gap *g) {
    oc_table_each (member, g->t) {
        if (member->row.added > g->m->table->head.epoch && member->row.reset_at != 0) {
            return true;
        }
    }
    return false;
}

/* Our table cannot say which ranges are affected once owners have moved, or after a loss among
 * members that it does not show. */
static bool must_drop_all(const struct table_gap *g) {
    bool lost = g->out_epoch != 0 && g->t->head.lost_epoch > g->out_epoch && !g->keeps;

    return g->blind && (g->t->head.moves != g->m->table->head.moves ||
                        (lost && (g->changes > 1 || has_unknown_reset(g))));
}

static void drop_ranges(struct table_gap *g) {
    struct oc_members *m = g->m;
    bool any_loss = false;

    oc_known_each (peer, m) {
        any_loss = any_loss || has_lost_hints(g, peer);
    }
    if ((!any_loss && g->out_epoch == 0 && !g->blind) || !oc_is_member(m->self)) {
        return;
    }
    struct oc_layout *sketch = must_drop_all(g) ? NULL : oc_view_sketch(m, NULL);

    if (sketch == NULL) {
        drop_all(m);
        return;
    }
    g->sketch = sketch;
    g->newest_seq = oc_self_fence(m);
    any_loss = describe_losses(g, sketch);
    if (oc_view_hold(m, sketch, drop_unsure, g) != 0) {
        drop_all(m);
    }
    oc_ref_put(&sketch->ref);
    if (any_loss) {
        oc_self_note_lost_hints(m);
    }
    if (g->dropped) {
        oc_members_log(m, true,
                       "dropping the values that a removed or reset node may have replaced",
                       OC_SPAN_EMPTY);
        m->r->stats.range_drops++;
        m->refill_due = true;
    }
}

static void note_debtors(const struct table_gap *g) {
    oc_known_each (peer, g->m) {
        const struct oc_member *next = oc_table_find(g->t, peer->key);
        bool is_member = next != NULL && next->row.role != OC_ROLE_REMOVED;

        if (!is_member || next_row(g, peer) == NULL) {
            peer->may_owe = false;
            peer->doubt_seq = 0;
        }
        if (is_member && peer != g->m->self && is_up_since(&next->row, g->out_epoch)) {
            peer->may_owe = true;
        }
        /* A key's new owner is no witness of its earlier writes. */
        peer->overlapped = peer->overlapped || g->changes > 0;
    }
}

/* A loss after the recovery is not among those that the operator has accepted. */
static bool is_recovered_with_values(const struct oc_members *m, const struct oc_table_head *next) {
    return next->kept_epoch > m->table->head.epoch && next->lost_epoch <= next->kept_epoch;
}

bool oc_absence_enter_table(struct oc_members *m, const struct oc_table *t) {
    const struct oc_row *own = &oc_table_find(t, m->r->key)->row;
    struct table_gap g = {
        .m = m,
        .t = t,
        .own = own,
        .out_epoch = first_epoch_out(m, own),
        .changes = t->head.changes - m->table->head.changes,
        .forgetful = m->r->cfg.lost_writes && m->admitted_epoch == 0,
        .keeps = m->r->cfg.keep_doubted || is_recovered_with_values(m, &t->head),
    };
    bool was_out = g.out_epoch != 0 || (oc_has_table(m) && !oc_is_up(m->self));

    /* No write follows a table without a lease from each member that is up in it. */
    g.blind = (g.out_epoch != 0 || g.forgetful) && t->head.epoch > m->table->head.epoch + 1;
    find_witnesses(&g);
    drop_ranges(&g);
    note_debtors(&g);
    if (!was_out) {
        return false;
    }
    /* A copy that is on its way may have been replaced by a write whose hint is out of reach. */
    m->absent_seq = oc_self_fence(m);
    m->r->copies_from = oc_clock_read(m->r);
    if (g.out_epoch != 0 && !oc_has_stopped(own)) {
        oc_self_end_writes(m);
    }
    return true;
}

/* ---- leases and operators ---- */

void oc_absence_take_lease(struct oc_members *m, struct peer *peer) {
    /* Its lease may end the doubt about members that are out. */
    if (is_doubted(peer) && !m->r->layout->all_up) {
        m->layout_due = true;
    }
    peer->may_owe = false;
    peer->doubt_seq = 0;
}

void oc_absence_clear(struct oc_members *m, struct peer *peer) {
    peer->may_owe = false;
    peer->doubt_seq = 0;
    peer->overlapped = true; /* It is no witness for other members that are out. */
    m->layout_due = true;
}

uint64_t oc_absence_unordered_seq(const struct oc_members *m, uint64_t member) {
    const struct peer *peer = oc_known_find(m, member);

    if (peer == NULL || !is_doubted(peer) || !m->unordered) {
        return 0;
    }
    return m->absent_seq;
}

/* ---- the layout ---- */

/* A member that has stopped may have handed its hints to any other. */
static bool has_heard_heirs(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (!peer->row->handed && is_doubted(peer)) {
            return false;
        }
    }
    return oc_is_up(m->self);
}

void oc_absence_describe(struct oc_members *m, struct oc_layout *l, uint64_t newest_seq) {
    bool heirs_heard = has_heard_heirs(m);

    for (struct oc_layout_member *member = l->members; member < l->members + l->count; member++) {
        struct peer *peer = oc_known_find(m, member->seat->key);

        if (!member->up) {
            if (m->r->cfg.keep_doubted || (peer->row->handed && heirs_heard)) {
                peer->doubt_seq = 0;
            } else if (peer->may_owe) {
                peer->doubt_seq = oc_max(newest_seq, 1);
            }
            peer->may_owe = false;
            member->doubt_seq = peer->doubt_seq;
        }
        member->witness = peer != m->self && !peer->overlapped && !is_doubted(peer);
        l->doubts = l->doubts || member->doubt_seq != 0;
    }
}

static bool hides_entries(const struct oc_layout *l) {
    for (uint32_t i = 0; l->doubts && i < l->tokens->count; i++) {
        struct oc_plan plan;

        oc_layout_plan(l, l->tokens->slots[i].token, &plan);
        if (plan.doubt_seq > oc_max(oc_layout_since(l, plan.hash), 1)) {
            return true;
        }
    }
    return false;
}

/* The leases of the members that are up come within moments, and may end the doubts. */
static bool has_heard_all_up(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (oc_is_up(peer) && is_doubted(peer)) {
            return false;
        }
    }
    return true;
}

void oc_absence_report(struct oc_members *m, struct oc_layout *l) {
    l->hides = oc_is_up(m->self) && !l->fallback && hides_entries(l);
    if (!has_heard_all_up(m)) {
        return;
    }
    for (const struct oc_layout_member *member = l->members; member < l->members + l->count;
         member++) {
        struct peer *peer = oc_known_find(m, member->seat->key);
        bool hides = l->hides && member->doubt_seq != 0;

        if (!peer->hidden_for && hides) {
            oc_members_log(m, true,
                           "hiding values that an absent node may have replaced: start it, or see "
                           "'cluster forget --keep-values'",
                           peer->seat->id);
        }
        peer->hidden_for = hides;
    }
}

/* ---- the journal ---- */

enum { MAY_OWE = 1, OVERLAPPED = 2 };

int oc_absence_save(const struct oc_members *m, struct oc_buf *out) {
    oc_known_each (peer, m) {
        uint64_t row[] = {peer->key, peer->doubt_seq,
                          (peer->may_owe ? MAY_OWE : 0) | (peer->overlapped ? OVERLAPPED : 0)};

        if (oc_is_member(peer) && oc_buf_append(out, row, sizeof row) != 0) {
            return OC_E_EXHAUSTED;
        }
    }
    return 0;
}

void oc_absence_load(struct oc_members *m, struct oc_span bytes) {
    uint64_t row[3];

    for (size_t at = 0; at + sizeof row <= bytes.len; at += sizeof row) {
        memcpy(row, bytes.p + at, sizeof row);
        struct peer *peer = oc_known_find(m, row[0]);

        if (peer != NULL && peer != m->self && oc_is_member(peer)) {
            peer->doubt_seq = row[1];
            peer->may_owe = (row[2] & MAY_OWE) != 0;
            peer->overlapped = (row[2] & OVERLAPPED) != 0;
        }
    }
}
