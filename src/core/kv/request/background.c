/* When a background prefetch may read. It never joins the queue for the budgets, where it would
 * hold up the leases after it. It takes turns instead, each with a small reservation. */
#include "base/minmax.h"
#include "core/kv/request/private.h"

/* A tier's reads cannot be taken back, so a lease may have to share the tier with one turn. */
#define TURN_BYTES (UINT64_C(256) << 20)

static struct oc_kv_load *load_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_load, turn.link);
}

/* Together they use the part of a budget that is beyond the largest reservation of a lease. */
static uint64_t part_of(uint64_t budget) {
    return budget - oc_kv_admission_cap(budget);
}

uint64_t oc_kv_turn_bytes(uint64_t ceiling) {
    return oc_min(part_of(ceiling), TURN_BYTES);
}

/* ---- waiting for a turn ---- */

static bool follows_own_prefetch(const struct oc_kv_load *l) {
    for (struct oc_list *it = l->turn.link.prev; it != &l->requests->background; it = it->prev) {
        if (load_at(it)->lease->instance == l->lease->instance) {
            return true;
        }
    }
    return false;
}

/* A single block may be larger than the part. */
static bool part_has_room(const struct oc_kv_load *l) {
    uint64_t used = 0;

    oc_list_each (it, &l->requests->background) {
        used += load_at(it)->lease->bytes + load_at(it)->lease->reserved.manager;
    }
    return used == 0 ||
           used + l->queued.applicant.need.manager <= part_of(l->lease->manager->limit);
}

static bool leases_come_first(const struct oc_kv_load *l) {
    return l->requests->foreground_loads > 0 || !oc_kv_admission_fits(&l->queued.applicant);
}

static bool waits_until(struct oc_kv_load *l, uint64_t deadline_ns) {
    if (l->waiter->no_wait || oc_kv_requests_now(l->requests) >= deadline_ns) {
        return false;
    }
    oc_kv_wait_begin(l->requests, &l->turn.wait, OC_KV_SIGNAL_TURN, deadline_ns);
    return true;
}

/* False: it has the reservation that it will get, which may be none. */
static bool awaits_turn(struct oc_kv_load *l) {
    struct oc_kv_requests *r = l->requests;
    struct load_turn *turn = &l->turn;

    if (follows_own_prefetch(l) || !part_has_room(l)) {
        return waits_until(l, turn->deadline_ns);
    }
    turn->yield_until_ns = oc_min(turn->yield_until_ns, oc_kv_requests_now(r) + r->cfg.stall_ns);
    if (leases_come_first(l) && waits_until(l, turn->yield_until_ns)) {
        return true;
    }
    turn->overdue = leases_come_first(l);
    oc_kv_admission_grant(&r->admission, &l->queued.applicant);
    return false;
}

static void on_signal(struct oc_kv_wait *w) {
    struct oc_kv_load *l = OC_CONTAINER(w, struct oc_kv_load, turn.wait);

    if (!awaits_turn(l)) {
        l->queued.admitted(&l->queued);
    }
}

enum load_state oc_kv_turn_reserve(struct oc_kv_load *l) {
    struct oc_kv_requests *r = l->requests;
    struct oc_kv_applicant *a = &l->queued.applicant;

    a->need = a->measure(a);
    if (!l->needs_budget) { /* It only marks blocks as used, and ends within this call. */
        oc_kv_admission_grant(&r->admission, a);
        return LOAD_PLAN;
    }
    l->turn.yield_until_ns = l->turn.deadline_ns = oc_kv_requests_now(r) + r->cfg.timeout_ns;
    return awaits_turn(l) ? LOAD_QUEUED : LOAD_PLAN;
}

bool oc_kv_turn_yields(const struct oc_kv_load *l) {
    return l->background && !l->turn.overdue && l->lease->count > 0 &&
           l->requests->foreground_loads > 0;
}

/* ---- the loads that exist ---- */

void oc_kv_turn_init(struct oc_kv_load *l) {
    oc_kv_wait_init(&l->turn.wait, on_signal);
    if (l->background) {
        oc_list_push_back(&l->requests->background, &l->turn.link);
    } else if (l->kind != OC_KV_LOAD_LOOKUP) {
        l->requests->foreground_loads++;
    }
}

void oc_kv_turn_done(struct oc_kv_load *l) {
    if (l->kind == OC_KV_LOAD_LOOKUP) {
        return;
    }
    if (l->background) {
        oc_list_remove(&l->turn.link);
    } else {
        OC_CHECK(l->requests->foreground_loads > 0);
        l->requests->foreground_loads--;
    }
    oc_kv_requests_signal(l->requests, OC_KV_SIGNAL_TURN);
}
