/* Cluster mode: which node a key belongs to, connections to nodes that come and go, and when the
 * topology is asked for again. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/parse.h"
#include "client/client_internal.h"

#define REFRESH_GAP_NS    (100 * OC_NS_PER_MS)
#define REFRESH_MS        2000u /* of all attempts together */
#define REFRESH_ATTEMPTS  4u
#define REFRESH_BY_NODES  2u /* of them; then whoever the caller named */
#define SWEEP_MS          1000u
#define GONE_MAX          1024u /* addresses of nodes that are gone, kept for callers */
#define ADDRESS_BYTES_MAX 300u

static void refresh_attempt(struct ocache_client *client);

/* ---- owners ---- */

static bool routed(const struct ocache_node *n) {
    return n->status == OCACHE_NODE_ACTIVE && n->listen_address[0] != 0;
}

const struct ocache_node *ocache_topology_owner(const struct ocache_topology *topology,
                                                const void *key, size_t key_len) {
    uint32_t hash = oc_fnv1a32(oc_span(key, key_len)), best = 0;
    const struct ocache_node *owner = NULL;

    for (size_t i = 0; i < topology->node_count; i++) {
        const struct ocache_node *n = &topology->nodes[i];

        for (size_t k = 0; routed(n) && k < n->token_count; k++) {
            uint32_t distance = n->tokens[k] - hash - 1; /* strictly above: the hash is farthest */

            if (owner == NULL || distance < best) {
                owner = n;
                best = distance;
            }
        }
    }
    return owner;
}

size_t cl_cluster_slot(const struct cl_cluster *c, struct oc_span key) {
    uint32_t hash = oc_fnv1a32(key);
    size_t low = 0, high = c->slot_count;

    while (low < high) {
        size_t middle = low + (high - low) / 2;

        if (c->slots[middle].token > hash) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    return low == c->slot_count ? 0 : low;
}

const char *cl_cluster_addr(struct ocache_client *client, struct oc_span key) {
    pthread_mutex_lock(&client->lock);
    const struct cl_cluster *c = &client->cluster;
    const char *addr = c->slot_count == 0 ? NULL : c->slots[cl_cluster_slot(c, key)].pool->addr;
    pthread_mutex_unlock(&client->lock);
    return addr;
}

/* ---- taking a topology over ---- */

static int refuse(struct cl_cluster *c, const char *why) {
    (void)snprintf(c->refused, sizeof c->refused, "the topology was refused: %s", why);
    return OC_E_INVALID;
}

static int by_id(const void *a, const void *b) {
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

/* 0 and how many tokens active nodes have. */
static int check(struct cl_cluster *c, const struct ocache_topology *t, size_t *ret_tokens) {
    const char **ids = calloc(t->node_count + 1, sizeof *ids);
    size_t tokens = 0;
    bool twice = false, nameless = false;

    if (ids == NULL) {
        return refuse(c, "out of memory");
    }
    for (size_t i = 0; i < t->node_count; i++) {
        ids[i] = t->nodes[i].id;
        nameless = nameless || ids[i][0] == 0;
        tokens += routed(&t->nodes[i]) ? t->nodes[i].token_count : 0;
    }
    qsort(ids, t->node_count, sizeof *ids, by_id);
    for (size_t i = 1; i < t->node_count; i++) {
        twice = twice || strcmp(ids[i - 1], ids[i]) == 0;
    }
    free(ids);
    *ret_tokens = tokens;
    return t->node_count > CL_TOPOLOGY_NODES ? refuse(c, "too many nodes")
           : nameless                        ? refuse(c, "a node has no id")
           : twice                           ? refuse(c, "two nodes have the same id")
           : tokens > CL_TOPOLOGY_TOKENS     ? refuse(c, "too many tokens")
                                             : 0;
}

static struct cl_pool *pool_find(struct cl_cluster *c, const char *addr, uint32_t hash) {
    oc_list_each (it, &c->pools) {
        struct cl_pool *pool = OC_CONTAINER(it, struct cl_pool, link);

        if (pool->hash == hash && strcmp(pool->addr, addr) == 0) {
            return pool;
        }
    }
    return NULL;
}

static void pool_free(struct cl_pool *pool) {
    free(pool->addr);
    free(pool->channels);
    free(pool);
}

/* The pool of this address, with a connection at least; NULL: the address is none, or no memory. */
static struct cl_pool *pool_get(struct ocache_client *client, const char *addr, bool replaceable) {
    struct cl_cluster *c = &client->cluster;
    uint32_t hash = oc_fnv1a32(oc_span_str(addr));
    struct oc_error err;

    if (strlen(addr) > ADDRESS_BYTES_MAX) {
        return NULL;
    }
    struct cl_pool *pool = pool_find(c, addr, hash);
    if (pool == NULL) {
        pool = calloc(1, sizeof *pool);
        if (pool == NULL) {
            return NULL;
        }
        oc_list_init(&pool->link);
        pool->hash = hash;
        pool->addr = strdup(addr);
        pool->channels = calloc(client->cfg.connections, sizeof(struct oc_channel *));
        if (pool->addr == NULL || pool->channels == NULL) {
            pool_free(pool);
            return NULL;
        }
    }
    cl_pool_set_replaceable(client, pool, replaceable);
    if (pool->count == 0 && cl_pool_add(client, pool, &err) != 0) {
        if (oc_list_empty(&pool->link)) {
            pool_free(pool);
        }
        return NULL;
    }
    if (!oc_list_empty(&pool->link)) {
        oc_list_remove(&pool->link);
    }
    oc_list_push_front(&c->pools, &pool->link);
    pool->generation = c->generation;
    return pool;
}

static void name_target(struct cl_pool *pool, const struct ocache_node *node) {
    struct oc_target target = {.id = oc_target_hash(oc_span_str(node->id))};

    for (size_t i = 0; i < node->token_count; i++) {
        target.token = i == 0 || node->tokens[i] < target.token ? node->tokens[i] : target.token;
    }
    (void)oc_target_format(&target, pool->target); /* read as a string */
}

static int by_token(const void *a, const void *b) {
    const struct cl_slot *x = a, *y = b;

    return x->token < y->token ? -1 : x->token > y->token;
}

static bool is_given(const struct ocache_client *client, const char *addr) {
    for (size_t i = 0; i < client->pool_count; i++) {
        if (strcmp(client->pools[i].addr, addr) == 0) {
            return true;
        }
    }
    return false;
}

int cl_cluster_adopt(struct ocache_client *client, const struct ocache_topology *t) {
    struct cl_cluster *c = &client->cluster;
    size_t tokens = 0, n = 0, nodes = 0;
    int rv = check(c, t, &tokens);

    if (rv != 0) {
        return rv;
    }
    struct cl_slot *slots = calloc(tokens + 1, sizeof *slots);
    struct cl_pool **pools = calloc(t->node_count + 1, sizeof *pools);
    if (slots == NULL || pools == NULL) {
        free(slots);
        free(pools);
        return refuse(c, "out of memory");
    }
    c->generation++;
    c->given_inactive = false;
    c->replicated = t->replication_factor > 1;
    bool replaceable = c->replicated || (c->fails_over && t->node_count > 1);

    for (size_t i = 0; i < t->node_count; i++) {
        const struct ocache_node *node = &t->nodes[i];
        struct cl_pool *pool =
            routed(node) ? pool_get(client, node->listen_address, replaceable) : NULL;

        for (size_t k = 0; pool != NULL && k < node->token_count; k++) {
            slots[n++] = (struct cl_slot){node->tokens[k], pool};
        }
        if (pool != NULL) {
            name_target(pool, node);
            pools[nodes++] = pool;
        } else if (!routed(node) && is_given(client, node->listen_address)) {
            c->given_inactive = true;
        }
    }
    qsort(slots, n, sizeof *slots, by_token);
    pthread_mutex_lock(&client->lock);
    free(c->slots);
    free(c->nodes);
    c->slots = slots;
    c->slot_count = n;
    c->nodes = pools;
    c->node_count = nodes;
    c->next_node = nodes == 0 ? 0 : c->next_node % nodes;
    c->epoch = t->epoch;
    pthread_mutex_unlock(&client->lock);
    c->adopted_ns = oc_loop_now(client->loop).mono_ns;
    c->refused[0] = 0;
    if (!c->on) {
        uint64_t ms = client->cfg.topology_refresh_ms;

        c->on = true;
        c->asked_ns = c->adopted_ns;
        (void)oc_timer_start(&c->refresh, ms, ms); /* without memory: other epochs are noticed */
    }
    /* Not here: a connection may be the one whose callback this is. */
    (void)oc_timer_start(&c->sweep, SWEEP_MS, 0); /* without memory: the next time */
    return 0;
}

/* ---- nodes that are gone ---- */

static void on_sweep(struct oc_timer *timer) {
    struct ocache_client *client = OC_CONTAINER(timer, struct ocache_client, cluster.sweep);
    struct cl_cluster *c = &client->cluster;
    size_t gone = 0;
    bool busy = false;

    oc_list_each_safe (it, next, &c->pools) {
        struct cl_pool *pool = OC_CONTAINER(it, struct cl_pool, link);

        if (pool->generation == c->generation) {
            continue;
        }
        for (unsigned i = pool->count; i > 0; i--) {
            if (oc_channel_calls(pool->channels[i - 1]) > 0) {
                break; /* what it began it may end */
            }
            cl_channel_close(client, pool->channels[i - 1]);
            pool->count--;
        }
        busy = busy || pool->count > 0;
        if (pool->count == 0 && ++gone > GONE_MAX) {
            oc_list_remove(&pool->link);
            pool_free(pool);
        }
    }
    if (busy && !client->freeing) {
        (void)oc_timer_start(&c->sweep, SWEEP_MS, 0);
    }
}

/* ---- asking again ---- */

static void refresh_over(struct ocache_client *client) {
    struct cl_cluster *c = &client->cluster;

    c->asking = false;
    for (size_t left = client->op_count; left > 0 && !oc_list_empty(&c->parked); left--) {
        struct cl_op *op = OC_CONTAINER(c->parked.next, struct cl_op, parked);

        (void)cl_cluster_unpark(op);
        cl_op_resume(op);
    }
}

static void on_refreshed(void *user, const struct ocache_result *result) {
    struct ocache_client *client = user;

    if (client->freeing) {
        client->cluster.asking = false;
    } else if (result->code == OCACHE_OK && cl_cluster_adopt(client, result->topology) == 0) {
        refresh_over(client);
    } else {
        refresh_attempt(client);
    }
}

static void refresh_attempt(struct ocache_client *client) {
    struct cl_cluster *c = &client->cluster;
    uint64_t gone_ms = (oc_loop_now(client->loop).mono_ns - c->asked_ns) / OC_NS_PER_MS;

    if (c->attempt >= REFRESH_ATTEMPTS || gone_ms >= REFRESH_MS) {
        refresh_over(client);
        return;
    }
    struct ocache_options opt = {.deadline_ms = (REFRESH_MS - gone_ms + 1) / 2};
    struct cl_op *op = cl_op_new(client, CL_TOPOLOGY, &opt, OC_SPAN_EMPTY, OC_SPAN_EMPTY,
                                 OC_SPAN_EMPTY, OC_SPAN_EMPTY);
    if (op == NULL) {
        refresh_over(client);
        return;
    }
    if (c->attempt >= REFRESH_BY_NODES) {
        client->next_pool = (client->next_pool + 1) % client->pool_count;
        op->addr = client->next_pool;
    }
    c->attempt++;
    op->internal = true;
    op->done = on_refreshed;
    op->user = client;
    (void)cl_op_submit(op);
}

static void refresh(struct ocache_client *client) {
    struct cl_cluster *c = &client->cluster;

    if (c->on && !c->asking && !client->freeing) {
        c->asking = true;
        c->attempt = 0;
        c->asked_ns = oc_loop_now(client->loop).mono_ns;
        refresh_attempt(client);
    }
}

static bool asked_just_now(const struct ocache_client *client) {
    return oc_loop_now(client->loop).mono_ns - client->cluster.asked_ns < REFRESH_GAP_NS;
}

static void on_refresh_timer(struct oc_timer *timer) {
    refresh(OC_CONTAINER(timer, struct ocache_client, cluster.refresh));
}

void cl_cluster_epoch_seen(struct ocache_client *client, const struct cl_op *op,
                           struct oc_span value) {
    const struct cl_cluster *c = &client->cluster;
    uint64_t epoch;

    /* A call from before the newest topology tells of the one before. */
    if (!c->on || value.len == 0 || op->try_ns < c->adopted_ns ||
        oc_parse_uint64(value, &epoch) != 0 || epoch == c->epoch || asked_just_now(client)) {
        return;
    }
    refresh(client);
}

/* ---- operations that wait for that ---- */

static void on_park_timer(struct oc_timer *timer) {
    struct cl_op *op = OC_CONTAINER(timer, struct cl_op, park_timer);

    (void)cl_cluster_unpark(op);
    cl_op_end(op, OCACHE_DEADLINE_EXCEEDED, "deadline exceeded");
}

bool cl_cluster_park(struct cl_op *op) {
    struct ocache_client *client = op->client;
    struct cl_cluster *c = &client->cluster;

    if (!c->on || (!c->asking && asked_just_now(client))) {
        return false;
    }
    oc_timer_init(&op->park_timer, client->loop, on_park_timer);
    if (op->opt.deadline_ms != OCACHE_NO_DEADLINE) {
        uint64_t gone_ms = (oc_loop_now(client->loop).mono_ns - op->begun_ns) / OC_NS_PER_MS;
        uint64_t left_ms = op->opt.deadline_ms > gone_ms ? op->opt.deadline_ms - gone_ms : 0;

        if (oc_timer_start(&op->park_timer, left_ms, 0) != 0) {
            oc_timer_done(&op->park_timer);
            return false;
        }
    }
    oc_list_push_back(&c->parked, &op->parked);
    refresh(client);
    return true;
}

bool cl_cluster_unpark(struct cl_op *op) {
    if (oc_list_empty(&op->parked)) {
        return false;
    }
    oc_list_remove(&op->parked);
    oc_timer_done(&op->park_timer);
    return true;
}

/* ---- life ---- */

void cl_cluster_init(struct ocache_client *client) {
    oc_list_init(&client->cluster.pools);
    oc_list_init(&client->cluster.parked);
    oc_timer_init(&client->cluster.refresh, client->loop, on_refresh_timer);
    oc_timer_init(&client->cluster.sweep, client->loop, on_sweep);
}

void cl_cluster_stop(struct ocache_client *client) {
    struct cl_cluster *c = &client->cluster;

    oc_timer_stop(&c->refresh);
    oc_timer_stop(&c->sweep);
    for (size_t left = client->op_count; left > 0 && !oc_list_empty(&c->parked); left--) {
        struct cl_op *op = OC_CONTAINER(c->parked.next, struct cl_op, parked);

        (void)cl_cluster_unpark(op);
        cl_op_end(op, OCACHE_CANCELLED, "the client is being freed");
    }
    oc_list_each (it, &c->pools) {
        struct cl_pool *pool = OC_CONTAINER(it, struct cl_pool, link);

        while (pool->count > 0) {
            cl_channel_close(client, pool->channels[--pool->count]);
        }
    }
}

void cl_cluster_done(struct ocache_client *client) {
    struct cl_cluster *c = &client->cluster;

    free(c->slots);
    free(c->nodes);
    while (c->pools.next != NULL && !oc_list_empty(&c->pools)) {
        struct cl_pool *pool = OC_CONTAINER(c->pools.next, struct cl_pool, link);

        oc_list_remove(&pool->link);
        pool_free(pool);
    }
}
