/* Clusters that started apart have neither hints nor a log for each other. When they merge, only
 * their stores tell what they wrote. So each node tracks whether its writes are all still stored.
 * If they may not be, the other cluster cannot prove any entry current, and invalidates them all.
 */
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

bool oc_merge_has_gaps(const struct oc_members *m) {
    const struct oc_replica *r = m->r;

    /* A merge waits for a member that is down, and entries expire meanwhile. */
    return m->stored_until_s != OC_NO_WRITES &&
           m->stored_until_s <= r->env.time_s(r->env.ctx) + r->cfg.remove_after_ms / 1000;
}

/* It started empty, and has had neither a write nor a member that could send it a copy. */
static bool is_unused(const struct oc_members *m) {
    bool unused = m->r->cfg.empty && m->stored_until_s == OC_NO_WRITES;

    oc_table_each (peer, m) {
        unused = unused && peer->session == 0;
    }
    return unused;
}

void oc_merge_meet(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    const struct oc_row *own = &m->self->row;
    /* A node that brings values from before replication has never been reset. */
    bool has_copies = !own->newcomer && m->progress.reset_at > 1;

    peer->foreign = (own->role != OC_ROLE_JOINING || has_copies) && !is_unused(m);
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
    /* If it has removed us, this is a long split, and one side will join the other. */
    if (!peer->foreign || h->birth != peer->row.birth || h->removed_birth >= m->self->row.birth) {
        return;
    }
    peer->foreign = false;
    m->layout_due = true; /* which saves it */
    /* A node that has gone back in time meets owners anew too, but has just been reset. */
    bool has_entries = m->r->env.newest_seq(m->r->env.ctx) > m->distrust_seq;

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
