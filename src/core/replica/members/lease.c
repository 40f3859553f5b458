/* Hellos: every member greets every other one several times in a lease period. A request carries
 * changed rows; a response grants a read lease. A member that does not answer is down. */
#include "core/replica/members/private.h"

#define SILENT_STEP_NS  (100 * OC_NS_PER_MS) /* a longer wait between two ticks is our own */
#define RESEND_ROWS_NS  OC_NS_PER_S
#define DISAGREE_MAX_NS (5 * OC_NS_PER_S)
#define PROBE_NS        (500 * OC_NS_PER_MS)
#define RECENT_NS       (3 * OC_NS_PER_S) /* more than a hello that times out, and a pause */
#define POLL_NS         (100 * OC_NS_PER_MS)
#define RETRY_NS        (10 * OC_NS_PER_MS)
#define CLOCK_STEP_US   100000u
#define HELLO_MAX_BYTES (32u << 20)

void oc_lease_greet_all(struct oc_members *m) {
    oc_table_each (peer, m) {
        if (peer->liveness != OC_PEER_DOWN) {
            peer->next_hello_ns = 0;
        }
    }
    m->r->env.wake(m->r->env.ctx);
}

void oc_lease_note_missed(struct oc_members *m) {
    oc_table_each (peer, m) {
        if (peer->liveness == OC_PEER_DOWN && oc_is_member(peer)) {
            peer->missed = true;
        }
    }
}

static void set_liveness(struct oc_members *m, struct peer *peer, enum oc_liveness liveness) {
    /* Writes that waited in our sockets during the pause are as old as those before it. */
    if (peer->recheck) {
        peer->recheck = false;
        m->absent_seq = m->r->env.newest_seq(m->r->env.ctx);
        m->layout_due = true;
    }
    if (peer->liveness == liveness) {
        return;
    }
    if (oc_is_member(peer) && peer->row.presence != OC_PRESENCE_STOPPED &&
        (liveness == OC_PEER_DOWN || peer->liveness == OC_PEER_DOWN)) {
        oc_members_log(m, liveness == OC_PEER_DOWN,
                       liveness == OC_PEER_DOWN ? "replica is down" : "replica is up",
                       peer->seat->id);
    }
    if (liveness == OC_PEER_UP) {
        oc_split_reunite(m, peer);
    }
    /* Until its first layout this node serves nothing, so it is no side of a split. */
    if (liveness == OC_PEER_DOWN && oc_is_member(peer) && m->r->layout != NULL) {
        peer->missed = true;
    }
    peer->liveness = liveness;
    peer->session = liveness == OC_PEER_UP ? oc_clock_read(m->r) : peer->session;
    peer->acquaintance = liveness == OC_PEER_UP ? OC_PEER_KNOWN : peer->acquaintance;
    peer->lease_ends_ns = 0;
    m->layout_due = true;
}

/* A held node delivers no hints, so the member would wait for them without end. One that was reset
 * may repeat old hints and then be held, which would put the only good copies in doubt. */
static bool announces_hints(const struct oc_members *m) {
    return !oc_is_held(m) && (m->r->layout != NULL || m->r->stats.resets == 0);
}

/* Our own wall clock counts only once another member has sent it back, so that a step of it cannot
 * put our stamps ahead of a stand-in's. */
static struct oc_hello make_hello(struct oc_members *m, const struct peer *to) {
    uint64_t wall = oc_lesser(oc_clock_wall(m->r), OC_STAMP_MAX);
    uint64_t role = m->self->row.role;
    /* A pass leaves out the members that are down, so it says nothing to them. */
    uint64_t flags =
        m->hello_flags & ~(uint64_t)(oc_is_up(to) || !oc_is_member(to) ? 0 : OC_HELLO_COPIED);

    struct oc_hello h = {
        .from = m->r->key,
        .to = to->seat->key,
        .birth = m->self->row.birth,
        .founded = oc_merge_founded(m),
        .run = m->run,
        .clock = oc_greater(oc_clock_read(m->r), wall),
        .view = m->view,
        .factor = m->factor,
        .factor_epoch = m->factor_epoch,
        .side = oc_own_side(m, to),
        .session = to->liveness == OC_PEER_UP || oc_has_left(to) || oc_has_left(m->self)
                       ? to->session
                       : oc_clock_read(m->r),
        .flags =
            oc_merge_flags(m) | OC_HELLO_LENDS | (m->evicts ? OC_HELLO_EVICTS : 0) |
            (oc_pace_is_too_slow(to) ? OC_HELLO_TOO_SLOW : 0) | flags |
            (m->r->ticked_ns < m->split.apart_until_ns ? OC_HELLO_APART : 0) |
            (oc_was_drained(&to->row) ? OC_HELLO_DRAINED : 0) |
            (to->row.role == OC_ROLE_REMOVED && !oc_knows_own_side(m, to) ? OC_HELLO_UNSURE : 0) |
            (to->failed ? OC_HELLO_CUT_OFF : 0) | (to->missed ? OC_HELLO_MISSED : 0) |
            (to->row.split == OC_SPLIT_UNLOGGED ? OC_HELLO_UNLOGGED : 0) |
            (role == OC_ROLE_JOINING || role == OC_ROLE_REMOVED ? OC_HELLO_NO_OWNER : 0),
        .to_birth = oc_is_member(to) ? to->row.birth : 0,
        .removed_birth = to->row.role == OC_ROLE_REMOVED ? to->row.birth : 0,
    };

    if (to->hint_count > 0 && announces_hints(m)) {
        h.flags |= OC_HELLO_OWES;
    }
    if (m->r->layout == NULL) {
        h.flags |= OC_HELLO_STARTING;
    }
    if (to->link.state == OC_LINK_REJECTS) {
        h.flags |= OC_HELLO_REJECTED;
    }
    oc_progress_tell(m, to, &h);
    return h;
}

/* The rows that `to` lacks: all of them, or only our own. */
static int put_rows(const struct oc_members *m, const struct peer *to, bool all,
                    struct oc_buf *out) {
    int rc = 0;

    if (to->acked_changes == m->changes) {
        return 0;
    }
    oc_table_each (peer, m) {
        if (rc == 0 && peer->row.birth != 0 && peer->changed > to->acked_changes &&
            (all || peer == m->self)) {
            rc = oc_wire_put(out, OC_ROWS_FIELD, OC_WIRE_ROW, &peer->row);
        }
    }
    return rc;
}

static uint64_t hello_interval_ns(const struct oc_members *m, const struct peer *peer) {
    if (peer->liveness == OC_PEER_DOWN) {
        return PROBE_NS;
    }
    /* It takes no more calls, so only the answers bring new views to its last requests. */
    if (oc_was_drained(&m->self->row)) {
        return oc_lesser(POLL_NS, oc_lease_ns(m) / 4);
    }
    return oc_lease_ns(m) / 4;
}

static void send_hello(struct oc_replica_io *io, struct peer *peer, uint64_t now_ns) {
    struct oc_members *m = io->replica->members;
    struct oc_hello hello = make_hello(m, peer);
    struct oc_buf out;

    oc_buf_init(&out, HELLO_MAX_BYTES);
    int rc = oc_wire_put(&out, 0, OC_WIRE_HELLO, &hello);

    /* A member that is down gets our own row only, until it answers. */
    bool all = !peer->failed && peer->liveness != OC_PEER_DOWN;

    rc = rc != 0 ? rc : put_rows(m, peer, all || peer->disagrees, &out);
    peer->asking =
        rc == 0 &&
        io->hello(io, peer->moved_to != NULL && !oc_is_up(peer) ? peer->moved_to : peer->seat,
                  oc_buf_span(&out)) == 0;
    peer->asked_ns = now_ns;
    peer->asked_view = m->view;
    peer->asked_changes = all || peer->disagrees ? m->changes : peer->acked_changes;
    peer->next_hello_ns = now_ns + hello_interval_ns(m, peer);
    m->r->stats.hellos++;
    oc_buf_done(&out);
}

/* It answers us but cannot call us. Waiting for its lease would stop this node for all keys. */
static bool is_one_way(const struct peer *peer) {
    return (peer->flags & OC_HELLO_CUT_OFF) != 0 && peer->cut_off_ns >= RECENT_NS;
}

static void watch(struct oc_members *m, struct peer *peer, uint64_t step_ns) {
    uint64_t was_disagreeing = peer->disagreed_ns;
    /* It may have started during our pause, which only a later hello can show. */
    bool unasked = peer->recheck && peer->asked_ns < m->resumed_ns;

    peer->silent_ns += (peer->asking || peer->failed) && !unasked ? step_ns : 0;
    peer->disagreed_ns = peer->disagrees ? peer->disagreed_ns + step_ns : 0;
    if (peer->disagreed_ns / RESEND_ROWS_NS != was_disagreeing / RESEND_ROWS_NS) {
        peer->acked_changes = peer->asked_changes = 0;
    }
    peer->cut_off_ns =
        (peer->flags & OC_HELLO_CUT_OFF) != 0 && !peer->failed && !oc_has_left(m->self)
            ? peer->cut_off_ns + step_ns
            : 0;
    /* An earlier call no longer counts for our admission. A held node fails calls on purpose. */
    if (is_one_way(peer) && !oc_is_held(m)) {
        peer->link.calls_us = false;
    }
    if (peer->silent_ns >= oc_lease_ns(m) / 2 || peer->disagreed_ns >= DISAGREE_MAX_NS ||
        is_one_way(peer)) {
        set_liveness(m, peer, OC_PEER_DOWN);
    }
    /* Time in which this node did not run, or was held, does not count against the member. */
    peer->down_ns =
        oc_is_up(peer) || !oc_is_member(peer) || oc_is_held(m) ? 0 : peer->down_ns + step_ns;
    peer->apart_ns =
        peer->down_ns > 0 && !oc_has_left(peer) && m->r->ticked_ns < peer->heard_until_ns
            ? peer->apart_ns + step_ns
            : 0;
    m->leftovers_current = m->leftovers_current && peer->down_ns < OC_NS_PER_S;
    /* Writes skip a node that has stopped, even if it still runs. */
    peer->may_owe =
        peer->may_owe || (oc_is_up(peer) && m->self->row.presence == OC_PRESENCE_STOPPED);
    if (peer->timed_out != (peer->down_ns > m->r->cfg.heartbeat_timeout_ms * OC_NS_PER_MS)) {
        peer->timed_out = !peer->timed_out;
        m->layout_due = true;
    }
    if (peer->down_ns > oc_remove_after_ns(m) && oc_table_may_remove(m, peer)) {
        oc_members_log(m, true, "removing a replica that has not returned", peer->seat->id);
        oc_table_remove(m, peer);
    }
}

/* A node that is alone cannot usually tell a split from the others' death. It can if hellos still
 * pass one way. */
static void check_shut_out(struct oc_members *m, bool alone) {
    bool shut_out = false;

    oc_table_each (peer, m) {
        shut_out = shut_out || (alone && peer->apart_ns > RECENT_NS + OC_NS_PER_S &&
                                (peer->flags & OC_HELLO_STARTING) == 0 &&
                                oc_side_is_smaller(oc_own_side(m, peer), peer->side));
    }
    m->layout_due = m->layout_due || shut_out != m->shut_out;
    m->shut_out = shut_out;
}

/* A join waits for every member. If no more have gone than are joining, the new nodes replace them.
 */
static void replace_absent(struct oc_members *m) {
    uint32_t joining = 0;
    uint32_t owners = 0;
    uint32_t absent = 0;

    oc_table_each (peer, m) {
        joining += oc_is_up(peer) && peer->row.role == OC_ROLE_JOINING;
        owners += oc_is_up(peer) && peer->row.role != OC_ROLE_JOINING;
        absent += oc_is_member(peer) && !oc_is_up(peer);
    }
    if (absent == 0 || absent > joining || m->self->row.role == OC_ROLE_JOINING) {
        return;
    }
    oc_table_each (peer, m) {
        /* One that has not stopped may be on the larger side of a split. */
        if (oc_is_member(peer) && peer->down_ns > m->r->cfg.replace_after_ms * OC_NS_PER_MS &&
            !peer->in_ring && m->r->ticked_ns >= peer->heard_until_ns &&
            (oc_has_left(peer) || owners > absent)) {
            oc_members_log(m, true, "removing a replica that a new node replaces", peer->seat->id);
            oc_table_remove(m, peer);
        }
    }
}

/* Call it before anything is heard or said: after a pause this node is no witness. */
static void check_pause(struct oc_members *m, uint64_t now_ns) {
    if (now_ns <= oc_greater(m->r->ticked_ns, m->resumed_ns) + oc_lease_ns(m) / 4 * 3) {
        return;
    }
    m->resumed_ns = now_ns;
    oc_table_each (peer, m) {
        if (peer != m->self && oc_is_member(peer)) {
            peer->may_owe = peer->may_owe || oc_is_up(peer);
            peer->recheck = peer->liveness == OC_PEER_DOWN;
            peer->silent_ns = peer->next_hello_ns = 0;
        }
    }
    oc_absence_end(m);
    /* Members that are off must see in our row that we have run again. */
    if (m->r->layout != NULL) {
        oc_self_changed(m);
        oc_view_publish(m, now_ns);
    }
}

void oc_lease_tick(struct oc_replica_io *io, uint64_t now_ns) {
    struct oc_members *m = io->replica->members;
    uint64_t gap_ns = now_ns - m->r->ticked_ns;
    bool alone = true;

    check_pause(m, now_ns);
    m->r->ticked_ns = now_ns;
    m->has_ticked = true;
    for (uint32_t i = m->peer_count; i-- > 0;) {
        struct peer *peer = m->peers[i];

        if (peer == m->self) {
            continue;
        }
        watch(m, peer, oc_lesser(gap_ns, SILENT_STEP_NS));
        alone = alone && !oc_is_up(peer);
        if (peer->row.birth != 0 || oc_is_forgotten(m, peer)) {
            continue;
        }
        oc_hints_clear(m, peer);
        /* A held node is not in the ring, but waits for our call. */
        bool awaits_call = (peer->flags & OC_HELLO_STARTING) != 0 && now_ns < peer->heard_until_ns;

        if (!peer->in_ring && !peer->waiting && !awaits_call && !peer->asking) {
            oc_table_delete(m, peer);
        }
    }
    if (alone) {
        (void)oc_clock_see(m->r, oc_clock_wall(m->r)); /* nobody to tell */
    }
    check_shut_out(m, alone);
    replace_absent(m);
    oc_merge_review(m);
    oc_pace_tick(m, oc_lesser(gap_ns, SILENT_STEP_NS));
    oc_self_settle(m, now_ns);
    oc_table_each (peer, m) {
        /* A drained node forwards requests until it exits, so it needs the current table. */
        if (peer != m->self && !peer->asking && now_ns >= peer->next_hello_ns &&
            (oc_is_member(peer) || peer->in_ring || now_ns < peer->heard_until_ns ||
             (peer->waiting && oc_is_held(m)))) {
            send_hello(io, peer, now_ns);
        }
    }
}

/* ---- what a hello says ---- */

/* At rest a hello only extends a lease, which the next tick publishes. This keeps its cost
 * independent of the number of members. */
static void settle_after_hello(struct oc_members *m, uint64_t now_ns) {
    if (!oc_is_at_rest(m, now_ns)) {
        oc_self_settle(m, now_ns);
    }
}

/* The members take a later process for this node, and no longer tell it of their writes. It serves
 * nothing, and joins again once they cannot reach that process. */
static void resolve_twin(struct oc_members *m, const struct peer *peer, const struct oc_hello *h) {
    if (h->to_birth <= m->self->row.birth) {
        return;
    }
    if ((h->flags & OC_HELLO_CUT_OFF) != 0) {
        oc_self_rejoin(m);
    } else if (h->to_birth > m->usurper_birth) {
        oc_members_log(m, true, "a later process has joined with this node's id; not serving",
                       peer->seat->id);
        m->usurper_birth = h->to_birth;
        m->layout_due = true;
    }
}

static void adopt_factor(struct oc_members *m, const struct oc_hello *h) {
    if (h->factor_epoch > m->factor_epoch ||
        (h->factor_epoch == m->factor_epoch && h->factor < m->factor)) {
        m->factor = h->factor;
        m->factor_epoch = h->factor_epoch;
        m->layout_due = true;
    }
}

/* A member drops its leases when its view changes. A late message from an earlier run, or one from
 * an older process with the same id, says nothing of the present lease. */
static bool has_dropped_lease(const struct peer *peer, const struct oc_hello *h) {
    return h->view != peer->grant_view && h->clock >= peer->grant_clock &&
           h->birth >= peer->row.birth;
}

static void hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                 bool is_response) {
    if (oc_clock_see(m->r, h->clock) > CLOCK_STEP_US) {
        oc_lease_greet_all(m);
    }
    oc_absence_hear_run(peer, h->run);
    if (h->run != peer->run) {
        peer->run = h->run;
        peer->acked_changes = peer->asked_changes = peer->heard_clock = 0;
    }
    peer->legacy = false;
    resolve_twin(m, peer, h);
    oc_progress_hear(m, peer, h, is_response);
    oc_resolve_removal(m, peer, h);
    if (h->clock < peer->heard_clock) {
        return; /* overtaken by a later message */
    }
    peer->heard_clock = h->clock;
    peer->heard_view = h->view;
    peer->heard_session = h->session;
    peer->removed_birth = h->removed_birth;
    m->layout_due =
        m->layout_due || ((peer->flags ^ h->flags) & (OC_HELLO_LENDS | OC_HELLO_EVICTS)) != 0;
    peer->flags = h->flags;
    peer->side = h->side;
    peer->heard_until_ns = m->r->ticked_ns + RECENT_NS;
    if (has_dropped_lease(peer, h)) {
        peer->grant_ends_ns = 0;
    }
    if (oc_is_member(peer)) {
        oc_split_hear(m, peer);
    }
    /* A node with a new disk has a member's id, but may be a cluster of its own. */
    if (oc_is_member(peer) && h->birth == peer->row.birth) {
        oc_merge_hear_as_stray(m, peer, h);
        adopt_factor(m, h);
        oc_merge_hear(m, peer, h);
    }
    if (oc_owes_us(m, peer)) {
        oc_self_step(m, OC_SELF_MISSED_WRITES);
    }
}

/* Merges the sender's own row, or all the others. */
static int merge_rows(struct oc_members *m, struct oc_span rest, const struct oc_hello *h, bool own,
                      uint64_t now_ns) {
    struct oc_row row;
    int rc;

    while ((rc = oc_wire_next(&rest, OC_ROWS_FIELD, OC_WIRE_ROW, &row)) > 0) {
        if ((oc_seat_key(row.id) == h->from) == own) {
            oc_table_merge(m, &row, h, now_ns);
        }
    }
    return rc;
}

/* The sender knows a later birth of ours. We must join again before its other rows remove members,
 * because that deletes the hints that our log needs. */
static void merge_lost_birth(struct oc_members *m, struct oc_span rest, const struct oc_hello *h,
                             uint64_t now_ns) {
    struct oc_row row;

    while (h->to_birth > m->self->row.birth &&
           oc_wire_next(&rest, OC_ROWS_FIELD, OC_WIRE_ROW, &row) > 0) {
        if (oc_seat_key(row.id) == m->r->key) {
            oc_table_merge(m, &row, h, now_ns);
        }
    }
}

/* Retry at once only while the disagreement is new; a lasting one would cause a hello storm. */
static bool is_new_disagreement(const struct peer *peer) {
    return peer->disagreed_ns < 2 * RESEND_ROWS_NS;
}

static int answer_hello(struct oc_members *m, const struct oc_hello *h, struct oc_span request,
                        struct oc_buf *response) {
    uint64_t now_ns = oc_replica_now_ns(m->r);
    struct peer *peer = oc_table_find(m, h->from);
    bool was_member = peer != NULL && oc_is_member(peer);

    check_pause(m, now_ns);
    if (peer != NULL && oc_is_forgotten(m, peer) && peer->forgotten_birth == h->birth) {
        peer->link.calls_us = true;
        return OC_E_ABORTED;
    }
    oc_merge_compare_ages(m, h);
    int rc = merge_rows(m, request, h, true, now_ns);

    peer = oc_table_find(m, h->from);
    if (rc != 0 || peer == NULL) {
        return rc != 0 ? rc : OC_E_ABORTED; /* it sends all rows next time */
    }
    /* After a change of secrets, our own next call must first show that it still passes. */
    peer->link.calls_us = (h->flags & OC_HELLO_REJECTED) == 0;
    hear(m, peer, h, false);
    bool rival = h->removed_birth >= m->self->row.birth && (h->flags & OC_HELLO_DRAINED) == 0;

    /* The step that ends its drain also changes other rows, and perhaps the factor. With another
     * birth, as in a late hello from before it joined, it speaks for another cluster. */
    if ((was_member || oc_is_member(peer)) && !rival && h->birth == peer->row.birth) {
        adopt_factor(m, h);
        merge_lost_birth(m, request, h, now_ns);
        (void)merge_rows(m, request, h, false, now_ns); /* they were valid above */
    }
    settle_after_hello(m, now_ns);
    /* A node that serves would see us as up, and wait for our lease. */
    if (oc_is_held(m) && (h->flags & OC_HELLO_STARTING) == 0) {
        return OC_E_UNAVAILABLE;
    }
    struct oc_hello reply = make_hello(m, peer);

    /* A starting node may yet be held, and writes would then have to wait for its lease to end. */
    if (oc_is_up(peer) && h->view == m->view && !m->layout_due && oc_hints_are_told(peer) &&
        (h->flags & OC_HELLO_STARTING) == 0) {
        /* A quarter more here covers clocks that run 10 % fast and slow. */
        reply.lease_ms = oc_lease_ns(m) / OC_NS_PER_MS;
        peer->grant_ends_ns = oc_greater(peer->grant_ends_ns, now_ns + oc_lease_ns(m) / 4 * 5);
        peer->grant_view = m->view;
        peer->grant_clock = oc_greater(peer->grant_clock, h->clock);
    }
    if (peer->disagrees ? is_new_disagreement(peer) : peer->liveness != OC_PEER_UP) {
        peer->next_hello_ns = oc_lesser(peer->next_hello_ns, peer->asked_ns + RETRY_NS);
        m->r->env.wake(m->r->env.ctx);
    }
    rc = oc_wire_put(response, 0, OC_WIRE_HELLO, &reply);
    /* A node that has left takes no more calls, but needs the current view for its last requests.
     */
    if (rc == 0 && oc_has_left(peer) && peer->failed && h->view != m->view) {
        rc = put_rows(m, peer, true, response);
    }
    return rc;
}

int oc_replica_hello(struct oc_replica *r, struct oc_span request, struct oc_buf *response) {
    struct oc_members *m = r->members;
    struct oc_hello h;

    if (oc_wire_get(request, OC_WIRE_HELLO, &h) != 0) {
        return OC_E_INVALID;
    }
    if (h.to != m->r->key || h.from == m->r->key) {
        return OC_E_PRECONDITION;
    }
    oc_replica_lock(m->r);
    int rc = m->r->closed ? OC_E_UNAVAILABLE : answer_hello(m, &h, request, response);

    oc_replica_unlock(m->r);
    return rc;
}

/* Two failures in a row, such as refused connections, make it down without more waiting. */
static void hello_failed(struct oc_members *m, struct peer *peer, int code, uint64_t now_ns) {
    peer->legacy = peer->legacy || code == OC_E_UNIMPLEMENTED;
    peer->acked_changes = code == OC_E_ABORTED ? 0 : peer->acked_changes;
    peer->disagrees = false;
    /* Our own pause may have made it time out, and says nothing of the member. */
    if (peer->asked_ns < m->resumed_ns) {
        return;
    }
    if (peer->failed || peer->legacy || peer->liveness == OC_PEER_DOWN) {
        set_liveness(m, peer, OC_PEER_DOWN);
    } else {
        peer->next_hello_ns = now_ns + RETRY_NS;
    }
    peer->failed = true;
}

static void hello_answered(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                           uint64_t now_ns) {
    peer->failed = false;
    peer->silent_ns = 0;
    oc_pace_greeted(peer, now_ns - peer->asked_ns);
    peer->acked_changes = peer->asked_changes;
    hear(m, peer, h, true);
    settle_after_hello(m, now_ns);
    /* It is up only once we agree, so that we know the state in which it returns. */
    peer->disagrees = h->view != m->view;
    if (!peer->disagrees && !is_one_way(peer)) {
        set_liveness(m, peer, OC_PEER_UP);
    }
    if (!peer->disagrees && h->lease_ms != 0 && peer->asked_view == m->view) {
        peer->lease_ends_ns = peer->asked_ns + h->lease_ms * OC_NS_PER_MS;
        if (peer->lease_ends_ns > now_ns) {
            oc_absence_take_lease(m, peer);
        }
        peer->missed = peer->missed && !oc_is_up(peer);
    } else if (oc_is_member(peer) && (peer->disagrees || (oc_is_up(peer) && oc_is_up(m->self)))) {
        peer->may_owe = peer->may_owe || (h->flags & OC_HELLO_OWES) != 0;
        if ((!peer->disagrees || is_new_disagreement(peer)) && !oc_is_held(m)) {
            peer->next_hello_ns = oc_lesser(peer->next_hello_ns, now_ns + RETRY_NS);
        }
    }
}

void oc_replica_hello_done(struct oc_replica *r, uint64_t key, int code, struct oc_span response) {
    struct oc_members *m = r->members;
    struct oc_hello h;

    oc_replica_lock(m->r);
    uint64_t now_ns = oc_replica_now_ns(m->r);
    struct peer *peer = oc_table_find(m, key);

    OC_CHECK(peer != NULL && peer->asking);
    peer->asking = false;
    if (!m->r->closed) {
        check_pause(m, now_ns);
        oc_admission_note_call(peer, code, response, now_ns);
        if (code == 0 && oc_wire_get(response, OC_WIRE_HELLO, &h) == 0 && h.from == key) {
            if (oc_has_left(m->self) && oc_is_member(peer) && h.birth >= peer->row.birth) {
                /* A bad row ends the merge. */
                (void)merge_rows(m, response, &h, true, now_ns);
                (void)merge_rows(m, response, &h, false, now_ns);
            }
            hello_answered(m, peer, &h, now_ns);
        } else {
            hello_failed(m, peer, code, now_ns);
        }
        settle_after_hello(m, now_ns);
        if (peer->next_hello_ns <= now_ns) {
            m->r->env.wake(m->r->env.ctx);
        }
    }
    oc_replica_unlock(m->r);
}
