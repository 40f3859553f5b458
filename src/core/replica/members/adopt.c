/* What this node does when a later table comes into force. It may have missed any number between.
 */
#include "core/replica/members/private.h"

static bool is_same_member(const struct oc_row *a, const struct oc_row *b) {
    return a->directory_id == b->directory_id && a->role != OC_ROLE_REMOVED &&
           b->role != OC_ROLE_REMOVED && (a->added == b->added || (a->added == 0 && b->added == 1));
}

/* Whether `t` does not follow from ours: after `recover`, or if a node has lost its votes. */
static bool is_fork(const struct oc_table_head *ours, const struct oc_table_head *t) {
    if (ours->epoch == 0) {
        return false;
    }
    return t->cluster != ours->cluster || t->epoch <= ours->epoch ||
           (t->term != ours->term && t->term_epoch <= ours->epoch);
}

/* Starts over as a new node. The members have made up for its hints, as for those of a dead one. */
static void leave(struct oc_members *m) {
    struct oc_row *desired = oc_desired_row(m);

    oc_members_log(m, true, "this node was removed; joining again without its values",
                   OC_SPAN_EMPTY);
    desired->directory_id = oc_clock_read(m->r);
    desired->role = OC_ROLE_JOINING;
    m->r->stats.rejoins++;
    oc_self_invalidate(m);
    oc_self_step(m, OC_SELF_LOST_RANGES);
    oc_vote_request_save(m);
}

/* Returns whether this node was a member, and still is. */
static bool review_membership(struct oc_members *m, const struct oc_table *t) {
    const struct oc_member *next = oc_table_find(t, m->r->key);
    const struct oc_row *was = m->self->row;
    bool listed = next != NULL && next->row.directory_id == oc_desired_row(m)->directory_id;
    bool forks = is_fork(&m->table->head, &t->head);

    if (listed && !forks && is_same_member(was, &next->row)) {
        return true;
    }
    /* A founder brings its values. */
    if (listed && !oc_has_table(m) && next->row.added == 1 && next->row.role != OC_ROLE_REMOVED) {
        return true;
    }
    /* A node that has stepped aside is drained by its removal, before any table has its wish. */
    bool drains = was->role == OC_ROLE_DRAINING ||
                  (oc_is_member(m->self) && oc_desired_row(m)->role == OC_ROLE_DRAINING);

    if (!forks && (drains || (listed && next->row.role == OC_ROLE_REMOVED))) {
        oc_self_end_drain(m);
    } else if (listed) {
        oc_self_invalidate(m);
        if (forks) { /* The other members must not count on its hints. */
            oc_desired_row(m)->reset_at = oc_clock_read(m->r);
            oc_progress_advance(m->r, oc_desired_row(m)->reset_at);
        }
    } else if (oc_is_member(m->self)) {
        leave(m);
    } else if (!oc_has_table(m) && oc_desired_row(m)->role != OC_ROLE_JOINING) {
        oc_members_log(m, true,
                       "joining a cluster, which may have replaced this node's values; "
                       "dropping them",
                       OC_SPAN_EMPTY);
    }
    return false;
}

static void log_change(const struct oc_members *m, const struct peer *peer,
                       const struct oc_row *row) {
    const struct oc_row *was = peer->row;

    if (peer == m->self) {
        if (was->role == OC_ROLE_JOINING && row->role == OC_ROLE_FULL) {
            oc_members_log(m, false, "this node has joined and owns its keys", OC_SPAN_EMPTY);
        } else if (was->role != OC_ROLE_DRAINING && row->role == OC_ROLE_DRAINING) {
            oc_members_log(m, false, "this node is draining", OC_SPAN_EMPTY);
        }
    } else if (was->up && !row->up && !oc_has_stopped(row)) {
        oc_members_log(m, true, "replica is down", row->id);
    } else if (!was->up && row->up && !oc_has_stopped(was) && oc_has_table(m)) {
        oc_members_log(m, false, "replica is up", row->id);
    }
}

static void review_peer(struct oc_members *m, struct peer *peer, const struct oc_member *next,
                        bool stays) {
    bool same = next != NULL && is_same_member(peer->row, &next->row);

    if (same) {
        log_change(m, peer, &next->row);
    } else if (peer != m->self && oc_is_member(peer) && peer->row->role != OC_ROLE_DRAINING) {
        oc_members_log(m, true, "a replica was removed", peer->row->id);
    }
    if (!same || !stays) {
        oc_hints_clear(m, peer);
    }
    if (!same && oc_is_member(peer)) {
        peer->progress.seen = (struct oc_progress){0};
        peer->progress.reset_at = peer->progress.overflow = 0;
    }
    if (!same || next->row.up) {
        peer->down_ns = peer->off_ns = 0;
        peer->forgotten = false;
    }
    /* Our hints for it were not among those that we have handed over. */
    if (same && oc_is_up(peer) && !next->row.up) {
        m->hand = OC_HAND_DUE;
    }
}

static bool has_same_voters(const struct oc_members *m, const struct oc_table *t) {
    oc_known_each (peer, m) {
        const struct oc_member *next = oc_table_find(t, peer->key);

        if (peer->row->voter != (next != NULL && next->row.voter)) {
            return false;
        }
    }
    return true;
}

/* Whether a member that is up has run since we last knew of it. */
static bool has_kept_running(const struct oc_members *m, const struct oc_table *t) {
    oc_table_each (member, t) {
        const struct peer *peer = oc_known_find(m, member->seat->key);

        if (peer != m->self && member->row.up && member->row.run == peer->row->run) {
            return true;
        }
    }
    return false;
}

static void review_own_row(struct oc_members *m, bool was_out, bool kept_running) {
    const struct oc_row *own = m->self->row;
    struct oc_row *desired = oc_desired_row(m);

    if (m->admitted_epoch == 0 && own->up && own->run == desired->run) {
        m->admitted_epoch = m->table->head.epoch;
        oc_progress_resume_clock(m, kept_running);
    }
    if (desired->role != OC_ROLE_DRAINING || own->role != OC_ROLE_FULL) {
        desired->role = own->role;
    }
    if (was_out && !own->up) {
        oc_self_step(m, OC_SELF_MISSED_WRITES);
    }
}

bool oc_adopt(struct oc_members *m, struct oc_table *t) {
    uint64_t now_ns = oc_replica_now_ns(m->r);

    /* The held ranges must follow from the table that is replaced. */
    if (m->unpublished || oc_known_add_members(m, t) != 0) {
        oc_table_free(t);
        return false;
    }
    atomic_store(&m->r->fresh_ns, 0);
    bool stays = review_membership(m, t);
    bool was_out = !stays || oc_absence_enter_table(m, t);
    bool kept_running = has_kept_running(m, t);

    /* A power loss must not leave this node with voters that have gone since. */
    if (!has_same_voters(m, t)) {
        oc_vote_request_save(m);
    }
    oc_known_each (peer, m) {
        review_peer(m, peer, oc_table_find(t, peer->key), stays);
        if (!stays) {
            oc_absence_clear(m, peer);
        }
    }
    oc_vote_clear(m);
    if (is_fork(&m->table->head, &t->head) || t->head.term != m->table->head.term) {
        m->journal_epoch = 0; /* its tokens may be other ones */
    }
    oc_table_free(m->table);
    m->table = t;
    m->adopted_ns = now_ns;
    m->unpublished = m->layout_due = true;
    m->needs_tokens = false;
    m->r->stats.view_changes++;
    oc_known_link_rows(m);
    oc_vote_enter_table(m);
    review_own_row(m, was_out, kept_running);
    oc_lease_enter_table(m, was_out && oc_is_up(m->self), now_ns);
    oc_hello_greet_all(m);
    return true;
}
