/* What follows from the member table and the leases: this node's own transitions, the layout with
 * its held ranges, and the times that workers check without the lock. */
#include <stdlib.h>

#include "base/hash.h"
#include "base/plant.h"
#include "core/replica/state.h"

static uint64_t hash_view(const struct oc_replica *r) {
    uint64_t view = r->factor | r->factor_epoch << 8;

    oc_fellows_each (f, r) {
        uint64_t row[] = {f->seat->key, f->row.birth, f->row.seq, f->row.role, f->row.presence};

        view = oc_is_member(f) ? oc_hash_seeded(oc_span(row, sizeof row), view) : view;
    }
    return view | 1;
}

/* ---- held ranges ---- */

struct holding {
    struct oc_replica *r;
    const struct oc_layout *l;
    uint64_t newest_seq;
    bool any_reset;
    bool dropped;
    bool gained; /* a range that it now owns and has not received */
};

static void fold_doubt(void *arg, const struct oc_plan *plan, struct oc_held_range *range) {
    (void)arg;
    range->since = oc_greater(range->since, plan->doubt_seq);
}

/* Whether a party that we stand in for has served the range alone since we last looked. */
static bool was_served_alone(const struct holding *h, const struct oc_plan *plan) {
    for (uint32_t i = 0; i < plan->count; i++) {
        const struct oc_layout_member *m = &h->l->members[plan->parties[i]];

        if ((!m->up || (plan->owners & 1u << i) != 0) &&
            oc_fellow_find(h->r, m->seat->key)->served_alone) {
            return true;
        }
    }
    return false;
}

static void hold_since(void *arg, const struct oc_plan *plan, struct oc_held_range *range) {
    struct holding *h = arg;
    uint32_t bit = oc_plan_bit(plan, h->l->self);
    bool stands_in = (bit & (plan->owners | plan->future)) == 0;
    bool dropped =
        range->tentative && h->r->drop_tentative && !stands_in && !OC_PLANT(REPLICA_KEEP_GAINS);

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
    } else if (h->any_reset && oc_progress_lost_hints(h->r, h->l, plan)) {
        h->gained = true;
        range->tentative = true;
        range->since = h->newest_seq;
    } else if (stands_in && was_served_alone(h, plan)) {
        range->since = h->newest_seq;
    } else if (range->since < h->r->distrust_seq) {
        range->since = h->r->distrust_seq;
        range->tentative |= h->l->factor > 1; /* it is refilled like a range that was gained */
    }
    /* A new node starts out holding everything, and keeps the ranges in which a stand-in passes it.
     */
    range->tentative |= bit != 0 && h->l->members[h->l->self].newcomer;
    h->r->tentative = h->r->tentative || range->tentative;
}

static int compute_held(struct holding *h, struct oc_layout *l) {
    struct oc_replica *r = h->r;
    const struct oc_held_range *before = r->layout != NULL ? r->layout->held : r->loaded_held;
    size_t count = r->layout != NULL ? r->layout->held_count : r->loaded_count;
    struct oc_buf folded;
    struct oc_buf held;
    int rc = 0;

    oc_buf_init(&folded, SIZE_MAX);
    oc_buf_init(&held, SIZE_MAX);
    if (r->fold_doubts && r->layout != NULL) {
        rc = oc_layout_hold(r->layout, before, count, fold_doubt, NULL, &folded);
        before = (void *)folded.data;
        count = folded.len / sizeof *before;
    }
    rc = rc != 0 ? rc : oc_layout_hold(l, before, count, hold_since, h, &held);
    oc_buf_done(&folded);
    l->held = (void *)held.data;
    l->held_count = (uint32_t)(held.len / sizeof *before);
    oc_layout_index_held(l);
    if (r->layout == NULL || r->layout->held_count != l->held_count ||
        (rc == 0 && memcmp(r->layout->held, l->held, held.len) != 0)) {
        r->held_generation = l->generation;
        r->leftovers = true;
    }
    return rc;
}

/* ---- the layout ---- */

static void describe_member(struct oc_replica *r, struct oc_fellow *f, uint64_t newest_seq,
                            struct oc_layout_member *m) {
    bool stopped = f->row.presence == OC_PRESENCE_STOPPED;

    *m = (struct oc_layout_member){
        .seat = f->seat,
        .role = (enum oc_role)f->row.role,
        .presence = (enum oc_presence_state)f->row.presence,
        .up = oc_is_up(f),
        .voter = f->row.voter && !f->timed_out,
        .replaces = f->row.replaces != 0,
        .newcomer = f->row.newcomer != 0 && f->row.role == OC_ROLE_JOINING,
        .session = f->session,
        .lends = (f->flags & OC_HELLO_LENDS) != 0,
    };
    oc_ref_get(&f->seat->ref);
    if (m->up || f == r->self) {
        return;
    }
    f->doubt_seq = f->may_owe ? newest_seq : f->doubt_seq;
    f->doubt_seq = (stopped && f->row.handed) || r->cfg.keep_doubted ? 0 : f->doubt_seq;
    f->may_owe = false;
    f->grant_ends_ns = stopped ? 0 : f->grant_ends_ns;
    m->doubt_seq = f->doubt_seq;
    m->lease_ends_ns = f->grant_ends_ns;
}

static struct oc_layout *build_layout(struct oc_replica *r, bool *ret_gained) {
    struct oc_layout *l = oc_layout_new(oc_table_members(r));
    struct holding h = {.r = r, .l = l, .newest_seq = r->env.newest_seq(r->env.ctx)};
    uint32_t up = 0;

    if (l == NULL) {
        return NULL;
    }
    oc_fellows_each (f, r) {
        if (oc_is_member(f)) {
            l->self = f == r->self ? l->count : l->self;
            up += oc_is_up(f);
            h.any_reset = h.any_reset || f->progress.was_reset;
            describe_member(r, f, h.newest_seq, &l->members[l->count++]);
        }
    }
    l->generation = atomic_load(&r->generation) + 1;
    l->view = r->view;
    l->factor = (uint32_t)r->factor;
    l->next_factor = oc_table_next_factor(r);
    l->fallback = r->fallback;
    l->distrust_seq = r->distrust_seq;
    l->refusal = up < r->cfg.min_members                 ? "fewer nodes are up than -min-members"
                 : r->usurper_birth > r->self->row.birth ? "another process has this -node-id"
                 : r->shut_out                           ? "this node is cut off from the others"
                                                         : NULL;
    if (oc_layout_finish(l, r->layout) != 0 || compute_held(&h, l) != 0) {
        oc_ref_put(&l->ref);
        return NULL;
    }
    if (h.dropped) {
        r->env.event(r->env.ctx, true,
                     "ranges gained during a network split may be outdated; copying them again",
                     OC_SPAN_EMPTY);
    }
    *ret_gained = h.gained;
    return l;
}

static bool has_unknown(const struct oc_replica *r) {
    oc_fellows_each (f, r) {
        if (f->liveness == OC_PEER_UNKNOWN_YET &&
            (f->in_ring || (oc_is_member(f) && f->row.presence != OC_PRESENCE_STOPPED))) {
            return true;
        }
    }
    return !r->has_ticked;
}

static void publish_times(struct oc_replica *r, uint64_t now_ns) {
    /* Members that are down give no lease, so a pause of ours must end the freshness too. */
    uint64_t fresh = r->layout_due ? 0 : r->ticked_ns + oc_lease_ns(r);
    uint64_t barrier = 0;

    oc_fellows_each (f, r) {
        if (f == r->self || !oc_is_member(f)) {
            continue;
        }
        if (oc_is_up(f)) {
            fresh = oc_lesser(fresh, f->lease_ends_ns);
        } else if (f->recheck ||
                   (f->liveness != OC_PEER_DOWN && f->row.presence != OC_PRESENCE_STOPPED)) {
            fresh = 0;
        }
        if (f->grant_view != r->view && f->row.presence != OC_PRESENCE_STOPPED) {
            barrier = oc_greater(barrier, f->grant_ends_ns);
        }
    }
    atomic_store(&r->barrier_ns, barrier);
    atomic_store(&r->fresh_ns, fresh > now_ns ? fresh : 0);
}

/* Members with different factors keep the one in effect, which may be fewer copies than ours. */
static bool factor_overruled(const struct oc_replica *r, const struct oc_layout *l) {
    return l != NULL && !l->fallback && l->next_factor != r->cfg.factor;
}

/* Returns whether this node lacks copies because a member that was down has gone, or an owner joins
 * anew. If ranges were being copied, it may own one now that it has held for a while, but has not
 * received whole. */
static bool note_removals(struct oc_replica *r, const struct oc_layout *l, bool gained) {
    const struct oc_layout *old = r->layout;
    bool copying = old->factor != old->next_factor;
    bool gone = false;
    bool from_zone = false;

    for (uint32_t i = 0; i < old->count && l->self != OC_NO_MEMBER; i++) {
        const struct oc_layout_member *m = &old->members[i];
        uint32_t now = oc_layout_find(l, m->seat->key);

        copying = copying || m->role == OC_ROLE_DRAINING;
        if (now == OC_NO_MEMBER
                ? !m->up
                : l->members[now].role < m->role && l->members[now].role == OC_ROLE_JOINING) {
            gone = true;
            from_zone = from_zone || m->seat->zone_key == r->self->seat->zone_key;
        }
    }
    bool lacks = gone && (gained || copying) && r->factor > 1;

    r->self->row.replaces |= lacks && from_zone;
    return lacks;
}

static void publish_layout(struct oc_replica *r, uint64_t now_ns) {
    uint64_t view = hash_view(r);
    bool gained = false;

    if (view != r->view) {
        r->view = view;
        r->stats.view_changes++;
        oc_fellows_each (f, r) {
            f->lease_ends_ns = 0;
        }
        oc_lease_greet_all(r);
    }
    publish_times(r, now_ns); /* before the generation: no worker is fresh meanwhile */
    struct oc_layout *l = r->layout == NULL && has_unknown(r) ? NULL : build_layout(r, &gained);

    if (l == NULL) {
        return;
    }
    if (factor_overruled(r, l) && !factor_overruled(r, r->layout)) {
        r->env.event(r->env.ctx, true,
                     "this node's -replication-factor has no effect until all members have it",
                     OC_SPAN_EMPTY);
    }
    if (r->layout != NULL && r->layout->factor != l->factor) {
        r->env.event(r->env.ctx, false, "another replication factor is in effect", OC_SPAN_EMPTY);
    }
    if (l->steady && r->zone_warned != oc_layout_depends_on_a_zone(l)) {
        r->zone_warned = !r->zone_warned;
        r->env.event(r->env.ctx, r->zone_warned,
                     r->zone_warned ? "the loss of one zone would leave keys without a majority; "
                                      "add a zone, or use -replication-factor 2"
                                    : "no zone has half of a key's copies any more",
                     OC_SPAN_EMPTY);
    }
    if (r->layout != NULL) {
        gained = note_removals(r, l, gained) || gained;
        oc_ref_put(&r->layout->ref);
    }
    r->layout = l;
    r->layout_due = r->fold_doubts = r->drop_tentative = false;
    oc_fellows_each (f, r) {
        f->served_alone = f->progress.was_reset = false;
    }
    if (l->steady || r->fallback) {
        r->copied_generation = l->generation; /* nobody needs a copy */
    }
    oc_journal_save_state(r);
    atomic_store(&r->generation, l->generation);
    r->env.wake(r->env.ctx);
    if (gained && r->factor > 1) {
        oc_self_fall_behind(r, OC_PRESENCE_FILLING);
    }
}

/* ---- transitions ---- */

/* What the members that are up say in the current view. */
struct poll {
    bool known;                  /* all of them have our view */
    uint64_t all;                /* flags that all of them set */
    bool behind;                 /* a member has hints for us */
    uint32_t others;             /* how many they are */
    uint32_t takers;             /* ... and of them are not stopping */
    bool complete;               /* every member is up, and none is stopping or catching up */
    bool accounted;              /* every member is up, stopped or timed out */
    bool owed;                   /* we have hints for one of them */
    bool stays;                  /* some member is not draining */
    bool owners, owners_up;      /* another member is an owner; one that is up */
    bool first, first_returning; /* no member has a smaller key; none that is up and no voter */
};

static struct poll take_poll(const struct oc_replica *r) {
    struct poll p = {.known = true, .all = UINT64_MAX, .complete = true, .accounted = true};

    p.first = p.first_returning = true;
    oc_fellows_each (f, r) {
        p.stays = p.stays || (oc_is_member(f) && f->row.role != OC_ROLE_DRAINING);
        if (f == r->self || !oc_is_member(f)) {
            continue;
        }
        p.first = p.first && f->seat->key > r->key;
        p.behind = p.behind || oc_owes_us(r, f);
        p.owners = p.owners || f->row.role != OC_ROLE_JOINING;
        p.owners_up = p.owners_up || (f->row.role != OC_ROLE_JOINING && oc_is_up(f));
        if (!oc_is_up(f)) {
            p.complete = false;
            p.accounted = p.accounted && (f->timed_out || f->row.presence == OC_PRESENCE_STOPPED);
            continue;
        }
        p.known = p.known && f->heard_view == r->view;
        p.all &= f->flags;
        p.others++;
        p.takers += f->row.presence != OC_PRESENCE_STOPPING;
        p.complete =
            p.complete && !f->row.newcomer &&
            (f->row.presence == OC_PRESENCE_READY || f->row.presence == OC_PRESENCE_FILLING);
        p.owed = p.owed || f->hint_count > 0;
        p.first_returning = p.first_returning && (f->row.voter || f->seat->key > r->key);
    }
    return p;
}

bool oc_view_is_known(const struct oc_replica *r) {
    return take_poll(r).known;
}

/* Every pending change of ownership takes effect in one step, since the copies were made for the
 * layout that has them all. It waits for every member: one that is down may hold the only hint for
 * a copy that is about to count. */
static void complete_changes(struct oc_replica *r, const struct poll *p) {
    uint32_t next = oc_table_next_factor(r);
    uint64_t needed =
        OC_PLANT(REPLICA_EARLY_JOIN) ? 0 : OC_HELLO_COPIED | OC_HELLO_QUIET | OC_HELLO_ALL_UP;
    uint64_t role = r->self->row.role;
    bool ours = role == OC_ROLE_JOINING || role == OC_ROLE_DRAINING ||
                (role == OC_ROLE_FULL && p->first && next != r->factor);

    if (!ours || !p->complete || !p->stays || has_unknown(r) || (p->all & needed) != needed ||
        (r->hello_flags & needed) != needed || r->self->row.presence == OC_PRESENCE_STOPPING) {
        return;
    }
    oc_fellows_each (f, r) {
        if (oc_is_member(f) && f->row.role != OC_ROLE_FULL) {
            f->row.split = OC_SPLIT_NONE;
            oc_fellow_set_role(r, f, (enum oc_role)(f->row.role + 1));
        }
    }
    if (next != r->factor || r->factor_epoch == 0) {
        r->factor = next;
        r->factor_epoch++;
        r->layout_due = true;
    }
}

/* Every member knows the ranges that we have gained, and none has missed a write. */
static void confirm_ranges(struct oc_replica *r, const struct poll *p) {
    uint64_t needed = OC_HELLO_QUIET | OC_HELLO_ALL_UP;

    if ((p->all & r->hello_flags & needed) != needed) {
        return;
    }
    r->overflow_stamp = r->incomplete ? r->overflow_stamp : 0;
    if (!r->tentative) {
        return;
    }
    for (uint32_t i = 0; i < r->layout->held_count; i++) {
        r->layout->held[i].tentative = false;
    }
    r->tentative = false;
    oc_journal_save_state(r);
}

static bool may_drain(const struct oc_replica *r) {
    /* Not while it joins: another member may make it an owner at any moment. */
    return r->drain_due && r->self->row.role == OC_ROLE_FULL &&
           (r->leftover_op == 0 || r->fallback);
}

/* Every member knows that a join or a drain is coming. Before this, one might have completed
 * changes whose copies the new future owners would drop. */
static void begin_change(struct oc_replica *r, const struct poll *p) {
    /* No owner would record hints for a node that it has never heard of. */
    if (p->owners && !p->owners_up && r->self->row.role == OC_ROLE_JOINING) {
        return;
    }
    r->self->row.newcomer = false;
    if (may_drain(r)) {
        oc_fellow_set_role(r, r->self, OC_ROLE_DRAINING);
    }
    oc_self_changed(r);
}

static void catch_up(struct oc_replica *r, const struct poll *p) {
    struct oc_row *row = &r->self->row;

    /* Members that return vote again one at a time, so that they never form a majority that the
     * voters have not heard of. */
    if (!row->voter &&
        ((p->accounted && p->first_returning) || r->layout->next_factor + r->factor < 4)) {
        row->voter = true;
        oc_self_changed(r);
    }
    if (p->behind || atomic_load(&r->recover_from) != 0) {
        return;
    }
    if (row->presence == OC_PRESENCE_CATCHING_UP ||
        (row->presence == OC_PRESENCE_FILLING &&
         ((p->all & OC_HELLO_COPIED) != 0 || OC_PLANT(REPLICA_EARLY_JOIN)))) {
        r->incomplete = false;
        oc_self_set_presence(r, OC_PRESENCE_READY);
    }
}

static void stop_or_resume(struct oc_replica *r, const struct poll *p, uint64_t now_ns) {
    uint64_t presence = r->self->row.presence;

    if (r->stop_by_ns == 0) {
        if ((r->unwritable || r->pace.aside) && p->takers > 0) {
            oc_self_set_presence(r, OC_PRESENCE_STOPPED);
        } else if (presence == OC_PRESENCE_STOPPED) {
            oc_self_set_presence(r, OC_PRESENCE_CATCHING_UP);
            oc_self_fall_behind(r, OC_PRESENCE_CATCHING_UP);
        }
        return;
    }
    bool copied = presence == OC_PRESENCE_STOPPING && (r->hello_flags & OC_HELLO_COPIED) != 0;
    /* At factor 1, a node that is filling may already have the only copy of what it received. */
    bool spare = presence == OC_PRESENCE_FILLING &&
                 (r->factor > 1 || (r->self->row.role == OC_ROLE_JOINING && p->known &&
                                    (p->all & OC_HELLO_COPIED) == 0));
    bool done = (copied || spare) && r->hand != OC_HAND_DUE && !p->owed;

    if (presence == OC_PRESENCE_STOPPED) {
        return;
    }
    if (done || now_ns >= r->stop_by_ns || p->others == 0 || r->layout == NULL || r->fallback) {
        oc_self_set_presence(r, OC_PRESENCE_STOPPED);
        r->self->row.handed = r->stats.hints == 0 || (done && r->hand == OC_HAND_DONE);
    } else if (presence == OC_PRESENCE_READY) {
        oc_self_set_presence(r, OC_PRESENCE_STOPPING);
    }
}

/* A node without replication writes to one owner only, so all other copies become stale. */
static void choose_fallback(struct oc_replica *r) {
    bool alone = oc_table_members(r) <= 1;
    bool fallback = false;

    oc_fellows_each (f, r) {
        /* A ring whose nodes cannot talk to each other must not look like a working cluster. */
        bool unreachable = alone && f->row.birth == 0 && f->liveness == OC_PEER_DOWN;

        fallback = fallback || (f->in_ring && (f->legacy || unreachable));
    }
    if (fallback != r->fallback) {
        r->fallback = fallback;
        r->self->row.wanted_factor = fallback ? 1 : r->cfg.factor;
        oc_self_changed(r);
        r->env.event(r->env.ctx, fallback,
                     fallback ? "replication is off: a node of the ring does not replicate"
                              : "replication is on again",
                     OC_SPAN_EMPTY);
    }
    if (fallback && r->factor > 1) {
        r->factor = 1;
        r->factor_epoch += !alone;
        r->layout_due = true;
    }
}

static void update_flags(struct oc_replica *r) {
    bool quiet = r->stats.hints == 0 && !r->split.disputed && !r->split.lapse_due;
    bool current = r->layout != NULL && !r->layout_due;
    uint64_t flags =
        (current && r->copied_generation == r->layout->generation ? OC_HELLO_COPIED : 0) |
        (quiet ? OC_HELLO_QUIET : 0) |
        (current && r->layout->all_up && r->stop_by_ns == 0 ? OC_HELLO_ALL_UP : 0);

    if ((flags & ~r->hello_flags) != 0) {
        oc_lease_greet_all(r);
    }
    r->hello_flags = flags;
}

static void publish(struct oc_replica *r, uint64_t now_ns) {
    if (oc_split_review(r, now_ns) && !r->layout_due) {
        oc_journal_save_state(r);
    }
    /* A layout that gains ranges changes our row, which needs one more. */
    for (int i = 0; i < 2 && r->layout_due; i++) {
        publish_layout(r, now_ns);
    }
    if (!r->layout_due) {
        oc_split_trim(r);
    }
    publish_times(r, now_ns);
    update_flags(r);
}

void oc_view_settle(struct oc_replica *r, uint64_t now_ns) {
    choose_fallback(r);
    if (may_drain(r) && !r->self->row.newcomer) {
        r->self->row.newcomer = true;
        oc_self_changed(r);
    }
    publish(r, now_ns);
    struct poll p = take_poll(r);

    bool agreed = r->layout != NULL && p.known && now_ns < atomic_load(&r->fresh_ns) &&
                  r->self->row.presence != OC_PRESENCE_STOPPED;

    if (agreed && r->self->row.newcomer) {
        begin_change(r, &p);
    } else if (agreed) {
        confirm_ranges(r, &p);
        catch_up(r, &p);
        if (r->self->row.presence == OC_PRESENCE_READY) {
            complete_changes(r, &p);
        }
    }
    stop_or_resume(r, &p, now_ns);
    if (r->layout_due) {
        publish(r, now_ns);
    }
}
