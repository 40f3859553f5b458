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

    oc_replica_lock(m->r);
    oc_table_each (peer, m) {
        peer->in_ring = peer->waiting = false;
    }
    for (size_t i = 0; i < count; i++) {
        if (contacts[i].waiting && r->layout != NULL) {
            continue;
        }
        struct peer *peer = oc_table_add(m, contacts[i].id, contacts[i].addr);

        if (peer == NULL || peer == m->self) {
            continue;
        }
        peer->in_ring = !contacts[i].waiting;
        peer->waiting = contacts[i].waiting;
        /* Hellos go to the ring's address: a member that moved cannot tell us if we moved too. */
        if (!oc_is_up(peer) && !oc_span_equal(peer->seat->addr, contacts[i].addr)) {
            struct oc_seat *seat =
                oc_seat_new(contacts[i].id, contacts[i].addr, OC_SPAN_EMPTY, OC_SPAN_EMPTY);

            oc_ref_put(peer->moved_to != NULL ? &peer->moved_to->ref : NULL);
            peer->moved_to = seat;
        }
    }
    oc_table_each (peer, m) {
        peer->legacy = peer->legacy && peer->in_ring;
    }
    unlock_and_wake(m);
}

void oc_replica_move(struct oc_replica *r, struct oc_span addr, struct oc_span tokens) {
    struct oc_members *m = r->members;

    oc_replica_lock(m->r);
    struct oc_row row = m->self->row;

    if (!oc_span_equal(row.addr, addr) || !oc_span_equal(row.tokens, tokens)) {
        row.addr = addr;
        row.tokens = tokens;
        row.seq++;
        (void)OC_COUNT(oc_table_set_row(m, m->self, &row) == 0);
    }
    unlock_and_wake(m);
}

int oc_replica_forget(struct oc_replica *r, struct oc_span id) {
    struct oc_members *m = r->members;

    oc_replica_lock(m->r);
    struct peer *peer = oc_table_find(m, oc_seat_key(id));
    int rc = peer == NULL || !oc_is_member(peer) ? OC_E_NOT_FOUND
             : peer == m->self || oc_is_up(peer) ? OC_E_PRECONDITION
                                                 : 0;

    if (rc == 0 && oc_table_may_remove(m, peer)) {
        oc_table_remove(m, peer);
    } else if (rc == 0) {
        oc_members_log(
            m, true,
            "this node is still joining: forget all absent members here, or this one on an owner",
            peer->seat->id);
        peer->down_ns = oc_remove_after_ns(m) + 1;
    }
    unlock_and_wake(m);
    return rc;
}

static bool has_reported_hints(const struct peer *peer) {
    return (peer->flags & OC_HELLO_OWES) != 0 && !oc_has_handed(peer);
}

bool oc_replica_missed_writes_of(struct oc_replica *r, uint64_t key) {
    oc_replica_lock(r);
    const struct peer *peer = oc_table_find(r->members, key);
    bool missed = peer != NULL && has_reported_hints(peer);

    oc_replica_unlock(r);
    return missed;
}

static int keep_values(struct oc_members *m, struct peer *peer) {
    if (peer == NULL || !oc_is_member(peer)) {
        return OC_E_NOT_FOUND;
    }
    if (peer == m->self || oc_is_up(peer) || has_reported_hints(peer)) {
        return OC_E_PRECONDITION;
    }
    if (m->r->layout == NULL) {
        return OC_E_UNAVAILABLE;
    }
    oc_members_log(m, true, "an operator keeps the values that an absent node may have replaced",
                   peer->seat->id);
    oc_absence_clear(m, peer);
    /* A removal drops what the published layout doubts, and may come before the next tick. */
    oc_view_publish(m, oc_replica_now_ns(m->r));
    return m->layout_due ? OC_E_UNAVAILABLE : 0;
}

int oc_replica_keep_values(struct oc_replica *r, struct oc_span id) {
    oc_replica_lock(r);
    int rc = keep_values(r->members, oc_table_find(r->members, oc_seat_key(id)));

    unlock_and_wake(r->members);
    return rc;
}

int oc_replica_drain(struct oc_replica *r) {
    struct oc_members *m = r->members;
    int rc = OC_E_PRECONDITION;

    oc_replica_lock(m->r);
    oc_table_each (peer, m) {
        rc = peer != m->self && oc_is_up(peer) && peer->row.role != OC_ROLE_DRAINING ? 0 : rc;
    }
    m->drain_due = m->drain_due || rc == 0;
    unlock_and_wake(m);
    return rc;
}

void oc_replica_stop(struct oc_replica *r, uint64_t timeout_ms) {
    struct oc_members *m = r->members;

    oc_replica_lock(m->r);
    m->stop_by_ns = oc_replica_now_ns(m->r) + timeout_ms * OC_NS_PER_MS + 1;
    if (m->self->row.role == OC_ROLE_REMOVED) {
        m->stop_by_ns = 1;
    }
    if (m->self->row.role == OC_ROLE_JOINING) {
        oc_self_changed(m); /* no member ends the join in the new view */
    }
    unlock_and_wake(m);
}

void oc_replica_set_writable(struct oc_replica *r, bool writable) {
    struct oc_members *m = r->members;

    oc_replica_lock(m->r);
    m->unwritable = !writable;
    unlock_and_wake(m);
}

void oc_replica_expect_eviction(struct oc_replica *r) {
    oc_replica_lock(r);
    r->members->evicts = true;
    oc_replica_unlock(r);
}

void oc_replica_found_seeds(struct oc_replica *r) {
    struct oc_members *m = r->members;

    oc_replica_lock(r);
    m->found_seeds = true;
    if (m->footing == OC_FOOTING_LONE && !m->was_complete) {
        m->was_complete = true;
        if (!m->layout_due) { /* else the next layout saves it */
            oc_journal_save_state(m);
        }
    }
    oc_replica_unlock(r);
}

/* A node that ends its drain as it is cut off is the only one that knows of that. It stays until a
 * member knows too, or until it has removed them all, as they have removed it. */
static bool is_drain_known(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (oc_is_member(peer) && peer->removed_birth >= m->self->row.birth) {
            return true;
        }
    }
    return oc_table_members(m) == 0;
}

static bool is_refilling(const struct oc_members *m) {
    const struct oc_row *own = &m->self->row;
    uint32_t complete = 0;
    bool thin = false;

    if (m->r->layout == NULL || m->factor == 1 || own->role == OC_ROLE_REMOVED) {
        return false;
    }
    oc_table_each (peer, m) {
        if (oc_is_member(peer) && peer->row.role != OC_ROLE_JOINING) {
            bool ready = oc_is_up(peer) && peer->row.presence == OC_PRESENCE_READY;

            complete += ready;
            thin = thin || !ready;
        }
    }
    /* A join cannot end while a member is down, and that member may be waiting for our readiness.
     */
    bool unfinished = own->presence != OC_PRESENCE_READY ||
                      (own->role == OC_ROLE_JOINING && m->r->layout->all_up);

    return unfinished && (thin || complete < m->factor);
}

void oc_replica_status(struct oc_replica *r, struct oc_replica_status *ret) {
    struct oc_members *m = r->members;

    oc_replica_lock(m->r);
    const struct oc_row *row = &m->self->row;

    *ret = m->r->stats;
    ret->role = (enum oc_role)row->role;
    ret->presence = (enum oc_presence_state)row->presence;
    /* The other side's older values are there until it has been told of ours. */
    ret->hints += !oc_members_phase(m).resolved && !m->fallback ? oc_greater(m->split.count, 1) : 0;
    ret->hint_bytes += m->split.bytes;
    ret->refilling = is_refilling(m);
    ret->withdrawn = m->admission.state == OC_ADMISSION_WITHDRAWN;
    ret->aside = m->pace.aside;
    ret->saved = m->r->layout != NULL && !m->layout_due && !m->journal_broken;
    ret->pending_writes = m->r->pending.count;
    ret->copying = m->r->layout != NULL && m->copied_generation != m->r->layout->generation;
    ret->ready =
        m->r->layout != NULL &&
        (m->fallback || (oc_replica_is_fresh(m->r) && row->presence != OC_PRESENCE_CATCHING_UP &&
                         !(row->role == OC_ROLE_JOINING && row->newcomer)));
    /* A node that takes no more calls hears of no new view, which a write may need. */
    ret->stopped = atomic_load(&m->r->coordinating) == 0 &&
                   ((row->role == OC_ROLE_REMOVED && (m->stop_by_ns != 0 || is_drain_known(m))) ||
                    (row->presence == OC_PRESENCE_STOPPED && m->stop_by_ns != 0)) &&
                   (m->r->layout == NULL || (!m->layout_due && oc_view_is_known(m)));
    oc_replica_unlock(m->r);
}

uint64_t oc_replica_member_status(struct oc_replica *r, uint64_t key, bool *ret_suspect) {
    struct oc_members *m = r->members;

    oc_replica_lock(m->r);
    const struct peer *peer = oc_table_find(m, key);
    uint64_t hints = peer != NULL ? peer->hint_count : 0;

    *ret_suspect =
        peer != NULL && oc_is_up(peer) && (peer->failed || peer->silent_ns >= oc_lease_ns(m) / 4);
    oc_replica_unlock(m->r);
    return hints;
}

uint64_t oc_replica_removal_in_ms(struct oc_replica *r, uint64_t key) {
    oc_replica_lock(r);
    const struct peer *peer = oc_table_find(r->members, key);
    uint64_t left_ns = peer != NULL ? oc_removal_in_ns(r->members, peer) : 0;

    oc_replica_unlock(r);
    return oc_greater(left_ns / OC_NS_PER_MS, 1);
}

uint64_t oc_replica_member_flags(struct oc_replica *r, uint64_t key) {
    struct oc_members *m = r->members;

    oc_replica_lock(m->r);
    const struct peer *peer = oc_table_find(m, key);
    uint64_t flags = peer != NULL && peer->heard_view == m->view ? peer->flags : 0;

    flags = peer == m->self ? m->hello_flags : flags;
    oc_replica_unlock(m->r);
    return flags;
}

int oc_replica_check_forwarded(struct oc_replica *r, uint64_t from, uint64_t session) {
    struct oc_members *m = r->members;

    oc_replica_lock(m->r);
    const struct peer *peer = oc_table_find(m, from);
    int rc = 0;

    if (peer != NULL && session < peer->heard_session) {
        rc = OC_E_ABORTED;
    } else if (peer != NULL && peer->liveness == OC_PEER_DOWN && !oc_has_left(peer)) {
        rc = OC_AGAIN;
    }
    oc_replica_unlock(m->r);
    return rc;
}
