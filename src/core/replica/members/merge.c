/* Clusters that started apart have neither hints nor a log for each other. When they merge, only
 * their stores tell what they wrote. So each node tracks whether its writes are all still stored.
 * If they may not be, the other cluster cannot prove any entry current, and invalidates them all.
 *
 * The usual case is a few new nodes, which must not empty a cluster. So a new node keeps a split
 * log while it is alone, or its group has not reached all its seeds. It then joins the others like
 * the smaller side of a long split. Each node of a group does so by itself, and replays its own
 * log. */
#include "base/plant.h"
#include "core/replica/members/private.h"

void oc_merge_limit(struct oc_members *m, uint64_t until_s) {
    if (until_s < m->stored_until_s) {
        m->stored_until_s = until_s;
        if (!m->layout_due) { /* else the next layout saves it */
            oc_journal_save_state(m);
        }
    }
}

void oc_merge_note_write(struct oc_members *m, uint64_t until_s) {
    if (!m->has_written) {
        m->has_written = true;
    }
    if (until_s < atomic_load_explicit(&m->stored_until_s, memory_order_relaxed)) {
        oc_replica_lock(m->r);
        oc_merge_limit(m, until_s);
        oc_replica_unlock(m->r);
    }
}

void oc_merge_review(struct oc_members *m) {
    if (m->stored_until_s == 0 || m->stored_until_s == OC_NO_WRITES) {
        return;
    }
    bool lossy = m->evicts || m->r->cfg.lost_writes || m->r->stats.hints + m->r->stats.rejoins > 0;
    /* Until then, members that we have just met would count against our own cluster. */
    bool met_all = oc_replica_is_fresh(m->r);

    oc_table_each (peer, m) {
        lossy = lossy || (met_all && (peer->missed || (peer->flags & OC_HELLO_EVICTS) != 0));
    }
    if (lossy) {
        oc_merge_limit(m, 0);
    }
}

enum oc_footing oc_merge_next_footing(const struct oc_members *m) {
    bool alone = true;
    bool seeks = !m->found_seeds;

    if (m->footing == OC_FOOTING_ESTABLISHED) {
        return m->footing;
    }
    oc_table_each (peer, m) {
        /* A member that leaves takes its log with it. */
        if (peer->row.role == OC_ROLE_DRAINING) {
            return OC_FOOTING_ESTABLISHED;
        }
        if (peer == m->self) {
            continue;
        }
        if (peer->row.role != OC_ROLE_JOINING || oc_is_up(peer)) {
            alone = false;
        }
        /* One that does not agree with us may be in the other cluster already. */
        if (oc_is_member(peer) && (!oc_is_up(peer) || peer->heard_view != m->view ||
                                   (peer->flags & OC_HELLO_SEEKS) != 0)) {
            seeks = true;
        }
    }
    if (alone) {
        return m->footing;
    }
    return seeks ? OC_FOOTING_STRAY : OC_FOOTING_ESTABLISHED;
}

static uint64_t footing_flags(const struct oc_members *m) {
    uint64_t seeks = m->found_seeds ? 0 : OC_HELLO_SEEKS;

    switch (m->footing) {
    case OC_FOOTING_LONE:
        return OC_HELLO_LONE | seeks;
    case OC_FOOTING_STRAY:
        return OC_HELLO_STRAY | seeks;
    default:
        return 0;
    }
}

static enum oc_footing footing_of(uint64_t flags) {
    if ((flags & OC_HELLO_LONE) != 0) {
        return OC_FOOTING_LONE;
    }
    return (flags & OC_HELLO_STRAY) != 0 ? OC_FOOTING_STRAY : OC_FOOTING_ESTABLISHED;
}

uint64_t oc_merge_flags(const struct oc_members *m) {
    const struct oc_replica *r = m->r;
    bool wrote = m->stored_until_s != OC_NO_WRITES;
    /* A merge waits for a member that is down, and entries expire meanwhile. */
    bool gaps =
        wrote && m->stored_until_s <= r->env.time_s(r->env.ctx) + r->cfg.remove_after_ms / 1000;

    return (gaps ? OC_HELLO_GAPS | OC_HELLO_ANY_GAPS : 0u) | footing_flags(m) |
           (wrote || !r->cfg.empty ? OC_HELLO_USED : 0u) | m->cluster_flags;
}

/* What decides whether a node keeps its values in a merge. */
struct merge_claim {
    uint64_t flags, birth;
    struct oc_side side;
};

static struct merge_claim claim_of(const struct oc_hello *h) {
    return (struct merge_claim){h->flags, h->birth, h->side};
}

static struct merge_claim own_claim(struct oc_members *m, const struct peer *other) {
    return (struct merge_claim){oc_merge_flags(m), m->self->row.birth, oc_own_side(m, other)};
}

static bool must_join(struct merge_claim node, struct merge_claim other) {
    enum oc_footing footing = footing_of(node.flags);

    if (footing == OC_FOOTING_ESTABLISHED || (other.flags & OC_HELLO_USED) == 0) {
        return false;
    }
    if ((node.flags & OC_HELLO_USED) == 0) {
        return true;
    }
    if (((node.flags | other.flags) & OC_HELLO_ANY_GAPS) == 0) {
        return false; /* both can keep their values */
    }
    if (footing != footing_of(other.flags)) {
        return footing > footing_of(other.flags);
    }
    if (footing == OC_FOOTING_LONE) {
        return node.birth > other.birth;
    }
    return oc_side_is_smaller(node.side, other.side);
}

uint64_t oc_merge_founded(const struct oc_members *m) {
    uint64_t birth = m->self->row.birth;

    if (m->footing != OC_FOOTING_STRAY) {
        return 0;
    }
    oc_table_each (peer, m) {
        if (oc_is_member(peer)) {
            birth = oc_lesser(birth, peer->row.birth);
        }
    }
    return birth;
}

static bool has_owners(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (oc_is_member(peer) && peer->row.role != OC_ROLE_JOINING) {
            return true;
        }
    }
    return false;
}

static bool is_used_owner(const struct oc_members *m) {
    return m->self->row.role != OC_ROLE_JOINING && (oc_merge_flags(m) & OC_HELLO_USED) != 0;
}

/* A lone node that lacks no seed is a cluster of one, unless it is the group's seed on a new disk.
 */
void oc_merge_compare_ages(struct oc_members *m, const struct oc_hello *h) {
    if (m->footing == OC_FOOTING_LONE && m->was_complete && m->self->row.birth < h->founded &&
        is_used_owner(m)) {
        m->footing = OC_FOOTING_ESTABLISHED;
        m->layout_due = true; /* which saves it */
    }
}

bool oc_merge_awaits_join(struct oc_members *m, const struct oc_row *row,
                          const struct oc_hello *h) {
    const struct peer *sender = oc_table_find(m, h->from);

    if (sender == NULL) {
        return false;
    }
    /* A joining node can have the rows of two clusters. Only their owners can tell which joins. */
    if ((h->flags & OC_HELLO_NO_OWNER) != 0) {
        return row->role == OC_ROLE_FULL && is_used_owner(m);
    }
    if (h->removed_birth >= m->self->row.birth) {
        return false; /* it has removed us, so the rules of a long split decide */
    }
    if ((h->flags & OC_HELLO_STRAY) != 0 && sender->row.birth >= h->birth) {
        return false; /* it is in our own group */
    }
    if ((h->flags & OC_HELLO_STRAY) != 0 && !has_owners(m)) {
        return false; /* there is no cluster here that it could join */
    }
    return must_join(claim_of(h), own_claim(m, sender));
}

void oc_merge_meet(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    const struct oc_row *own = &m->self->row;

    if (own->role == OC_ROLE_FULL && m->footing == OC_FOOTING_LONE &&
        must_join(own_claim(m, peer), claim_of(h))) {
        oc_members_log(m, m->split.count > 0, "this node started alone; joining without its values",
                       peer->seat->id);
        oc_self_rejoin(m);
        m->factor_epoch = 0; /* the cluster's factor stays in effect */
    }
    /* A node that brings values from before replication has never been reset. */
    bool has_copies = !own->newcomer && m->progress.reset_at > 1;

    if (own->role != OC_ROLE_JOINING || has_copies) {
        peer->foreign = OC_FOREIGN_UNHEARD;
    }
    bool merges = own->role != OC_ROLE_JOINING && h->removed_birth < own->birth;

    /* Its cluster may have stood in for us already, and no log has our writes of that time. */
    if (merges && (oc_merge_flags(m) & OC_HELLO_GAPS) != 0) {
        uint64_t last_write = m->has_written ? oc_clock_read(m->r) : m->earlier_write_stamp;

        m->apart_stamp = oc_greater(m->apart_stamp, last_write);
    }
    if (merges && m->leftover_op == 0) {
        oc_members_log(m, false, "merging with nodes that started apart", peer->seat->id);
        m->leftover_op = OC_ITEM_OFFER;
        m->leftovers_current = true;
        m->split.replayed = false;
        oc_self_step(m, OC_SELF_LOST_RANGES);
    }
    m->leftovers_current = m->leftovers_current && peer->row.lapses == 0;
}

void oc_merge_hear_as_stray(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    const struct oc_row *own = &m->self->row;

    /* A joining node speaks for no cluster. It may even be from ours, and have dropped its table.
     */
    if (m->footing != OC_FOOTING_STRAY || (h->flags & OC_HELLO_NO_OWNER) != 0) {
        return;
    }
    /* It has our row, so it does not wait for us to join. Or it was in our group, and has lost the
     * row with its last writes. */
    bool was_up = peer->acquaintance == OC_PEER_KNOWN && peer->session != 0;

    if (was_up || h->to_birth >= own->birth || h->removed_birth >= own->birth) {
        if (footing_of(h->flags) == OC_FOOTING_ESTABLISHED) {
            m->footing = OC_FOOTING_ESTABLISHED;
            m->layout_due = true; /* which saves it */
        }
        return;
    }
    if (own->role == OC_ROLE_FULL && must_join(own_claim(m, peer), claim_of(h))) {
        oc_members_log(m, m->split.count > 0,
                       "this node's group started apart; joining without its values",
                       peer->seat->id);
        oc_leave_group(m, peer);
        /* The cluster's factor stays in effect. */
        m->factor = h->factor;
        m->factor_epoch = h->factor_epoch;
    }
}

void oc_merge_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    m->cluster_flags |= h->flags & (OC_HELLO_USED | OC_HELLO_ANY_GAPS);
    /* If it has removed us, this is a long split, and one side will join the other. */
    if (peer->foreign == OC_FOREIGN_NO || h->removed_birth >= m->self->row.birth) {
        return;
    }
    /* Its gaps count at its first hello, and again for the writes until it got our row. */
    bool knows_us = h->to_birth >= m->self->row.birth;
    bool heard_before = peer->foreign == OC_FOREIGN_UNAWARE;

    if (heard_before && !knows_us) {
        return;
    }
    peer->foreign = knows_us ? OC_FOREIGN_NO : OC_FOREIGN_UNAWARE;
    m->layout_due = true; /* which saves it */
    /* A node that has gone back in time meets owners anew too, but has just been reset. It stores
     * nothing before its first layout, although expiry and eviction use up sequence numbers. */
    bool has_entries = m->r->env.newest_seq(m->r->env.ctx) > m->distrust_seq &&
                       (m->r->layout != NULL || m->r->stats.resets == 0);

    if ((h->flags & OC_HELLO_GAPS) != 0 && has_entries && !m->r->cfg.keep_doubted &&
        !OC_PLANT(REPLICA_TRUST_MERGE)) {
        oc_members_log(m, true, "dropping all values: a separate cluster may have replaced them",
                       peer->seat->id);
        oc_self_invalidate(m);
        /* Other members may have copies of them, or older leftovers. */
        m->split.lapse_due |= heard_before || m->leftover_op != OC_ITEM_OUTDATE;
        m->leftover_op = OC_ITEM_OUTDATE;
        m->r->stats.range_drops++;
    }
}
