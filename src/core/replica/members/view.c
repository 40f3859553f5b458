/* What follows from the member table and the leases: the layout with
 * its held ranges, and the times that workers check without the lock. */
#include <stdlib.h>

#include "base/hash.h"
#include "base/plant.h"
#include "core/replica/members/private.h"

static uint64_t hash_view(const struct oc_members *m) {
    uint64_t view = m->factor | m->factor_epoch << 8;

    oc_table_each (peer, m) {
        uint64_t row[] = {peer->seat->key, peer->row.birth, peer->row.seq, peer->row.role,
                          peer->row.presence};

        view = oc_is_member(peer) ? oc_hash_seeded(oc_span(row, sizeof row), view) : view;
    }
    return view | 1;
}

/* ---- held ranges ---- */

struct holding {
    struct oc_members *m;
    const struct oc_layout *l;
    uint64_t newest_seq;
    bool any_reset;
    bool dropped;
    bool unhinted; /* a range was dropped because a member lost its hints */
    bool gained;   /* a range that it now owns and has not received */
};

static void fold_doubt(void *arg, const struct oc_plan *plan, struct oc_held_range *range) {
    struct oc_members *m = arg;

    m->refill_due = m->refill_due || plan->doubt_seq > range->since;
    range->since = oc_greater(range->since, plan->doubt_seq);
}

/* Whether a party that we stand in for has served the range alone since we last looked. */
static bool was_served_alone(const struct holding *h, const struct oc_plan *plan) {
    uint32_t own = oc_plan_bit(plan, h->l->self);

    for (uint32_t i = 0; i < plan->count; i++) {
        const struct oc_layout_member *member = &h->l->members[plan->parties[i]];
        bool precedes = 1u << i < own && member->role != OC_ROLE_JOINING;
        bool follows = 1u << i > own && ((plan->owners | plan->future) & 1u << i) == 0 &&
                       member->role == OC_ROLE_FULL;

        /* A later stand-in has passed this node, so its writes have left hints for us. */
        if (follows && member->presence == OC_PRESENCE_STOPPED) {
            continue;
        }
        if ((!member->up || precedes || (plan->owners & 1u << i) != 0) &&
            oc_table_find(h->m, member->seat->key)->served_alone) {
            return true;
        }
    }
    return false;
}

static void hold_since(void *arg, const struct oc_plan *plan, struct oc_held_range *range) {
    struct holding *h = arg;
    uint32_t bit = oc_plan_bit(plan, h->l->self);
    bool stands_in = (bit & (plan->owners | plan->future)) == 0;
    /* The other side of a split knows a stand-in, except perhaps one that is still joining. */
    bool may_be_unknown =
        !stands_in || (bit != 0 && h->l->members[h->l->self].role == OC_ROLE_JOINING);
    bool dropped =
        range->tentative && h->m->drop_tentative && may_be_unknown && !OC_PLANT(REPLICA_KEEP_GAINS);

    if (OC_PLANT(REPLICA_KEEP_LEFTOVERS)) {
        range->since = 0;
    } else if (bit == 0) {
        range->since = OC_NOT_HELD;
        range->tentative = false;
    } else if (range->since == OC_NOT_HELD || dropped) {
        h->gained = h->gained || (bit & plan->owners) != 0;
        range->since = h->newest_seq;
        range->tentative = true;
        h->dropped = h->dropped || dropped;
    } else if (stands_in && was_served_alone(h, plan)) {
        range->since = h->newest_seq;
    } else if (range->since < h->m->distrust_seq) {
        range->since = h->m->distrust_seq;
        /* It is refilled like a range that was gained, perhaps with the other side's old values. */
        range->tentative |= h->l->factor > 1 && !OC_PLANT(REPLICA_KEEP_REFILLS);
    }
    /* A new node starts out holding everything, and keeps the ranges in which a stand-in passes it.
     */
    range->tentative |= bit != 0 && h->l->members[h->l->self].newcomer;
    h->m->tentative = h->m->tentative || range->tentative;
}

static void drop_unhinted(void *arg, const struct oc_plan *plan, struct oc_held_range *range) {
    struct holding *h = arg;

    if (range->since != OC_NOT_HELD && oc_progress_lost_hints(h->m, h->l, plan)) {
        range->since = h->newest_seq;
        range->tentative = true;
        h->gained = h->unhinted = true;
    }
}

/* A member with a new disk has new tokens, but its hints were for the ranges of its old ones. */
static int apply_resets(struct holding *h, struct oc_buf *held) {
    struct oc_layout *past = oc_layout_new(h->l->count);
    struct oc_buf before = *held;

    if (past == NULL) {
        return OC_E_EXHAUSTED;
    }
    past->factor = past->next_factor = h->l->factor;
    for (; past->count < h->l->count; past->count++) {
        struct oc_layout_member member = h->l->members[past->count];
        const struct peer *peer = oc_table_find(h->m, member.seat->key);

        if (peer->progress.was_reset && member.role == OC_ROLE_JOINING &&
            peer->former_seat != NULL) {
            member = (struct oc_layout_member){.seat = peer->former_seat, .role = OC_ROLE_FULL};
        }
        oc_ref_get(&member.seat->ref);
        past->members[past->count] = member;
    }
    int rc = oc_layout_finish(past, h->l);

    oc_buf_init(held, SIZE_MAX);
    rc = rc != 0
             ? rc
             : oc_layout_hold(past, (void *)before.data, before.len / sizeof(struct oc_held_range),
                              drop_unhinted, h, held);
    h->m->tentative = h->m->tentative || h->gained;
    oc_buf_done(&before);
    oc_ref_put(&past->ref);
    return rc;
}

static int compute_held(struct holding *h, struct oc_layout *l) {
    struct oc_members *m = h->m;
    const struct oc_held_range *before = m->r->layout != NULL ? m->r->layout->held : m->loaded_held;
    size_t count = m->r->layout != NULL ? m->r->layout->held_count : m->loaded_count;
    struct oc_buf folded;
    struct oc_buf held;
    int rc = 0;

    oc_buf_init(&folded, SIZE_MAX);
    oc_buf_init(&held, SIZE_MAX);
    if (m->fold_doubts && m->r->layout != NULL) {
        rc = oc_layout_hold(m->r->layout, before, count, fold_doubt, m, &folded);
        before = (void *)folded.data;
        count = folded.len / sizeof *before;
    }
    rc = rc != 0 ? rc : oc_layout_hold(l, before, count, hold_since, h, &held);
    rc = rc != 0 || !h->any_reset ? rc : apply_resets(h, &held);
    oc_buf_done(&folded);
    l->held = (void *)held.data;
    l->held_count = (uint32_t)(held.len / sizeof *before);
    oc_layout_index_held(l);
    if (m->r->layout == NULL || m->r->layout->held_count != l->held_count ||
        (rc == 0 && memcmp(m->r->layout->held, l->held, held.len) != 0)) {
        m->r->held_generation = l->generation;
        m->r->leftovers = true;
    }
    return rc;
}

/* ---- the layout ---- */

static void describe_member(struct oc_members *m, struct peer *peer,
                            struct oc_layout_member *member) {
    bool stopped = peer->row.presence == OC_PRESENCE_STOPPED;

    *member = (struct oc_layout_member){
        .seat = peer->seat,
        .role = (enum oc_role)peer->row.role,
        .presence = (enum oc_presence_state)peer->row.presence,
        .up = oc_is_up(peer),
        .voter = peer->row.voter && !peer->timed_out,
        .replaces = peer->row.replaces != 0,
        .newcomer = peer->row.newcomer != 0 && peer->row.role == OC_ROLE_JOINING,
        .session = peer->session,
        .evicts = (peer->flags & OC_HELLO_EVICTS) != 0,
        .lends = (peer->flags & OC_HELLO_LENDS) != 0,
    };
    oc_ref_get(&peer->seat->ref);
    if (member->up || peer == m->self) {
        return;
    }
    peer->grant_ends_ns = stopped ? 0 : peer->grant_ends_ns;
    member->lease_ends_ns = peer->grant_ends_ns;
}

/* Without any voter, the nodes on both sides of a split would serve. */
static bool lacks_voters(const struct oc_layout *l) {
    for (uint32_t i = 0; i < l->count; i++) {
        /* A joining member that is down counts for no majority. */
        if (l->members[i].voter && (l->members[i].up || l->members[i].role != OC_ROLE_JOINING)) {
            return false;
        }
    }
    return (l->factor >= 3 || l->next_factor >= 3) && l->self != OC_NO_MEMBER &&
           l->members[l->self].up;
}

static const char *find_refusal(const struct oc_members *m, const struct oc_layout *l,
                                uint32_t up) {
    if (up < m->r->cfg.min_members) {
        return "fewer nodes are up than -min-members";
    }
    if (m->usurper_birth > m->self->row.birth) {
        return "another process has this -node-id";
    }
    if (m->shut_out) {
        return "this node is cut off from the others";
    }
    return lacks_voters(l) ? "not all nodes are back after a stop of the cluster" : NULL;
}

static struct oc_layout *build_layout(struct oc_members *m, bool *ret_gained) {
    struct oc_layout *l = oc_layout_new(oc_table_members(m));
    struct holding h = {.m = m, .l = l};
    bool may_drop = m->drop_tentative && m->tentative;
    uint32_t up = 0;

    if (l == NULL) {
        return NULL;
    }
    oc_table_each (peer, m) {
        if (oc_is_member(peer)) {
            l->self = peer == m->self ? l->count : l->self;
            up += oc_is_up(peer);
            h.any_reset = h.any_reset || peer->progress.was_reset;
            may_drop = may_drop || peer->progress.was_reset || peer->served_alone;
            describe_member(m, peer, &l->members[l->count++]);
        }
    }
    if (may_drop) {
        h.newest_seq = oc_self_fence(m);
    } else {
        h.newest_seq = m->r->env.newest_seq(m->r->env.ctx);
    }
    oc_absence_describe(m, l, h.newest_seq);
    l->generation = atomic_load(&m->r->generation) + 1;
    l->view = m->view;
    l->factor = (uint32_t)m->factor;
    l->next_factor = oc_table_next_factor(m);
    l->fallback = m->fallback;
    l->distrust_seq = m->distrust_seq;
    l->ready_seq = m->ready_seq;
    l->refusal = find_refusal(m, l, up);
    if (oc_layout_finish(l, m->r->layout) != 0 || compute_held(&h, l) != 0) {
        oc_ref_put(&l->ref);
        return NULL;
    }
    oc_absence_report(m, l);
    if (h.dropped || h.unhinted) {
        oc_self_doubt_writes(m);
        m->r->agreed_stamp = UINT64_MAX;
    }
    if (h.dropped) {
        oc_members_log(m, true,
                       "ranges gained during a network split may be outdated; copying them again",
                       OC_SPAN_EMPTY);
    }
    if (h.unhinted) {
        m->r->stats.range_drops++;
        oc_members_log(m, true, "another node lost its hints; dropping the values shared with it",
                       OC_SPAN_EMPTY);
    }
    /* A fill does not wait for members that are down. */
    *ret_gained = h.gained || (m->refill_due && l->all_up);
    m->refill_due = m->refill_due && !l->all_up;
    return l;
}

bool oc_view_has_unknown(const struct oc_members *m) {
    oc_table_each (peer, m) {
        /* A member that had stopped may have started while we were off. */
        if (peer->liveness == OC_PEER_UNKNOWN_YET && (peer->in_ring || oc_is_member(peer))) {
            return true;
        }
    }
    return !m->has_ticked;
}

/* A journal that went back in time repeats old hints, which puts our entries in doubt until the
 * member is up. That takes a few hellos, so reads wait instead of missing. */
static bool is_about_to_clear_us(const struct oc_members *m, const struct peer *peer) {
    return peer->doubt_seq != 0 && peer->row.presence == OC_PRESENCE_FILLING && peer->disagrees &&
           peer->disagreed_ns < oc_lease_ns(m) / 2;
}

static void publish_times(struct oc_members *m, uint64_t now_ns) {
    /* Members that are down give no lease, so a pause of ours must end the freshness too. */
    uint64_t fresh = m->layout_due ? 0 : m->r->ticked_ns + oc_lease_ns(m);
    uint64_t barrier = 0;

    oc_table_each (peer, m) {
        /* A node that was drained or removed may not know it yet, and use its lease. */
        if (peer->grant_view != m->view && peer->row.presence != OC_PRESENCE_STOPPED) {
            barrier = oc_greater(barrier, peer->grant_ends_ns);
        }
        if (peer == m->self || !oc_is_member(peer)) {
            continue;
        }
        if (oc_is_up(peer)) {
            fresh = oc_lesser(fresh, peer->lease_ends_ns);
        } else if (peer->recheck || is_about_to_clear_us(m, peer) ||
                   (peer->liveness != OC_PEER_DOWN && peer->row.presence != OC_PRESENCE_STOPPED)) {
            fresh = 0;
        }
    }
    /* A member sends copies only while it has our lease, so none is left in an older view. */
    if (m->r->agreed_stamp == UINT64_MAX && barrier <= now_ns) {
        m->r->agreed_stamp = oc_clock_read(m->r);
    }
    atomic_store(&m->r->barrier_ns, barrier);
    atomic_store(&m->r->fresh_ns, fresh > now_ns ? fresh : 0);
}

/* Members with different factors keep the one in effect, which may be fewer copies than ours. */
static bool factor_overruled(const struct oc_members *m, const struct oc_layout *l) {
    return l != NULL && !l->fallback && l->next_factor != m->r->cfg.factor;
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
                ? !member->up
                : l->members[now].role < member->role && l->members[now].role == OC_ROLE_JOINING) {
            gone = true;
            from_zone = from_zone || member->seat->zone_key == m->self->seat->zone_key;
        }
    }
    bool lacks = gone && (gained || copying) && m->factor > 1;

    m->self->row.replaces |= lacks && from_zone;
    return lacks;
}

static void publish_layout(struct oc_members *m, uint64_t now_ns) {
    bool waits =
        m->r->layout == NULL && (!oc_admission_review(m, now_ns) || oc_view_has_unknown(m));

    if (m->r->layout == NULL && !waits) {
        oc_lease_note_missed(m);
        oc_absence_fold_all(m);
        oc_progress_resume_clock(m);
    }
    uint64_t view = hash_view(m);
    bool gained = false;

    if (view != m->view) {
        m->view = view;
        m->r->stats.view_changes++;
        oc_table_each (peer, m) {
            peer->lease_ends_ns = 0;
        }
        oc_lease_greet_all(m);
    }
    publish_times(m, now_ns); /* before the generation: no worker is fresh meanwhile */
    struct oc_layout *l = waits ? NULL : build_layout(m, &gained);

    if (l == NULL) {
        return;
    }
    if (factor_overruled(m, l) && !factor_overruled(m, m->r->layout)) {
        oc_members_log(m, true,
                       "this node's -replication-factor has no effect until all members have it",
                       OC_SPAN_EMPTY);
    }
    if (m->r->layout != NULL && m->r->layout->factor != l->factor) {
        oc_members_log(m, false, "another replication factor is in effect", OC_SPAN_EMPTY);
    }
    if (l->steady && m->zone_warned != oc_layout_depends_on_a_zone(l)) {
        m->zone_warned = !m->zone_warned;
        oc_members_log(m, m->zone_warned,
                       m->zone_warned ? "the loss of one zone would leave keys without a majority; "
                                        "add a zone, or use -replication-factor 2"
                                      : "no zone has half of a key's copies any more",
                       OC_SPAN_EMPTY);
    }
    if (m->r->layout != NULL) {
        gained = note_removals(m, l, gained) || gained;
        oc_ref_put(&m->r->layout->ref);
    }
    m->r->layout = l;
    m->leftovers_current = m->leftovers_current && !m->drop_tentative;
    m->layout_due = m->fold_doubts = m->drop_tentative = false;
    oc_table_each (peer, m) {
        peer->served_alone = peer->progress.was_reset = peer->progress.lost_hints = false;
        peer->waiting = false;
    }
    if (l->steady || m->fallback) {
        m->copied_generation = l->generation; /* nobody needs a copy */
    }
    oc_journal_save_state(m);
    atomic_store(&m->r->generation, l->generation);
    m->r->env.wake(m->r->env.ctx);
    if (gained && m->factor > 1) {
        oc_self_step(m, OC_SELF_LOST_RANGES);
    }
}

static void update_flags(struct oc_members *m) {
    bool quiet = m->r->stats.hints == 0 && !m->split.disputed && !m->split.lapse_due;
    bool current = m->r->layout != NULL && !m->layout_due;
    uint64_t flags =
        (current && m->copied_generation == m->r->layout->generation ? OC_HELLO_COPIED : 0) |
        (quiet ? OC_HELLO_QUIET : 0) |
        (current && m->r->layout->all_up && m->stop_by_ns == 0 ? OC_HELLO_ALL_UP : 0);

    if ((flags & ~m->hello_flags) != 0) {
        oc_lease_greet_all(m);
    }
    m->hello_flags = flags;
}

void oc_view_publish(struct oc_members *m, uint64_t now_ns) {
    if (oc_split_review(m, now_ns) && !m->layout_due) {
        oc_journal_save_state(m);
    }
    /* A layout that gains ranges changes our row, which needs one more. */
    for (int i = 0; i < 2 && m->layout_due; i++) {
        publish_layout(m, now_ns);
    }
    if (!m->layout_due) {
        oc_split_trim(m);
    }
    publish_times(m, now_ns);
    update_flags(m);
}
