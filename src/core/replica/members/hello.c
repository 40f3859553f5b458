/* Hellos: every node greets every other one several times in a lease period. They carry tables,
 * desired rows and votes, a response may grant a lease, and the outcome shows which links work. */
#include <stdio.h>

#include "core/replica/members/private.h"

#define DISAGREE_MAX_NS (5 * OC_NS_PER_S)
#define PROBE_NS        (500 * OC_NS_PER_MS)
#define POLL_NS         (100 * OC_NS_PER_MS)
#define CLOCK_STEP_US   20000u
#define HELLO_MAX_BYTES (32u << 20)

void oc_hello_greet(struct oc_members *m, struct peer *peer) {
    if (peer->link != OC_LINK_BROKEN) {
        peer->next_hello_ns = 0;
        m->r->env.wake(m->r->env.ctx);
    }
}

void oc_hello_greet_all(struct oc_members *m) {
    oc_known_each (peer, m) {
        oc_hello_greet(m, peer);
    }
}

static void greet_soon(struct oc_members *m, struct peer *peer) {
    peer->next_hello_ns = oc_min(peer->next_hello_ns, peer->asked_ns + OC_RETRY_NS);
    m->r->env.wake(m->r->env.ctx);
}

/* ---- what this node says ---- */

static struct oc_table_head head_of(const struct oc_hello *h) {
    return (struct oc_table_head){.term = h->term, .epoch = h->epoch, .view = h->view};
}

/* Appends our table if the sender of `theirs` should have it. */
static int put_table(const struct oc_members *m, const struct oc_hello *theirs,
                     struct oc_buf *out) {
    const struct oc_table_head *own = &m->table->head;
    struct oc_table_head head = head_of(theirs);

    if (!oc_has_table(m) || theirs->run == 0) {
        return 0;
    }
    if (theirs->cluster != own->cluster) {
        bool may_join = theirs->cluster == 0 || (theirs->flags & OC_HELLO_LONE) != 0;

        return may_join ? oc_table_put(out, m->table, 0) : 0;
    }
    if (!oc_table_is_later(own, &head)) {
        return 0;
    }
    return oc_table_put(out, m->table,
                        (theirs->flags & OC_HELLO_NEEDS_TOKENS) != 0 ? 0 : head.epoch);
}

/* Our own wall clock counts only once another node has sent it back, so that a step of it cannot
 * put our stamps ahead of a stand-in's. */
static struct oc_hello make_hello(struct oc_members *m, uint64_t to) {
    const struct oc_table_head *head = &m->table->head;
    const struct oc_row *desired = oc_desired_row(m);

    return (struct oc_hello){
        .protocol = OC_HELLO_PROTOCOL,
        .from = m->r->key,
        .to = to,
        .directory_id = desired->directory_id,
        .run = desired->run,
        .serial = ++m->serial,
        .clock = oc_max(oc_clock_read(m->r), oc_min(oc_clock_wall(m->r), OC_STAMP_MAX)),
        .flags = m->hello_flags | OC_HELLO_STANDBYS |
                 (m->needs_tokens ? OC_HELLO_NEEDS_TOKENS : 0) |
                 (m->vote.binds ? OC_HELLO_BOUND : 0),
        .cluster = head->cluster,
        .term = head->term,
        .epoch = head->epoch,
        .view = head->view,
        .factor = head->factor,
        .unreached = oc_buf_span(&m->unreached),
        .forget = oc_buf_span(&m->forget),
        .bootstrap_hash = m->bootstrap_hash,
    };
}

static int put_desired_row(const struct oc_members *m, struct oc_buf *out) {
    struct oc_row desired = *oc_desired_row(m);

    if (oc_self_is_as_desired(m) || m->drained) {
        return 0;
    }
    if (oc_has_table(m) && oc_span_equal(desired.tokens, m->self->row->tokens)) {
        desired.tokens = OC_SPAN_EMPTY;
    }
    return oc_wire_put(out, OC_ROWS_FIELD, OC_WIRE_ROW, &desired);
}

/* Completes `h` and appends it. `to` is NULL for a node that is not known or not listened to.
 * `theirs` is its last hello, or NULL if it is to get no table. */
static int put_hello(struct oc_members *m, struct oc_hello *h, const struct peer *to,
                     const struct oc_hello *theirs, struct oc_buf *out) {
    struct oc_buf table;
    struct oc_buf vote;

    oc_buf_init(&table, SIZE_MAX);
    oc_buf_init(&vote, SIZE_MAX);
    int rc = theirs != NULL ? put_table(m, theirs, &table) : 0;

    h->table = oc_buf_span(&table);
    if (rc == 0 && to != NULL) {
        h->flags |= to->hint_count > 0 && oc_self_is_admitted(m) ? OC_HELLO_OWES : 0;
        h->flags |= oc_pace_is_too_slow(to) ? OC_HELLO_TOO_SLOW : 0;
        oc_progress_tell(m, to, h);
        rc = oc_vote_tell(m, to, h, &vote);
    }
    rc = rc != 0 ? rc : oc_wire_put(out, 0, OC_WIRE_HELLO, h);
    rc = rc != 0 ? rc : put_desired_row(m, out);
    oc_buf_done(&table);
    oc_buf_done(&vote);
    return rc;
}

static uint64_t hello_interval_ns(const struct oc_members *m, const struct peer *peer) {
    if (peer->link == OC_LINK_BROKEN) {
        return PROBE_NS;
    }
    /* It takes no more calls, so only the answers bring new tables to its last requests. */
    if (m->drained || oc_has_stopped(m->self->row)) {
        return oc_min(POLL_NS, oc_lease_ns(m) / 4);
    }
    return oc_lease_ns(m) / 4;
}

static void send_hello(struct oc_replica_io *io, struct peer *peer, uint64_t now_ns) {
    struct oc_members *m = io->replica->members;
    struct oc_hello hello = make_hello(m, peer->key);
    /* A node that we cannot call gets a later table with the response to its own hello. */
    bool listens = peer->link != OC_LINK_BROKEN || now_ns < peer->heard_until_ns;
    struct oc_buf out;

    oc_known_review_seat(peer, false);
    oc_buf_init(&out, HELLO_MAX_BYTES);
    peer->asking = put_hello(m, &hello, peer, listens ? &peer->heard : NULL, &out) == 0 &&
                   io->hello(io, peer->seat, oc_buf_span(&out)) == 0;
    peer->asked_ns = now_ns;
    peer->asked_view = hello.view;
    peer->asked_offset_us = atomic_load(&m->r->offset_us);
    peer->next_hello_ns = now_ns + hello_interval_ns(m, peer);
    m->r->stats.hellos++;
    oc_buf_done(&out);
}

static bool is_of_interest(const struct peer *peer, uint64_t now_ns) {
    return oc_is_member(peer) || peer->in_ring || now_ns < peer->heard_until_ns;
}

void oc_hello_send_due(struct oc_replica_io *io, uint64_t now_ns) {
    struct oc_members *m = io->replica->members;

    oc_known_each (peer, m) {
        if (peer != m->self && !peer->asking && now_ns >= peer->next_hello_ns &&
            is_of_interest(peer, now_ns)) {
            send_hello(io, peer, now_ns);
        }
    }
}

/* ---- links ---- */

static void note_cause(struct peer *peer, struct oc_span cause) {
    (void)snprintf(peer->cause, sizeof peer->cause, "%.*s",
                   (int)oc_min(cause.len, sizeof peer->cause),
                   cause.len > 0 ? (const char *)cause.p : "");
}

/* A longer wait between two ticks than `step_ns` is our own, and says nothing of the peer. */
static void watch(struct oc_members *m, struct peer *peer, uint64_t step_ns) {
    bool lags = !peer->failed && oc_has_table(m) && oc_is_up(peer) && !oc_has_our_table(m, peer);

    if (peer->asking || peer->failed) {
        peer->silent_ns += step_ns;
    }
    peer->disagreed_ns = lags ? peer->disagreed_ns + step_ns : 0;
    if (peer->silent_ns >= oc_lease_ns(m) / 2 || peer->disagreed_ns >= DISAGREE_MAX_NS) {
        peer->link = OC_LINK_BROKEN;
    }
    if (oc_is_member(peer) && !oc_is_up(peer) && oc_is_up(m->self) &&
        m->standing.trouble == OC_TROUBLE_NONE) {
        peer->down_ns += step_ns;
        peer->off_ns += step_ns;
    }
    if (!oc_has_shut_down(peer)) {
        peer->off_ns = 0;
    }
    if (m->r->layout == NULL || !m->r->layout->changing) {
        peer->aside_ns = 0;
    } else if (oc_is_aside(peer)) {
        peer->aside_ns += step_ns;
    }
}

void oc_hello_tick(struct oc_members *m, uint64_t now_ns, uint64_t step_ns) {
    for (uint32_t i = m->peer_count; i-- > 0;) {
        struct peer *peer = m->peers[i];

        if (peer == m->self) {
            continue;
        }
        watch(m, peer, step_ns);
        if (peer->left_ring_ns != 0 && !oc_found_still_awaits(m, peer, now_ns)) {
            peer->in_ring = false;
        }
        /* A second comparison would take what this run has shown it for lost writes. */
        bool compares = oc_has_table(m) && m->admitted_epoch == 0;

        if (peer->row->directory_id == 0 && !is_of_interest(peer, now_ns) && !peer->asking &&
            !compares) {
            oc_known_delete(m, peer);
        }
    }
}

/* ---- what a hello says ---- */

static bool is_foreign(const struct oc_members *m, const struct oc_hello *h) {
    return oc_has_table(m) && h->cluster != 0 && h->cluster != m->table->head.cluster;
}

static void hear_clock(struct oc_members *m, const struct oc_hello *h) {
    if (is_foreign(m, h)) {
        return;
    }
    /* Our leases may not cover stamps from after the step. */
    if (h->clock >> 8 > (oc_clock_peek(m->r) >> 8) + CLOCK_STEP_US) {
        atomic_store(&m->r->fresh_ns, 0);
    }
    if (oc_clock_see(m->r, h->clock) > oc_lease_ns(m) / 10 / OC_NS_PER_US) {
        oc_hello_greet_all(m);
    }
}

static void hear_table(struct oc_members *m, const struct oc_hello *h) {
    const struct oc_table_head *own = &m->table->head;
    bool foreign = oc_has_table(m) && h->cluster != own->cluster;
    struct oc_table_head head = head_of(h);
    struct oc_table *t = NULL;

    if (h->table.len == 0 || (!foreign && !oc_table_is_later(&head, own))) {
        return;
    }
    int rc = oc_table_get(h->table, m->table, &t);

    m->needs_tokens = rc == OC_E_NOT_FOUND;
    if (rc != 0 || t->head.view != h->view || t->head.cluster != h->cluster ||
        !(oc_has_table(m) && !foreign ? oc_table_is_later(&t->head, own)
                                      : oc_found_yields_to(m, t))) {
        oc_table_free(t);
        return;
    }
    uint64_t now_ns = oc_replica_now_ns(m->r);

    oc_view_publish(m, now_ns);
    if (oc_adopt(m, t)) {
        oc_view_publish(m, now_ns);
    }
}

/* False: the hello has none. */
static bool find_desired_row(struct oc_span bytes, const struct oc_hello *h, struct oc_row *ret) {
    return oc_wire_next(&bytes, OC_ROWS_FIELD, OC_WIRE_ROW, ret) > 0 &&
           oc_seat_key(ret->id) == h->from && ret->directory_id == h->directory_id &&
           ret->run == h->run && ret->role != OC_ROLE_REMOVED;
}

static void hear_desired_row(struct peer *peer, const struct oc_hello *h, struct oc_span bytes) {
    struct oc_row desired;
    bool found = find_desired_row(bytes, h, &desired);

    if (found && desired.tokens.len == 0 && desired.directory_id == peer->row->directory_id) {
        desired.tokens = peer->row->tokens;
    }
    if (!found || desired.tokens.len == 0 || oc_member_set(&peer->desired, &desired) != 0) {
        oc_member_done(&peer->desired);
    }
}

/* Returns whether they have changed. Without memory, the next hello brings them again. */
static bool copy_keys(struct oc_buf *to, struct oc_span keys) {
    if (oc_span_equal(oc_buf_span(to), keys)) {
        return false;
    }
    to->len = 0;
    return keys.len == 0 || oc_buf_append(to, keys.p, keys.len) == 0;
}

/* A member that another cannot call may have crashed, which we should know at once. */
static void check_unreached(struct oc_members *m, const struct peer *reporter) {
    for (size_t at = 0; at < reporter->unreached.len; at += sizeof(uint64_t)) {
        struct peer *peer = oc_known_find(m, oc_load64(reporter->unreached.data + at));

        if (peer != NULL && oc_is_up(peer)) {
            oc_hello_greet(m, peer);
        }
    }
}

/* Returns whether the hello has more than the last one, besides a lease. */
static bool hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                 struct oc_span bytes, bool is_response) {
    peer->heard_until_ns = m->r->ticked_ns + OC_RECENT_NS;
    if (h->cluster != 0 || (m->hello_flags & OC_HELLO_MAY_FOUND) != 0) {
        peer->may_have_table = true;
    }
    oc_progress_hear(m, peer, h, is_response);
    oc_lease_hear(m, peer, h);
    if (h->run == peer->heard.run && h->serial < peer->heard.serial) {
        return false; /* overtaken by a later message */
    }
    bool news = h->flags != peer->heard.flags || h->view != peer->heard.view || h->promised != 0 ||
                h->ballot != 0;

    m->layout_due = m->layout_due || ((peer->heard.flags ^ h->flags) & OC_HELLO_EVICTS) != 0;
    peer->heard = *h;
    peer->heard.table = peer->heard.unreached = peer->heard.forget = OC_SPAN_EMPTY;
    peer->heard.proposal = peer->heard.accepted_table = OC_SPAN_EMPTY;
    hear_desired_row(peer, h, bytes);
    news = copy_keys(&peer->forget, h->forget) || peer->desired.seat != NULL || news;
    if (copy_keys(&peer->unreached, h->unreached)) {
        check_unreached(m, peer);
        news = true;
    }
    if (!oc_has_table(m) || !oc_has_our_table(m, peer)) {
        return news;
    }
    oc_vote_hear(m, peer, h);
    return news;
}

/* At rest a hello only extends a lease, which the next tick publishes. This keeps its cost
 * independent of the number of members. */
static void settle_after_hello(struct oc_members *m, bool news, uint64_t now_ns) {
    if (news || m->layout_due || now_ns + oc_lease_ns(m) / 2 >= atomic_load(&m->r->fresh_ns)) {
        oc_self_settle(m, now_ns);
    }
}

/* ---- requests ---- */

/* NULL: the sender is not known, and has not introduced itself. */
static struct peer *find_sender(struct oc_members *m, const struct oc_hello *h,
                                struct oc_span request) {
    struct oc_row desired;

    if (!find_desired_row(request, h, &desired)) {
        return oc_known_find(m, h->from);
    }
    struct peer *peer = oc_known_add(m, desired.id, desired.addr);

    if (peer != NULL) {
        oc_known_move(peer, desired.addr, desired.tokens);
    }
    return peer;
}

/* The process at a node's address is that node for as long as it answers. */
static bool is_twin(const struct peer *peer, const struct oc_hello *h) {
    return peer != NULL && peer->link == OC_LINK_WORKS && h->run != peer->heard.run;
}

static int answer_hello(struct oc_members *m, const struct oc_hello *h, struct oc_span request,
                        struct oc_buf *response) {
    uint64_t now_ns = oc_replica_now_ns(m->r);
    struct peer *peer = oc_known_find(m, h->from);
    struct oc_hello reply;

    if (!is_foreign(m, h) && is_twin(peer, h)) {
        greet_soon(m, peer); /* it may just have restarted */
        reply = make_hello(m, h->from);
        reply.flags |= OC_HELLO_DUPLICATE;
        return put_hello(m, &reply, NULL, NULL, response);
    }
    hear_clock(m, h);
    hear_table(m, h);
    peer = is_foreign(m, h) ? NULL : find_sender(m, h, request);
    settle_after_hello(m, peer != NULL && hear(m, peer, h, request, false), now_ns);
    reply = make_hello(m, h->from);
    if (peer != NULL) {
        reply.lease_ms = oc_lease_grant(m, peer, h, now_ns);
    }
    if (peer != NULL && (peer->link != OC_LINK_WORKS || h->epoch > reply.epoch)) {
        greet_soon(m, peer);
    }
    return put_hello(m, &reply, peer, h, response);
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
    int rc = r->closed ? OC_E_UNAVAILABLE : answer_hello(r->members, &h, request, response);

    oc_replica_unlock(r);
    return rc;
}

/* ---- responses ---- */

/* Two failures in a row, such as refused connections, break the link without more waiting. */
static void hello_failed(struct peer *peer, int code, struct oc_span cause, uint64_t now_ns) {
    if (code == OC_E_INVALID) {
        cause = OC_SPAN_LIT("it runs 0.7.0 or earlier; to upgrade, stop all nodes and then start "
                            "them with this release");
    }
    note_cause(peer, cause);
    peer->legacy = peer->legacy || code == OC_E_UNIMPLEMENTED;
    peer->was_legacy = peer->was_legacy || peer->legacy;
    peer->takes_us_for_a_twin = false;
    if (peer->failed || peer->legacy) {
        peer->link = OC_LINK_BROKEN;
    } else {
        peer->next_hello_ns = now_ns + OC_RETRY_NS;
    }
    peer->failed = true;
}

static void hello_refused_as_twin(struct oc_members *m, struct peer *peer) {
    peer->takes_us_for_a_twin = peer->failed = true;
    if (peer->link != OC_LINK_BROKEN) {
        greet_soon(m, peer);
    }
}

static void hello_foreign(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                          uint64_t now_ns) {
    static const char cause[] = "it belongs to another cluster; correct -seeds, or empty the data "
                                "directory of the node that is to move";

    if (strcmp(peer->cause, cause) != 0) {
        oc_members_log(m, true,
                       "refusing a node of another cluster; correct -seeds, or empty the "
                       "data directory of the node that is to move",
                       peer->seat->id);
    }
    hello_failed(peer, OC_E_PERMISSION, OC_SPAN_LIT(cause), now_ns);
    /* If it is alone, our next hello shows it our table. */
    peer->heard =
        (struct oc_hello){.run = h->run, .cluster = h->cluster, .flags = h->flags & OC_HELLO_LONE};
    peer->heard_until_ns = peer->in_ring || oc_is_member(peer) ? now_ns + OC_RECENT_NS : 0;
}

/* Returns whether there is news. */
static bool hello_answered(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                           struct oc_span response, uint64_t now_ns) {
    bool news = peer->link != OC_LINK_WORKS;

    peer->failed = peer->legacy = peer->was_legacy = peer->takes_us_for_a_twin = false;
    oc_known_review_seat(peer, true);
    peer->cause[0] = 0;
    peer->silent_ns = 0;
    peer->answered_ns = peer->asked_ns;
    if (peer->disagreed_ns < DISAGREE_MAX_NS || h->view == m->table->head.view) {
        peer->link = OC_LINK_WORKS;
        peer->disagreed_ns = h->view == m->table->head.view ? 0 : peer->disagreed_ns;
    }
    oc_pace_greeted(peer, now_ns - peer->asked_ns);
    news = hear(m, peer, h, response, true) || news;
    bool lacks_lease = !oc_lease_take(m, peer, h, now_ns) && oc_is_up(peer) && oc_is_up(m->self);
    bool lags = h->view != m->table->head.view && oc_has_table(m);

    if (lags && peer->asked_view != m->table->head.view) {
        oc_hello_greet(m, peer);
    } else if ((lacks_lease || lags || m->vote.ballot != 0) && !m->standing.refuses &&
               peer->disagreed_ns < OC_NS_PER_S && !m->closing) {
        greet_soon(m, peer);
    }
    return news;
}

static bool take_response(struct oc_members *m, struct peer *peer, int code,
                          struct oc_span response, uint64_t now_ns) {
    struct oc_hello h;

    if (code != 0) {
        hello_failed(peer, code, response, now_ns);
        return true;
    }
    if (oc_wire_get(response, OC_WIRE_HELLO, &h) != 0 || h.from != peer->key) {
        hello_failed(peer, OC_E_INTERNAL, OC_SPAN_LIT("its answer is invalid"), now_ns);
        return true;
    }
    if ((h.flags & OC_HELLO_DUPLICATE) != 0) {
        hello_refused_as_twin(m, peer);
        return true;
    }
    hear_clock(m, &h);
    hear_table(m, &h);
    if (is_foreign(m, &h)) {
        hello_foreign(m, peer, &h, now_ns);
        return true;
    }
    return hello_answered(m, peer, &h, response, now_ns);
}

void oc_replica_hello_done(struct oc_replica *r, uint64_t key, int code, struct oc_span response) {
    struct oc_members *m = r->members;

    oc_replica_lock(r);
    uint64_t now_ns = oc_replica_now_ns(r);
    struct peer *peer = oc_known_find(m, key);

    OC_CHECK(peer != NULL && peer->asking);
    peer->asking = false;
    if (!r->closed) {
        settle_after_hello(m, take_response(m, peer, code, response, now_ns), now_ns);
        if (peer->next_hello_ns <= now_ns) {
            r->env.wake(r->env.ctx);
        }
    }
    oc_replica_unlock(r);
}
