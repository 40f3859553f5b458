/* The machine's life, what operators ask of it, and the routing of clients' requests. */
#include <stdlib.h>

#include "base/hash.h"
#include "base/plant.h"
#include "core/replica/state.h"

#define REMOVE_AFTER_MS 600000u
#define PENDING_MAX     (1u << 19)

/* Our row for this run, from the journal's or as a new member's. */
static int start_self(struct oc_replica *r, const struct oc_replica_config *cfg) {
    struct oc_row row = r->self->row;
    bool known = row.birth != 0;

    row.id = cfg->id;
    row.addr = cfg->addr;
    row.zone = cfg->zone;
    row.tokens = cfg->tokens;
    row.wanted_factor = cfg->factor;
    row.presence = OC_PRESENCE_CATCHING_UP;
    row.handed = false;
    row.seq++;
    if (!known) {
        row.birth = oc_clock_read(r);
        row.voter = true;
        row.newcomer = cfg->empty;
        /* Values from before replication have one copy. */
        r->factor = cfg->empty ? cfg->factor : 1;
    }
    if (oc_fellow_set_row(r, r->self, &row) != 0) {
        return OC_E_EXHAUSTED;
    }
    if (row.role == OC_ROLE_REMOVED) {
        oc_self_rejoin(r);
        r->leftover_op = 0; /* it was drained, so it has nothing newer */
    }
    if (!known || r->incomplete || ((cfg->lost_writes || cfg->empty) && r->factor > 1)) {
        oc_self_fall_behind(r, OC_PRESENCE_FILLING);
    }
    if (known && r->factor > 1 && r->settled <= cfg->newest_stamp) {
        atomic_store(&r->recover_from, oc_greater(r->settled, 1));
    }
    oc_progress_start(r, known);
    return 0;
}

int oc_replica_new(const struct oc_replica_config *cfg, const struct oc_replica_env *env,
                   struct oc_replica **ret) {
    struct oc_replica *r = calloc(1, sizeof *r);

    if (r == NULL) {
        return OC_E_EXHAUSTED;
    }
    r->env = *env;
    r->cfg = *cfg;
    r->cfg.id = r->cfg.addr = r->cfg.zone = r->cfg.tokens = r->cfg.journal = OC_SPAN_EMPTY;
    r->cfg.remove_after_ms = cfg->remove_after_ms != 0 ? cfg->remove_after_ms : REMOVE_AFTER_MS;
    r->cfg.replace_after_ms =
        cfg->replace_after_ms != 0 ? cfg->replace_after_ms : cfg->heartbeat_timeout_ms;
    r->key = oc_seat_key(cfg->id);
    r->ticked_ns = oc_replica_now_ns(r);
    r->started_stamp = cfg->newest_stamp;
    (void)oc_clock_see(r, oc_greater(env->wall_ns(env->ctx) / OC_NS_PER_US << 8,
                                     cfg->newest_stamp)); /* there is nobody to tell yet */
    r->run = oc_clock_read(r);
    oc_map_init(&r->pending, PENDING_MAX, r->run);
    oc_list_init(&r->pending_list);
    oc_list_init(&r->purges);
    oc_list_init(&r->loans);
    r->fellows = (struct oc_fellow **)calloc(OC_PEERS_MAX, sizeof(struct oc_fellow *));
    r->loaded_held = calloc(1, sizeof *r->loaded_held); /* everything, since ever */
    r->loaded_count = 1;
    r->jobs = oc_jobs_new();
    r->heat = oc_heat_new();
    r->self = r->fellows != NULL ? oc_fellow_add(r, cfg->id, cfg->addr) : NULL;
    if (r->self != NULL && r->loaded_held != NULL && r->jobs != NULL && r->heat != NULL) {
        r->self->liveness = OC_PEER_UP;
        oc_journal_load(r, cfg->journal);
        (void)oc_clock_see(r, r->progress.own); /* likewise */
        if (start_self(r, cfg) == 0) {
            /* The last run may have granted leases until just now. */
            oc_fellows_each (f, r) {
                f->grant_ends_ns = r->ticked_ns + oc_lease_ns(r) / 4 * 5;
            }
            *ret = r;
            return 0;
        }
    }
    oc_replica_free(r);
    return OC_E_EXHAUSTED;
}

void oc_replica_close(struct oc_replica *r) {
    oc_replica_lock(r);
    if (r->layout != NULL && atomic_load(&r->recover_from) == 0) {
        r->settled = oc_lesser(oc_clock_read(r), oc_pending_oldest_stamp(r));
        /* Without this record the next start checks a few more writes. */
        (void)oc_journal_append(
            r, &(struct oc_journal_record){.settled = r->settled, .progress = r->progress.own});
    }
    atomic_store(&r->closed, true);
    atomic_store(&r->fresh_ns, 0);
    oc_replica_unlock(r);
}

void oc_replica_free(struct oc_replica *r) {
    if (r == NULL) {
        return;
    }
    oc_jobs_free(r->jobs);
    while (r->fellows != NULL && r->fellow_count > 0) {
        oc_fellow_delete(r, r->fellows[r->fellow_count - 1]);
    }
    oc_list_each_safe (it, next, &r->purges) {
        free(OC_CONTAINER(it, struct oc_purge, link));
    }
    if (r->layout != NULL) {
        oc_ref_put(&r->layout->ref);
    }
    oc_pending_free(r);
    oc_index_free(r->split.log);
    free(r->digest.sums);
    free(r->heat);
    free(r->loaded_held);
    free((void *)r->fellows);
    free(r);
}

void oc_replica_tick(struct oc_replica_io *io) {
    struct oc_replica *r = io->replica;

    oc_replica_lock(r);
    if (!r->closed) {
        uint64_t now_ns = oc_replica_now_ns(r);

        oc_lease_tick(io, now_ns);
        oc_journal_tick(r, now_ns);
    }
    oc_replica_unlock(r);
    oc_heat_tick(r->heat, oc_replica_now_ns(r));
    oc_jobs_run(io);
}

/* ---- membership and operators ---- */

/* The next tick acts on the change. */
static void unlock_and_wake(struct oc_replica *r) {
    r->env.wake(r->env.ctx);
    oc_replica_unlock(r);
}

void oc_replica_set_contacts(struct oc_replica *r, const struct oc_contact *contacts,
                             size_t count) {
    oc_replica_lock(r);
    oc_fellows_each (f, r) {
        f->in_ring = false;
    }
    for (size_t i = 0; i < count; i++) {
        struct oc_fellow *f = oc_fellow_add(r, contacts[i].id, contacts[i].addr);

        if (f == NULL || f == r->self) {
            continue;
        }
        f->in_ring = true;
        /* Hellos go to the ring's address: a member that moved cannot tell us if we moved too. */
        if (!oc_is_up(f) && !oc_span_equal(f->seat->addr, contacts[i].addr)) {
            struct oc_seat *seat =
                oc_seat_new(contacts[i].id, contacts[i].addr, OC_SPAN_EMPTY, OC_SPAN_EMPTY);

            oc_ref_put(f->moved_to != NULL ? &f->moved_to->ref : NULL);
            f->moved_to = seat;
        }
    }
    oc_fellows_each (f, r) {
        f->legacy = f->legacy && f->in_ring;
    }
    unlock_and_wake(r);
}

void oc_replica_move(struct oc_replica *r, struct oc_span addr, struct oc_span tokens) {
    oc_replica_lock(r);
    struct oc_row row = r->self->row;

    if (!oc_span_equal(row.addr, addr) || !oc_span_equal(row.tokens, tokens)) {
        row.addr = addr;
        row.tokens = tokens;
        row.seq++;
        (void)OC_COUNT(oc_fellow_set_row(r, r->self, &row) == 0);
    }
    unlock_and_wake(r);
}

int oc_replica_forget(struct oc_replica *r, struct oc_span id) {
    oc_replica_lock(r);
    struct oc_fellow *f = oc_fellow_find(r, oc_seat_key(id));
    int rc = f == NULL || !oc_is_member(f) ? OC_E_NOT_FOUND
             : f == r->self || oc_is_up(f) ? OC_E_PRECONDITION
                                           : 0;

    if (rc == 0) {
        oc_fellow_remove(r, f);
    }
    unlock_and_wake(r);
    return rc;
}

int oc_replica_drain(struct oc_replica *r) {
    int rc = OC_E_PRECONDITION;

    oc_replica_lock(r);
    oc_fellows_each (f, r) {
        rc = f != r->self && oc_is_up(f) && f->row.role != OC_ROLE_DRAINING ? 0 : rc;
    }
    r->drain_due = r->drain_due || rc == 0;
    unlock_and_wake(r);
    return rc;
}

void oc_replica_stop(struct oc_replica *r, uint64_t timeout_ms) {
    oc_replica_lock(r);
    r->stop_by_ns = oc_replica_now_ns(r) + timeout_ms * OC_NS_PER_MS + 1;
    if (r->self->row.role == OC_ROLE_REMOVED) {
        r->stop_by_ns = 1;
    }
    if (r->self->row.role == OC_ROLE_JOINING) {
        oc_self_changed(r); /* no member ends the join in the new view */
    }
    unlock_and_wake(r);
}

void oc_replica_set_writable(struct oc_replica *r, bool writable) {
    oc_replica_lock(r);
    r->unwritable = !writable;
    unlock_and_wake(r);
}

/* A node that ends its drain as it is cut off is the only one that knows of that. */
static bool is_view_shared(const struct oc_replica *r) {
    oc_fellows_each (f, r) {
        if (oc_is_member(f) && f->heard_view == r->view) {
            return true;
        }
    }
    return false;
}

static bool is_refilling(const struct oc_replica *r) {
    const struct oc_row *own = &r->self->row;
    uint32_t complete = 0;
    bool thin = false;

    if (r->layout == NULL || r->factor == 1 || own->role == OC_ROLE_REMOVED) {
        return false;
    }
    oc_fellows_each (f, r) {
        if (oc_is_member(f) && f->row.role != OC_ROLE_JOINING) {
            bool ready = oc_is_up(f) && f->row.presence == OC_PRESENCE_READY;

            complete += ready;
            thin = thin || !ready;
        }
    }
    /* A join cannot end while a member is down, and that member may be waiting for our readiness.
     */
    bool unfinished =
        own->presence != OC_PRESENCE_READY || (own->role == OC_ROLE_JOINING && r->layout->all_up);

    return unfinished && (thin || complete < r->factor);
}

void oc_replica_status(struct oc_replica *r, struct oc_replica_status *ret) {
    oc_replica_lock(r);
    const struct oc_row *row = &r->self->row;

    *ret = r->stats;
    ret->role = (enum oc_role)row->role;
    ret->presence = (enum oc_presence_state)row->presence;
    /* The other side's older values are there until it has been told of ours. */
    ret->hints += (r->leftover_op != 0 || r->split.disputed) && !r->fallback
                      ? oc_greater(r->split.count, 1)
                      : 0;
    ret->hint_bytes += r->split.bytes;
    ret->refilling = is_refilling(r);
    ret->aside = r->pace.aside;
    ret->pending_writes = r->pending.count;
    ret->copying = r->layout != NULL && r->copied_generation != r->layout->generation;
    ret->ready =
        r->layout != NULL &&
        (r->fallback || (oc_replica_is_fresh(r) && row->presence != OC_PRESENCE_CATCHING_UP &&
                         !(row->role == OC_ROLE_JOINING && row->newcomer)));
    /* A node that takes no more calls hears of no new view, which a write may need. */
    ret->stopped = atomic_load(&r->coordinating) == 0 &&
                   ((row->role == OC_ROLE_REMOVED && (r->stop_by_ns != 0 || is_view_shared(r))) ||
                    (row->presence == OC_PRESENCE_STOPPED && r->stop_by_ns != 0)) &&
                   (r->layout == NULL || (!r->layout_due && oc_view_is_known(r)));
    oc_replica_unlock(r);
}

uint64_t oc_replica_member_status(struct oc_replica *r, uint64_t key, bool *ret_suspect) {
    oc_replica_lock(r);
    const struct oc_fellow *f = oc_fellow_find(r, key);
    uint64_t hints = f != NULL ? f->hint_count : 0;

    *ret_suspect = f != NULL && oc_is_up(f) && (f->failed || f->silent_ns >= oc_lease_ns(r) / 4);
    oc_replica_unlock(r);
    return hints;
}

uint64_t oc_replica_member_flags(struct oc_replica *r, uint64_t key) {
    oc_replica_lock(r);
    const struct oc_fellow *f = oc_fellow_find(r, key);
    uint64_t flags = f != NULL && f->heard_view == r->view ? f->flags : 0;

    flags = f == r->self ? r->hello_flags : flags;
    oc_replica_unlock(r);
    return flags;
}

/* ---- routing ---- */

struct oc_layout *oc_replica_layout_ref(struct oc_replica *r) {
    oc_replica_lock(r);
    struct oc_layout *l = r->layout;

    if (l != NULL) {
        oc_ref_get(&l->ref);
    }
    oc_replica_unlock(r);
    return l;
}

struct oc_layout *oc_replica_layout(struct oc_replica_io *io) {
    struct oc_layout *old = io->layout;

    if (old == NULL || old->generation != atomic_load(&io->replica->generation)) {
        io->layout = oc_replica_layout_ref(io->replica);
        oc_ref_put(old != NULL ? &old->ref : NULL);
    }
    return io->layout;
}

/* In this order: a layout is published while nobody is fresh, and leases come after it. */
bool oc_replica_is_current(struct oc_replica *r, uint64_t generation) {
    return (oc_replica_is_fresh(r) || OC_PLANT(REPLICA_NO_LEASE)) &&
           atomic_load(&r->generation) == generation;
}

enum oc_way oc_replica_route(struct oc_replica_io *io, struct oc_span key, bool write,
                             struct oc_key_route *ret) {
    struct oc_replica *r = io->replica;
    const struct oc_layout *l = oc_replica_layout(io);
    struct oc_plan *plan = &ret->plan;

    if (l == NULL || l->fallback) {
        return l == NULL ? OC_WAY_WAIT : OC_WAY_FALLBACK;
    }
    oc_layout_plan(l, oc_fnv1a32(key), plan);
    ret->generation = l->generation;
    if (plan->primary == OC_NO_MEMBER || l->refusal != NULL) {
        return OC_WAY_NO_QUORUM;
    }
    if (plan->primary != l->self) {
        return OC_WAY_FORWARD;
    }
    if (!l->steady && !oc_plan_quorum(l, plan, plan->up)) {
        return OC_WAY_NO_QUORUM;
    }
    ret->since = oc_layout_since(l, plan->hash);
    if (!write) {
        return atomic_load(&r->fresh_ns) != 0 || OC_PLANT(REPLICA_NO_LEASE) ? OC_WAY_HERE
                                                                            : OC_WAY_WAIT;
    }
    /* The stamp is taken only when no member that is down can still write. */
    uint64_t now_ns = oc_replica_now_ns(r);
    bool may = now_ns < atomic_load(&r->fresh_ns) && now_ns >= atomic_load(&r->barrier_ns) &&
               (now_ns >= plan->write_after_ns || OC_PLANT(REPLICA_NO_LEASE_WAIT));

    return may ? OC_WAY_HERE : OC_WAY_WAIT;
}

uint64_t oc_replica_key(const struct oc_replica *r) {
    return r->key;
}

int oc_replica_check_forwarded(struct oc_replica *r, uint64_t from, uint64_t session) {
    oc_replica_lock(r);
    const struct oc_fellow *f = oc_fellow_find(r, from);
    int rc = 0;

    if (f != NULL && session < f->heard_session) {
        rc = OC_E_ABORTED;
    } else if (f != NULL && f->liveness == OC_PEER_DOWN && !oc_has_left(f)) {
        rc = OC_AGAIN;
    }
    oc_replica_unlock(r);
    return rc;
}

enum oc_way oc_replica_route_all(struct oc_replica_io *io) {
    const struct oc_layout *l = oc_replica_layout(io);

    if (l == NULL || l->fallback) {
        return l == NULL ? OC_WAY_WAIT : OC_WAY_FALLBACK;
    }
    if (!oc_layout_covers_all(l, 0)) {
        return OC_WAY_NO_QUORUM;
    }
    bool serves = l->self != OC_NO_MEMBER && l->members[l->self].up;

    return !serves || oc_replica_is_current(io->replica, l->generation) ? OC_WAY_HERE : OC_WAY_WAIT;
}

enum oc_verdict oc_replica_check_read(struct oc_replica_io *io, const struct oc_key_route *route,
                                      struct oc_span key, uint64_t stamp, uint64_t seq,
                                      uint64_t *ret_hold) {
    struct oc_replica *r = io->replica;
    struct oc_copy copy;
    bool invalid = stamp != 0 && (seq <= route->since || seq <= route->plan.doubt_seq);

    *ret_hold = invalid ? 0 : oc_pending_hold(r, key, stamp); /* first; see oc_pending_commit */
    if (!oc_replica_is_current(r, route->generation)) {
        return OC_READ_RETRY;
    }
    if (invalid) {
        return OC_READ_MISS;
    }
    if (stamp != 0) {
        return *ret_hold == 0 || oc_pending_await(r, key, stamp) ? OC_READ_SERVE : OC_READ_RETRY;
    }
    const struct oc_layout *l = oc_replica_layout(io);

    if (l->steady || l->self == OC_NO_MEMBER || !r->env.peek(r->env.ctx, key, &copy) ||
        copy.seq <= route->since) {
        return OC_READ_MISS;
    }
    /* A node that is READY may know a write by its hint while its coordinator is still at work. */
    bool settled = l->members[l->self].presence == OC_PRESENCE_READY &&
                   (l->factor < 3 || copy.stamp + OC_WRITE_TIME < oc_clock_peek(r));

    if (copy.kind == OC_COPY_DELETED || settled) {
        return OC_READ_MISS;
    }
    /* With majorities, a member that is up has the value; a miss would look like a lost write. */
    return l->factor >= 3 && l->members[l->self].presence == OC_PRESENCE_CATCHING_UP
               ? OC_READ_RETRY
               : OC_READ_ARRIVING;
}
