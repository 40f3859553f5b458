/* The membership's life, the events of the data path, and the choice of background work. */
#include <stdlib.h>

#include "core/replica/members/private.h"

#define STEP_MAX_NS (100 * OC_NS_PER_MS) /* a longer wait between two ticks is our own */

/* The desired row of a node that has never been a member. The journal may replace parts of it. */
static int make_desired_row(struct oc_members *m, const struct oc_replica_config *cfg) {
    struct oc_row desired = {
        .id = cfg->id,
        .addr = cfg->addr,
        .zone = cfg->zone,
        .tokens = cfg->tokens,
        .run = oc_clock_read(m->r),
        .role = cfg->empty ? OC_ROLE_JOINING : OC_ROLE_FULL,
        .presence = OC_PRESENCE_CATCHING_UP,
        .wanted_factor = cfg->factor,
        .lease_ms = cfg->lease_ms != 0 ? cfg->lease_ms : OC_LEASE_DEFAULT_MAX_MS,
        .voter = true,
    };

    /* Values from before replication have one copy. */
    m->table->head.factor = cfg->empty ? cfg->factor : 1;
    m->longest_lease_ms = desired.lease_ms;
    return oc_member_set(&m->self->desired, &desired);
}

static void start_self(struct oc_members *m, const struct oc_replica_config *cfg) {
    struct oc_row *desired = oc_desired_row(m);
    bool known = oc_is_member(m->self);

    if (m->drained || desired->directory_id == 0 || m->self->row->role == OC_ROLE_REMOVED) {
        m->drained = false;
        desired->role = desired->role == OC_ROLE_REMOVED ? OC_ROLE_JOINING : desired->role;
        desired->directory_id = oc_clock_read(m->r);
        oc_known_link_rows(m);
    }
    if (m->vote.saved_directory_id != desired->directory_id &&
        (oc_has_table(m) || m->table->count <= 1)) {
        oc_vote_request_save(m);
    }
    if (known) {
        desired->role = m->self->row->role;
    }
    if (known && m->table->head.factor > 1 && m->settled <= cfg->newest_stamp) {
        atomic_store(&m->r->recover_from, oc_max(m->settled, 1));
    }
    if (!known || m->incomplete || (cfg->empty && m->table->head.factor > 1)) {
        oc_self_step(m, OC_SELF_LOST_RANGES);
    } else if (m->table->head.factor == 1 && m->self->row->replaces) {
        desired->replaces = true; /* the stand-ins still have values that it has asked for */
    } else if (m->table->head.factor == 1 && (oc_is_up(m->self) || !oc_has_table(m))) {
        /* Unless it has been put out, no stand-in need take its keys. */
        oc_self_step(m, OC_SELF_CAUGHT_UP);
    }
}

static int load(struct oc_members *m, const struct oc_replica_config *cfg) {
    const struct oc_held_range everything = {0};

    if (make_desired_row(m, cfg) != 0 ||
        oc_buf_append(&m->held, &everything, sizeof everything) != 0 ||
        oc_journal_load(m, cfg->journal) != 0) {
        return OC_E_EXHAUSTED;
    }
    (void)oc_clock_see(m->r, m->r->progress); /* there is nobody to tell yet */
    oc_desired_row(m)->run = oc_clock_read(m->r);
    oc_table_each (member, m->table) {
        m->longest_lease_ms = oc_max(m->longest_lease_ms, member->row.lease_ms);
    }
    oc_progress_start(m);
    uint64_t journal_factor = m->table->head.factor;

    if (oc_vote_load(m, cfg->vote, cfg->vote_damaged) != 0) {
        return OC_E_EXHAUSTED;
    }
    /* The journal has lost the table, so values that were dropped above have no refill yet. */
    if (journal_factor == 1 && m->table->head.factor > 1) {
        m->incomplete = true;
    }
    start_self(m, cfg);
    return 0;
}

int oc_members_open(struct oc_replica *r, const struct oc_replica_config *cfg) {
    struct oc_members *m = r->members = calloc(1, sizeof *m);

    if (m == NULL) {
        return OC_E_EXHAUSTED;
    }
    m->r = r;
    m->started_ns = m->adopted_ns = r->ticked_ns;
    m->layout_due = true;
    oc_buf_init(&m->held, SIZE_MAX);
    oc_buf_init(&m->unreached, SIZE_MAX);
    oc_buf_init(&m->forget, SIZE_MAX);
    m->table = oc_table_new();
    m->peers = (struct peer **)calloc(OC_PEERS_MAX, sizeof(struct peer *));
    m->self = m->peers != NULL ? oc_known_add(m, cfg->id, cfg->addr) : NULL;
    if (m->self == NULL || m->table == NULL ||
        oc_buf_reserve(&m->unreached, OC_MEMBERS_MAX * sizeof(uint64_t)) != 0 ||
        oc_buf_reserve(&m->forget, OC_MEMBERS_MAX * sizeof(uint64_t)) != 0) {
        return OC_E_EXHAUSTED;
    }
    m->self->link = OC_LINK_WORKS;
    return load(m, cfg);
}

void oc_members_close(struct oc_members *m) {
    if (m->layout_due) {
        return;
    }
    oc_journal_save_state(m);
    if (atomic_load(&m->r->recover_from) == 0) {
        m->settled = oc_min(oc_clock_read(m->r), oc_pending_oldest_stamp(m->r));
        /* Without this record the next start checks a few more writes. */
        (void)oc_journal_append(
            m, &(struct oc_journal_record){.settled = m->settled, .progress = m->r->progress});
    }
}

void oc_members_free(struct oc_members *m) {
    if (m == NULL) {
        return;
    }
    oc_vote_clear(m);
    while (m->peer_count > 0) {
        oc_known_delete(m, m->peers[m->peer_count - 1]);
    }
    oc_table_free(m->table);
    oc_buf_done(&m->held);
    oc_buf_done(&m->unreached);
    oc_buf_done(&m->forget);
    free((void *)m->peers);
    free(m);
}

static bool is_alone(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (oc_is_up(peer) != (peer == m->self)) {
            return false;
        }
    }
    return true;
}

void oc_members_tick(struct oc_members *m, struct oc_replica_io *io) {
    uint64_t now_ns = oc_replica_now_ns(m->r);
    uint64_t step_ns = oc_min(now_ns - m->r->ticked_ns, STEP_MAX_NS);

    m->r->ticked_ns = now_ns;
    m->has_ticked = true;
    if (is_alone(m)) {
        (void)oc_clock_see(m->r, oc_clock_wall(m->r)); /* nobody to tell */
    }
    oc_hello_tick(m, now_ns, step_ns);
    oc_pace_tick(m, step_ns);
    oc_self_settle(m, now_ns);
    oc_vote_save_due(io, now_ns);
    oc_hello_send_due(io, now_ns);
    oc_journal_tick(m, now_ns);
}

/* ---- events ---- */

static void take_overflow(struct oc_members *m) {
    oc_members_log(m, true, "dropping all values: another node lost its hints for them",
                   OC_SPAN_EMPTY);
    oc_self_invalidate(m);
    oc_self_note_lost_hints(m);
    m->overflowed = m->table->head.factor == 1;
    if (!m->r->closed) {
        oc_self_settle(m, oc_replica_now_ns(m->r));
    }
}

/* A journal that went back in time repeats an old overflow, just when our copies are needed. */
static bool is_new_overflow(struct peer *peer, uint64_t stamp) {
    if (peer == NULL || peer->progress.seen.stamp == 0) {
        return true;
    }
    uint64_t last = peer->progress.overflow;

    peer->progress.overflow = oc_max(last, stamp);
    return stamp > last;
}

void oc_members_step(struct oc_members *m, struct oc_members_event event) {
    struct peer *peer = oc_known_find(m, event.member);

    switch (event.type) {
    case OC_MEMBERS_HINTS_OVERFLOWED:
        if (is_new_overflow(peer, event.stamp)) {
            take_overflow(m);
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
        m->evicts = true;
        m->took_all = false;
        break;
    case OC_MEMBERS_COPY_ARRIVES:
        oc_pace_note_copy(m);
        break;
    case OC_MEMBERS_HINTS_TOLD:
        if (peer != NULL) {
            peer->told_at = event.stamp;
        }
        break;
    case OC_MEMBERS_HINTS_HANDING:
        m->has_later_hints = false;
        break;
    case OC_MEMBERS_HINTS_HANDED:
    case OC_MEMBERS_HINTS_REFUSED:
        OC_CHECK(m->stop_by_ns != 0);
        m->hand = event.type == OC_MEMBERS_HINTS_HANDED ? OC_HAND_DONE : OC_HAND_FAILED;
        break;
    case OC_MEMBERS_COPIED:
        m->copied_generation = event.layout->generation;
        break;
    }
}

struct oc_members_phase oc_members_phase(const struct oc_members *m) {
    uint64_t presence = m->self->row->presence;

    return (struct oc_members_phase){
        .published = m->r->layout != NULL && !m->layout_due,
        .admitted = oc_self_is_admitted(m),
        .stopping = m->stop_by_ns != 0,
        .hands_hints = m->stop_by_ns != 0 && m->hand == OC_HAND_DUE &&
                       (presence == OC_PRESENCE_STOPPING || presence == OC_PRESENCE_FILLING),
        .has_handed = oc_desired_row(m)->handed != 0,
        .lost_stamp = m->table->head.factor == 1 ? m->lost_stamp : 0,
    };
}

/* ---- duties ---- */

static bool anyone_needs_copies(const struct oc_layout *l) {
    bool needs = l->factor != l->next_factor ||
                 (l->self != OC_NO_MEMBER && l->members[l->self].presence == OC_PRESENCE_STOPPING);

    for (uint32_t i = 0; i < l->count; i++) {
        needs = needs || l->members[i].role != OC_ROLE_FULL || l->members[i].awaits_copies ||
                (l->members[i].up && l->members[i].presence == OC_PRESENCE_FILLING);
    }
    return needs && l->count > 1;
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
    if (m->copied_generation != l->generation) {
        return OC_DUTY_COPY;
    }
    if (m->stop_by_ns != 0) {
        return OC_DUTY_NONE;
    }
    /* Hints may need the values of leftovers. */
    if (m->r->leftovers && oc_hints_next_member(m, 0, OC_OWED_UP) == 0) {
        return OC_DUTY_LEFTOVERS;
    }
    return OC_DUTY_REPAIR;
}
