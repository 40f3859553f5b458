/* Lookups and queries: the pool first, then the peers. One that the pool answers allocates nothing
 * for itself. */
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
    size_t local; /* the prefix that was in the pool at the start */
};

struct oc_kv_query {
    struct progress p;
    struct oc_kv_remote remote;
    uint8_t key_bytes[];
};

static void take(struct progress *p, size_t count) {
    (void)oc_kv_keys_take(&p->rest, count); /* they are counted */
    p->result.blocks += count;
}

static void take_local(struct progress *p) {
    struct oc_kv_store *store = &p->cache->store;
    struct oc_kv_block *blocks[BATCH];
    size_t held = BATCH;

    if (p->lease == NULL) {
        take(p, oc_kv_store_prefix(store, p->ns, p->rest, NULL));
        return;
    }
    while (held == BATCH) {
        struct oc_kv_keys rest = p->rest;
        size_t found = oc_kv_store_prefix(store, p->ns, oc_kv_keys_take(&rest, BATCH), blocks);

        for (held = 0; held < found && oc_kv_lease_add(p->lease, store, blocks[held]); held++) {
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
    } else {
        /* The engine asks again for what a limit has cut off. */
        misses = p->result.limited ? 0 : misses;
        oc_kv_count(m, OC_KV_M_HITS, 0, hits);
        oc_kv_count(m, OC_KV_M_MISSES, 0, misses);
        oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_RAM, (int64_t)p->local);
        oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_REMOTE, hits - (int64_t)p->local);
        oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_MISS, misses);
        oc_kv_count(m, OC_KV_M_QUERY_LIMITED, 0, p->result.limited);
    }
    p->waiter->done(p->waiter, p->result);
}

static void finish(struct oc_kv_query *q) {
    q->p.waiter->query = NULL;
    oc_kv_remote_done(&q->remote);
    oc_kv_namespace_unref(&q->p.cache->store, q->p.ns);
    answer(&q->p);
    free(q);
}

/* True if it waits for a peer. */
static bool ask_peers(struct oc_kv_query *q) {
    struct progress *p = &q->p;
    uint64_t room = p->lease != NULL ? oc_kv_lease_room(p->lease, p->ns->block_bytes) : 0;
    size_t available;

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

static void on_wake(struct oc_kv_remote *remote) {
    struct oc_kv_query *q = OC_CONTAINER(remote, struct oc_kv_query, remote);

    take_local(&q->p);
    if (q->p.rest.count == 0 || q->p.result.limited || !ask_peers(q)) {
        finish(q);
    }
}

void oc_kv_cache_query(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       struct oc_kv_lease *lease, struct oc_kv_waiter *w) {
    struct progress p = {.cache = c, .ns = ns, .rest = keys, .lease = lease, .waiter = w};

    take_local(&p);
    p.local = p.result.blocks;
    size_t hash_bytes = oc_kv_keys_bytes(p.rest);
    struct oc_kv_query *q = p.rest.count == 0 || p.result.limited || c->peers == NULL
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
    oc_kv_remote_init(&q->remote, c->peers, on_wake);
    if (!ask_peers(q)) {
        finish(q);
    }
}

void oc_kv_cache_cancel(struct oc_kv_waiter *w) {
    if (w->query != NULL) {
        finish(w->query);
    }
}
