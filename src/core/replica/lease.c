/* Hellos: every member greets every other one several times in a lease period. A request carries
 * changed rows; a response grants a read lease. A member that does not answer is down. */
#include "core/replica/state.h"

#define SILENT_STEP_NS  (100 * OC_NS_PER_MS) /* a longer wait between two ticks is our own */
#define RESEND_ROWS_NS  OC_NS_PER_S
#define DISAGREE_MAX_NS (5 * OC_NS_PER_S)
#define PROBE_NS        (500 * OC_NS_PER_MS)
#define RECENT_NS       (3 * OC_NS_PER_S) /* more than a hello that times out, and a pause */
#define RETRY_NS        (10 * OC_NS_PER_MS)
#define CLOCK_STEP_US   100000u
#define HELLO_MAX_BYTES (32u << 20)

void oc_lease_greet_all(struct oc_replica *r) {
    oc_fellows_each (f, r) {
        if (f->liveness != OC_PEER_DOWN) {
            f->next_hello_ns = 0;
        }
    }
    r->env.wake(r->env.ctx);
}

static void set_liveness(struct oc_replica *r, struct oc_fellow *f, enum oc_liveness liveness) {
    f->recheck = false;
    if (f->liveness == liveness) {
        return;
    }
    if (oc_is_member(f) && f->row.presence != OC_PRESENCE_STOPPED &&
        (liveness == OC_PEER_DOWN || f->liveness == OC_PEER_DOWN)) {
        r->env.event(r->env.ctx, liveness == OC_PEER_DOWN,
                     liveness == OC_PEER_DOWN ? "replica is down" : "replica is up", f->seat->id);
    }
    if (liveness == OC_PEER_UP) {
        oc_split_reunite(r, f);
    }
    f->missed = f->missed || (liveness == OC_PEER_DOWN && oc_is_member(f));
    f->liveness = liveness;
    f->session = liveness == OC_PEER_UP ? oc_clock_read(r) : f->session;
    f->stranger = f->stranger && liveness != OC_PEER_UP;
    f->lease_ends_ns = 0;
    r->layout_due = true;
}

/* Our own wall clock counts only once another member has sent it back, so that a step of it cannot
 * put our stamps ahead of a stand-in's. */
static struct oc_hello make_hello(struct oc_replica *r, const struct oc_fellow *to) {
    uint64_t wall = oc_lesser(r->env.wall_ns(r->env.ctx) / OC_NS_PER_US << 8, OC_STAMP_MAX);
    uint64_t role = r->self->row.role;
    /* A pass leaves out the members that are down, so it says nothing to them. */
    uint64_t flags =
        r->hello_flags & ~(uint64_t)(oc_is_up(to) || !oc_is_member(to) ? 0 : OC_HELLO_COPIED);

    struct oc_hello h = {
        .from = r->key,
        .to = to->seat->key,
        .birth = r->self->row.birth,
        .run = r->run,
        .clock = oc_greater(oc_clock_read(r), wall),
        .view = r->view,
        .factor = r->factor,
        .factor_epoch = r->factor_epoch,
        .side = oc_own_side(r, to),
        .session = to->liveness == OC_PEER_UP || oc_has_left(to) || oc_has_left(r->self)
                       ? to->session
                       : oc_clock_read(r),
        .flags =
            OC_HELLO_LENDS | (oc_pace_is_too_slow(to) ? OC_HELLO_TOO_SLOW : 0) | flags |
            (to->hint_count > 0 ? OC_HELLO_OWES : 0) |
            (oc_was_drained(&to->row) ? OC_HELLO_DRAINED : 0) |
            (to->row.role == OC_ROLE_REMOVED && !oc_knows_own_side(r, to) ? OC_HELLO_UNSURE : 0) |
            (to->failed ? OC_HELLO_CUT_OFF : 0) | (to->missed ? OC_HELLO_MISSED : 0) |
            (to->row.split == OC_SPLIT_UNLOGGED ? OC_HELLO_UNLOGGED : 0) |
            (role == OC_ROLE_JOINING || role == OC_ROLE_REMOVED ? OC_HELLO_NO_OWNER : 0),
        .to_birth = oc_is_member(to) ? to->row.birth : 0,
        .removed_birth = to->row.role == OC_ROLE_REMOVED ? to->row.birth : 0,
    };

    oc_progress_tell(r, to, &h);
    return h;
}

static void send_hello(struct oc_replica_io *io, struct oc_fellow *f, uint64_t now_ns) {
    struct oc_replica *r = io->replica;
    struct oc_hello hello = make_hello(r, f);
    struct oc_buf out;

    oc_buf_init(&out, HELLO_MAX_BYTES);
    int rc = oc_wire_put(&out, 0, OC_WIRE_HELLO, &hello);

    /* A member that is down gets our own row only, until it answers. */
    bool all = !f->failed && f->liveness != OC_PEER_DOWN;

    oc_fellows_each (other, r) {
        if (rc == 0 && other->row.birth != 0 && other->changed > f->acked_changes &&
            (all || f->disagrees || other == r->self)) {
            rc = oc_wire_put(&out, OC_ROWS_FIELD, OC_WIRE_ROW, &other->row);
        }
    }
    f->asking =
        rc == 0 && io->hello(io, f->moved_to != NULL && !oc_is_up(f) ? f->moved_to : f->seat,
                             oc_buf_span(&out)) == 0;
    f->asked_ns = now_ns;
    f->asked_view = r->view;
    f->asked_changes = all || f->disagrees ? r->changes : f->acked_changes;
    f->next_hello_ns = now_ns + (f->liveness == OC_PEER_DOWN ? PROBE_NS : oc_lease_ns(r) / 4);
    r->stats.hellos++;
    oc_buf_done(&out);
}

/* It answers us but cannot call us. Waiting for its lease would stop this node for all keys. */
static bool is_one_way(const struct oc_fellow *f) {
    return (f->flags & OC_HELLO_CUT_OFF) != 0 && f->cut_off_ns >= RECENT_NS;
}

static void watch(struct oc_replica *r, struct oc_fellow *f, uint64_t step_ns) {
    uint64_t was_disagreeing = f->disagreed_ns;

    f->silent_ns += f->asking || f->failed ? step_ns : 0;
    f->disagreed_ns = f->disagrees ? f->disagreed_ns + step_ns : 0;
    if (f->disagreed_ns / RESEND_ROWS_NS != was_disagreeing / RESEND_ROWS_NS) {
        f->acked_changes = f->asked_changes = 0;
    }
    f->cut_off_ns = (f->flags & OC_HELLO_CUT_OFF) != 0 && !f->failed && !oc_has_left(r->self)
                        ? f->cut_off_ns + step_ns
                        : 0;
    if (f->silent_ns >= oc_lease_ns(r) / 2 || f->disagreed_ns >= DISAGREE_MAX_NS || is_one_way(f)) {
        set_liveness(r, f, OC_PEER_DOWN);
    }
    /* Time in which this node did not run does not count against the member. */
    f->down_ns = oc_is_up(f) || !oc_is_member(f) ? 0 : f->down_ns + step_ns;
    f->apart_ns = f->down_ns > 0 && !oc_has_left(f) && r->ticked_ns < f->heard_until_ns
                      ? f->apart_ns + step_ns
                      : 0;
    /* Writes skip a node that has stopped, even if it still runs. */
    f->may_owe = f->may_owe || (oc_is_up(f) && r->self->row.presence == OC_PRESENCE_STOPPED);
    if (f->timed_out != (f->down_ns > r->cfg.heartbeat_timeout_ms * OC_NS_PER_MS)) {
        f->timed_out = !f->timed_out;
        r->layout_due = true;
    }
    if (f->down_ns > r->cfg.remove_after_ms * OC_NS_PER_MS) {
        r->env.event(r->env.ctx, true, "removing a replica that has not returned", f->seat->id);
        oc_fellow_remove(r, f);
    }
}

/* A node that is alone cannot usually tell a split from the others' death. It can if hellos still
 * pass one way. */
static void check_shut_out(struct oc_replica *r, bool alone) {
    bool shut_out = false;

    oc_fellows_each (f, r) {
        shut_out = shut_out || (alone && f->apart_ns > RECENT_NS + OC_NS_PER_S &&
                                oc_side_is_smaller(oc_own_side(r, f), f->side));
    }
    r->layout_due = r->layout_due || shut_out != r->shut_out;
    r->shut_out = shut_out;
}

/* A join waits for every member. If no more have gone than are joining, the new nodes replace them.
 */
static void replace_absent(struct oc_replica *r) {
    uint32_t joining = 0;
    uint32_t owners = 0;
    uint32_t absent = 0;

    oc_fellows_each (f, r) {
        joining += oc_is_up(f) && f->row.role == OC_ROLE_JOINING;
        owners += oc_is_up(f) && f->row.role != OC_ROLE_JOINING;
        absent += oc_is_member(f) && !oc_is_up(f);
    }
    if (absent == 0 || absent > joining || r->self->row.role == OC_ROLE_JOINING) {
        return;
    }
    oc_fellows_each (f, r) {
        /* One that has not stopped may be on the larger side of a split. */
        if (oc_is_member(f) && f->down_ns > r->cfg.replace_after_ms * OC_NS_PER_MS && !f->in_ring &&
            r->ticked_ns >= f->heard_until_ns && (oc_has_left(f) || owners > absent)) {
            r->env.event(r->env.ctx, true, "removing a replica that a new node replaces",
                         f->seat->id);
            oc_fellow_remove(r, f);
        }
    }
}

void oc_lease_tick(struct oc_replica_io *io, uint64_t now_ns) {
    struct oc_replica *r = io->replica;
    uint64_t gap_ns = now_ns - r->ticked_ns;
    bool paused = gap_ns > oc_lease_ns(r) / 4 * 3;
    bool alone = true;

    r->ticked_ns = now_ns;
    r->has_ticked = true;
    for (uint32_t i = r->fellow_count; i-- > 0;) {
        struct oc_fellow *f = r->fellows[i];

        if (f == r->self) {
            continue;
        }
        if (paused && oc_is_member(f)) {
            f->may_owe = f->may_owe || oc_is_up(f);
            f->recheck = f->liveness == OC_PEER_DOWN;
            f->silent_ns = f->next_hello_ns = 0;
        }
        watch(r, f, oc_lesser(gap_ns, SILENT_STEP_NS));
        alone = alone && !oc_is_up(f);
        if (f->row.birth != 0 || oc_is_forgotten(r, f)) {
            continue;
        }
        oc_hints_clear(r, f);
        if (!f->in_ring && !f->asking) {
            oc_fellow_delete(r, f);
        }
    }
    if (alone) {
        (void)oc_clock_see(r, r->env.wall_ns(r->env.ctx) / OC_NS_PER_US << 8); /* nobody to tell */
    }
    check_shut_out(r, alone);
    replace_absent(r);
    oc_pace_tick(r, oc_lesser(gap_ns, SILENT_STEP_NS));
    oc_view_settle(r, now_ns);
    oc_fellows_each (f, r) {
        /* A drained node forwards requests until it exits, so it needs the current table. */
        if (f != r->self && !f->asking && now_ns >= f->next_hello_ns &&
            (oc_is_member(f) || f->in_ring || now_ns < f->heard_until_ns)) {
            send_hello(io, f, now_ns);
        }
    }
}

/* ---- what a hello says ---- */

/* The members take a later process for this node, and no longer tell it of their writes. It serves
 * nothing, and joins again once they cannot reach that process. */
static void resolve_twin(struct oc_replica *r, const struct oc_fellow *f,
                         const struct oc_hello *h) {
    if (h->to_birth <= r->self->row.birth) {
        return;
    }
    if ((h->flags & OC_HELLO_CUT_OFF) != 0) {
        oc_self_rejoin(r);
    } else if (h->to_birth > r->usurper_birth) {
        r->env.event(r->env.ctx, true,
                     "a later process has joined with this node's id; not serving", f->seat->id);
        r->usurper_birth = h->to_birth;
        r->layout_due = true;
    }
}

static void adopt_factor(struct oc_replica *r, const struct oc_hello *h) {
    if (h->factor_epoch > r->factor_epoch ||
        (h->factor_epoch == r->factor_epoch && h->factor < r->factor)) {
        r->factor = h->factor;
        r->factor_epoch = h->factor_epoch;
        r->layout_due = true;
    }
}

static void hear(struct oc_replica *r, struct oc_fellow *f, const struct oc_hello *h) {
    if (oc_clock_see(r, h->clock) > CLOCK_STEP_US) {
        oc_lease_greet_all(r);
    }
    if (h->run != f->run) {
        f->run = h->run;
        f->acked_changes = f->asked_changes = f->heard_clock = 0;
    }
    f->legacy = false;
    resolve_twin(r, f, h);
    oc_progress_hear(r, f, h);
    oc_resolve_removal(r, f, h);
    if (h->clock < f->heard_clock) {
        return; /* overtaken by a later message */
    }
    f->heard_clock = h->clock;
    f->heard_view = h->view;
    f->heard_session = h->session;
    r->layout_due = r->layout_due || ((f->flags ^ h->flags) & OC_HELLO_LENDS) != 0;
    f->flags = h->flags;
    f->side = h->side;
    f->heard_until_ns = r->ticked_ns + RECENT_NS;
    if (h->view != f->grant_view) {
        f->grant_ends_ns = 0; /* it dropped its leases with that view */
    }
    if (oc_is_member(f)) {
        adopt_factor(r, h);
        oc_split_hear(r, f);
    }
    if (oc_owes_us(r, f)) {
        oc_self_fall_behind(r, OC_PRESENCE_CATCHING_UP);
    }
}

/* Merges the sender's own row, or all the others. */
static int merge_rows(struct oc_replica *r, struct oc_span rest, const struct oc_hello *h, bool own,
                      uint64_t now_ns) {
    struct oc_row row;
    int rc;

    while ((rc = oc_wire_next(&rest, OC_ROWS_FIELD, OC_WIRE_ROW, &row)) > 0) {
        if ((oc_seat_key(row.id) == h->from) == own) {
            row.doubted = row.missed = 0;
            oc_table_merge(r, &row, h, now_ns);
        }
    }
    return rc;
}

/* One that lasts is not ended by more hellos. */
static bool is_new_disagreement(const struct oc_fellow *f) {
    return f->disagreed_ns < 2 * RESEND_ROWS_NS;
}

static int answer_hello(struct oc_replica *r, const struct oc_hello *h, struct oc_span request,
                        struct oc_buf *response) {
    uint64_t now_ns = oc_replica_now_ns(r);
    struct oc_fellow *f = oc_fellow_find(r, h->from);
    bool was_member = f != NULL && oc_is_member(f);

    if (f != NULL && oc_is_forgotten(r, f) && f->forgotten_birth == h->birth) {
        return OC_E_ABORTED;
    }
    int rc = merge_rows(r, request, h, true, now_ns);

    f = oc_fellow_find(r, h->from);
    if (rc != 0 || f == NULL) {
        return rc != 0 ? rc : OC_E_ABORTED; /* it sends all rows next time */
    }
    hear(r, f, h);
    bool rival = h->removed_birth >= r->self->row.birth && (h->flags & OC_HELLO_DRAINED) == 0;

    /* The step that ends its drain also changes other rows, and perhaps the factor. */
    if ((was_member || oc_is_member(f)) && !rival) {
        adopt_factor(r, h);
        (void)merge_rows(r, request, h, false, now_ns); /* they were valid above */
    }
    oc_view_settle(r, now_ns);
    struct oc_hello reply = make_hello(r, f);

    if (oc_is_up(f) && h->view == r->view && !r->layout_due && oc_hints_are_told(f)) {
        /* A quarter more here covers clocks that run 10 % fast and slow. */
        reply.lease_ms = oc_lease_ns(r) / OC_NS_PER_MS;
        f->grant_ends_ns = oc_greater(f->grant_ends_ns, now_ns + oc_lease_ns(r) / 4 * 5);
        f->grant_view = r->view;
    }
    if (f->disagrees ? is_new_disagreement(f) : f->liveness != OC_PEER_UP) {
        f->next_hello_ns = oc_lesser(f->next_hello_ns, f->asked_ns + RETRY_NS);
        r->env.wake(r->env.ctx);
    }
    rc = oc_wire_put(response, 0, OC_WIRE_HELLO, &reply);
    /* A node that has left takes no more calls, but needs the current view for its last requests.
     */
    if (oc_has_left(f) && f->failed && h->view != r->view) {
        oc_fellows_each (other, r) {
            if (rc == 0 && other->row.birth != 0 && other->changed > f->acked_changes) {
                rc = oc_wire_put(response, OC_ROWS_FIELD, OC_WIRE_ROW, &other->row);
            }
        }
    }
    return rc;
}

int oc_replica_hello(struct oc_replica *r, struct oc_span request, struct oc_buf *response) {
    struct oc_hello h;

    if (oc_wire_get(request, OC_WIRE_HELLO, &h) != 0) {
        return OC_E_INVALID;
    }
    if (h.to != r->key || h.from == r->key) {
        return OC_E_PRECONDITION;
    }
    oc_replica_lock(r);
    int rc = r->closed ? OC_E_UNAVAILABLE : answer_hello(r, &h, request, response);

    oc_replica_unlock(r);
    return rc;
}

/* Two failures in a row, such as refused connections, make it down without more waiting. */
static void hello_failed(struct oc_replica *r, struct oc_fellow *f, int code, uint64_t now_ns) {
    f->legacy = f->legacy || code == OC_E_UNIMPLEMENTED;
    f->acked_changes = code == OC_E_ABORTED ? 0 : f->acked_changes;
    f->disagrees = false;
    if (f->failed || f->legacy || f->liveness == OC_PEER_DOWN) {
        set_liveness(r, f, OC_PEER_DOWN);
    } else {
        f->next_hello_ns = now_ns + RETRY_NS;
    }
    f->failed = true;
}

static void hello_answered(struct oc_replica *r, struct oc_fellow *f, const struct oc_hello *h,
                           uint64_t now_ns) {
    f->failed = false;
    f->silent_ns = 0;
    oc_pace_greeted(f, now_ns - f->asked_ns);
    f->acked_changes = f->asked_changes;
    hear(r, f, h);
    oc_view_settle(r, now_ns);
    /* It is up only once we agree, so that we know the state in which it returns. */
    f->disagrees = h->view != r->view;
    if (!f->disagrees && !is_one_way(f)) {
        set_liveness(r, f, OC_PEER_UP);
    }
    if (!f->disagrees && h->lease_ms != 0 && f->asked_view == r->view) {
        f->lease_ends_ns = f->asked_ns + h->lease_ms * OC_NS_PER_MS;
        f->may_owe = f->may_owe && f->lease_ends_ns <= now_ns;
        f->doubt_seq = f->may_owe ? f->doubt_seq : 0;
        f->missed = f->missed && !oc_is_up(f);
    } else if (oc_is_member(f) && (f->disagrees || (oc_is_up(f) && oc_is_up(r->self)))) {
        f->may_owe = f->may_owe || (h->flags & OC_HELLO_OWES) != 0;
        if (!f->disagrees || is_new_disagreement(f)) {
            f->next_hello_ns = oc_lesser(f->next_hello_ns, now_ns + RETRY_NS);
        }
    }
}

void oc_replica_hello_done(struct oc_replica *r, uint64_t key, int code, struct oc_span response) {
    struct oc_hello h;

    oc_replica_lock(r);
    uint64_t now_ns = oc_replica_now_ns(r);
    struct oc_fellow *f = oc_fellow_find(r, key);

    OC_CHECK(f != NULL && f->asking);
    f->asking = false;
    if (!r->closed) {
        if (code == 0 && oc_wire_get(response, OC_WIRE_HELLO, &h) == 0 && h.from == key) {
            if (oc_has_left(r->self) && oc_is_member(f)) { /* a bad row ends the merge */
                (void)merge_rows(r, response, &h, true, now_ns);
                (void)merge_rows(r, response, &h, false, now_ns);
            }
            hello_answered(r, f, &h, now_ns);
        } else {
            hello_failed(r, f, code, now_ns);
        }
        oc_view_settle(r, now_ns);
        if (f->next_hello_ns <= now_ns) {
            r->env.wake(r->env.ctx);
        }
    }
    oc_replica_unlock(r);
}
