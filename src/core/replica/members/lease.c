/* Leases. A node serves only while it has one from every member that is up, for the same table.
 *
 * Those members include a majority of the voters, and a voter that has accepted the next table
 * grants no more leases for this one. So once a table is chosen, all nodes cease to serve by
 * earlier ones within a lease period. Writes wait for that. A node that was up itself knows from
 * its own grants when it is; any other assumes that it has just granted a lease. */
#include "base/plant.h"
#include "core/replica/members/private.h"

/* A quarter more covers clocks that run 10 % fast and slow. */
static uint64_t with_margin(uint64_t lease_ns) {
    return lease_ns / 4 * 5;
}

static bool may_grant(const struct oc_members *m) {
    return oc_self_is_admitted(m) && !m->vote.binds;
}

/* A new primary should have our writes from earlier tables before it decides any condition. Such a
 * write would otherwise get a rival, and fail. */
static bool is_handing_on_writes(const struct oc_members *m, uint64_t now_ns) {
    const struct oc_open_writes *open = &m->r->open_writes;
    bool all_sent =
        open->count == 0 || (open->view == m->table->head.view && open->sent == open->count);

    return !all_sent && now_ns < m->adopted_ns + oc_lease_ns(m) / 4;
}

uint64_t oc_lease_grant(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                        uint64_t now_ns) {
    const struct oc_table_head *head = &m->table->head;

    if (!may_grant(m) || m->layout_due || h->view != head->view || !oc_is_up(peer) ||
        h->run != peer->row->run || peer->link == OC_LINK_BROKEN) {
        return 0;
    }
    /* A lease says that we have no untold hints, and have lost none. */
    if (!oc_hints_are_told(peer) || !oc_progress_is_compared(m) ||
        is_handing_on_writes(m, now_ns)) {
        return 0;
    }
    peer->grant = (struct oc_given_lease){
        .ends_ns = oc_max(peer->grant.ends_ns, now_ns + with_margin(oc_lease_ns(m))),
        .first_epoch = head->epoch,
        .last_epoch = head->epoch,
    };
    return oc_lease_ns(m) / OC_NS_PER_MS;
}

bool oc_lease_take(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                   uint64_t now_ns) {
    uint64_t view = m->table->head.view;

    if (h->lease_ms == 0 || h->view != view || peer->asked_view != view ||
        h->run != peer->row->run) {
        return false;
    }
    peer->lease_ends_ns = peer->asked_ns + h->lease_ms * OC_NS_PER_MS;
    peer->lease_offset_us = peer->asked_offset_us;
    if (peer->lease_ends_ns > now_ns) {
        oc_absence_take_lease(m, peer);
    }
    return true;
}

void oc_lease_hear(const struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    if (h->directory_id != peer->row->directory_id || h->term != m->table->head.term) {
        return;
    }
    if (h->epoch > peer->grant.last_epoch) {
        peer->grant.ends_ns = 0;
    }
    peer->grant.first_epoch = oc_max(peer->grant.first_epoch, h->epoch);
}

void oc_lease_enter_table(struct oc_members *m, bool came_in, uint64_t now_ns) {
    const struct oc_row *own = m->self->row;
    bool restarted = m->admitted_epoch == m->table->head.epoch;

    oc_table_each (member, m->table) {
        m->longest_lease_ms = oc_max(m->longest_lease_ms, member->row.lease_ms);
    }
    uint64_t assumed_ns =
        (came_in ? now_ns : m->started_ns) + with_margin(m->longest_lease_ms * OC_NS_PER_MS);

    oc_known_each (peer, m) {
        peer->lease_ends_ns = 0;
        if (peer == m->self || !(came_in || restarted)) {
            continue;
        }
        /* No member is brought in until the leases from before the table in force have ended. */
        bool long_out = came_in && !oc_is_up(peer) && peer->row->out_epoch < own->in_epoch;
        uint64_t ends_ns = oc_max(peer->grant.ends_ns, assumed_ns);

        peer->grant = (struct oc_given_lease){.ends_ns = long_out ? 0 : ends_ns,
                                              .last_epoch = m->table->head.epoch - 1};
    }
}

uint64_t oc_lease_old_until(const struct oc_members *m, const struct peer *peer) {
    if (peer->row->directory_id == 0 || oc_has_stopped(peer->row) ||
        peer->grant.first_epoch >= m->table->head.epoch || OC_PLANT(REPLICA_NO_LEASE_WAIT)) {
        return 0;
    }
    return peer->grant.ends_ns;
}

bool oc_lease_all_old_ended(const struct oc_members *m, uint64_t now_ns) {
    if (!oc_is_up(m->self) || m->admitted_epoch == 0) {
        return now_ns >= m->adopted_ns + with_margin(m->longest_lease_ms * OC_NS_PER_MS);
    }
    oc_known_each (peer, m) {
        if (now_ns < oc_lease_old_until(m, peer)) {
            return false;
        }
    }
    return true;
}

/* The grantor's clock is 1.25 periods past our hello when its grant ends, and our stamps must stay
 * below that. So a step of our clock shortens the lease. */
static uint64_t usable_until(const struct oc_members *m, const struct peer *peer) {
    uint64_t step_ns = (atomic_load(&m->r->offset_us) - peer->lease_offset_us) * OC_NS_PER_US;

    return oc_excess(peer->lease_ends_ns, oc_excess(step_ns, oc_lease_ns(m) / 5));
}

/* A node that asks to stop is not waited for. One that lacks values would serve misses. */
static bool may_serve(const struct oc_members *m) {
    uint64_t desired = oc_desired_row(m)->presence;

    if (!oc_self_is_admitted(m) || m->layout_due) {
        return false;
    }
    return oc_self_is_as_desired(m) || desired == OC_PRESENCE_READY ||
           desired == OC_PRESENCE_STOPPING;
}

void oc_lease_publish(struct oc_members *m, uint64_t now_ns) {
    uint64_t barrier = 0;

    if (may_grant(m)) {
        m->own_lease_ends_ns = now_ns + oc_lease_ns(m);
    }
    uint64_t fresh = may_serve(m) ? m->own_lease_ends_ns : 0;

    oc_known_each (peer, m) {
        /* If it was only put out, its keys alone wait: see oc_layout_member.lease_ends_ns. */
        if (peer->grant.first_epoch < m->table->head.shape_epoch) {
            barrier = oc_max(barrier, oc_lease_old_until(m, peer));
        }
        if (peer != m->self && oc_is_up(peer)) {
            fresh = oc_min(fresh, usable_until(m, peer));
        }
    }
    atomic_store(&m->r->barrier_ns, barrier);
    atomic_store(&m->r->fresh_ns, fresh > now_ns ? fresh : 0);
}
