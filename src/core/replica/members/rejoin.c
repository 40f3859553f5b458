/* What happens when a node meets one that has removed it: which of the two sides joins the other.
 * That side loses its values, so it should be the smaller one. */
#include "core/replica/members/private.h"

#define FORGOTTEN_NS (30 * OC_NS_PER_S)
#define TURN_UP_NS   (3 * OC_NS_PER_S)

struct oc_side oc_own_side(struct oc_members *m, const struct peer *other) {
    uint64_t now_ns = oc_replica_now_ns(m->r);
    struct oc_side side = {.least = UINT64_MAX};
    const struct oc_layout *l = m->r->layout;

    if (oc_is_at_rest(m, now_ns) && oc_is_member(other) && l->count > 1) {
        return (struct oc_side){l->count - 1,
                                l->members[l->members[0].seat == other->seat].seat->key};
    }

    oc_table_each (peer, m) {
        bool present =
            peer == m->self ? oc_is_member(peer) : oc_is_up(peer) && now_ns < peer->heard_until_ns;

        if (peer != other && present && peer->row.role != OC_ROLE_JOINING) {
            side.owners++;
            side.least = oc_lesser(side.least, peer->seat->key);
        }
    }
    return side;
}

static enum oc_former former_of(const struct peer *peer) {
    if (peer->row.split == OC_SPLIT_UNLOGGED) {
        return oc_is_member(peer) ? OC_FORMER_UNLOGGED : OC_FORMER_REMOVED;
    }
    /* Our log lacks the writes from before we heard of it. A row that came as removed has no
     * tokens, and the members that removed it answer for it. */
    if (!oc_is_member(peer)) {
        return peer->seat->tokens.len > 0 && peer->acquaintance != OC_PEER_KNOWN
                   ? OC_FORMER_STRANGER
               : oc_was_drained(&peer->row) ? OC_FORMER_DRAINED
                                            : OC_FORMER_NONE;
    }
    return peer->acquaintance == OC_PEER_KNOWN && peer->row.role != OC_ROLE_JOINING
               ? OC_FORMER_WITNESS
               : OC_FORMER_STRANGER;
}

/* Only the row of `to` stays, and it sends us the others. Without any, the nodes that leave our
 * side would form a cluster of their own. */
static void forget_table(struct oc_members *m, struct peer *to, bool was_owner) {
    oc_table_each (peer, m) {
        if (peer == m->self || peer->row.birth == 0) {
            continue;
        }
        peer->forgotten_birth = peer->row.birth;
        peer->foreign = OC_FOREIGN_NO;
        peer->former = was_owner ? former_of(peer) : OC_FORMER_NONE;
        if (peer == to && peer->former == OC_FORMER_REMOVED) {
            oc_split_meet(m, peer);
        }
        if (peer == to && !oc_is_member(peer)) {
            oc_table_revive(m, peer);
        }
        if (peer != to) {
            peer->row = (struct oc_row){0};
            peer->liveness = OC_PEER_DOWN;
        }
    }
    to->down_ns = 0;
    m->forgotten_ns = m->r->ticked_ns + FORGOTTEN_NS;
    m->run = oc_clock_read(m->r); /* everyone sends all rows again */
}

static void yield_to(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    bool was_owner = m->self->row.role != OC_ROLE_JOINING;

    oc_members_log(m, true, "this node was removed; joining again without its values",
                   OC_SPAN_EMPTY);
    m->drain_due = m->drain_due || m->self->row.role == OC_ROLE_DRAINING;
    oc_self_rejoin(m);
    if (was_owner) {
        oc_split_yield(m, peer, h->side.owners);
    } else {
        oc_split_yield_joining(m, peer);
    }
    forget_table(m, peer, was_owner);
}

void oc_leave_group(struct oc_members *m, struct peer *peer) {
    oc_self_rejoin(m);
    forget_table(m, peer, false); /* the log has all our writes, so no survey is needed */
}

bool oc_knows_own_side(struct oc_members *m, const struct peer *other) {
    uint64_t now_ns = oc_replica_now_ns(m->r);

    oc_table_each (peer, m) {
        if (peer != other && peer != m->self && oc_is_member(peer) && !peer->timed_out &&
            peer->acquaintance == OC_PEER_KNOWN && peer->row.role != OC_ROLE_JOINING &&
            !(oc_is_up(peer) && now_ns < peer->heard_until_ns)) {
            return false;
        }
    }
    return true;
}

/* A node that has restarted during a split cannot tell it from its own downtime. */
static bool side_knows_more(const struct oc_members *m, const struct peer *other) {
    oc_table_each (peer, m) {
        if (peer != other && oc_is_up(peer) && peer->row.role != OC_ROLE_JOINING &&
            (peer->flags & OC_HELLO_APART) != 0) {
            return m->r->ticked_ns >= m->split.apart_until_ns;
        }
    }
    return false;
}

bool oc_may_end_drain(const struct oc_members *m) {
    bool wrote = m->r->stats.hints + m->split.count + m->split.unlogged > 0;
    bool apart = false;

    oc_table_each (peer, m) {
        apart = apart || (oc_is_member(peer) && peer->missed);
    }
    return m->self->row.role == OC_ROLE_DRAINING && !(apart && wrote);
}

void oc_resolve_removal(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    const struct oc_row *own = &m->self->row;
    /* The other side may not know of a node that is joining this one. A drained node is no side,
     * even if it has lost the end of its drain. */
    bool unknown = own->role == OC_ROLE_JOINING && !oc_is_member(peer) &&
                   !oc_was_drained(&peer->row) && !oc_has_changed_sides(m);

    /* What a joining or drained node says of this does not count. */
    if ((h->flags & OC_HELLO_NO_OWNER) != 0 || own->role == OC_ROLE_REMOVED ||
        peer->row.birth != h->birth || (h->removed_birth < own->birth && !unknown)) {
        return;
    }
    /* A data directory that has gone back in time may have lost the sender's row. */
    bool known = peer->acquaintance == OC_PEER_KNOWN ||
                 (peer->acquaintance == OC_PEER_EARLY_STRANGER && m->progress.at_start.stamp == 0);
    struct oc_removal_facts facts = {
        .standing = !oc_is_member(peer) ? OC_SENDER_REMOVED
                    : peer->acquaintance == OC_PEER_EARLY_STRANGER && peer->down_ns > TURN_UP_NS
                        ? OC_SENDER_SUCCESSOR
                    : peer->timed_out || !known ? OC_SENDER_APART
                                                : OC_SENDER_IN_TOUCH,
        .drained = oc_may_end_drain(m) && (h->flags & OC_HELLO_DRAINED) != 0,
        .awaits_their_size = oc_is_member(peer) && peer->row.split == OC_SPLIT_UNLOGGED &&
                             (h->flags & OC_HELLO_UNSURE) != 0,
        .knows_own_side = oc_knows_own_side(m, peer),
        .own = oc_own_side(m, peer),
        .theirs = h->side,
        .side_knows_more = side_knows_more(m, peer),
        .had_yielded = h->removed_birth > own->birth,
    };

    switch (oc_classify_removal(&facts)) {
    case OC_REMOVAL_DRAIN_DONE:
        oc_table_set_role(m, m->self, OC_ROLE_REMOVED);
        break;
    case OC_REMOVAL_WE_WERE_AWAY:
    case OC_REMOVAL_SPLIT_LOST:
        yield_to(m, peer, h);
        break;
    case OC_REMOVAL_SPLIT_WON:
        if (oc_is_member(peer)) {
            oc_table_remove(m, peer);
        }
        break;
    case OC_REMOVAL_UNDECIDED:
        break;
    }
}
