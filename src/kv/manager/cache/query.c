/* Lookups and queries: for each block the pool first, then the SSD, then the peers, then the shared
 * tier. One that the pool answers allocates nothing for itself. */
#include "kv/manager/cache/query.h"

#include <stdlib.h>

#include "kv/transfer/remote.h"

#define BATCH        128u
#define POOL_POLL_MS 2u

struct progress {
    struct oc_kv_cache *cache;
    struct oc_kv_run run; /* its keys are those that are left */
    struct oc_kv_waiter *waiter;
    struct oc_kv_result result;
    uint64_t sequence;       /* the store's, when it first asked another host */
    enum oc_kv_where origin; /* of the blocks sealed since: where it has last waited */
    const struct oc_kv_block *last;
    bool whole; /* it is an engine's request, and not a part of one */
    struct oc_kv_applicant applicant;
    struct oc_kv_tally tally;
};

struct oc_kv_query {
    struct progress p;
    struct oc_kv_lower_waiter ssd, shared;
    struct oc_kv_remote remote; /* only if the cache has peers */
    /* While the pool is full: what was pinned at the last attempt, and the end of its patience. */
    struct oc_timer pool_poll;
    uint64_t pinned_bytes, give_up_ns;
    struct oc_kv_pace pace;
    struct oc_timer pace_poll;
    size_t paced_end; /* it may fetch until it has so many blocks */
    uint8_t key_bytes[];
};

/* ---- counting ---- */

void oc_kv_tally_count(const struct oc_kv_tally *t, struct oc_metrics *m) {
    static const enum oc_kv_tier tiers[] = {[OC_KV_FROM_DRAM] = OC_KV_TIER_RAM,
                                            [OC_KV_FROM_SSD] = OC_KV_TIER_SSD,
                                            [OC_KV_FROM_PEER] = OC_KV_TIER_REMOTE,
                                            [OC_KV_FROM_SHARED] = OC_KV_TIER_SHARED};

    for (unsigned i = OC_KV_FROM_DRAM; i <= OC_KV_FROM_SHARED; i++) {
        if (t->hits[i] > 0) {
            oc_kv_count(m, OC_KV_M_HITS, 0, t->hits[i]);
            oc_kv_count(m, OC_KV_M_TIER_REQUESTS, tiers[i], t->hits[i]);
        }
    }
    for (unsigned i = 0; i < OC_KV_REASONS; i++) {
        if (t->misses[i] > 0) {
            oc_kv_count(m, OC_KV_M_MISSES, 0, t->misses[i]);
            oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_MISS, t->misses[i]);
            oc_kv_count(m, OC_KV_M_MISS_REASONS, i, t->misses[i]);
        }
    }
    if (t->misses[OC_KV_BUDGET] + t->misses[OC_KV_POOL_FULL] > 0) {
        oc_kv_count(m, OC_KV_M_QUERY_LIMITED, 0, 1);
    }
}

enum oc_kv_reason oc_kv_peer_reason(enum oc_kv_miss miss) {
    return miss == OC_KV_MISS_POOL_FULL ? OC_KV_POOL_FULL
           : miss == OC_KV_NO_MISS || miss == OC_KV_MISS_NOT_FOUND || miss == OC_KV_MISS_STALE
               ? OC_KV_NOT_CACHED
               : OC_KV_PEER_FAILED;
}

enum oc_kv_reason oc_kv_lower_reason(enum oc_kv_lower_miss miss, enum oc_kv_reason failed) {
    return miss == OC_KV_LOWER_POOL_FULL                                  ? OC_KV_POOL_FULL
           : miss == OC_KV_LOWER_NO_MISS || miss == OC_KV_LOWER_NOT_FOUND ? OC_KV_NOT_CACHED
                                                                          : failed;
}

static void answer(struct progress *p) {
    struct oc_metrics *m = p->cache->metrics;

    if (p->run.lease == NULL) {
        oc_kv_count(m, OC_KV_M_LOOKUP_HITS, 0, (int64_t)p->result.blocks);
        oc_kv_count(m, OC_KV_M_LOOKUP_MISSES, 0, (int64_t)p->run.keys.count);
    } else if (p->whole) {
        p->tally.misses[p->result.miss] = (int64_t)p->run.keys.count;
        oc_kv_tally_count(&p->tally, m);
        oc_kv_lease_unreserve(p->run.lease);
        oc_kv_queue_leave(&p->cache->queue, &p->applicant);
    }
    p->waiter->done(p->waiter, p->result);
}

/* ---- the pool ---- */

static void take(struct progress *p, size_t count) {
    (void)oc_kv_keys_take(&p->run.keys, count); /* they are counted */
    p->result.blocks += count;
}

static bool has_next(const struct progress *p) {
    const struct oc_kv_keys *keys = &p->run.keys;

    return keys->count > 0 &&
           oc_kv_store_has(&p->cache->store, p->run.ns, oc_span(keys->hashes, keys->lengths[0]));
}

static void note_leased(struct progress *p, struct oc_kv_block *b, size_t place) {
    enum oc_kv_where source = b->from_ssd                 ? OC_KV_FROM_SSD
                              : b->sequence > p->sequence ? p->origin
                                                          : OC_KV_FROM_DRAM;

    b->from_ssd = false;
    p->tally.hits[source]++;
    if (p->run.sources != NULL) {
        p->run.sources[place] = (uint8_t)source;
    }
    if (p->run.linked && p->last != NULL) {
        oc_kv_block_follow(b, oc_kv_block_hash(p->last));
    }
    oc_kv_block_keep(b);
    p->last = b;
}

/* Returns whether it should look further. */
static bool take_local(struct progress *p) {
    struct oc_kv_store *store = &p->cache->store;
    struct oc_kv_block *blocks[BATCH];
    size_t held = BATCH, found = 0;

    if (p->run.lease == NULL) {
        take(p, oc_kv_store_prefix(store, p->run.ns, p->run.keys, NULL));
        while (p->run.ns->ssd_blocks > 0 && has_next(p)) {
            take(p, 1);
        }
        return p->run.keys.count > 0;
    }
    while (held == BATCH) {
        struct oc_kv_keys rest = p->run.keys;

        found = oc_kv_store_prefix(store, p->run.ns, oc_kv_keys_take(&rest, BATCH), blocks);
        for (held = 0; held < found && oc_kv_lease_add(p->run.lease, store, blocks[held]); held++) {
            note_leased(p, blocks[held], p->result.blocks + held);
        }
        take(p, held);
    }
    p->result.miss = held < found ? OC_KV_BUDGET : OC_KV_NOT_CACHED;
    return p->run.keys.count > 0 && held == found;
}

/* ---- the lower tiers and the peers ---- */

static void stop_waiting(struct oc_kv_query *q) {
    oc_list_remove(&q->ssd.link);
    oc_list_remove(&q->shared.link);
    oc_timer_stop(&q->pool_poll);
    oc_timer_stop(&q->pace_poll);
    if (q->p.cache->peers != NULL) {
        oc_kv_remote_done(&q->remote);
    }
}

static void finish(struct oc_kv_query *q) {
    q->p.waiter->interrupt = NULL;
    stop_waiting(q);
    if (q->p.run.ns->dropped) {
        q->p.run.keys.count += q->p.result.blocks;
        q->p.result = (struct oc_kv_result){0};
        q->p.tally = (struct oc_kv_tally){0};
    }
    oc_kv_namespace_unref(&q->p.cache->store, q->p.run.ns);
    answer(&q->p);
    free(q);
}

static void interrupt(void *query, enum oc_kv_reason why) {
    struct oc_kv_query *q = query;

    stop_waiting(q);
    if (why == OC_KV_DEADLINE) {
        (void)take_local(&q->p); /* it ends either way */
    }
    q->p.result.miss = why;
    finish(q);
}

static void mark_sequence(struct progress *p) {
    p->sequence = p->sequence != UINT64_MAX ? p->sequence : p->cache->store.sequence;
}

/* True if it waits for blocks to move out, which it does only for a key that a peer has. Otherwise
 * it limits *room to its next step. */
static bool await_moves(struct oc_kv_query *q, uint64_t *room) {
    const struct progress *p = &q->p;
    const struct oc_kv_keys *keys = &p->run.keys;
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];

    if (p->result.blocks >= q->paced_end) {
        bool exists =
            oc_kv_catalog_candidates(p->cache->peers->transfer->catalog, &p->run.ns->digest,
                                     oc_span(keys->hashes, keys->lengths[0]), found) > 0;

        oc_kv_pooling_pace(p->cache->pooling, p->run.ns, keys->count, exists,
                           oc_loop_now(p->cache->queue.loop).mono_ns, &q->pace);
        if (q->pace.blocks == 0) {
            stop_waiting(q);
            return oc_timer_start(&q->pace_poll, OC_KV_PACE_POLL_MS, 0) == 0;
        }
        q->paced_end = p->result.blocks + q->pace.blocks;
    }
    if (*room > q->paced_end - p->result.blocks) {
        *room = q->paced_end - p->result.blocks;
    }
    return false;
}

/* True if it waits for a peer. */
static bool ask_peers(struct oc_kv_query *q, uint64_t room) {
    struct progress *p = &q->p;
    size_t available = 0;

    if (p->cache->peers == NULL || oc_kv_is_limit(p->result.miss)) {
        return false;
    }
    mark_sequence(p);
    if (room > 0
            ? await_moves(q, &room) || oc_kv_remote_fetch(&q->remote, p->run.ns, p->run.keys, room)
            : oc_kv_remote_lookup(&q->remote, p->run.ns, p->run.keys, &available)) {
        p->origin = OC_KV_FROM_PEER;
        return true;
    }
    enum oc_kv_reason why = available > 0 ? OC_KV_BUDGET : oc_kv_peer_reason(q->remote.miss);
    if (p->run.lease == NULL) {
        take(p, available);
    } else if (why != OC_KV_NOT_CACHED) {
        p->result.miss = why;
    }
    return false;
}

/* True if it waits for others to unpin something. */
static bool await_pool(struct oc_kv_query *q) {
    const struct oc_kv_queue *queue = &q->p.cache->queue;
    const struct oc_kv_store *store = &q->p.cache->store;
    const struct oc_kv_lease *lease = q->p.run.lease;
    uint8_t share = q->p.run.ns->share;
    uint64_t own_bytes = 0, block_bytes = q->p.run.ns->block_bytes;

    for (size_t i = 0; i < lease->count; i++) {
        block_bytes = lease->blocks[i]->extent.bytes;
        own_bytes += lease->blocks[i]->retained ? 0 : block_bytes;
    }
    q->pinned_bytes = store->stats.referenced_bytes;
    if (q->give_up_ns == 0) {
        q->give_up_ns = oc_loop_now(queue->loop).mono_ns + queue->cfg.stall_ns;
    }
    return q->pinned_bytes - store->stats.retained_bytes > own_bytes &&
           own_bytes + block_bytes <=
               (share != 0 ? store->shares[share].quota_bytes : store->extents.capacity) &&
           oc_timer_start(&q->pool_poll, POOL_POLL_MS, POOL_POLL_MS) == 0;
}

/* True if it waits for the tier. */
static bool ask_lower(struct progress *p, struct oc_kv_lower *tier, struct oc_kv_lower_waiter *w,
                      uint64_t room, enum oc_kv_reason failed) {
    const struct oc_kv_keys keys = p->run.keys;

    if (tier->ops == NULL || oc_kv_is_limit(p->result.miss)) {
        return false;
    }
    if (room > 0 && tier->ops->read(tier, p->run.ns, keys, room, w)) {
        return true;
    }
    enum oc_kv_reason why = room > 0 ? oc_kv_lower_reason(w->miss, failed)
                            : tier->ops->has(tier, p->run.ns, oc_span(keys.hashes, keys.lengths[0]))
                                ? OC_KV_BUDGET
                                : OC_KV_NOT_CACHED;
    p->result.miss = why != OC_KV_NOT_CACHED ? why : p->result.miss;
    return false;
}

static void count_miss(struct oc_kv_lower *tier, const struct oc_kv_lower_waiter *w) {
    if (tier->ops != NULL && w->miss != OC_KV_LOWER_NO_MISS) {
        tier->ops->count_miss(tier, w->miss);
    }
}

/* True if it waits for the shared tier. */
static bool ask_shared(struct oc_kv_query *q, uint64_t room) {
    struct progress *p = &q->p;

    if (!ask_lower(p, &p->cache->shared.tier, &q->shared, room, OC_KV_SHARED_FAILED)) {
        return false;
    }
    mark_sequence(p);
    p->origin = OC_KV_FROM_SHARED;
    return true;
}

/* True if it waits. A query that has reached the shared tier stays with it for as long as that has
 * its keys, which saves a round of discovery for each object. */
static bool ask(struct oc_kv_query *q) {
    struct progress *p = &q->p;
    struct oc_kv_cache *c = p->cache;
    uint64_t room =
        p->run.lease != NULL ? oc_kv_lease_room(p->run.lease, p->run.ns->block_bytes) : 0;

    p->result.miss = OC_KV_NOT_CACHED;
    if (ask_lower(p, &c->ssd.tier, &q->ssd, room, OC_KV_SSD_FAILED) ||
        (p->origin == OC_KV_FROM_SHARED ? ask_shared(q, room) || ask_peers(q, room)
                                        : ask_peers(q, room) || ask_shared(q, room)) ||
        (p->result.miss == OC_KV_POOL_FULL && p->run.patient && await_pool(q))) {
        return true;
    }
    if (room > 0) {
        count_miss(&c->ssd.tier, &q->ssd);
        count_miss(&c->shared.tier, &q->shared);
    }
    return false;
}

static void resume(struct oc_kv_query *q) {
    size_t before = q->p.result.blocks;
    bool more = take_local(&q->p);

    q->give_up_ns = q->p.result.blocks > before ? 0 : q->give_up_ns;
    if (!more || q->p.run.ns->dropped || !ask(q)) {
        finish(q);
    }
}

static void on_read(struct oc_kv_lower_waiter *w) {
    resume(OC_CONTAINER(w, struct oc_kv_query, ssd));
}

static void on_shared(struct oc_kv_lower_waiter *w) {
    resume(OC_CONTAINER(w, struct oc_kv_query, shared));
}

static void on_fetched(struct oc_kv_remote *remote) {
    resume(OC_CONTAINER(remote, struct oc_kv_query, remote));
}

static void init_waits(struct oc_kv_query *q) {
    oc_kv_lower_waiter_init(&q->ssd, on_read);
    oc_kv_lower_waiter_init(&q->shared, on_shared);
    if (q->p.cache->peers != NULL) {
        oc_kv_remote_init(&q->remote, q->p.cache->peers, on_fetched);
    }
}

/* Some of its own keys may have moved meanwhile, so it locates them anew. */
static void on_pace_poll(struct oc_timer *timer) {
    struct oc_kv_query *q = OC_CONTAINER(timer, struct oc_kv_query, pace_poll);

    init_waits(q);
    resume(q);
}

static void on_pool_poll(struct oc_timer *timer) {
    struct oc_kv_query *q = OC_CONTAINER(timer, struct oc_kv_query, pool_poll);
    uint64_t pinned_bytes = q->p.cache->store.stats.referenced_bytes;

    if (oc_loop_now(q->p.cache->queue.loop).mono_ns >= q->give_up_ns) {
        finish(q);
    } else if (pinned_bytes < q->pinned_bytes) {
        stop_waiting(q);
        init_waits(q);
        resume(q);
    } else {
        q->pinned_bytes = pinned_bytes;
    }
}

/* ---- starting ---- */

static void start(struct progress *p) {
    struct oc_kv_cache *c = p->cache;
    bool has_more = c->peers != NULL || oc_kv_shared_on(&c->shared) ||
                    (c->ssd.path_count > 0 && p->run.lease != NULL);

    p->sequence = UINT64_MAX;
    p->origin = p->run.no_peer ? OC_KV_FROM_SHARED : OC_KV_FROM_PEER;
    if (!take_local(p) || !has_more || p->run.pool_only) {
        answer(p);
        return;
    }
    struct oc_kv_query *q = malloc(sizeof *q + oc_kv_keys_size(p->run.keys));
    if (q == NULL) {
        answer(p);
        return;
    }
    q->p = *p;
    q->p.run.keys = oc_kv_keys_copy(q->key_bytes, p->run.keys);
    q->give_up_ns = q->paced_end = 0;
    q->pace = (struct oc_kv_pace){0};
    p->run.ns->refs++;
    p->waiter->interrupt = interrupt;
    p->waiter->operation = q;
    oc_timer_init(&q->pool_poll, c->queue.loop, on_pool_poll);
    oc_timer_init(&q->pace_poll, c->queue.loop, on_pace_poll);
    init_waits(q);
    if (!ask(q)) {
        finish(q);
    }
}

void oc_kv_run_start(struct oc_kv_cache *c, const struct oc_kv_run *run, struct oc_kv_waiter *w) {
    start(&(struct progress){.cache = c, .run = *run, .waiter = w});
}

void oc_kv_cache_query(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       struct oc_kv_lease *lease, struct oc_kv_waiter *w) {
    uint64_t bytes = keys.count * ns->block_bytes;
    struct progress p = {
        .cache = c,
        .run = {.ns = ns, .keys = keys, .lease = lease, .linked = true, .patient = !w->no_wait},
        .waiter = w,
        .whole = true,
        .applicant = {.lease = lease}};

    /* If there may not be room for every key, a set finds out how many of them exist. So it does
     * for a lookup that may need the shared tier. */
    if (lease == NULL ? !oc_kv_shared_on(&c->shared) ||
                            oc_kv_store_prefix(&c->store, ns, keys, NULL) == keys.count
                      : oc_kv_admission_try(&c->queue.admission, &p.applicant,
                                            (struct oc_kv_charge){bytes, bytes})) {
        start(&p);
    } else {
        oc_kv_cache_set(c, &(struct oc_kv_set_part){.ns = ns, .keys = keys, .chain = true}, 1,
                        lease, w);
    }
}
