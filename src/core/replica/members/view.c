/* The layout that follows from the member table, with the ranges that this node holds. */
#include <stdlib.h>

#include "base/plant.h"
#include "core/replica/members/private.h"

/* ---- held ranges ---- */

int oc_view_hold(struct oc_members *m, const struct oc_layout *l, oc_hold_fn *update, void *arg) {
    struct oc_buf held;

    oc_buf_init(&held, SIZE_MAX);
    int rc = oc_layout_hold(l, (void *)m->held.data, m->held.len / sizeof(struct oc_held_range),
                            update, arg, &held);

    oc_buf_done(rc == 0 ? &m->held : &held);
    if (rc == 0) {
        m->held = held;
    }
    return rc;
}

struct holding {
    const struct oc_members *m;
    const struct oc_layout *l;
    uint64_t newest_seq;
    bool gained; /* a range that it now owns and has not received */
};

static void hold_since(void *arg, const struct oc_plan *plan, struct oc_held_range *range) {
    struct holding *h = arg;
    uint32_t bit = oc_plan_bit(plan, h->l->self);

    if (OC_PLANT(REPLICA_KEEP_LEFTOVERS)) {
        range->since = 0;
    } else if (bit == 0 || (bit == plan->standby && !h->l->standbys)) {
        range->since = OC_NOT_HELD;
    } else if (range->since == OC_NOT_HELD) {
        h->gained = h->gained || (bit & plan->owners) != 0;
        range->since = h->newest_seq;
    } else {
        range->since = oc_max(range->since, h->m->distrust_seq);
    }
}

/* Without a table, the ranges stay as the journal or a standalone node has left them. */
static int compute_held(struct oc_members *m, struct holding *h, struct oc_layout *l) {
    const struct oc_layout *old = m->r->layout;

    if (oc_has_table(m) && oc_view_hold(m, l, hold_since, h) != 0) {
        return OC_E_EXHAUSTED;
    }
    l->held = malloc(m->held.len);
    if (l->held == NULL) {
        return OC_E_EXHAUSTED;
    }
    memcpy(l->held, m->held.data, m->held.len);
    l->held_count = (uint32_t)(m->held.len / sizeof *l->held);
    oc_layout_index_held(l);
    if (old == NULL || old->held_count != l->held_count ||
        memcmp(old->held, l->held, m->held.len) != 0) {
        m->r->held_generation = l->generation;
        m->r->leftovers = true;
    }
    return 0;
}

/* ---- the layout ---- */

/* A member that came in after the handover may stand in without its copies, and a full one declines
 * or evicts them. Each stand-in judges only its own disk, of which it knows only this run. */
static bool is_covered(const struct oc_members *m, const struct oc_row *row) {
    bool may_lack_copies = row != m->self->row && (m->evicts || m->admitted_epoch > row->copied_in);

    if (row->copied_in == 0 || may_lack_copies) {
        return false;
    }
    oc_table_each (member, m->table) {
        const struct oc_row *other = &member->row;
        bool has_stayed =
            other->up && other->in_epoch <= row->copied_in && other->presence == OC_PRESENCE_READY;

        if (other != row && other->role != OC_ROLE_REMOVED && !has_stayed) {
            return false;
        }
    }
    return true;
}

/* A hint brings its value only from a member that still holds the key, and a handover leaves no
 * hints. So hints are not enough if keys changed hands between others while this member was out. */
static bool awaits_copies(const struct oc_table *t, const struct oc_row *row) {
    uint64_t overlaps = 0;
    bool changed_hands = false;

    if (!row->up || row->presence != OC_PRESENCE_CATCHING_UP || row->out_epoch == 0) {
        return false;
    }
    if (t->head.factor == 1 && row->replaces) { /* its hints have overflowed */
        return true;
    }
    oc_table_each (member, t) {
        const struct oc_row *other = &member->row;

        if (other != row && other->role != OC_ROLE_REMOVED && other->out_epoch != 0 &&
            other->out_epoch <= row->in_epoch && (!other->up || other->in_epoch > row->out_epoch)) {
            overlaps++;
            changed_hands = changed_hands || other->up || oc_has_stopped(other);
        }
    }
    return changed_hands && overlaps + 1 >= t->head.factor;
}

/* A member that is out may still finish its last writes. */
static bool all_write_to_standbys(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (peer == m->self || peer->row->directory_id == 0) {
            continue;
        }
        if ((oc_is_up(peer) && peer->heard.run != peer->row->run) ||
            (peer->heard.run != 0 && (peer->heard.flags & OC_HELLO_STANDBYS) == 0)) {
            return false;
        }
    }
    return true;
}

static void describe_member(const struct oc_members *m, const struct oc_member *member,
                            struct oc_layout_member *ret) {
    const struct peer *peer = oc_known_find(m, member->seat->key);
    const struct oc_row *row = &member->row;

    *ret = (struct oc_layout_member){
        .seat = member->seat,
        .role = (enum oc_role)row->role,
        .presence = (enum oc_presence_state)row->presence,
        .up = row->up != 0,
        .voter = row->voter != 0,
        .replaces = row->replaces != 0,
        .covered = is_covered(m, row),
        .awaits_copies = awaits_copies(m->table, row),
        .session = row->run + row->in_epoch,
        .evicts = (peer->heard.flags & OC_HELLO_EVICTS) != 0,
        .lease_ends_ns = row->up ? 0 : oc_lease_old_until(m, peer),
    };
    oc_ref_get(&member->seat->ref);
}

struct oc_layout *oc_view_sketch(const struct oc_members *m, const struct oc_layout *before) {
    struct oc_layout *l = oc_layout_new(m->table->count);

    if (l == NULL) {
        return NULL;
    }
    oc_table_each (member, m->table) {
        if (member->row.role == OC_ROLE_REMOVED) {
            continue;
        }
        if (&member->row == m->self->row) {
            l->self = l->count;
        }
        describe_member(m, member, &l->members[l->count++]);
    }
    l->view = m->table->head.view;
    l->epoch = m->table->head.epoch;
    l->factor = (uint32_t)m->table->head.factor;
    l->next_factor = oc_table_next_factor(m->table);
    if (oc_layout_finish(l, before) != 0) {
        oc_ref_put(&l->ref);
        return NULL;
    }
    return l;
}

static struct oc_layout *build_layout(struct oc_members *m, bool *ret_gained) {
    struct oc_layout *l = oc_view_sketch(m, m->r->layout);
    struct holding h = {.m = m, .l = l, .newest_seq = m->r->env.newest_seq(m->r->env.ctx)};

    if (l == NULL) {
        return NULL;
    }
    oc_absence_describe(m, l, h.newest_seq);
    l->generation = atomic_load(&m->r->generation) + 1;
    l->fallback = m->fallback;
    l->standbys = all_write_to_standbys(m);
    l->starting = m->admitted_epoch == 0 || !oc_progress_is_compared(m);
    l->distrust_seq = m->distrust_seq;
    l->absent_seq = m->absent_seq;
    l->ready_seq = m->ready_seq;
    l->refusal = oc_standing_refusal(m);
    l->same_owners = l->same_owners && m->r->layout->epoch != 0 && l->self == m->r->layout->self;
    if (compute_held(m, &h, l) != 0) {
        oc_ref_put(&l->ref);
        return NULL;
    }
    oc_absence_report(m, l);
    /* A fill does not wait for members that are down. */
    *ret_gained = h.gained || (m->refill_due && l->all_up);
    m->refill_due = m->refill_due && !l->all_up;
    return l;
}

/* Members with different factors keep the one in effect, which may be fewer copies than ours. */
static bool factor_overruled(const struct oc_members *m, const struct oc_layout *l) {
    return !l->fallback && l->steady && l->factor != m->r->cfg.factor;
}

/* Returns whether this node lacks copies because a member that was down has gone, or an owner joins
 * anew. If ranges were being copied, it may own one now that it has held for a while, but has not
 * received whole. */
static bool note_removals(struct oc_members *m, const struct oc_layout *l, bool gained) {
    const struct oc_layout *old = m->r->layout;
    bool copying = old->factor != old->next_factor;
    bool gone = false;
    bool from_zone = false;

    for (uint32_t i = 0; i < old->count && l->self != OC_NO_MEMBER; i++) {
        const struct oc_layout_member *member = &old->members[i];
        uint32_t now = oc_layout_find(l, member->seat->key);

        copying = copying || member->role == OC_ROLE_DRAINING;
        if (now == OC_NO_MEMBER
                ? !member->up || member->role != OC_ROLE_DRAINING
                : l->members[now].role < member->role && l->members[now].role == OC_ROLE_JOINING) {
            gone = true;
            from_zone = from_zone || member->seat->zone_key == m->self->desired.seat->zone_key;
        }
    }
    bool lacks = gone && (gained || copying) && l->factor > 1;

    if (lacks && from_zone) {
        oc_desired_row(m)->replaces = true;
    }
    return lacks;
}

static void log_factor(struct oc_members *m, const struct oc_layout *l) {
    const struct oc_layout *old = m->r->layout;

    if (factor_overruled(m, l) && !m->factor_warned) {
        m->factor_warned = true;
        oc_members_log(m, true,
                       "this node's -replication-factor has no effect until all members have it",
                       OC_SPAN_EMPTY);
    }
    if (old != NULL && old->epoch != 0 && old->factor != l->factor) {
        oc_members_log(m, false, "another replication factor is in effect", OC_SPAN_EMPTY);
    }
}

static void log_zones(struct oc_members *m, const struct oc_layout *l) {
    if (!l->steady || m->zone_warned == oc_layout_depends_on_a_zone(l)) {
        return;
    }
    m->zone_warned = !m->zone_warned;
    if (m->zone_warned) {
        oc_members_log(m, true,
                       "the loss of one zone could leave this cluster without a majority; spread "
                       "the nodes over three or more zones",
                       OC_SPAN_EMPTY);
    }
}

static void publish_layout(struct oc_members *m) {
    bool gained = false;

    atomic_store(&m->r->fresh_ns, 0); /* before the generation: no worker is fresh meanwhile */
    struct oc_layout *l = build_layout(m, &gained);

    if (l == NULL) {
        return;
    }
    log_factor(m, l);
    log_zones(m, l);
    if (m->r->layout != NULL) {
        gained = note_removals(m, l, gained) || gained;
        oc_ref_put(&m->r->layout->ref);
    }
    m->r->layout = l;
    m->layout_due = m->unpublished = false;
    if (l->steady || m->fallback) {
        m->copied_generation = l->generation; /* nobody needs a copy */
    }
    m->took_all = m->took_all || l->steady;
    if (gained && l->factor > 1) {
        oc_self_step(m, OC_SELF_LOST_RANGES);
    }
    oc_journal_save_state(m);
    atomic_store(&m->r->generation, l->generation);
    m->r->env.wake(m->r->env.ctx);
}

void oc_view_publish(struct oc_members *m, uint64_t now_ns) {
    bool has_layout = oc_has_table(m) || m->fallback || m->r->layout != NULL;

    oc_lease_publish(m, now_ns); /* the barrier comes before the layout */
    if (m->layout_due && has_layout) {
        publish_layout(m);
        oc_lease_publish(m, now_ns);
    }
}
