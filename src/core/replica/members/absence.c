/* Which members may know of writes that this node has missed.
 *
 * A node is absent while it is off, paused or stopped. Any member may take writes meanwhile, even
 * one that was down before, so after an absence each member is unheard until it grants a lease.
 * A member that has granted one and was not absent at the same time is a witness. Its table shows
 * which of the unheard members have run, and it has a hint for every write that reached it.
 * oc_layout_trusted_after turns the result into a decision for each key. */
#include <inttypes.h>
#include <stdio.h>

#include "base/plant.h"
#include "core/replica/members/private.h"

static bool is_witness(const struct oc_members *m, const struct peer *peer) {
    return peer != m->self && oc_is_member(peer) && !peer->unheard && !peer->overlapped;
}

static bool has_witness(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (is_witness(m, peer)) {
            return true;
        }
    }
    return false;
}

static bool has_unheard(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (oc_is_member(peer) && peer->unheard) {
            return true;
        }
    }
    return false;
}

static bool has_missed(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (oc_is_member(peer) && peer->missed && !oc_has_left(peer)) {
            return true;
        }
    }
    return false;
}

/* Once every member is heard, earlier absences no longer matter. */
static void forget_overlaps(struct oc_members *m) {
    if (has_unheard(m)) {
        return;
    }
    oc_table_each (peer, m) {
        peer->overlapped = false;
    }
}

void oc_absence_note(struct oc_members *m) {
    oc_table_each (peer, m) {
        /* The doubt about a removed member must last until oc_absence_fold_all. */
        if (oc_is_member(peer) || m->r->layout != NULL) {
            peer->unheard = peer != m->self && oc_is_member(peer);
        }
    }
    m->absent_seq = m->r->env.newest_seq(m->r->env.ctx);
    m->layout_due = true;
}

void oc_absence_end(struct oc_members *m) {
    oc_absence_note(m);
    m->run = oc_clock_read(m->r);
}

void oc_absence_hear_run(struct peer *peer, uint64_t run) {
    if (peer->unheard && run != peer->run && !OC_PLANT(REPLICA_ANY_WITNESS)) {
        peer->overlapped = true;
    }
}

void oc_absence_take_lease(struct oc_members *m, struct peer *peer) {
    bool was_doubted = peer->unheard || peer->may_owe || peer->doubt_seq != 0;

    peer->may_owe = false;
    peer->doubt_seq = 0;
    if (peer->unheard) {
        peer->unheard = false;
        /* Its own absence has not ended, so its run is still the old one. */
        peer->overlapped = peer->overlapped || peer->row.presence == OC_PRESENCE_STOPPED;
        forget_overlaps(m);
    }
    /* Its word may end the doubt about members that are down. */
    if (was_doubted && m->r->layout != NULL && !m->r->layout->all_up) {
        m->layout_due = true;
    }
}

void oc_absence_clear(struct oc_members *m, struct peer *peer) {
    peer->unheard = peer->may_owe = false;
    peer->doubt_seq = 0;
    peer->overlapped = true; /* It is no witness for other members that are down. */
    m->layout_due = true;
}

/* A witness grants its lease in our view, so later news is not from our absence. */
static bool may_have_run(const struct oc_members *m, const struct peer *peer) {
    return peer->unheard && !has_witness(m);
}

void oc_absence_meet(struct oc_members *m, struct peer *peer) {
    peer->unheard = has_unheard(m);
    peer->overlapped = peer->unheard;
    if (may_have_run(m, peer)) {
        peer->doubt_seq = oc_greater(peer->doubt_seq, m->absent_seq);
    }
}

/* One of us has seen the other as down, or it has hints for us that have not arrived. */
static bool is_out_of_touch(const struct peer *peer) {
    return peer->missed || peer->may_owe || peer->doubt_seq != 0 ||
           (peer->flags & (OC_HELLO_OWES | OC_HELLO_MISSED)) != 0;
}

/* A majority shares a member with the one that took a write, but only while the voters stay the
 * same. If one leaves while we are out of touch with it, that time counts as an absence. Its hints
 * may be with any member by now. */
static void note_lost_voter(struct oc_members *m) {
    uint32_t out_of_touch = 0;
    bool missed = false;

    oc_table_each (peer, m) {
        if (oc_is_member(peer) && is_out_of_touch(peer)) {
            out_of_touch++;
            missed = missed || peer->missed;
        }
    }
    if (!missed) {
        return; /* each of them can still tell us its hints */
    }
    if (out_of_touch < 2) {
        return; /* one member cannot outvote this node */
    }
    oc_absence_note(m);
    oc_table_each (peer, m) {
        peer->may_owe = peer->may_owe || peer->unheard;
    }
}

void oc_absence_see_row(struct oc_members *m, struct peer *peer, const struct oc_row *row) {
    if (m->factor >= 3 && is_out_of_touch(peer) && peer->row.voter && !row->voter &&
        !oc_was_drained(row)) {
        note_lost_voter(m);
    }
    if (!may_have_run(m, peer)) {
        return;
    }
    peer->doubt_seq = oc_greater(peer->doubt_seq, m->absent_seq);
    /* Writes that it served have left no hints for a stand-in. */
    if (oc_may_have_served(m->factor, row->seq - peer->row.seq,
                           (enum oc_presence_state)row->presence)) {
        peer->served_alone = true;
    }
}

bool oc_absence_doubts(const struct oc_members *m, const struct peer *peer) {
    return peer->may_owe || peer->doubt_seq != 0 || may_have_run(m, peer);
}

uint64_t oc_absence_unordered_seq(const struct oc_members *m, uint64_t member) {
    const struct peer *peer = oc_table_find(m, member);

    if (peer == NULL || !peer->overlapped || !may_have_run(m, peer) ||
        OC_PLANT(REPLICA_TRUST_STAMPS)) {
        return 0;
    }
    return m->absent_seq;
}

void oc_absence_remove(struct oc_members *m, struct peer *peer) {
    /* Its keys get new owners, which are no witnesses of the earlier writes. */
    m->fold_doubts = m->fold_doubts || peer->doubt_seq != 0 || peer->unheard || has_unheard(m);
    forget_overlaps(m);
}

/* There is no earlier layout that could say which ranges the doubts were about. */
void oc_absence_fold_all(struct oc_members *m) {
    bool witness = false;
    bool unheard = false;
    bool owed = false;

    oc_table_each (peer, m) {
        if (oc_is_up(peer)) {
            witness = witness || (peer != m->self && !peer->overlapped);
        } else if (peer->row.birth != 0 && !oc_was_drained(&peer->row)) {
            unheard = unheard || peer->unheard;
            owed = owed || ((peer->may_owe || peer->doubt_seq != 0) && !oc_has_handed(peer));
        }
    }
    if (m->fold_doubts && (owed || (unheard && !witness)) && m->absent_seq > m->distrust_seq &&
        !m->r->cfg.keep_doubted) {
        oc_members_log(m, true, "dropping all values: a removed node may have replaced them",
                       OC_SPAN_EMPTY);
        m->r->stats.range_drops++;
        oc_self_invalidate(m);
    }
}

/* A member that has stopped may have handed its hints to any other. */
static bool has_heard_heirs(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (oc_is_member(peer) && !oc_has_handed(peer) && (peer->may_owe || peer->doubt_seq != 0)) {
            return false;
        }
    }
    return true;
}

void oc_absence_describe(struct oc_members *m, struct oc_layout *l, uint64_t newest_seq) {
    bool witnessed = has_witness(m) || OC_PLANT(REPLICA_TRUST_STOPPED);
    bool heirs_heard = has_heard_heirs(m);

    /* A drained node gets no hints, so it cannot make up for a time out of touch. */
    if (!oc_is_member(m->self) && has_missed(m)) {
        m->absent_seq = newest_seq;
    }
    l->absent_seq = m->absent_seq;
    for (struct oc_layout_member *member = l->members; member < l->members + l->count; member++) {
        struct peer *peer = oc_table_find(m, member->seat->key);

        if (!member->up && peer != m->self) {
            if (m->r->cfg.keep_doubted || (oc_has_handed(peer) && heirs_heard)) {
                peer->doubt_seq = 0;
            } else if (peer->may_owe) {
                peer->doubt_seq = newest_seq;
            }
            peer->may_owe = false;
            member->doubt_seq = peer->doubt_seq;
            if (peer->unheard && !witnessed && !m->r->cfg.keep_doubted) {
                member->doubt_seq = oc_greater(member->doubt_seq, m->absent_seq);
            }
        }
        member->witness = is_witness(m, peer) && member->doubt_seq == 0;
        l->doubts = l->doubts || member->doubt_seq != 0;
    }
}

static bool hides_entries(const struct oc_layout *l) {
    for (uint32_t i = 0; l->doubts && i < l->tokens->count; i++) {
        struct oc_plan plan;

        oc_layout_plan(l, l->tokens->slots[i].token, &plan);
        if (plan.doubt_seq > oc_layout_since(l, plan.hash)) {
            return true;
        }
    }
    return false;
}

static bool hides_for(const struct oc_layout *l, const struct peer *peer) {
    if (l == NULL || !l->hides) {
        return false;
    }
    uint32_t member = oc_layout_find(l, peer->seat->key);

    return member != OC_NO_MEMBER && l->members[member].doubt_seq != 0;
}

void oc_absence_report(struct oc_members *m, struct oc_layout *l) {
    /* A node that has stopped serves nothing anyway. */
    l->hides = oc_is_up(m->self) && !l->fallback && hides_entries(l);
    oc_table_each (peer, m) {
        bool hid = hides_for(m->r->layout, peer);
        char text[256];

        if (hid && m->fold_doubts) {
            oc_members_log(m, true,
                           "a removal drops the values that an absent node may have replaced",
                           peer->seat->id);
        } else if (!hid && hides_for(l, peer)) {
            (void)snprintf(text, sizeof text,
                           "hiding values that an absent node may have replaced; they are dropped "
                           "in %" PRIu64 " s: start it, or see 'cluster forget --keep-values'",
                           (uint64_t)(oc_removal_in_ns(m, peer) / OC_NS_PER_S));
            oc_members_log(m, true, text, peer->seat->id);
        }
    }
}
