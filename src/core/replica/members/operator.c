/* The functions of replica.h that change or show the membership. */
#include "core/replica/members/private.h"

/* The next tick acts on the change. */
static void unlock_and_wake(struct oc_members *m) {
    m->r->env.wake(m->r->env.ctx);
    oc_replica_unlock(m->r);
}

void oc_replica_set_contacts(struct oc_replica *r, const struct oc_contact *contacts,
                             size_t count) {
    struct oc_members *m = r->members;

    oc_replica_lock(r);
    oc_known_each (peer, m) {
        /* Before the first table, a node that has fallen silent may belong to a cluster. */
        bool stays = peer->in_ring && !oc_has_table(m) && !peer->was_legacy &&
                     (peer->heard.flags & OC_HELLO_STOPS) == 0;

        peer->left_ring_ns = stays && peer->left_ring_ns != 0 ? peer->left_ring_ns : r->ticked_ns;
        peer->in_ring = stays;
        peer->ring_active = false;
    }
    for (size_t i = 0; i < count; i++) {
        struct peer *peer = oc_known_add(m, contacts[i].id, contacts[i].addr);

        if (peer == NULL || peer == m->self) {
            continue;
        }
        peer->in_ring = true;
        peer->left_ring_ns = 0;
        peer->ring_active = !contacts[i].waiting;
        /* A member that moved cannot tell us if we moved too. */
        oc_known_move(peer, contacts[i].addr, OC_SPAN_EMPTY);
    }
    oc_known_each (peer, m) {
        peer->legacy = peer->legacy && peer->ring_active;
    }
    unlock_and_wake(m);
}

void oc_replica_set_seeds(struct oc_replica *r, enum oc_seeds seeds) {
    oc_replica_lock(r);
    r->members->seeds = seeds;
    oc_replica_unlock(r);
}

void oc_replica_move(struct oc_replica *r, struct oc_span addr, struct oc_span tokens) {
    struct oc_members *m = r->members;

    oc_replica_lock(r);
    struct oc_row row = *oc_desired_row(m);

    if (!oc_span_equal(row.addr, addr) || !oc_span_equal(row.tokens, tokens)) {
        row.addr = addr;
        row.tokens = tokens;
        (void)OC_COUNT(oc_member_set(&m->self->desired, &row) == 0);
        oc_self_announce(m);
    }
    unlock_and_wake(m);
}

/* For a request about a member that must be out. */
static int check_is_out(const struct oc_members *m, const struct peer *peer) {
    /* While replication is off, the ring can do without a majority. */
    if (peer == NULL || !oc_is_member(peer) ||
        (m->fallback && oc_is_up(peer) && peer->link == OC_LINK_BROKEN)) {
        return OC_E_NOT_FOUND;
    }
    if (peer != m->self && (!oc_is_up(m->self) || m->standing.trouble != OC_TROUBLE_NONE)) {
        return OC_E_UNAVAILABLE;
    }
    return peer == m->self || oc_is_up(peer) ? OC_E_PRECONDITION : 0;
}

int oc_replica_forget(struct oc_replica *r, struct oc_span id) {
    struct oc_members *m = r->members;

    oc_replica_lock(r);
    struct peer *peer = oc_known_find(m, oc_seat_key(id));
    int rc = check_is_out(m, peer);

    if (rc == 0) {
        peer->forgotten = true;
    }
    unlock_and_wake(m);
    return rc;
}

static bool has_reported_hints(const struct peer *peer) {
    return (peer->heard.flags & OC_HELLO_OWES) != 0 && !peer->row->handed;
}

static int keep_values(struct oc_members *m, struct peer *peer) {
    int rc = check_is_out(m, peer);

    if (rc != 0) {
        return rc;
    }
    if (has_reported_hints(peer)) {
        return OC_E_PRECONDITION;
    }
    oc_members_log(m, true, "an operator keeps the values that an absent node may have replaced",
                   peer->seat->id);
    oc_absence_clear(m, peer);
    oc_view_publish(m, oc_replica_now_ns(m->r));
    return 0;
}

int oc_replica_keep_values(struct oc_replica *r, struct oc_span id) {
    oc_replica_lock(r);
    int rc = keep_values(r->members, oc_known_find(r->members, oc_seat_key(id)));

    unlock_and_wake(r->members);
    return rc;
}

int oc_replica_drain(struct oc_replica *r) {
    struct oc_members *m = r->members;
    int rc = OC_E_PRECONDITION;

    oc_replica_lock(r);
    oc_known_each (peer, m) {
        if (peer != m->self && oc_is_up(peer) && peer->row->role != OC_ROLE_DRAINING) {
            m->drain_due = true;
            rc = 0;
        }
    }
    unlock_and_wake(m);
    return rc;
}

void oc_replica_stop(struct oc_replica *r, uint64_t timeout_ms) {
    struct oc_members *m = r->members;

    oc_replica_lock(r);
    m->stop_ns = oc_replica_now_ns(r);
    m->stop_by_ns = m->stop_ns + timeout_ms * OC_NS_PER_MS + 1;
    unlock_and_wake(m);
}

void oc_replica_set_writable(struct oc_replica *r, bool writable) {
    oc_replica_lock(r);
    r->members->unwritable = !writable;
    unlock_and_wake(r->members);
}

void oc_replica_expect_eviction(struct oc_replica *r) {
    oc_replica_lock(r);
    r->members->layout_due = r->members->layout_due || !r->members->evicts;
    r->members->evicts = true;
    oc_replica_unlock(r);
}

static bool is_refilling(const struct oc_members *m) {
    const struct oc_row *own = oc_desired_row(m);

    if (!oc_is_member(m->self) || m->r->layout == NULL) {
        return false;
    }
    if (m->self->row->presence != OC_PRESENCE_READY || own->presence != OC_PRESENCE_READY) {
        return true;
    }
    /* A joiner takes no handover. But if its join needs a member back, that member may be waiting
     * for our readiness. */
    return own->role == OC_ROLE_JOINING && (m->r->layout->all_up || oc_removal_is_allowed(m, true));
}

static bool lacks_hints(const struct oc_members *m) {
    const struct oc_layout *l = m->r->layout;

    if (m->self->row->presence != OC_PRESENCE_CATCHING_UP) {
        return false;
    }
    return !m->has_all_hints || l->self == OC_NO_MEMBER || !l->members[l->self].awaits_copies;
}

/* The members that stop with us must know that we do, or they would put us out. */
static bool has_stopped(const struct oc_members *m) {
    const struct oc_row *row = m->self->row;

    if (!m->drained && m->stop_by_ns == 0) {
        return false;
    }
    if (!oc_has_table(m) || m->closing || m->standing.trouble == OC_TROUBLE_TWIN ||
        (m->standing.refuses && m->standing.trouble == OC_TROUBLE_NO_MAJORITY)) {
        return true;
    }
    /* The members that stay are a majority only in the table that has this node out. */
    return !row->up && (m->has_left || m->drained) && !m->layout_due && oc_self_table_is_known(m) &&
           (!oc_is_member(m->self) || oc_has_stopped(row));
}

void oc_replica_status(struct oc_replica *r, struct oc_replica_status *ret) {
    const struct oc_members *m = r->members;

    oc_replica_lock(r);
    const struct oc_row *desired = oc_desired_row(m);

    *ret = r->stats;
    ret->role = m->drained ? OC_ROLE_REMOVED : (enum oc_role)m->self->row->role;
    ret->presence = (enum oc_presence_state)desired->presence;
    ret->refilling = is_refilling(m);
    ret->withdrawn = m->standing.refuses;
    ret->aside = m->pace.aside;
    ret->saved = oc_has_table(m) && !m->layout_due && !m->journal_broken;
    ret->pending_writes = r->pending.count;
    ret->copying = r->layout != NULL && m->copied_generation != r->layout->generation;
    ret->ready = m->fallback || (oc_replica_is_fresh(r) && !lacks_hints(m));
    /* A node that takes no more calls hears of no new table, which a write may need. */
    ret->stopped = atomic_load(&r->coordinating) == 0 && has_stopped(m);
    ret->cluster = oc_is_member(m->self) && !oc_found_is_unused(m) ? m->table->head.cluster : 0;
    oc_replica_unlock(r);
}

struct oc_member_status oc_replica_member_status(struct oc_replica *r, uint64_t key) {
    const struct oc_members *m = r->members;
    struct oc_member_status status = {0};

    oc_replica_lock(r);
    const struct peer *peer = oc_known_find(m, key);

    if (peer != NULL) {
        status.hints = peer->hint_count;
        status.flags = oc_has_our_table(m, peer) ? oc_flags_of(m, peer) : 0;
        status.removal_in_ms = oc_removal_in_ns(m, peer) / OC_NS_PER_MS;
        status.suspect = peer->failed || peer->silent_ns >= oc_lease_ns(m) / 4;
        status.owes = has_reported_hints(peer);
    }
    oc_replica_unlock(r);
    return status;
}

int oc_replica_check_forwarded(struct oc_replica *r, uint64_t from, uint64_t epoch) {
    const struct oc_members *m = r->members;

    oc_replica_lock(r);
    const struct peer *peer = oc_known_find(m, from);
    bool lost = peer != NULL && oc_is_member(peer) && peer->row->out_epoch > epoch &&
                !oc_has_stopped(peer->row);
    int rc = 0;

    if (epoch > m->table->head.epoch) {
        rc = OC_AGAIN;
    } else if (lost || epoch < m->self->row->in_epoch) {
        rc = OC_E_ABORTED;
    }
    oc_replica_unlock(r);
    return rc;
}
