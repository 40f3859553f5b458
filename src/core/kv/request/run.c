/* Brings the keys that the survey has found into the lease, part by part and run by run. Blocks
 * move while a load waits, so each missing one is asked of every tier, wherever it was found. */
#include "base/minmax.h"
#include "core/kv/pooling/loans.h"
#include "core/kv/request/private.h"

#define BATCH_BLOCKS 128u
/* A part is given up after so many runs in a row that brought nothing. */
#define FAILURES_MAX 8u

/* ---- choosing a run ---- */

/* The keys that were found and not leased become misses. */
static enum load_state end_part(struct oc_kv_load *l, enum oc_kv_reason why) {
    struct load_part *p = l->current++;

    for (size_t i = 0; i < p->given.keys.count; i++) {
        if (p->keys[i].found != OC_KV_NOWHERE) {
            p->keys[i].why = (uint8_t)why;
        }
    }
    return LOAD_PLAN;
}

/* OC_KV_NOWHERE if no key is left. */
static enum oc_kv_where nearest_source(const struct load_part *p) {
    enum oc_kv_where nearest = OC_KV_NOWHERE;

    for (size_t i = 0; i < p->given.keys.count; i++) {
        enum oc_kv_where found = p->keys[i].found;

        if (found != OC_KV_NOWHERE && (nearest == OC_KV_NOWHERE || found < nearest)) {
            nearest = found;
        }
    }
    return nearest;
}

static bool shares_holder(struct oc_kv_load *l, enum oc_kv_where source, struct oc_span hash,
                          struct oc_kv_uuid *holder) {
    for (size_t i = 0; i < l->tier_count; i++) {
        struct oc_kv_tier *t = l->tiers[i].tier;

        if (t->ops->source == source && t->ops->shares_holder != NULL) {
            return t->ops->shares_holder(t, l->current->given.ns, hash, holder);
        }
    }
    return true;
}

/* A chain is one run, and so is a part that will read no more. Any other has one for each tier,
 * nearest first, and for each holder. */
static struct load_list choose_run(struct oc_kv_load *l) {
    const struct load_part *p = l->current;
    struct oc_kv_keys keys = p->given.keys;
    enum oc_kv_where nearest = nearest_source(p);
    struct oc_kv_uuid holder = {0};
    bool whole = p->given.chain || l->ending != LOAD_UNINTERRUPTED;

    lists_clear(l);
    struct load_list list = list_begin(l);
    for (size_t i = 0; nearest != OC_KV_NOWHERE && keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        enum oc_kv_where found = p->keys[i].found;

        if (found != OC_KV_NOWHERE &&
            (whole || (found == nearest && shares_holder(l, found, hash, &holder)))) {
            list_add(l, &list, i, hash);
        }
    }
    return list;
}

enum load_state oc_kv_load_plan(struct oc_kv_load *l) {
    const struct load_part *p = l->current;

    if (p == parts_end(l)) {
        return LOAD_FINISH;
    }
    if (l->ending == LOAD_CANCELLED) {
        return end_part(l, OC_KV_CANCELLED);
    }
    const struct load_list list = choose_run(l);
    if (list.keys.count == 0) {
        l->current++;
        return LOAD_PLAN;
    }
    size_t first = list.places[0];
    l->run =
        (struct load_run){.left = list, .origin = p->keys[first].found, .sequence = UINT64_MAX};
    if (is_linked(p) && first > 0) {
        l->run.parent = oc_kv_keys_first(keys_from(p, first - 1));
    }
    return LOAD_LEASE;
}

void oc_kv_load_stop_reading(struct oc_kv_load *l) {
    for (size_t i = 0; i < l->tier_count; i++) {
        oc_kv_tier_cancel(l->tiers[i].tier, &l->tiers[i].read);
    }
}

static bool lease_resident(struct oc_kv_load *l);

/* Only a chain ends at the first key that has not arrived by the deadline. */
static enum load_state end_late_part(struct oc_kv_load *l) {
    const struct load_part *p = l->current;

    if (!p->given.chain) {
        l->run.left = choose_run(l);
        while (lease_resident(l) && l->run.left.keys.count > 0) {
            (void)list_next(&l->run.left); /* end_part gives it its reason */
        }
    }
    if (l->ending == LOAD_LATE && l->run.origin == OC_KV_FROM_PEER &&
        l->requests->pooling != NULL) {
        uint64_t late = 0;

        for (size_t i = 0; i < p->given.keys.count; i++) {
            if (p->keys[i].found != OC_KV_NOWHERE) {
                late++;
            }
        }
        oc_kv_pooling_note_late(l->requests->pooling, late * p->given.ns->block_bytes);
    }
    return end_part(l, interruption_of(l));
}

/* `why` is the reason for the first key that is left. */
static enum load_state end_run(struct oc_kv_load *l, enum oc_kv_reason why) {
    struct load_part *p = l->current;

    oc_kv_load_stop_reading(l);
    oc_kv_sample_end(l);
    p->failures = l->run.leased > 0 ? 0 : p->failures + 1;
    if (l->ending != LOAD_UNINTERRUPTED) {
        return end_late_part(l);
    }
    if (l->run.left.keys.count == 0) {
        return LOAD_PLAN;
    }
    if (why == OC_KV_BUDGET && oc_kv_load_renews_budget(l)) {
        return LOAD_RESERVE;
    }
    if (oc_kv_is_limit(why) || p->given.chain || p->failures >= FAILURES_MAX ||
        p->given.ns->dropped) {
        return end_part(l, why);
    }
    p->keys[list_next(&l->run.left)] =
        (struct load_key){.found = OC_KV_NOWHERE, .why = (uint8_t)why};
    return oc_kv_load_relocate(l);
}

/* ---- the pool ---- */

enum oc_kv_where oc_kv_load_take(struct oc_kv_lease *lease, struct oc_kv_block *b,
                                 struct oc_span parent) {
    if (!oc_kv_lease_add(lease, b->ns->store, b)) {
        return OC_KV_NOWHERE;
    }
    if (parent.len > 0) {
        oc_kv_block_follow(b, parent);
    }
    oc_kv_block_begin_use(b);
    oc_kv_block_keep(b);
    return oc_kv_block_take_source(b);
}

/* Leases the run's leading keys that are in the pool. False if the lease has no room for one. */
static bool lease_resident(struct oc_kv_load *l) {
    struct oc_kv_block *blocks[BATCH_BLOCKS];
    struct load_part *p = l->current;
    struct load_run *run = &l->run;
    size_t count;

    do {
        struct oc_kv_keys rest = run->left.keys;

        count = oc_kv_store_prefix(l->requests->store, p->given.ns,
                                   oc_kv_keys_take(&rest, BATCH_BLOCKS), blocks);
        for (size_t i = 0; i < count; i++) {
            enum oc_kv_where source = oc_kv_load_take(l->lease, blocks[i], run->parent);

            if (source == OC_KV_NOWHERE) {
                return false;
            }
            if (source == OC_KV_FROM_DRAM && blocks[i]->sequence > run->sequence) {
                source = run->origin;
            }
            if (source != OC_KV_FROM_DRAM) {
                l->lease->time.read_bytes += p->given.ns->block_bytes;
            }
            if (is_linked(p)) {
                run->parent = oc_kv_keys_first(run->left.keys);
            }
            size_t place = list_next(&run->left);
            p->hits[place] = (uint8_t)source;
            p->keys[place].found = OC_KV_NOWHERE;
            run->leased++;
            run->give_up_ns = 0;
        }
    } while (count == BATCH_BLOCKS);
    return true;
}

/* ---- room ---- */

/* How many blocks it may read before more have moved out. It waits only for a key that exists. */
static uint64_t paced_blocks(struct oc_kv_load *l, struct oc_kv_tier *t) {
    const struct oc_kv_namespace *ns = l->current->given.ns;
    struct load_run *run = &l->run;

    if (run->leased >= run->paced_end) {
        bool exists = t->ops->find(t, ns, oc_kv_keys_first(run->left.keys)) == OC_KV_NO_MISS;

        run->pace.restores = true;
        oc_kv_pooling_pace(l->requests->pooling, ns, run->left.keys.count, exists,
                           oc_kv_requests_now(l->requests), &run->pace);
        run->paced_end = run->leased + run->pace.blocks;
    }
    return run->paced_end - run->leased;
}

/* Whether the next block would fit if other requests unpinned theirs. */
static bool others_hold_room(const struct oc_kv_load *l) {
    const struct oc_kv_store *store = l->requests->store;
    const struct oc_kv_namespace *ns = l->current->given.ns;
    uint64_t capacity = oc_kv_requests_pool_bytes(l->requests, ns->share);
    uint64_t own_bytes = 0;

    for (size_t i = 0; i < l->lease->count; i++) {
        if (!l->lease->blocks[i]->retained) {
            own_bytes += l->lease->blocks[i]->extent.bytes;
        }
    }
    return oc_kv_store_stats(store)->referenced_bytes - oc_kv_store_stats(store)->retained_bytes >
               own_bytes &&
           own_bytes + oc_kv_pool_bytes(ns) <= capacity;
}

static bool awaits_unpin(struct oc_kv_load *l) {
    uint64_t now_ns = oc_kv_requests_now(l->requests);

    if (l->run.give_up_ns == 0) {
        l->run.give_up_ns = now_ns + l->requests->cfg.stall_ns;
    }
    /* A sliding lease reads the rest during its restore. */
    if (l->kind == OC_KV_LOAD_SLIDING || l->kind == OC_KV_LOAD_REST || l->waiter->no_wait ||
        now_ns >= l->run.give_up_ns || !others_hold_room(l)) {
        return false;
    }
    oc_kv_wait_begin(l->requests, &l->wait, OC_KV_SIGNAL_UNPIN, l->run.give_up_ns);
    oc_kv_load_stop_reading(l);
    return true;
}

/* ---- the tiers ---- */

/* Local tiers come first. Of the others, a run stays with one for as long as that has its keys,
 * which saves asking the nearer ones before each read. Returns the number of tiers. */
static size_t order_tiers(struct oc_kv_load *l, struct load_tier *ret[OC_KV_TIERS_MAX]) {
    struct load_tier *later[OC_KV_TIERS_MAX];
    size_t count = 0, later_count = 0;

    for (struct load_tier *t = l->tiers; t < l->tiers + l->tier_count; t++) {
        if (oc_kv_tier_is_local(t->tier) || t->tier->ops->source == l->run.origin) {
            ret[count++] = t;
        } else {
            later[later_count++] = t;
        }
    }
    for (size_t i = 0; i < later_count; i++) {
        ret[count++] = later[i];
    }
    return count;
}

/* LOAD_LEASE if the tier cannot bring the next key. */
static enum load_state read_from(struct oc_kv_load *l, struct load_tier *t, uint64_t max_blocks) {
    const struct oc_kv_tier_ops *ops = t->tier->ops;
    uint64_t sequence = oc_kv_store_sequence(l->requests->store);
    enum load_state next = LOAD_READING;

    /* The caller of a prefetch may allow more time than a tier gives to a query. */
    if (l->reads_began_ns == 0 || l->kind == OC_KV_LOAD_PREFETCH) {
        l->reads_began_ns = oc_kv_requests_now(l->requests);
    }
    t->read.spent_ns = oc_kv_requests_now(l->requests) - l->reads_began_ns;
    t->read.no_wait = l->waiter->no_wait;
    max_blocks = oc_kv_watch_limit(l, t->tier, max_blocks);
    if (ops->waits_for_moves && !oc_kv_loans_expected(l->requests->pooling)) {
        max_blocks = oc_min(max_blocks, paced_blocks(l, t->tier));
    }
    if (max_blocks == 0) {
        oc_kv_load_stop_reading(l); /* some of its own keys may move meanwhile */
        oc_kv_wait_for_moves(l->requests, &l->wait, &l->run.pace);
        next = LOAD_AWAITING_MOVES;
    } else if (!oc_kv_tier_read(t->tier, l->current->given.ns, l->run.left.keys, max_blocks,
                                &t->read)) {
        return LOAD_LEASE;
    }
    l->run.reading = ops->source;
    if (!oc_kv_tier_is_local(t->tier)) {
        l->run.sequence = oc_min(l->run.sequence, sequence);
        l->run.origin = ops->source;
    }
    return next;
}

/* A failed first attempt says nothing about the speed of the next, on this tier or another. */
static void forget_failed_attempt(struct oc_kv_load *l, const struct load_tier *t) {
    if (oc_kv_is_failure(t->read.miss) && l->lease->time.read_bytes == 0) {
        l->lease->time.read_ns = 0;
        l->run.sample.earlier_ns = 0;
    }
}

static enum load_state read_next(struct oc_kv_load *l, uint64_t max_blocks) {
    struct load_tier *order[OC_KV_TIERS_MAX];
    size_t count = order_tiers(l, order), asked = 0;
    enum oc_kv_reason why = OC_KV_NOT_CACHED;

    while (asked < count && why != OC_KV_POOL_FULL) {
        struct load_tier *t = order[asked++];
        enum load_state next = read_from(l, t, max_blocks);

        forget_failed_attempt(l, t);
        if (next != LOAD_LEASE) {
            return next;
        }
        if (oc_kv_is_failure(t->read.miss)) {
            why = oc_kv_tier_reason(t->tier, t->read.miss);
            l->read.has_failed = true;
        }
    }
    if (why == OC_KV_POOL_FULL && awaits_unpin(l)) {
        return LOAD_AWAITING_UNPIN;
    }
    for (size_t i = 0; i < asked; i++) {
        note_tier_miss(order[i], order[i]->read.miss);
    }
    return end_run(l, why);
}

enum load_state oc_kv_load_lease(struct oc_kv_load *l) {
    const struct oc_kv_namespace *ns = l->current->given.ns;

    OC_CHECK(l->run.left.keys.count > 0 && l->ending != LOAD_CANCELLED);
    if (!lease_resident(l)) {
        return end_run(l, OC_KV_BUDGET);
    }
    if (l->run.left.keys.count == 0 || l->tier_count == 0 || ns->dropped ||
        l->ending != LOAD_UNINTERRUPTED) {
        return end_run(l, OC_KV_NOT_CACHED);
    }
    uint64_t room = oc_kv_lease_room(l->lease, ns->block_bytes);
    if (room == 0 || oc_kv_turn_yields(l)) {
        return end_run(l, OC_KV_BUDGET);
    }
    return read_next(l, oc_kv_sample_limit(l, room));
}
