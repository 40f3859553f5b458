/* When this node changes its own row: the end of a join or a drain, catching up, and stopping. */
#include "base/plant.h"
#include "core/replica/members/private.h"

/* A node that is only starting has left the ring by then; see admission.c. */
#define UNREACHABLE_NS (10 * OC_NS_PER_S)

/* What the members that are up say in the current view. */
struct poll {
    bool known;                  /* all of them have our view */
    uint64_t all;                /* flags that all of them set */
    bool behind;                 /* a member has hints for us */
    uint32_t others;             /* how many they are */
    uint32_t takers;             /* ... and of them are not stopping */
    bool complete;               /* every member is up, and none is stopping or catching up */
    bool accounted;              /* every member is up, timed out, or stopped without its vote */
    bool all_heard;              /* every member is up or timed out */
    bool voter_up;               /* another member is up and a voter */
    bool all_vote;               /* every other member is a voter */
    bool owed;                   /* we have hints for one of them */
    bool stays;                  /* some member is not draining */
    bool owners, owners_up;      /* another member is an owner; one that is up */
    bool first, first_returning; /* no member has a smaller key; none that is up and no voter */
};

static struct poll take_poll(const struct oc_members *m) {
    struct poll p = {.known = true, .all = UINT64_MAX, .complete = true, .accounted = true};

    p.first = p.first_returning = p.all_vote = p.all_heard = true;
    oc_table_each (peer, m) {
        p.stays = p.stays || (oc_is_member(peer) && peer->row.role != OC_ROLE_DRAINING);
        if (peer == m->self || !oc_is_member(peer)) {
            continue;
        }
        p.first = p.first && peer->seat->key > m->r->key;
        p.all_vote = p.all_vote && peer->row.voter;
        p.behind = p.behind || oc_owes_us(m, peer);
        p.owners = p.owners || peer->row.role != OC_ROLE_JOINING;
        p.owners_up = p.owners_up || (peer->row.role != OC_ROLE_JOINING && oc_is_up(peer));
        if (!oc_is_up(peer)) {
            bool abstains = peer->row.presence == OC_PRESENCE_STOPPED && !peer->row.voter;

            p.complete = false;
            p.accounted = p.accounted && (peer->timed_out || abstains);
            p.all_heard = p.all_heard && peer->timed_out;
            continue;
        }
        p.voter_up = p.voter_up || peer->row.voter;
        p.known = p.known && peer->heard_view == m->view;
        p.all &= peer->flags;
        p.others++;
        p.takers += peer->row.presence != OC_PRESENCE_STOPPING;
        p.complete =
            p.complete && !peer->row.newcomer &&
            (peer->row.presence == OC_PRESENCE_READY || peer->row.presence == OC_PRESENCE_FILLING);
        p.owed = p.owed || peer->hint_count > 0;
        p.first_returning = p.first_returning && (peer->row.voter || peer->seat->key > m->r->key);
    }
    return p;
}

bool oc_view_is_known(const struct oc_members *m) {
    return take_poll(m).known;
}

/* Every pending change of ownership takes effect in one step, since the copies were made for the
 * layout that has them all. It waits for every member: one that is down may hold the only hint for
 * a copy that is about to count. */
static void complete_changes(struct oc_members *m, const struct poll *p) {
    uint32_t next = oc_table_next_factor(m);
    uint64_t needed =
        OC_PLANT(REPLICA_EARLY_JOIN) ? 0 : OC_HELLO_COPIED | OC_HELLO_QUIET | OC_HELLO_ALL_UP;
    uint64_t role = m->self->row.role;
    bool ours = role == OC_ROLE_JOINING || role == OC_ROLE_DRAINING ||
                (role == OC_ROLE_FULL && p->first && next != m->factor);

    if (!ours || !p->complete || !p->stays || oc_view_has_unknown(m) ||
        (p->all & needed) != needed || (m->hello_flags & needed) != needed ||
        m->self->row.presence == OC_PRESENCE_STOPPING) {
        return;
    }
    oc_table_each (peer, m) {
        if (oc_is_member(peer) && peer->row.role != OC_ROLE_FULL) {
            peer->row.split = OC_SPLIT_NONE;
            oc_table_set_role(m, peer, (enum oc_role)(peer->row.role + 1));
        }
    }
    if (next != m->factor || m->factor_epoch == 0) {
        m->factor = next;
        m->factor_epoch++;
        m->layout_due = true;
    }
}

/* Every member knows the ranges that we have gained, and none has missed a write. */
static void confirm_ranges(struct oc_members *m, const struct poll *p) {
    uint64_t needed = OC_HELLO_QUIET | OC_HELLO_ALL_UP;

    if ((p->all & m->hello_flags & needed) != needed) {
        return;
    }
    m->r->overflow_stamp = m->incomplete ? m->r->overflow_stamp : 0;
    if (!m->tentative) {
        return;
    }
    for (uint32_t i = 0; i < m->r->layout->held_count; i++) {
        m->r->layout->held[i].tentative = false;
    }
    m->tentative = false;
    oc_journal_save_state(m);
}

static bool may_drain(const struct oc_members *m) {
    /* Not while it joins: another member may make it an owner at any moment. */
    return m->drain_due && m->self->row.role == OC_ROLE_FULL &&
           (m->leftover_op == 0 || m->fallback);
}

/* Every member knows that a join or a drain is coming. Before this, one might have completed
 * changes whose copies the new future owners would drop. */
static void begin_change(struct oc_members *m, const struct poll *p) {
    /* No owner would record hints for a node that it has never heard of. */
    if (p->owners && !p->owners_up && m->self->row.role == OC_ROLE_JOINING) {
        return;
    }
    m->self->row.newcomer = false;
    if (may_drain(m)) {
        oc_table_set_role(m, m->self, OC_ROLE_DRAINING);
    }
    oc_self_changed(m);
}

static bool may_vote_again(const struct oc_members *m, const struct poll *p) {
    if (m->r->layout->next_factor + m->factor < 4) {
        return true; /* no majority is needed */
    }
    /* If only this node has lacked its vote, those that are down need not hear of it: a majority of
     * the other owners shares a member with any majority of all. */
    if (p->all_vote && m->others_voted) {
        return true;
    }
    /* Members that return vote again one at a time, so that they never form a majority that the
     * voters have not heard of. Without a voter, those that have stopped may be doing the same on
     * the other side of a split. */
    return p->first_returning && (p->voter_up ? p->accounted : p->all_heard);
}

static void catch_up(struct oc_members *m, const struct poll *p) {
    struct oc_row *row = &m->self->row;

    if (!row->voter && may_vote_again(m, p)) {
        row->voter = true;
        oc_self_changed(m);
    }
    if (p->behind || atomic_load(&m->r->recover_from) != 0) {
        return;
    }
    /* The lapse will drop what it has received, and fail the writes that it coordinates then. */
    if (row->presence == OC_PRESENCE_FILLING && m->split.lapse_due && m->tentative) {
        return;
    }
    if (row->presence == OC_PRESENCE_CATCHING_UP ||
        (row->presence == OC_PRESENCE_FILLING &&
         ((p->all & OC_HELLO_COPIED) != 0 || OC_PLANT(REPLICA_EARLY_JOIN)))) {
        m->ready_seq = m->r->env.newest_seq(m->r->env.ctx);
        oc_self_step(m, OC_SELF_CAUGHT_UP);
    }
}

static void stop_or_resume(struct oc_members *m, const struct poll *p, uint64_t now_ns) {
    uint64_t presence = m->self->row.presence;

    if (m->stop_by_ns == 0) {
        if ((m->unwritable || m->pace.aside) && p->takers > 0) {
            oc_self_step(m, OC_SELF_STOP);
        } else {
            oc_self_step(m, OC_SELF_RESUME);
        }
        return;
    }
    bool copied = presence == OC_PRESENCE_STOPPING && (m->hello_flags & OC_HELLO_COPIED) != 0;
    /* At factor 1, a node that is filling may already have the only copy of what it received. */
    bool spare = presence == OC_PRESENCE_FILLING &&
                 (m->factor > 1 || (m->self->row.role == OC_ROLE_JOINING && p->known &&
                                    (p->all & OC_HELLO_COPIED) == 0));
    bool done = (copied || spare) && m->hand != OC_HAND_DUE && !p->owed;

    if (presence == OC_PRESENCE_STOPPED) {
        if (m->self->row.voter && !oc_self_is_last_voter(m)) { /* it had only stepped aside */
            m->self->row.voter = false;
            oc_self_changed(m);
        }
        return;
    }
    if (done || now_ns >= m->stop_by_ns || p->others == 0 || m->r->layout == NULL || m->fallback) {
        oc_self_step(m, OC_SELF_STOP);
        m->self->row.handed = m->r->stats.hints == 0 || (done && m->hand == OC_HAND_DONE);
    } else {
        oc_self_step(m, OC_SELF_HAND_OVER);
    }
}

/* A node without replication writes to one owner only, so all other copies become stale. */
static void choose_fallback(struct oc_members *m) {
    bool alone = oc_table_members(m) <= 1;
    bool fallback = false;
    bool legacy = false;

    oc_table_each (peer, m) {
        /* A ring whose nodes cannot talk to each other must not look like a working cluster. This
         * is for nodes that both served before gossip brought them together. */
        bool unreachable = alone && m->r->layout != NULL && peer->row.birth == 0 &&
                           peer->silent_ns >= UNREACHABLE_NS;

        fallback = fallback || (peer->in_ring && (peer->legacy || unreachable));
        legacy = legacy || (peer->in_ring && peer->legacy);
    }
    /* A node that only reaches nobody keeps its factor, which the others may adopt. */
    uint64_t wanted = legacy ? 1 : m->r->cfg.factor;

    if (fallback != m->fallback || wanted != m->self->row.wanted_factor) {
        m->self->row.wanted_factor = wanted;
        oc_self_changed(m);
    }
    if (fallback != m->fallback) {
        m->fallback = fallback;
        oc_members_log(m, fallback,
                       fallback ? "replication is off: a node of the ring does not replicate, or "
                                  "none can be reached"
                                : "replication is on again",
                       OC_SPAN_EMPTY);
    }
    if (legacy && m->factor > 1) {
        m->factor = 1;
        m->factor_epoch += !alone;
        m->layout_due = true;
    }
}

void oc_self_settle(struct oc_members *m, uint64_t now_ns) {
    choose_fallback(m);
    if (may_drain(m) && !m->self->row.newcomer) {
        m->self->row.newcomer = true;
        oc_self_changed(m);
    }
    oc_view_publish(m, now_ns);
    struct poll p = take_poll(m);

    bool agreed = m->r->layout != NULL && p.known && now_ns < atomic_load(&m->r->fresh_ns) &&
                  m->self->row.presence != OC_PRESENCE_STOPPED;

    if (agreed && m->self->row.newcomer) {
        begin_change(m, &p);
    } else if (agreed) {
        confirm_ranges(m, &p);
        catch_up(m, &p);
        if (m->self->row.presence == OC_PRESENCE_READY) {
            complete_changes(m, &p);
        }
    }
    stop_or_resume(m, &p, now_ns);
    if (m->layout_due) {
        oc_view_publish(m, now_ns);
    }
}
