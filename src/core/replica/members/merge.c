/* Clusters that started apart have neither hints nor a log for each other. When they merge, only
 * their stores tell what they wrote. So each node tracks whether its writes are all still stored.
 * If they may not be, the other cluster cannot prove any entry current, and invalidates them all.
 *
 * The usual case is a single new node, which must not empty a cluster. So a lone node keeps a split
 * log from its start, and joins the others like the smaller side of a long split. */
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

uint64_t oc_merge_flags(const struct oc_members *m) {
    const struct oc_replica *r = m->r;
    bool wrote = m->stored_until_s != OC_NO_WRITES;
    /* A merge waits for a member that is down, and entries expire meanwhile. */
    bool gaps =
        wrote && m->stored_until_s <= r->env.time_s(r->env.ctx) + r->cfg.remove_after_ms / 1000;

    return (gaps ? OC_HELLO_GAPS | OC_HELLO_ANY_GAPS : 0u) | (m->split.lone ? OC_HELLO_LONE : 0u) |
           (wrote || !r->cfg.empty ? OC_HELLO_USED : 0u) | m->cluster_flags;
}

/* From the flags of two nodes. Of two lone ones that have both written, the older keeps its values.
 */
static bool must_join(uint64_t node, uint64_t other, bool younger) {
    if ((node & OC_HELLO_LONE) == 0 || (other & OC_HELLO_USED) == 0) {
        return false;
    }
    bool lossless = ((node | other) & OC_HELLO_ANY_GAPS) == 0; /* both can keep their values */

    return (node & OC_HELLO_USED) == 0 || (!lossless && (younger || (other & OC_HELLO_LONE) == 0));
}

bool oc_merge_awaits_join(const struct oc_members *m, const struct oc_hello *h) {
    return (h->flags & OC_HELLO_NO_OWNER) == 0 &&
           must_join(h->flags, oc_merge_flags(m), h->birth > m->self->row.birth);
}

void oc_merge_meet(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    const struct oc_row *own = &m->self->row;

    if (own->role == OC_ROLE_FULL &&
        must_join(oc_merge_flags(m), h->flags, own->birth > h->birth)) {
        oc_members_log(m, m->split.count > 0, "this node started alone; joining without its values",
                       peer->seat->id);
        oc_self_rejoin(m);
        m->factor_epoch = 0; /* the cluster's factor stays in effect */
    }
    /* A node that brings values from before replication has never been reset. */
    bool has_copies = !own->newcomer && m->progress.reset_at > 1;

    peer->foreign = own->role != OC_ROLE_JOINING || has_copies;
    if (own->role != OC_ROLE_JOINING && m->leftover_op == 0 && h->removed_birth < own->birth) {
        oc_members_log(m, false, "merging with nodes that started apart", peer->seat->id);
        m->leftover_op = OC_ITEM_OFFER;
        m->leftovers_current = true;
        m->split.replayed = false;
        oc_self_step(m, OC_SELF_LOST_RANGES);
    }
    m->leftovers_current = m->leftovers_current && peer->row.lapses == 0;
}

void oc_merge_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    m->cluster_flags |= h->flags & (OC_HELLO_USED | OC_HELLO_ANY_GAPS);
    /* If it has removed us, this is a long split, and one side will join the other. */
    if (!peer->foreign || h->removed_birth >= m->self->row.birth) {
        return;
    }
    peer->foreign = false;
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
        m->split.lapse_due |= m->leftover_op != OC_ITEM_OUTDATE;
        m->leftover_op = OC_ITEM_OUTDATE;
        m->r->stats.range_drops++;
    }
}
