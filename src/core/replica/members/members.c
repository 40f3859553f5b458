/* The membership's life, the events of the data path, and the choice of background work. */
#include <stdlib.h>

#include "core/replica/members/private.h"

/* Our row for this run, from the journal's or as a new member's. */
static int start_self(struct oc_members *m, const struct oc_replica_config *cfg) {
    struct oc_row row = m->self->row;
    bool known = row.birth != 0;

    if (oc_has_handed(m->self)) {
        m->handed_stamp = m->r->progress;
    }
    row.id = cfg->id;
    row.addr = cfg->addr;
    row.zone = cfg->zone;
    row.tokens = cfg->tokens;
    row.wanted_factor = cfg->factor;
    row.presence = OC_PRESENCE_CATCHING_UP;
    row.handed = false;
    row.seq++;
    if (!known) {
        row.birth = oc_clock_read(m->r);
        row.voter = true;
        row.newcomer = cfg->empty;
        m->footing = cfg->empty ? OC_FOOTING_LONE : OC_FOOTING_ESTABLISHED;
        /* Values from before replication have one copy. */
        m->factor = cfg->empty ? cfg->factor : 1;
    }
    if (oc_table_set_row(m, m->self, &row) != 0) {
        return OC_E_EXHAUSTED;
    }
    if (row.role == OC_ROLE_REMOVED) {
        oc_self_rejoin(m);
        /* It was drained, so it has nothing newer, and the members have their own hints. */
        m->leftover_op = 0;
        oc_table_each (peer, m) {
            oc_hints_free(m, peer);
        }
    }
    if (!known || m->incomplete || ((cfg->lost_writes || cfg->empty) && m->factor > 1)) {
        oc_self_step(m, OC_SELF_LOST_RANGES);
    }
    if (known && m->factor > 1 && m->settled <= cfg->newest_stamp) {
        atomic_store(&m->r->recover_from, oc_greater(m->settled, 1));
    }
    oc_progress_start(m, known);
    return 0;
}

int oc_members_open(struct oc_replica *r, const struct oc_replica_config *cfg) {
    struct oc_members *m = r->members = calloc(1, sizeof *m);

    if (m == NULL) {
        return OC_E_EXHAUSTED;
    }
    m->r = r;
    m->stored_until_s = OC_NO_WRITES;
    m->run = oc_clock_read(r);
    m->peers = (struct peer **)calloc(OC_PEERS_MAX, sizeof(struct peer *));
    m->loaded_held = calloc(1, sizeof *m->loaded_held); /* everything, since ever */
    m->loaded_count = 1;
    m->self = m->peers != NULL ? oc_table_add(m, cfg->id, cfg->addr) : NULL;
    if (m->self == NULL || m->loaded_held == NULL) {
        return OC_E_EXHAUSTED;
    }
    m->self->liveness = OC_PEER_UP;
    oc_journal_load(m, cfg->journal);
    (void)oc_clock_see(r, r->progress); /* there is nobody to tell yet */
    oc_absence_note(m);
    int rc = start_self(m, cfg);

    m->others_voted = true;
    oc_table_each (peer, m) {
        if (peer == m->self || !oc_is_member(peer)) {
            continue;
        }
        /* The last run may have granted leases until just now. */
        peer->grant_ends_ns = r->ticked_ns + oc_lease_ns(m) / 4 * 5;
        if (!peer->row.voter) {
            m->others_voted = false;
        }
    }
    return rc;
}

void oc_members_close(struct oc_members *m) {
    oc_journal_save_whole(m);
    if (m->r->layout != NULL && atomic_load(&m->r->recover_from) == 0) {
        m->settled = oc_lesser(oc_clock_read(m->r), oc_pending_oldest_stamp(m->r));
        /* Without this record the next start checks a few more writes. */
        (void)oc_journal_append(
            m, &(struct oc_journal_record){.settled = m->settled, .progress = m->r->progress});
    }
}

void oc_members_free(struct oc_members *m) {
    if (m == NULL) {
        return;
    }
    while (m->peers != NULL && m->peer_count > 0) {
        oc_table_delete(m, m->peers[m->peer_count - 1]);
    }
    oc_index_free(m->split.log);
    free(m->loaded_held);
    free((void *)m->peers);
    free(m);
}

void oc_members_tick(struct oc_members *m, struct oc_replica_io *io) {
    uint64_t now_ns = oc_replica_now_ns(m->r);

    oc_lease_tick(io, now_ns);
    oc_journal_tick(m, now_ns);
}

/* ---- events ---- */

static void fall_behind(struct oc_members *m, bool overflowed) {
    if (overflowed) {
        oc_members_log(m, true, "dropping all values: another node lost its hints for them",
                       OC_SPAN_EMPTY);
        oc_self_lose_hints(m);
    } else {
        oc_self_step(m, OC_SELF_MISSED_WRITES);
    }
    if (m->layout_due && !m->r->closed) {
        oc_self_settle(m, oc_replica_now_ns(m->r));
    }
}

/* A journal that went back in time repeats an old overflow, just when our copies are needed. */
static bool is_new_overflow(struct peer *peer, uint64_t stamp) {
    if (peer == NULL || peer->progress.seen.stamp == 0) {
        return true;
    }
    uint64_t last = peer->progress.overflow;

    peer->progress.overflow = oc_greater(last, stamp);
    return stamp > last;
}

void oc_members_step(struct oc_members *m, struct oc_members_event event) {
    struct peer *peer = oc_table_find(m, event.member);

    switch (event.type) {
    case OC_MEMBERS_MISSED_WRITES:
        fall_behind(m, false);
        break;
    case OC_MEMBERS_HINTS_OVERFLOWED:
        if (is_new_overflow(peer, event.stamp)) {
            fall_behind(m, true);
        }
        break;
    case OC_MEMBERS_RIVAL_COMMITTED:
        m->layout_due = true;
        atomic_store(&m->r->fresh_ns, 0);
        m->r->env.wake(m->r->env.ctx);
        break;
    case OC_MEMBERS_STORED:
        if (peer != NULL && peer->progress.seen.stamp != 0) {
            oc_progress_witness(peer, event.progress);
        }
        break;
    case OC_MEMBERS_PURGED:
        (void)oc_journal_save_purge(m, event.purge); /* after a failure it is rewritten */
        break;
    case OC_MEMBERS_DECLINED:
        /* It may have been the last copy, and its coordinator may leave before it hears of that. */
        m->evicts = true;
        oc_merge_limit(m, 0);
        break;
    case OC_MEMBERS_HINTS_TOLD:
        if (peer != NULL) {
            peer->told_at = event.stamp;
        }
        break;
    case OC_MEMBERS_HINTS_HANDED:
    case OC_MEMBERS_HINTS_REFUSED:
        OC_CHECK(m->stop_by_ns != 0);
        m->hand = event.type == OC_MEMBERS_HINTS_HANDED ? OC_HAND_DONE : OC_HAND_FAILED;
        break;
    case OC_MEMBERS_COPIED:
        m->copied_generation = event.layout->generation;
        break;
    case OC_MEMBERS_OFFERED:
        if (event.layout == m->r->layout) {
            m->leftover_op = 0;
            oc_journal_save_state(m);
        }
        break;
    case OC_MEMBERS_REPLAYED:
        m->split.replayed = event.layout == m->r->layout;
        m->split.disputed = m->split.disputed && !(m->split.replayed && m->r->layout->all_up);
        break;
    }
}

struct oc_members_phase oc_members_phase(const struct oc_members *m) {
    return (struct oc_members_phase){
        .published = m->r->layout != NULL && !m->layout_due,
        .stopping = m->stop_by_ns != 0,
        .hands_hints = m->stop_by_ns != 0 && m->hand == OC_HAND_DUE &&
                       m->self->row.presence != OC_PRESENCE_CATCHING_UP,
        .resolved = m->leftover_op == 0 && !m->split.disputed && !m->split.lapse_due,
        .leftover_op = m->leftover_op,
        .leftovers_current = m->leftovers_current,
        .unlogged_stamp = m->factor == 1 ? m->apart_stamp : 0,
    };
}

/* ---- duties ---- */

static bool anyone_needs_copies(const struct oc_layout *l) {
    bool needs = l->factor != l->next_factor ||
                 (l->self != OC_NO_MEMBER && l->members[l->self].presence == OC_PRESENCE_STOPPING);

    for (uint32_t i = 0; i < l->count; i++) {
        needs = needs || l->members[i].role != OC_ROLE_FULL ||
                (l->members[i].up && l->members[i].presence == OC_PRESENCE_FILLING);
    }
    return needs && l->count > 1;
}

/* Hints may need their values, and a member that is down would miss the offers. So would owners
 * that we have yet to meet. If every node has given way to another, there are none to wait for. */
static bool must_keep_leftovers(const struct oc_members *m) {
    bool has_owners = false;
    bool has_outsiders = false;

    oc_table_each (peer, m) {
        has_owners = has_owners || (oc_is_member(peer) && peer->row.role != OC_ROLE_JOINING);
        has_outsiders = has_outsiders || (peer->in_ring && !oc_is_member(peer));
        if (oc_is_up(peer) ? peer->hint_count > 0 : oc_is_member(peer) && m->leftover_op != 0) {
            return true;
        }
    }
    return m->leftover_op != 0 && !has_owners && has_outsiders;
}

enum oc_duty oc_members_next_duty(struct oc_members *m, bool fresh) {
    const struct oc_layout *l = m->r->layout;

    if (m->copied_generation != l->generation && !anyone_needs_copies(l)) {
        m->copied_generation = l->generation;
        m->r->env.wake(m->r->env.ctx);
    }
    if (!fresh || l->fallback) {
        return OC_DUTY_NONE;
    }
    bool stays = m->stop_by_ns == 0 && l->self != OC_NO_MEMBER;
    /* This node defers offers until it has outdated. Two such nodes must not wait for each other.
     */
    bool outdates = stays && m->leftover_op == OC_ITEM_OUTDATE && !must_keep_leftovers(m);
    bool replays = stays && !must_keep_leftovers(m) &&
                   (m->leftover_op != 0 ? !m->split.replayed
                                        : m->split.disputed && (!m->split.replayed || l->all_up));

    if (m->copied_generation != l->generation && !outdates && !(replays && m->leftover_op == 0)) {
        return OC_DUTY_COPY;
    }
    if (!stays) {
        return OC_DUTY_NONE;
    }
    if (replays) {
        oc_split_survey(m);
        return OC_DUTY_REPLAY;
    }
    if ((m->r->leftovers || m->leftover_op != 0) && !must_keep_leftovers(m)) {
        return OC_DUTY_LEFTOVERS;
    }
    return OC_DUTY_REPAIR;
}
