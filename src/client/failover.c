/* Which node of a cluster gets an operation's next try. Any node routes any key, but those that
 * follow the owner on the ring are the most likely to have it. */
#include <string.h>

#include "client/client_internal.h"

#define PROBE_MS 1000u /* a probe's deadline, and the least time between two */

/* The node at this address in memory, if the ring still has it. */
static struct cl_pool *find_node(const struct cl_cluster *c, const void *pool) {
    for (size_t i = 0; i < c->node_count; i++) {
        if (c->nodes[i] == pool) {
            return c->nodes[i];
        }
    }
    return NULL;
}

void cl_failover_note(struct cl_op *op, bool answered) {
    struct cl_pool *pool = find_node(&op->client->cluster, op->pool);

    op->failed[op->tries % CL_TRIES] = op->pool;
    if (pool != NULL && !answered) {
        pool->unreachable = true;
    }
}

/* ---- probes ---- */

static void on_probed(void *user, const struct ocache_result *result) {
    const struct cl_op *op = user;
    struct cl_pool *pool = find_node(&op->client->cluster, op->pool);

    if (pool != NULL && result->code == OCACHE_OK) {
        pool->unreachable = false;
    }
}

static void probe(struct ocache_client *client, struct cl_pool *pool) {
    uint64_t now_ns = oc_loop_now(client->loop).mono_ns;

    if (now_ns < pool->probe_ns) {
        return;
    }
    struct cl_op *op =
        cl_op_new(client, CL_TOPOLOGY, &(struct ocache_options){.deadline_ms = PROBE_MS},
                  oc_span_str(pool->addr), OC_SPAN_EMPTY, OC_SPAN_EMPTY, OC_SPAN_EMPTY);

    pool->probe_ns = now_ns + PROBE_MS * OC_NS_PER_MS;
    if (op != NULL) {
        op->internal = true;
        op->done = on_probed;
        op->user = op;
        (void)cl_op_submit(op); /* nobody cancels it by its number */
    }
}

/* ---- choosing ---- */

enum fitness { TRIED, UNREACHABLE, FIT };

/* Also probes a node that is passed over. */
static enum fitness assess(const struct cl_op *op, struct cl_pool *pool) {
    for (size_t i = 0; op->tries > 1 && i < CL_TRIES; i++) {
        if (op->failed[i] == pool) {
            return TRIED;
        }
    }
    if (!pool->unreachable) {
        return FIT;
    }
    probe(op->client, pool);
    return UNREACHABLE;
}

static struct cl_pool *next_on_ring(const struct cl_cluster *c, const struct cl_op *op) {
    size_t slot = cl_cluster_slot(c, op->key);
    struct cl_pool *best = c->slots[slot].pool;
    enum fitness best_fitness = assess(op, best);

    for (size_t i = 1; i < c->slot_count && best_fitness != FIT; i++) {
        struct cl_pool *pool = c->slots[(slot + i) % c->slot_count].pool;
        enum fitness fitness = assess(op, pool);

        if (fitness > best_fitness) {
            best = pool;
            best_fitness = fitness;
        }
    }
    return best;
}

static struct cl_pool *next_in_turn(struct cl_cluster *c, const struct cl_op *op) {
    size_t best = c->next_node;
    enum fitness best_fitness = assess(op, c->nodes[best]);

    for (size_t i = 1; i < c->node_count && best_fitness != FIT; i++) {
        size_t at = (c->next_node + i) % c->node_count;
        enum fitness fitness = assess(op, c->nodes[at]);

        if (fitness > best_fitness) {
            best = at;
            best_fitness = fitness;
        }
    }
    c->next_node = (best + 1) % c->node_count;
    return c->nodes[best];
}

static struct cl_pool *at_address(const struct cl_cluster *c, struct oc_span address) {
    for (size_t i = 0; i < c->node_count; i++) {
        if (oc_span_equal(oc_span_str(c->nodes[i]->addr), address)) {
            return c->nodes[i];
        }
    }
    return NULL;
}

struct cl_pool *cl_cluster_pick(struct ocache_client *client, const struct cl_op *op) {
    struct cl_cluster *c = &client->cluster;

    switch (op->kind) {
    case CL_TOPOLOGY:
    case CL_REPLICATION:
    case CL_INFO:
    case CL_KEEP_VALUES:
        return op->key.len > 0 ? at_address(c, op->key) : next_in_turn(c, op);
    case CL_LIST:
    case CL_LIST_VALUES:
    case CL_MULTI_GET:
    case CL_DELETE_PREFIX:
    case CL_FORGET:
        return next_in_turn(c, op);
    default:
        return c->slot_count > 0 ? next_on_ring(c, op) : next_in_turn(c, op);
    }
}

/* ---- members that cannot be reached from here ---- */

void cl_failover_advise(struct cl_op *op) {
    static const char not_active[] = "; the node at the given address does not serve: its /ready "
                                     "and 'ocachecli cluster topology' give the cause";
    static const char advice[] =
        "; no member has answered at its advertised address: behind a proxy or a forwarded port, "
        "use the simple mode (--mode simple, OCACHE_MODE_SIMPLE, or route=False in Python)";
    const struct ocache_client *client = op->client;
    int code = op->result.code;

    if ((code != OCACHE_UNAVAILABLE && code != OCACHE_DEADLINE_EXCEEDED) ||
        client->cluster.node_count == 0 || client->cluster.reached || op->addr != SIZE_MAX) {
        return;
    }
    for (size_t i = 0; i < client->pool_count; i++) {
        if (at_address(&client->cluster, oc_span_str(client->pools[i].addr)) != NULL) {
            return;
        }
    }
    const char *text = client->cluster.given_inactive ? not_active : advice;
    size_t size = strlen(text) + 1;
    size_t len = strnlen(op->message, sizeof op->message - size);

    memcpy(op->message + len, text, size);
}
