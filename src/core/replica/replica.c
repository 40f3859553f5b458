/* The machine's life, and the routing of clients' requests. */
#include <stdlib.h>

#include "base/hash.h"
#include "base/plant.h"
#include "core/replica/members.h"

#define REMOVE_AFTER_MS 600000u
#define PENDING_MAX     (1u << 19)

int oc_replica_new(const struct oc_replica_config *cfg, const struct oc_replica_env *env,
                   struct oc_replica **ret) {
    struct oc_replica *r = calloc(1, sizeof *r);

    if (r == NULL) {
        return OC_E_EXHAUSTED;
    }
    r->env = *env;
    r->cfg = *cfg;
    r->cfg.id = r->cfg.addr = r->cfg.zone = r->cfg.tokens = r->cfg.journal = r->cfg.vote =
        OC_SPAN_EMPTY;
    r->cfg.remove_after_ms = cfg->remove_after_ms != 0 ? cfg->remove_after_ms : REMOVE_AFTER_MS;
    r->cfg.replace_after_ms =
        cfg->replace_after_ms != 0 ? cfg->replace_after_ms : cfg->heartbeat_timeout_ms;
    r->key = oc_seat_key(cfg->id);
    r->ticked_ns = oc_replica_now_ns(r);
    r->fence = 1;
    r->started_stamp = cfg->newest_stamp;
    (void)oc_clock_see(
        r, oc_max(oc_clock_wall(r), cfg->newest_stamp)); /* there is nobody to tell yet */
    oc_map_init(&r->pending, PENDING_MAX, oc_clock_peek(r));
    oc_list_init(&r->pending_list);
    oc_list_init(&r->purges);
    oc_list_init(&r->loans);
    r->jobs = oc_jobs_new();
    r->heat = oc_heat_new();
    if (r->jobs == NULL || r->heat == NULL || oc_members_open(r, cfg) != 0) {
        oc_replica_free(r);
        return OC_E_EXHAUSTED;
    }
    *ret = r;
    return 0;
}

void oc_replica_close(struct oc_replica *r) {
    oc_replica_lock(r);
    oc_members_close(r->members);
    atomic_store(&r->closed, true);
    atomic_store(&r->fresh_ns, 0);
    oc_replica_unlock(r);
}

void oc_replica_free(struct oc_replica *r) {
    if (r == NULL) {
        return;
    }
    oc_jobs_free(r->jobs);
    oc_members_free(r->members);
    oc_list_each_safe (it, next, &r->purges) {
        free(OC_CONTAINER(it, struct oc_purge, link));
    }
    if (r->layout != NULL) {
        oc_ref_put(&r->layout->ref);
    }
    oc_pending_free(r);
    oc_room_reset(r);
    free(r->digest.sums);
    free(r->heat);
    free(r);
}

void oc_replica_check(struct oc_replica *r) {
    oc_members_check(r->members);
    OC_CHECK(r->layout != NULL || r->fresh_ns == 0);
    OC_CHECK(r->pending.count == r->pending_total);
    OC_CHECK((r->pending.count == 0) == (r->pending_bytes == 0));
    OC_CHECK((r->purge_count == 0) == oc_list_empty(&r->purges));
}

void oc_replica_tick(struct oc_replica_io *io) {
    struct oc_replica *r = io->replica;

    oc_replica_lock(r);
    if (!r->closed) {
        oc_members_tick(r->members, io);
        oc_room_tick(r);
    }
    oc_replica_unlock(r);
    oc_heat_tick(r->heat, oc_replica_now_ns(r));
    oc_jobs_run(io);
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

/* A primary refuses the writes of a node that has been put out, which one without leases may be. */
static bool may_forward_writes(struct oc_replica *r, const struct oc_layout *l) {
    return l->self == OC_NO_MEMBER || l->members[l->self].presence == OC_PRESENCE_STOPPED ||
           oc_replica_is_fresh(r);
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
        return l->refusal != NULL ? OC_WAY_REFUSE : OC_WAY_WAIT;
    }
    if (plan->primary != l->self) {
        return !write || may_forward_writes(r, l) ? OC_WAY_FORWARD : OC_WAY_WAIT;
    }
    ret->since = oc_layout_since(l, plan->hash);
    ret->trusted_after = oc_layout_trusted_after(l, plan, OC_USE_SERVE);
    if (!write) {
        return atomic_load(&r->fresh_ns) != 0 || OC_PLANT(REPLICA_NO_LEASE) ? OC_WAY_HERE
                                                                            : OC_WAY_WAIT;
    }
    /* The stamp is taken only when no member that is down can still write. */
    uint64_t now_ns = oc_replica_now_ns(r);
    bool may = now_ns < atomic_load(&r->fresh_ns) && now_ns >= atomic_load(&r->barrier_ns) &&
               now_ns >= plan->write_after_ns && !atomic_load(&r->open_writes.closed);

    return may ? OC_WAY_HERE : OC_WAY_WAIT;
}

bool oc_replica_is_overtaken(struct oc_replica_io *io, struct oc_span key, uint64_t sent_at) {
    struct oc_replica *r = io->replica;
    uint64_t late_us = oc_excess(oc_clock_peek(r), sent_at) >> 8;
    struct oc_copy own;

    return late_us > oc_lease_ms(r, io->layout->factor) * 1000 / 2 &&
           r->env.peek(r->env.ctx, key, &own) && own.stamp > sent_at;
}

uint64_t oc_replica_clock(struct oc_replica *r) {
    return oc_clock_peek(r);
}

uint64_t oc_replica_key(const struct oc_replica *r) {
    return r->key;
}

enum oc_way oc_replica_route_all(struct oc_replica_io *io) {
    const struct oc_layout *l = oc_replica_layout(io);

    if (l == NULL || l->fallback) {
        return l == NULL ? OC_WAY_WAIT : OC_WAY_FALLBACK;
    }
    if (l->refusal != NULL || l->epoch == 0) {
        return l->refusal != NULL ? OC_WAY_REFUSE : OC_WAY_WAIT;
    }
    bool serves = l->self != OC_NO_MEMBER && l->members[l->self].up;

    return !serves || oc_replica_is_current(io->replica, l->generation) ? OC_WAY_HERE : OC_WAY_WAIT;
}

enum oc_verdict oc_replica_check_read(struct oc_replica_io *io, const struct oc_key_route *route,
                                      struct oc_span key, uint64_t stamp, uint64_t seq,
                                      uint64_t *ret_hold) {
    struct oc_replica *r = io->replica;
    struct oc_copy copy;
    bool invalid = stamp != 0 && seq <= route->trusted_after;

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
    /* No value follows a marker that has outlasted a catch-up, unless its coordinator is still at
     * work. */
    bool settled =
        (l->members[l->self].presence == OC_PRESENCE_READY || copy.seq <= l->ready_seq) &&
        (l->factor < 3 || copy.stamp + OC_WRITE_TIME < oc_clock_peek(r));

    if (copy.kind == OC_COPY_DELETED || settled) {
        return OC_READ_MISS;
    }
    /* With three copies, a member that is up should have the value. */
    return l->factor >= 3 && l->members[l->self].presence == OC_PRESENCE_CATCHING_UP
               ? OC_READ_RETRY
               : OC_READ_ARRIVING;
}
