/* The promises. Each is recomputed from the pools and from etcd, not taken from a counter. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <unistd.h>

#include "kv/cluster/catalog_int.h"
#include "sim.h"

void sim_fail(enum sim_promise promise, const char *format, ...) {
    va_list args;

    printf("at %.3f s on %s: ", (double)sim_world.now_ns / 1e9,
           sim_world.current->index < sim.count ? sim.node_ids[sim_world.current->index] : "etcd");
    va_start(args, format);
    vprintf(format, args);
    va_end(args);
    printf("\n");
    (void)fflush(stdout);
    _exit((int)promise);
}

/* The first block for NULL. */
static const struct oc_kv_block *next_block(const struct sim_manager *m,
                                            const struct oc_kv_block *b) {
    const struct oc_extents *extents = &m->cache.store.extents;
    struct oc_extent *e = oc_extents_next(extents, b != NULL ? &b->extent : &extents->start);

    return e == NULL ? NULL : OC_CONTAINER(e, struct oc_kv_block, extent);
}

void sim_check_pinned(const struct sim_manager *m, const void *at, size_t bytes) {
    uint64_t offset = (uintptr_t)at - (uintptr_t)m->pool.base;

    if (offset >= m->pool.bytes) {
        return;
    }
    for (const struct oc_kv_block *b = next_block(m, NULL); b != NULL; b = next_block(m, b)) {
        if (offset >= b->extent.offset && offset + bytes <= b->extent.offset + b->extent.bytes &&
            b->refs > 0) {
            return;
        }
    }
    sim_fail(SIM_PINNED, "a transfer touches offset %" PRIu64 ", which is not pinned", offset);
}

void sim_check_bytes(const struct sim_manager *m, const struct oc_kv_block *b) {
    for (size_t at = 0; at < b->ns->block_bytes; at++) {
        if (m->pool.base[b->extent.offset + at] != sim_block_byte(b, at)) {
            sim_fail(SIM_BYTES, "byte %zu of a block is wrong", at);
        }
    }
}

static void check_registered(const struct sim_manager *m, const char *action) {
    const struct oc_kv_uuid *self = &oc_kv_members_self(m->transfer.members)->incarnation;

    if (!sim_etcd_has(m, self) && !oc_kv_uuid_equal(self, &m->revoked)) {
        sim_fail(SIM_FENCED, "it %s after its lease had ended", action);
    }
}

/* Who took each hold, newest first. */
static struct grant {
    struct grant *next;
    const struct oc_hold *hold;
    struct oc_kv_uuid source;
    uint32_t host, life;
} * grants;

void sim_check_grant(uint32_t host, uint32_t life) {
    struct sim_manager *m = sim.managers[sim_world.current->index];
    struct grant *g = sim_alloc(sizeof *g);

    check_registered(m, "granted a read");
    *g = (struct grant){grants, OC_CONTAINER(m->source.windows.holds.prev, struct oc_hold, link),
                        oc_kv_members_self(m->transfer.members)->incarnation, host, life};
    grants = g;
    sim.grants++;
    m->granted_bytes += g->hold->bytes;
}

static void check_budget(const char *name, uint64_t counted, uint64_t real, uint64_t limit) {
    if (counted != real || real > limit) {
        sim_fail(SIM_BUDGETS, "%s: %" PRIu64 " counted, %" PRIu64 " in use, the limit is %" PRIu64,
                 name, counted, real, limit);
    }
}

static size_t list_length(const struct oc_list *list) {
    size_t count = 0;

    oc_list_each (it, list) {
        count++;
    }
    return count;
}

static void check_budgets(const struct sim_manager *m) {
    uint64_t pinned = 0, leased = 0, each_lease = 0, held = 0;
    const struct oc_windows *windows = &m->source.windows;

    for (const struct oc_kv_block *b = next_block(m, NULL); b != NULL; b = next_block(m, b)) {
        pinned += b->refs > 0 ? b->extent.bytes : 0;
        leased += b->leases > 0 ? b->ns->block_bytes : 0;
    }
    oc_list_each (it, &m->requests) {
        const struct sim_request *r = OC_CONTAINER(it, struct sim_request, link);

        each_lease += r->lease.count * r->ns->block_bytes + r->lease.reserved.instance;
        leased += r->lease.reserved.manager;
    }
    oc_list_each (it, &windows->holds) {
        held += OC_CONTAINER(it, struct oc_hold, link)->bytes;
    }
    check_budget("pinned bytes", m->cache.store.stats.referenced_bytes, pinned, sim.pool_bytes);
    check_budget("queries", m->cache.query_budget.used, leased, m->cache.query_budget.limit);
    check_budget("the instance", m->instance_budget.used, each_lease, m->instance_budget.limit);
    check_budget("transfers", windows->held_bytes, held, sim.transfer_budget_bytes);
    check_budget("holds", windows->hold_count, list_length(&windows->holds), OC_HOLDS_MAX);
    check_budget("tickets", m->fetcher.book.records,
                 list_length(&m->fetcher.fetches) + list_length(&m->fetcher.closing),
                 OC_BOOK_RECORDS_MAX);
}

void sim_check_step(struct sim_host *host) {
    const struct sim_manager *m = host->index < sim.count ? sim.managers[host->index] : NULL;

    if (m != NULL) {
        sim_host_enter(host);
        check_budgets(m);
        if (oc_kv_members_admits(m->transfer.members)) {
            check_registered(m, "admitted remote work");
        }
        sim_host_leave();
    }
}

/* ---- at rest ---- */

static uint64_t id_of(const struct oc_kv_block *b) {
    return oc_kv_id(oc_kv_id_seed(&b->ns->digest), oc_kv_block_hash(b));
}

/* A host names at most four owners, and which ones depends on who asks. */
static bool is_listed(const struct sim_manager *owner, const struct oc_kv_block *b,
                      const char *node_id) {
    const struct oc_kv_catalog *c = owner->transfer.catalog;
    struct oc_kv_layout *host =
        sim.managers[sim_index_of(node_id)]->transfer.catalog->layouts[OC_KV_CURRENT];

    for (unsigned attempt = 0; attempt < 1000; attempt++) {
        struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
        struct oc_kv_uuid requester;

        oc_store64(requester.bytes, oc_random_seed());
        oc_store64(requester.bytes + 8, oc_random_seed());
        for (size_t n = oc_kv_directory_locate(&host->directory, id_of(b), &requester, found);
             n-- > 0;) {
            if (oc_kv_uuid_equal(&found[n].owner, &c->incarnation)) {
                return found[n].sequence == b->sequence;
            }
        }
    }
    return false;
}

static void check_member(const struct sim_manager *m) {
    if (!oc_kv_members_admits(m->transfer.members)) {
        sim_fail(SIM_RECOVERS, "%s", oc_kv_members_problem(m->transfer.members));
    }
    for (size_t i = 0; i < sim.count; i++) {
        const struct oc_kv_member *seen =
            oc_kv_members_by_node(m->transfer.members, sim.node_ids[i]);

        if (seen == NULL || sim.managers[i] == NULL ||
            !sim_etcd_has(sim.managers[i], &seen->incarnation)) {
            sim_fail(SIM_RECOVERS, "its view of %s is wrong", sim.node_ids[i]);
        }
    }
}

/* Nothing proves the end of a one-sided read whose requester has died, or has given up on a source
 * that left the cluster. Such a hold must stay, and be reported as overdue. */
static bool must_stay(const struct sim_manager *m, const struct oc_hold *hold) {
    const struct grant *g = grants;

    while (g->hold != hold) {
        g = g->next;
    }
    return hold->transport == OC_TRANSPORT_MOONCAKE && hold->overdue &&
           (sim_world.hosts[g->host].life != g->life || !sim_etcd_has(m, &g->source));
}

static void check_holds(const struct sim_manager *m) {
    oc_list_each (it, &m->source.windows.holds) {
        if (!must_stay(m, OC_CONTAINER(it, struct oc_hold, link))) {
            sim_fail(SIM_HOLDS_END, "a hold is left");
        }
    }
    if (m->fetcher.book.records > 0 ||
        m->cache.store.stats.referenced_bytes > m->source.windows.held_bytes) {
        sim_fail(SIM_HOLDS_END, "%zu tickets and %" PRIu64 " pinned bytes are left",
                 m->fetcher.book.records, m->cache.store.stats.referenced_bytes);
    }
}

/* The manager's layout, which must be its only one and the same as everyone's. */
static const struct oc_kv_layout *settled_layout(const struct sim_manager *m) {
    const struct oc_kv_catalog *c = m->transfer.catalog;

    if (list_length(&c->all_layouts) != 1 ||
        !oc_kv_hosts_equal(&c->layouts[OC_KV_CURRENT]->hosts,
                           &oc_kv_members_placement(sim.managers[0]->transfer.members)->current)) {
        sim_fail(SIM_RECOVERS, "its placement has not settled");
    }
    return c->layouts[OC_KV_CURRENT];
}

void sim_check_at_rest(void) {
    for (size_t i = 0; i < sim.count; i++) {
        sim_world.current = &sim_world.hosts[i];
        if (sim.managers[i] == NULL) {
            sim_fail(SIM_RECOVERS, "it is still down");
        }
        check_member(sim.managers[i]);
        check_holds(sim.managers[i]);
    }
    sim_check_catalog();
}

void sim_check_catalog(void) {
    uint64_t owned = 0, listed = 0;

    for (size_t i = 0; i < sim.count; i++) {
        const struct sim_manager *m = sim.managers[i];

        sim_world.current = m->host;
        const struct oc_kv_layout *l = settled_layout(m);
        for (const struct oc_kv_block *b = next_block(m, NULL); b != NULL; b = next_block(m, b)) {
            owned += l->hosts.replicas;
            sim_check_bytes(m, b);
            for (size_t host = 0; host < l->hosts.count; host++) {
                if ((l->placement.shards_of[host] & oc_kv_shard_bit(id_of(b))) != 0 &&
                    !is_listed(m, b, l->hosts.nodes[host])) {
                    sim_fail(SIM_CATALOG, "%s lacks its copy %" PRIu64, l->hosts.nodes[host],
                             b->sequence);
                }
            }
        }
        for (size_t shard = 0; shard < OC_KV_SHARDS; shard++) {
            listed += l->directory.shards[shard].replicas;
        }
    }
    if (owned != listed) {
        sim_fail(SIM_CATALOG, "the catalog lists %" PRIu64 " copies of %" PRIu64, listed, owned);
    }
    sim_host_leave();
}
