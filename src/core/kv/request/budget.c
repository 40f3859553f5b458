/* How much of the query budgets a load asks for, and how long it waits for that. */
#include "base/minmax.h"
#include "core/kv/request/private.h"

/* A sliding lease loses little without a reservation, so it gives up so many times sooner. */
#define SLIDING_HASTE 4u
/* A part asks for no more after so many reservations in a row that brought nothing. */
#define FRUITLESS_RESERVATIONS 2u

/* A load that cannot have all it needs at once asks for the most that it can have. */
static uint64_t within(struct oc_kv_load *l, uint64_t need, uint64_t ceiling) {
    uint64_t most = oc_kv_admission_cap(ceiling);

    if (need > most && l->kind == OC_KV_LOAD_SLIDING) {
        most = ceiling / 2; /* which leaves room for others */
    } else if (l->background && l->needs_budget) {
        most = oc_kv_turn_bytes(ceiling);
    }
    for (const struct load_part *p = l->current; p < parts_end(l); p++) {
        most = oc_max(most, p->given.ns->block_bytes);
    }
    return oc_min(oc_min(need, most), oc_excess(ceiling, l->lease->bytes));
}

/* What a prefetch may still bring. With more than can be retained, it would evict its own blocks.
 */
static uint64_t prefetch_room(const struct oc_kv_load *l) {
    uint64_t most = oc_kv_store_share(l->requests->store, l->lease->share)->quota_bytes / 4 * 3;

    return oc_excess(most, l->passed_bytes + l->lease->bytes);
}

/* Adds what the part's found keys need. Returns whether they are all in the pool. */
static bool measure_part(const struct load_part *p, struct oc_kv_charge *need) {
    const struct oc_kv_namespace *ns = p->given.ns;
    struct oc_kv_keys keys = p->given.keys;
    bool resident = true;

    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->keys[i].found == OC_KV_NOWHERE) {
            continue;
        }
        const struct oc_kv_block *b = oc_kv_store_find(ns->store, ns, hash);
        if (b == NULL || b->state != OC_KV_SEALED) {
            resident = false;
        }
        if (b == NULL || b->leases == 0) {
            need->manager += ns->block_bytes;
        }
        need->instance += ns->block_bytes;
    }
    return resident;
}

static struct oc_kv_charge measure(struct oc_kv_applicant *a) {
    struct oc_kv_load *l = OC_CONTAINER(a, struct oc_kv_load, queued.applicant);
    const struct oc_kv_charge ceiling = oc_kv_lease_ceiling(l->lease);
    const struct load_part *last = continued_part(l);
    struct oc_kv_charge need = {0};

    /* These two can hit blocks in the pool without pinning them. */
    l->needs_budget = l->kind != OC_KV_LOAD_SLIDING && !l->background;
    for (const struct load_part *p = l->current; p < parts_end(l); p++) {
        if (!measure_part(p, &need)) {
            l->needs_budget = true;
        }
    }
    if (last != NULL && l->keys[l->key_count - 1].found != OC_KV_NOWHERE) {
        need.manager += last->given.beyond * last->given.ns->block_bytes;
        need.instance += last->given.beyond * last->given.ns->block_bytes;
    }
    if (l->passed_bytes > 0 && need.instance > prefetch_room(l)) {
        need.manager = need.instance = prefetch_room(l);
    }
    /* One that will be cut short anyway does not wait for the last eighth. */
    if (l->lease->count > 0 && (l->lease->bytes + need.manager > ceiling.manager ||
                                l->lease->bytes + need.instance > ceiling.instance)) {
        l->needs_budget = false;
    }
    return (struct oc_kv_charge){within(l, need.manager, ceiling.manager),
                                 within(l, need.instance, ceiling.instance)};
}

enum load_state oc_kv_load_reserve(struct oc_kv_load *l) {
    struct oc_kv_requests *r = l->requests;
    struct oc_kv_applicant *a = &l->queued.applicant;
    bool sliding = l->kind == OC_KV_LOAD_SLIDING;

    OC_CHECK(l->lease->manager != NULL && l->ending == LOAD_UNINTERRUPTED);
    oc_kv_queue_leave(r, a);
    *a = (struct oc_kv_applicant){.lease = l->lease, .measure = measure, .all_or_nothing = sliding};
    if (l->background) {
        return oc_kv_turn_reserve(l);
    }
    if (!oc_kv_queue_join(r, &l->queued)) {
        return LOAD_PLAN;
    }
    /* Without these limits, it gives up at its first turn. */
    if (l->needs_budget && !l->waiter->no_wait) {
        a->stall_ns = sliding ? r->cfg.stall_ns / SLIDING_HASTE : r->cfg.stall_ns;
        a->deadline_ns = a->joined_ns + r->cfg.timeout_ns;
    }
    return LOAD_QUEUED;
}

/* Releases a prefetch's blocks, and passes the next ones that are in the pool. */
static void advance_prefetch(struct oc_kv_load *l) {
    struct load_part *p = l->current;
    size_t resident = oc_kv_store_prefix(l->requests->store, p->given.ns, l->run.left.keys, NULL);

    for (size_t i = 0; i < resident; i++) {
        size_t place = list_next(&l->run.left);

        p->hits[place] = OC_KV_FROM_DRAM;
        p->keys[place].found = OC_KV_NOWHERE;
    }
    l->passed_bytes += l->lease->bytes + resident * p->given.ns->block_bytes;
    oc_kv_lease_release(l->lease, l->requests->store);
}

/* A background load does not wait for the budget that blocks in the pool would take. */
static bool can_advance(const struct oc_kv_load *l) {
    struct oc_kv_keys left = l->run.left.keys;
    const struct oc_kv_keys next = oc_kv_keys_take(&left, 1);

    if (l->lease->count > 0) {
        return true;
    }
    return l->background &&
           oc_kv_store_prefix(l->requests->store, l->current->given.ns, next, NULL) == 1;
}

bool oc_kv_load_renews_budget(struct oc_kv_load *l) {
    uint64_t block_bytes = l->current->given.ns->block_bytes;

    if (l->kind != OC_KV_LOAD_LEASE && l->kind != OC_KV_LOAD_PREFETCH) {
        return false;
    }
    if (l->kind == OC_KV_LOAD_PREFETCH && can_advance(l) && prefetch_room(l) >= block_bytes) {
        advance_prefetch(l);
        return true;
    }
    if (l->background) {
        return false;
    }
    const struct oc_kv_charge ceiling = oc_kv_lease_ceiling(l->lease);
    return !l->queued.applicant.gave_up && l->current->failures < FRUITLESS_RESERVATIONS &&
           l->lease->bytes + block_bytes <= oc_min(ceiling.manager, ceiling.instance);
}
