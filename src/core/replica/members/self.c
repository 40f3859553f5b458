/* This node's desired row: catching up, draining and stopping. */
#include "base/plant.h"
#include "core/replica/members/private.h"

/* Nodes that are signalled within this time of each other stop together, and the table stays. */
#define STOP_TOGETHER_NS (200 * OC_NS_PER_MS)

/* ---- the desired row ---- */

void oc_self_announce(struct oc_members *m) {
    oc_desired_row(m)->seq++;
    oc_hello_greet_all(m);
}

bool oc_self_is_admitted(const struct oc_members *m) {
    const struct oc_row *row = m->self->row;
    const struct oc_row *desired = oc_desired_row(m);

    return row->up && row->run == desired->run && row->reset_at == desired->reset_at;
}

bool oc_self_is_as_desired(const struct oc_members *m) {
    return oc_self_is_admitted(m) && m->self->row->seq == oc_desired_row(m)->seq;
}

static enum oc_presence_state next_presence(enum oc_presence_state now,
                                            enum oc_presence_event event, bool incomplete) {
    enum oc_presence_state behind = incomplete ? OC_PRESENCE_FILLING : OC_PRESENCE_CATCHING_UP;

    switch (event) {
    case OC_SELF_MISSED_WRITES:
    case OC_SELF_LOST_RANGES:
        return now == OC_PRESENCE_STOPPED ? now : behind;
    case OC_SELF_CAUGHT_UP:
        OC_CHECK(now == OC_PRESENCE_CATCHING_UP || now == OC_PRESENCE_FILLING);
        return OC_PRESENCE_READY;
    case OC_SELF_HAND_OVER:
        return now == OC_PRESENCE_READY ? OC_PRESENCE_STOPPING : now;
    case OC_SELF_RESUME:
        return now == OC_PRESENCE_STOPPED ? behind : now;
    case OC_SELF_STOP:
        break;
    }
    return OC_PRESENCE_STOPPED;
}

void oc_self_step(struct oc_members *m, enum oc_presence_event event) {
    struct oc_row *desired = oc_desired_row(m);

    m->has_all_hints = m->has_all_hints && event == OC_SELF_CAUGHT_UP;
    /* A fill that is due is remembered while the node is stopped, too. */
    m->incomplete = event == OC_SELF_LOST_RANGES || (m->incomplete && event != OC_SELF_CAUGHT_UP);
    enum oc_presence_state presence =
        next_presence((enum oc_presence_state)desired->presence, event, m->incomplete);

    /* Ranges that are lost during a fill need a new table, which makes every member copy again. */
    if (desired->presence == presence &&
        !(presence == OC_PRESENCE_FILLING && event == OC_SELF_LOST_RANGES)) {
        return;
    }
    desired->presence = presence;
    desired->handed = false;
    desired->copied_in = 0;
    desired->replaces = desired->replaces && presence != OC_PRESENCE_READY;
    oc_self_announce(m);
}

/* ---- invalid entries ---- */

uint64_t oc_self_fence(struct oc_members *m) {
    m->r->fence++;
    m->r->env.raise_fence(m->r->env.ctx, m->r->fence);
    return m->r->env.newest_seq(m->r->env.ctx);
}

void oc_self_end_writes(struct oc_members *m) {
    m->r->dirty_generation = m->r->generation + 1;
    m->layout_due = true;
}

static void doubt_writes(struct oc_members *m) {
    m->r->copies_from = oc_clock_read(m->r);
    atomic_store(&m->r->dirty_stamp, m->r->copies_from);
    oc_self_end_writes(m);
}

void oc_self_note_lost_hints(struct oc_members *m) {
    doubt_writes(m);
    m->lost_stamp = m->r->dirty_stamp;
}

void oc_self_invalidate(struct oc_members *m) {
    m->distrust_seq = oc_self_fence(m);
    doubt_writes(m);
    oc_self_step(m, m->table->head.factor > 1 ? OC_SELF_LOST_RANGES : OC_SELF_MISSED_WRITES);
}

/* ---- transitions ---- */

/* What the other members that are up say. */
struct poll {
    uint32_t takers; /* those that answer and are not stopping */
    bool known;      /* all of them have our table */
    bool copied;     /* ... and have offered their copies */
    bool behind;     /* one has hints for us */
    bool owed;       /* we have hints for one */
    bool can_lead;   /* one, or this node, can have the table changed */
};

static struct poll take_poll(const struct oc_members *m) {
    struct poll p = {.known = true, .copied = true};

    oc_known_each (peer, m) {
        uint64_t flags = oc_flags_of(m, peer);

        if (!oc_is_up(peer)) {
            continue;
        }
        bool answers = peer->link != OC_LINK_BROKEN;

        p.can_lead = p.can_lead || (answers && (flags & OC_HELLO_CAN_LEAD) != 0);
        if (peer == m->self) {
            continue;
        }
        if (answers && (flags & OC_HELLO_STOPS) == 0 &&
            (peer->desired.seat == NULL || !oc_has_stopped(&peer->desired.row))) {
            p.takers++;
        }
        p.known = p.known && oc_has_our_table(m, peer);
        p.copied = p.copied && (flags & OC_HELLO_COPIED) != 0;
        p.behind = p.behind || (flags & OC_HELLO_OWES) != 0;
        p.owed = p.owed || peer->hint_count > 0;
    }
    return p;
}

bool oc_self_table_is_known(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (oc_is_up(peer) && peer->link != OC_LINK_BROKEN && !oc_has_our_table(m, peer)) {
            return false;
        }
    }
    return true;
}

/* At factor 1 the stand-ins serve our keys while we catch up, so their copies replace lost hints.
 * The markers of the remaining hints would refuse those copies, so they go first. The new table
 * then starts a copy pass on every member. */
static void ask_for_copies(struct oc_members *m) {
    oc_self_invalidate(m);
    oc_self_note_lost_hints(m);
    oc_desired_row(m)->replaces = true;
    oc_self_announce(m);
}

static void catch_up(struct oc_members *m, const struct poll *p) {
    uint64_t presence = oc_desired_row(m)->presence;

    m->has_all_hints = !p->behind && atomic_load(&m->r->recover_from) == 0;
    if (!m->has_all_hints) {
        return;
    }
    bool overflowed = m->overflowed;

    m->overflowed = false;
    if (overflowed && presence == OC_PRESENCE_CATCHING_UP && m->table->head.factor == 1) {
        ask_for_copies(m);
        return;
    }
    const struct oc_layout *l = m->r->layout;
    bool needs_copies = presence == OC_PRESENCE_FILLING || l->members[l->self].awaits_copies;

    if ((presence == OC_PRESENCE_CATCHING_UP || presence == OC_PRESENCE_FILLING) &&
        (!needs_copies || p->copied || OC_PLANT(REPLICA_EARLY_JOIN))) {
        /* A fill does not wait for members that are out, which may have more values. */
        if (presence == OC_PRESENCE_FILLING && m->self->row->role != OC_ROLE_JOINING &&
            l->factor > 1 && !l->all_up) {
            m->refill_due = true;
        }
        m->ready_seq = m->r->env.newest_seq(m->r->env.ctx);
        oc_self_step(m, OC_SELF_CAUGHT_UP);
    }
}

static void step_aside_or_resume(struct oc_members *m, const struct poll *p) {
    if ((m->unwritable || m->pace.aside) && p->takers > 0 && p->can_lead) {
        oc_self_step(m, OC_SELF_STOP);
    } else {
        oc_self_step(m, OC_SELF_RESUME);
    }
}

static bool are_other_owners_ready(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (peer != m->self && oc_is_member(peer) && peer->row->role != OC_ROLE_JOINING &&
            (!oc_is_up(peer) || peer->row->presence != OC_PRESENCE_READY)) {
            return false;
        }
    }
    return true;
}

static bool has_handed_over(const struct oc_members *m, const struct poll *p) {
    const struct oc_row *row = m->self->row;
    bool copied = row->presence == OC_PRESENCE_STOPPING && !m->layout_due &&
                  m->copied_generation == m->r->layout->generation;
    /* A node that is filling may have the only copies. Then it first finishes, and hands over. */
    bool spare =
        row->presence == OC_PRESENCE_FILLING &&
        (m->table->head.factor > 1 ? are_other_owners_ready(m)
                                   : row->role == OC_ROLE_JOINING && p->known && !p->copied);

    return oc_self_is_as_desired(m) && (copied || spare) && m->hand != OC_HAND_DUE && !p->owed;
}

static void leave_table(struct oc_members *m, bool handed_over) {
    struct oc_row *desired = oc_desired_row(m);
    bool has_no_hints =
        m->r->stats.hints == 0 || (handed_over && m->hand == OC_HAND_DONE && !m->has_later_hints);
    bool has_copied = handed_over && m->r->refused_generation != m->copied_generation &&
                      m->self->row->presence == OC_PRESENCE_STOPPING && !m->r->layout->hides;

    oc_self_step(m, OC_SELF_STOP);
    desired->copied_in = has_copied ? m->r->layout->epoch : 0;
    desired->handed = has_no_hints && oc_self_is_admitted(m) && oc_progress_is_compared(m);
    m->has_left = true;
    oc_self_announce(m);
}

static void stop(struct oc_members *m, const struct poll *p, uint64_t now_ns) {
    bool serves = oc_is_up(m->self) && !m->standing.refuses && !m->fallback;

    if (oc_is_up(m->self) && p->takers == 0) {
        m->closing = true;
    }
    if (m->closing || m->has_left) {
        return;
    }
    if (now_ns < m->stop_ns + STOP_TOGETHER_NS && oc_is_up(m->self)) {
        return;
    }
    bool handed_over = has_handed_over(m, p);

    /* A write that outlasts the stop has two primaries, and may not learn whether it took effect.
     */
    atomic_store(&m->r->open_writes.closed, handed_over);
    if ((handed_over && m->r->open_writes.count == 0) || !serves || now_ns >= m->stop_by_ns ||
        oc_has_stopped(oc_desired_row(m))) {
        leave_table(m, handed_over);
    } else {
        oc_self_step(m, OC_SELF_HAND_OVER);
    }
}

static void choose_fallback(struct oc_members *m) {
    struct oc_row *desired = oc_desired_row(m);
    bool fallback = false;

    oc_known_each (peer, m) {
        fallback = fallback || (peer->ring_active && peer->legacy);
    }
    if (fallback == m->fallback) {
        return;
    }
    m->fallback = fallback;
    m->layout_due = true;
    desired->wanted_factor = fallback ? 1 : m->r->cfg.factor;
    if (!oc_has_table(m)) { /* It is given values by the ring, each with one copy. */
        m->had_fallback = true;
        m->table->head.factor = 1;
        desired->role = OC_ROLE_FULL;
    }
    oc_self_announce(m);
    oc_members_log(m, fallback,
                   fallback ? "replication is off: a node of the ring does not replicate"
                            : "replication is on again",
                   OC_SPAN_EMPTY);
}

/* A join must end first, unless this node has stepped aside and so may never finish it. If it
 * resumes before it is removed, the next table makes it a joiner again. */
static void begin_drain(struct oc_members *m) {
    struct oc_row *desired = oc_desired_row(m);
    bool gives_up = desired->role == OC_ROLE_JOINING && oc_has_stopped(desired) &&
                    m->stop_by_ns == 0 && oc_has_table(m);

    if (oc_is_member(m->self) && (desired->role == OC_ROLE_FULL || gives_up)) {
        desired->role = OC_ROLE_DRAINING;
        oc_self_announce(m);
    } else if (gives_up) {
        oc_self_end_drain(m); /* it has been removed already */
    }
}

void oc_self_end_drain(struct oc_members *m) {
    if (!m->drained) {
        oc_members_log(m, false, "this node has finished its drain", OC_SPAN_EMPTY);
    }
    m->drained = true;
}

static void update_desired_row(struct oc_members *m, uint64_t now_ns) {
    struct poll p = take_poll(m);

    if (m->drain_due) {
        begin_drain(m);
    }
    if (oc_self_is_as_desired(m) && p.known && now_ns < atomic_load(&m->r->fresh_ns)) {
        catch_up(m, &p);
    }
    if (m->stop_by_ns == 0) {
        step_aside_or_resume(m, &p);
    } else {
        stop(m, &p, now_ns);
    }
}

/* ---- what all hellos say ---- */

/* Lists the members for which `is_listed` holds. Returns whether the list has changed. */
static bool list_members(const struct oc_members *m, struct oc_buf *keys,
                         bool (*is_listed)(const struct peer *peer)) {
    size_t len = 0;
    bool changed = false;

    oc_known_each (peer, m) {
        if (oc_is_member(peer) && is_listed(peer)) {
            changed = changed || len >= keys->len || oc_load64(keys->data + len) != peer->key;
            oc_store64(keys->data + len, peer->key); /* there is room for all members */
            len += sizeof peer->key;
        }
    }
    changed = changed || len != keys->len;
    keys->len = len;
    return changed;
}

static bool is_unreached(const struct peer *peer) {
    return peer->link != OC_LINK_WORKS;
}

static bool is_forgotten(const struct peer *peer) {
    return peer->forgotten;
}

static uint64_t find_flags(const struct oc_members *m, uint64_t now_ns) {
    const struct oc_layout *l = m->layout_due ? NULL : m->r->layout;
    const struct {
        uint64_t flag;
        bool holds;
    } flags[] = {
        {OC_HELLO_COPIED, l != NULL && m->copied_generation == l->generation},
        {OC_HELLO_QUIET, m->r->stats.hints == 0},
        {OC_HELLO_EVICTS, m->evicts},
        {OC_HELLO_TOOK_ALL, m->evicts && m->took_all},
        {OC_HELLO_STOPS, m->stop_by_ns != 0},
        {OC_HELLO_HIDES, m->r->layout != NULL && m->r->layout->hides},
        {OC_HELLO_FALLBACK, m->fallback || (m->had_fallback && !oc_has_table(m))},
        {OC_HELLO_MAY_FOUND, oc_found_may(m)},
        {OC_HELLO_SUCCESSOR, oc_recover_succeeds_a_member(m)},
        {OC_HELLO_AWAITS_SEEDS, oc_recover_awaits_seeds(m)},
        {OC_HELLO_LONE, oc_has_table(m) && m->table->count == 1},
    };
    uint64_t all = oc_vote_flags(m, now_ns);

    for (size_t i = 0; i < OC_ARRAY_LEN(flags); i++) {
        all |= flags[i].holds ? flags[i].flag : 0;
    }
    return all;
}

static void update_hello(struct oc_members *m, uint64_t now_ns) {
    uint64_t flags = find_flags(m, now_ns);
    uint64_t bootstrap_hash = oc_has_table(m) ? 0 : oc_found_bootstrap_hash(m);
    bool unreached = list_members(m, &m->unreached, is_unreached);
    bool forget = list_members(m, &m->forget, is_forgotten);

    /* The members need not know at once of more hints, or of another pass. */
    uint64_t gone = m->hello_flags & ~flags & ~(uint64_t)(OC_HELLO_COPIED | OC_HELLO_QUIET);

    if (unreached || forget || bootstrap_hash != m->bootstrap_hash ||
        (flags & ~m->hello_flags) != 0 || gone != 0) {
        oc_hello_greet_all(m);
    }
    m->hello_flags = flags;
    m->bootstrap_hash = bootstrap_hash;
}

static void review(struct oc_members *m, uint64_t now_ns) {
    oc_standing_review(m, now_ns);
    oc_view_publish(m, now_ns);
    update_desired_row(m, now_ns);
    oc_lease_publish(m, now_ns);
    update_hello(m, now_ns);
}

void oc_self_settle(struct oc_members *m, uint64_t now_ns) {
    uint64_t view = m->table->head.view;

    choose_fallback(m);
    review(m, now_ns);
    if (oc_has_table(m)) {
        oc_vote_review(m, now_ns);
        oc_recover_review(m);
    } else {
        oc_found_review(m);
    }
    if (m->table->head.view != view) {
        review(m, now_ns);
    }
}
