/* Lookups and queries: for each block the pool first, then the SSD, then the peers. One that the
 * pool answers allocates nothing for itself. */
#include <stdlib.h>

#include "kv/manager/cache.h"
#include "kv/transfer/remote.h"

#define BATCH 128u

struct progress {
    struct oc_kv_cache *cache;
    struct oc_kv_namespace *ns;
    struct oc_kv_keys rest;
    struct oc_kv_lease *lease;
    struct oc_kv_waiter *waiter;
    struct oc_kv_result result;
    uint64_t sequence; /* the store's, when it first asked the peers */
    size_t tiers[OC_KV_TIER_MISS];
};

struct oc_kv_query {
    struct progress p;
    struct oc_kv_ssd_waiter ssd;
    struct oc_kv_remote remote; /* only if the cache has peers */
    uint8_t key_bytes[];
};

static void take(struct progress *p, size_t count) {
    (void)oc_kv_keys_take(&p->rest, count); /* they are counted */
    p->result.blocks += count;
}

static enum oc_kv_tier tier_of(const struct progress *p, struct oc_kv_block *b) {
    bool from_ssd = b->from_ssd;

    b->from_ssd = false;
    return from_ssd                    ? OC_KV_TIER_SSD
           : b->sequence > p->sequence ? OC_KV_TIER_REMOTE
                                       : OC_KV_TIER_RAM;
}

static bool has_next(const struct progress *p) {
    return p->rest.count > 0 &&
           oc_kv_store_has(&p->cache->store, p->ns, oc_span(p->rest.hashes, p->rest.lengths[0]));
}

static void take_local(struct progress *p) {
    static const uint8_t sources[] = {[OC_KV_TIER_RAM] = OC_KV_FROM_DRAM,
                                      [OC_KV_TIER_SSD] = OC_KV_FROM_SSD,
                                      [OC_KV_TIER_REMOTE] = OC_KV_FROM_PEER};
    struct oc_kv_store *store = &p->cache->store;
    struct oc_kv_block *blocks[BATCH];
    size_t held = BATCH;

    if (p->lease == NULL) {
        take(p, oc_kv_store_prefix(store, p->ns, p->rest, NULL));
        while (p->ns->ssd_blocks > 0 && has_next(p)) {
            take(p, 1);
        }
        return;
    }
    while (held == BATCH) {
        struct oc_kv_keys rest = p->rest;
        size_t found = oc_kv_store_prefix(store, p->ns, oc_kv_keys_take(&rest, BATCH), blocks);

        for (held = 0; held < found && oc_kv_lease_add(p->lease, store, blocks[held]); held++) {
            enum oc_kv_tier tier = tier_of(p, blocks[held]);

            p->tiers[tier]++;
            if (p->waiter->sources != NULL) {
                p->waiter->sources[p->result.blocks + held] = sources[tier];
            }
        }
        p->result.limited = held < found;
        take(p, held);
    }
}

static void answer(const struct progress *p) {
    struct oc_metrics *m = p->cache->metrics;
    int64_t hits = (int64_t)p->result.blocks, misses = (int64_t)p->rest.count;

    if (p->lease == NULL) {
        oc_kv_count(m, OC_KV_M_LOOKUP_HITS, 0, hits);
        oc_kv_count(m, OC_KV_M_LOOKUP_MISSES, 0, misses);
    } else if (p->waiter->sources == NULL) {
        /* The engine asks again for what a limit has cut off. */
        misses = p->result.limited ? 0 : misses;
        oc_kv_count(m, OC_KV_M_HITS, 0, hits);
        oc_kv_count(m, OC_KV_M_MISSES, 0, misses);
        for (unsigned i = 0; hits > 0 && i < OC_ARRAY_LEN(p->tiers); i++) {
            oc_kv_count(m, OC_KV_M_TIER_REQUESTS, i, (int64_t)p->tiers[i]);
        }
        oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_MISS, misses);
        oc_kv_count(m, OC_KV_M_QUERY_LIMITED, 0, p->result.limited);
    }
    p->waiter->done(p->waiter, p->result);
}

static void finish(struct oc_kv_query *q) {
    q->p.waiter->query = NULL;
    oc_list_remove(&q->ssd.link);
    if (q->p.cache->peers != NULL) {
        oc_kv_remote_done(&q->remote);
    }
    if (q->p.ns->dropped) {
        q->p.rest.count += q->p.result.blocks;
        q->p.result = (struct oc_kv_result){0};
    }
    oc_kv_namespace_unref(&q->p.cache->store, q->p.ns);
    answer(&q->p);
    free(q);
}

/* True if it waits for a peer. */
static bool ask_peers(struct oc_kv_query *q, uint64_t room) {
    struct progress *p = &q->p;
    size_t available;

    p->sequence = p->sequence != UINT64_MAX ? p->sequence : p->cache->store.sequence;
    if (room > 0) {
        bool waits = oc_kv_remote_fetch(&q->remote, p->ns, p->rest, room);

        p->result.limited = !waits && q->remote.miss == OC_KV_MISS_POOL_FULL;
        return waits;
    }
    if (oc_kv_remote_lookup(&q->remote, p->ns, p->rest, &available)) {
        return true;
    }
    if (p->lease == NULL) {
        take(p, available);
    } else {
        p->result.limited = available > 0;
    }
    return false;
}

/* True if it waits for the SSD or a peer. */
static bool ask(struct oc_kv_query *q) {
    struct progress *p = &q->p;
    struct oc_kv_ssd *ssd = &p->cache->ssd;
    uint64_t room = p->lease != NULL ? oc_kv_lease_room(p->lease, p->ns->block_bytes) : 0;

    if (room > 0 && oc_kv_ssd_read(ssd, p->ns, p->rest, room, &q->ssd)) {
        return true;
    }
    p->result.limited = room > 0 ? q->ssd.miss == OC_KV_SSD_POOL_FULL : has_next(p);
    if (!p->result.limited && p->cache->peers != NULL && ask_peers(q, room)) {
        return true;
    }
    if (room > 0 && ssd->path_count > 0) {
        oc_kv_count(ssd->metrics, OC_KV_S_MISSES, q->ssd.miss, 1);
    }
    return false;
}

static void resume(struct oc_kv_query *q) {
    take_local(&q->p);
    if (q->p.rest.count == 0 || q->p.result.limited || q->p.ns->dropped || !ask(q)) {
        finish(q);
    }
}

static void on_read(struct oc_kv_ssd_waiter *w) {
    resume(OC_CONTAINER(w, struct oc_kv_query, ssd));
}

static void on_fetched(struct oc_kv_remote *remote) {
    resume(OC_CONTAINER(remote, struct oc_kv_query, remote));
}

void oc_kv_cache_query(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       struct oc_kv_lease *lease, struct oc_kv_waiter *w) {
    struct progress p = {
        .cache = c, .ns = ns, .rest = keys, .lease = lease, .waiter = w, .sequence = UINT64_MAX};

    take_local(&p);
    bool has_more = c->peers != NULL || (c->ssd.path_count > 0 && lease != NULL);
    size_t hash_bytes = oc_kv_keys_bytes(p.rest);
    struct oc_kv_query *q = p.rest.count == 0 || p.result.limited || !has_more
                                ? NULL
                                : malloc(sizeof *q + p.rest.count + hash_bytes);
    if (q == NULL) {
        answer(&p);
        return;
    }
    q->p = p;
    q->p.rest.lengths = memcpy(q->key_bytes, p.rest.lengths, p.rest.count);
    q->p.rest.hashes = memcpy(q->key_bytes + p.rest.count, p.rest.hashes, hash_bytes);
    ns->refs++;
    w->query = q;
    oc_kv_ssd_waiter_init(&q->ssd, on_read);
    if (c->peers != NULL) {
        oc_kv_remote_init(&q->remote, c->peers, on_fetched);
    }
    if (!ask(q)) {
        finish(q);
    }
}

void oc_kv_cache_cancel(struct oc_kv_waiter *w) {
    if (w->query != NULL) {
        finish(w->query);
    } else if (w->set != NULL) {
        oc_kv_set_cancel(w->set);
    }
}
