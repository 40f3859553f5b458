/* The engines. A request asks for a chain, restores what it got, holds its lease for a while, and
 * may then save the rest. */
#include <stdlib.h>

#include "sim.h"

#define RESTORE_MS  500u /* for a restore that begins after the deadline */
#define LONG_CHAINS 400u /* the first of the chains that nobody asks for */

/* An engine's memory for some blocks of a chain. */
struct sim_buffer {
    struct oc_kv_waiter waiter; /* of a save */
    struct oc_kv_region region;
    struct oc_kv_piece pieces[SIM_SLOTS_MAX];
    struct oc_kv_target target;
    _Atomic uint32_t writers, reading;
    uint32_t ids[SIM_CHAIN_MAX];
};

struct oc_kv_keys sim_keys(struct sim_keys *k, unsigned chain, size_t first, size_t end) {
    OC_CHECK(chain / SIM_NAMESPACES <= UINT8_MAX && first <= end && end <= SIM_CHAIN_MAX);
    for (size_t i = first; i < end; i++) {
        k->lengths[i] = 2;
        k->hashes[i][0] = (uint8_t)(chain / SIM_NAMESPACES);
        k->hashes[i][1] = (uint8_t)i;
    }
    return (struct oc_kv_keys){k->lengths + first, k->hashes[first], end - first};
}

static struct sim_buffer *buffer_new(const struct oc_kv_namespace *ns, size_t count) {
    struct sim_buffer *b = sim_alloc(sizeof *b);

    b->region.refs = 1;
    b->region.shm.bytes = count * ns->block_bytes;
    b->region.shm.base = malloc(b->region.shm.bytes);
    OC_CHECK(b->region.shm.base != NULL);
    for (uint32_t i = 0; i < ns->slot_count; i++) {
        b->pieces[i] =
            (struct oc_kv_piece){&b->region, ns->slot_offsets[i],
                                 ns->slot_offsets[i + 1] - ns->slot_offsets[i], ns->block_bytes};
    }
    for (uint32_t i = 0; i < count; i++) {
        b->ids[i] = i;
    }
    b->target = (struct oc_kv_target){.pieces = b->pieces,
                                      .piece_count = ns->slot_count,
                                      .slot_count = ns->slot_count,
                                      .writers = &b->writers};
    return b;
}

static void buffer_free(struct sim_buffer *b) {
    free(b->region.shm.base);
    free(b);
}

static void on_saved(struct oc_kv_waiter *w, struct oc_kv_result result) {
    (void)result;
    buffer_free(OC_CONTAINER(w, struct sim_buffer, waiter));
}

void sim_engine_save_slots(struct sim_manager *m, struct sim_save save) {
    const unsigned chain = save.chain;
    const size_t first = save.first, end = save.end;
    struct oc_kv_namespace *ns = m->namespaces[chain % SIM_NAMESPACES];
    struct sim_buffer *b = buffer_new(ns, end - first);
    struct sim_keys k;
    uint8_t lengths[SIM_CHAIN_MAX];

    (void)sim_keys(&k, chain, 0, end); /* the parents too */
    for (size_t i = first; i < end; i++) {
        sim_fill(ns, k.hashes[i], b->region.shm.base + (i - first) * ns->block_bytes);
        lengths[i] = i > 0 && !save.unlinked ? 2 : 0;
    }
    b->target.pieces += save.first_slot;
    b->target.first_slot = save.first_slot;
    b->target.piece_count = b->target.slot_count = save.slot_count;
    b->waiter.done = on_saved;
    oc_kv_cache_save(
        &m->kv.cache,
        (struct oc_kv_save_request){
            ns, sim_keys(&k, chain, first, end),
            (struct oc_kv_keys){lengths + first, k.hashes[first - (first > 0)], end - first}, NULL},
        &b->target, b->ids, &b->waiter);
}

void sim_engine_save(struct sim_manager *m, unsigned chain, size_t first, size_t end) {
    uint32_t slots = m->namespaces[chain % SIM_NAMESPACES]->slot_count;

    /* The last saves before a stop must reach the manager before it leaves. */
    if (sim.ranks && !m->kv.stopping) {
        sim_ranks_save(m, chain, first, end);
    } else {
        sim_engine_save_slots(m, (struct sim_save){chain, first, end, .slot_count = slots});
    }
}

/* ---- requests ---- */

static void check_lease(const struct sim_request *r) {
    for (size_t i = 0; i < r->lease.count; i++) {
        sim_check_bytes(r->manager, r->lease.blocks[i]);
    }
}

static void request_end(struct sim_request *r) {
    struct sim_manager *m = r->manager;

    check_lease(r);
    if (r->query.saves && r->prefix < r->query.length) {
        sim_engine_save(m, r->query.chain, r->prefix, r->query.length);
    }
    oc_kv_slider_end(&r->lease);
    oc_kv_lease_release(&r->lease, m->kv.cache.store);
    oc_timer_done(&r->deadline);
    oc_timer_done(&r->next);
    oc_list_remove(&r->link);
    oc_kv_namespace_unref(m->kv.cache.store, r->ns);
    free(r);
}

static void finish(struct sim_request *r) {
    r->state = SIM_HOLDING;
    oc_timer_stop(&r->deadline);
    if (r->query.finished != NULL) {
        r->query.finished(r);
    }
    OC_CHECK(oc_timer_start(&r->next, r->query.hold_ms, 0) == 0);
}

static size_t first_restored(const struct sim_request *r) {
    return r->query.own_blocks < r->prefix ? r->query.own_blocks : 0;
}

static void on_restored(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct sim_request *r = OC_CONTAINER(w, struct sim_request, waiter);
    struct sim_keys k;

    r->restored = first_restored(r) + result.blocks;
    (void)sim_keys(&k, r->query.chain, first_restored(r), r->restored);
    for (size_t i = 0; i < result.blocks; i++) {
        sim_check_block(r->ns, k.hashes[first_restored(r) + i],
                        r->buffer->region.shm.base + i * r->ns->block_bytes);
    }
    if (r->restored < r->prefix && r->query.kind != SIM_SLIDING && !r->ns->dropped) {
        sim_fail(SIM_PINNED, "it restored %zu of %zu leased blocks", result.blocks, r->prefix);
    }
    buffer_free(OC_TAKE(r->buffer));
    finish(r);
}

static void on_next(struct oc_timer *timer) {
    struct sim_request *r = OC_CONTAINER(timer, struct sim_request, next);
    struct sim_keys k;

    if (r->state == SIM_HOLDING) {
        request_end(r);
        return;
    }
    OC_CHECK(oc_timer_running(&r->deadline) || oc_timer_start(&r->deadline, RESTORE_MS, 0) == 0);
    r->buffer = buffer_new(r->ns, r->prefix);
    r->waiter = (struct oc_kv_waiter){.done = on_restored};
    oc_kv_cache_restore(&r->manager->kv.cache, r->ns,
                        sim_keys(&k, r->query.chain, first_restored(r), r->prefix),
                        &r->buffer->target, r->buffer->ids, &r->buffer->reading, &r->waiter);
}

/* The lease has each hit once, or for a sliding one some of them. */
static void check_hits(const struct sim_request *r, struct oc_kv_result result) {
    bool seen[2 * SIM_CHAIN_MAX] = {0};

    for (size_t i = 0; i < r->lease.count; i++) {
        const struct oc_kv_block *b = r->lease.blocks[i];
        const uint8_t *hash = oc_kv_block_hash(b).p;
        size_t place = hash[1] + (b->ns == r->ns ? 0 : r->query.length);

        if (hash[0] != r->query.chain / SIM_NAMESPACES || place >= r->asked || seen[place] ||
            (b->ns == r->ns ? place != i || i >= r->prefix
                            : result.sources[place] == OC_KV_NOWHERE)) {
            sim_fail(SIM_BYTES, "a lease has another block than was asked for");
        }
        seen[place] = true;
    }
    if (r->lease.count != result.blocks && (r->query.kind != SIM_SLIDING || !r->lease.slider)) {
        sim_fail(SIM_COUNTED, "%zu hits, but %zu leased blocks", result.blocks, r->lease.count);
    }
}

static void on_answer(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct sim_request *r = OC_CONTAINER(w, struct sim_request, waiter);

    OC_CHECK(r->state == SIM_ASKING);
    if (r->query.kind == SIM_PREFETCH) {
        check_lease(r);
        oc_kv_lease_release(&r->lease, r->manager->kv.cache.store);
        finish(r);
        return;
    }
    r->state = SIM_RESTORING;
    r->hits = result.blocks;
    r->miss = result.miss;
    r->prefix = result.sources == NULL ? result.blocks : 0;
    while (result.sources != NULL && r->prefix < r->query.length &&
           result.sources[r->prefix] != OC_KV_NOWHERE) {
        r->prefix++;
    }
    if (r->query.kind != SIM_LOOKUP) {
        if (!r->ns->dropped) { /* then its leased blocks are misses */
            check_hits(r, result);
        }
        check_lease(r);
        sim.asked_blocks += r->asked;
        sim.hit_blocks += r->hits;
        sim.leased_blocks += r->lease.count;
        sim_check_counts();
    }
    if (r->query.kind == SIM_LOOKUP || r->prefix == 0) {
        finish(r);
    } else {
        OC_CHECK(oc_timer_start(&r->next, 0, 0) == 0);
    }
}

static void on_deadline(struct oc_timer *timer) {
    struct sim_request *r = OC_CONTAINER(timer, struct sim_request, deadline);

    oc_kv_waiter_interrupt(&r->waiter, r->query.cancels ? OC_KV_CANCELLED : OC_KV_DEADLINE);
    if (r->state == SIM_ASKING) {
        sim_fail(SIM_WHOLE, "a query has no answer at its deadline");
    }
}

void sim_vary_sliding(struct sim_query *q) {
    if (q->kind == SIM_SLIDING) {
        q->overlaps = q->length % 4 != 0;
        q->own_blocks = q->length % 3 == 0 ? q->length / 2 : 0;
    }
}

void sim_engine_ask(struct sim_manager *m, struct sim_query query) {
    static const enum oc_kv_load_kind kinds[] = {[SIM_PREFIX] = OC_KV_LOAD_LEASE,
                                                 [SIM_SET] = OC_KV_LOAD_LEASE,
                                                 [SIM_SLIDING] = OC_KV_LOAD_SLIDING,
                                                 [SIM_LOOKUP] = OC_KV_LOAD_LOOKUP,
                                                 [SIM_PREFETCH] = OC_KV_LOAD_PREFETCH};
    struct sim_request *r = sim_alloc(sizeof *r);
    struct sim_keys k;
    const struct oc_kv_keys keys = sim_keys(&k, query.chain, 0, query.length);
    const struct oc_kv_set_part parts[] = {
        {.ns = m->namespaces[query.chain % SIM_NAMESPACES], .keys = keys, .chain = true},
        {.ns = m->namespaces[(query.chain + 1) % SIM_NAMESPACES], .keys = keys}};
    size_t part_count = query.kind == SIM_SET ? 2 : 1;

    *r = (struct sim_request){
        .manager = m,
        .query = query,
        .ns = parts[0].ns,
        .waiter = {.done = on_answer,
                   .kind = kinds[query.kind],
                   .no_wait = query.no_wait,
                   .overlaps = query.overlaps,
                   .background = query.kind == SIM_PREFETCH},
        .lease = {.manager = &m->kv.cache.query_budget, .instance = &m->instances[query.instance]},
        .start_ns = sim_world.now_ns,
        .asked = part_count * query.length};
    if (query.overlaps) {
        r->lease.time.limit_ns = query.deadline_ms * OC_NS_PER_MS;
    }
    r->ns->refs++;
    oc_list_push_back(&m->requests, &r->link);
    oc_timer_init(&r->deadline, m->kv.loop, on_deadline);
    oc_timer_init(&r->next, m->kv.loop, on_next);
    OC_CHECK(oc_timer_start(&r->deadline, query.deadline_ms, 0) == 0);
    if (query.kind != SIM_PREFIX && query.kind != SIM_LOOKUP) {
        oc_kv_load_start(&m->kv.cache.requests, parts, part_count, &r->lease, &r->waiter);
    } else {
        oc_kv_load_prefix(&m->kv.cache.requests, r->ns, keys,
                          query.kind == SIM_LOOKUP ? NULL : &r->lease, &r->waiter);
    }
}

void sim_engine_request(struct sim_manager *m, unsigned chain, size_t length) {
    sim_engine_ask(m, (struct sim_query){
                          .chain = chain, .length = length, .deadline_ms = 2000, .saves = true});
}

/* Its copy pins nearly all of the pool, so reads compete for the rest. */
static void save_long_prompt(struct sim_manager *m) {
    unsigned chain = LONG_CHAINS + (unsigned)sim_below(8);
    uint64_t fit = sim.pool_bytes / oc_kv_pool_bytes(m->namespaces[chain % SIM_NAMESPACES]);

    sim_engine_save(m, chain, 0, fit - sim_below(fit / 4));
}

static void work(struct oc_timer *timer) {
    struct sim_manager *m = OC_CONTAINER(timer, struct sim_manager, work);

    if (sim.idle) {
        return;
    }
    if (sim_chance(0.02)) {
        oc_kv_store_clear(m->kv.cache.store);
    }
    unsigned queries = sim_chance(0.05) ? 12 : 1;
    if (sim.ranks && queries > 1 && sim_chance(0.3)) {
        save_long_prompt(m);
    }
    for (unsigned burst = queries; burst > 0; burst--) {
        struct sim_query q = {.saves = true};

        q.chain = (unsigned)sim_below(16 + 2 * (uint64_t)sim.count);
        q.length = 1 + sim_below(12);
        q.kind = sim_chance(0.5) ? SIM_PREFIX : (enum sim_kind)sim_below(SIM_PREFETCH + 1);
        q.instance = (unsigned)sim_below(SIM_INSTANCES);
        q.deadline_ms = sim_below(sim_chance(0.3) ? 40 : 900);
        q.hold_ms = sim_below(600);
        q.no_wait = sim_chance(0.1);
        q.cancels = sim_chance(0.3);
        sim_vary_sliding(&q);
        sim_engine_ask(m, q);
    }
    OC_CHECK(oc_timer_start(timer, sim_below(100 + 40 * (uint64_t)sim.count), 0) == 0);
}

void sim_engine_start(struct sim_manager *m) {
    oc_list_init(&m->requests);
    oc_timer_init(&m->work, m->kv.loop, work);
    work(&m->work);
}

void sim_engine_stop(struct sim_manager *m) {
    oc_timer_stop(&m->work);
    oc_list_each (it, &m->requests) {
        oc_kv_waiter_cancel(&OC_CONTAINER(it, struct sim_request, link)->waiter);
    }
    oc_list_each_safe (it, tmp, &m->requests) {
        request_end(OC_CONTAINER(it, struct sim_request, link));
    }
}
