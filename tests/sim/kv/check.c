/* The promises. Each is recomputed from the pools and from etcd, not taken from a counter. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <unistd.h>

#include "base/plant.h"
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
    const struct oc_extents *extents = &m->kv.cache.store->extents;
    struct oc_extent *e = oc_extents_next(extents, b != NULL ? &b->extent : &extents->start);

    return e == NULL ? NULL : OC_CONTAINER(e, struct oc_kv_block, extent);
}

/* Where the pinned block ends that has this offset. */
static uint64_t pinned_end(const struct sim_manager *m, uint64_t offset) {
    for (const struct oc_kv_block *b = next_block(m, NULL); b != NULL; b = next_block(m, b)) {
        if (offset >= b->extent.offset && offset < b->extent.offset + b->extent.bytes &&
            b->refs > 0) {
            return b->extent.offset + b->extent.bytes;
        }
    }
    sim_fail(SIM_PINNED, "a transfer touches offset %" PRIu64 ", which is not pinned", offset);
}

void sim_check_pinned(const struct sim_manager *m, const void *at, size_t bytes) {
    uint64_t offset = (uintptr_t)at - (uintptr_t)m->kv.pool.base;

    if (offset < m->kv.pool.bytes && pinned_end(m, offset) < offset + bytes) {
        sim_fail(SIM_PINNED, "a transfer at offset %" PRIu64 " leaves its pinned block", offset);
    }
}

void sim_check_pinned_run(const struct sim_manager *m, const void *at, size_t bytes) {
    uint64_t offset = (uintptr_t)at - (uintptr_t)m->kv.pool.base;

    for (uint64_t end = offset + bytes; offset < m->kv.pool.bytes && offset < end;) {
        offset = pinned_end(m, offset);
    }
}

/* Word `i` of a block is this, plus `i` times WORD_STEP. */
#define WORD_STEP 0x9e3779b1u
static uint32_t first_word(const struct oc_kv_namespace *ns, const uint8_t *hash) {
    return (uint32_t)oc_hash_seeded(oc_span(hash, 2), ns->digest.bytes[0]);
}

void sim_fill(const struct oc_kv_namespace *ns, const uint8_t *hash, uint8_t *dst) {
    uint32_t word = first_word(ns, hash);

    for (const uint8_t *end = dst + ns->block_bytes; dst < end; dst += 4, word += WORD_STEP) {
        oc_store32(dst, word);
    }
}

void sim_check_block(const struct oc_kv_namespace *ns, const uint8_t *hash, const uint8_t *bytes) {
    uint32_t word = first_word(ns, hash);

    for (size_t at = 0; at < ns->block_bytes; at += 4, word += WORD_STEP) {
        if (oc_load32(bytes + at) != word) {
            sim_fail(SIM_BYTES, "byte %zu of a block is wrong", at);
        }
    }
}

void sim_check_bytes(const struct sim_manager *m, const struct oc_kv_block *b) {
    sim_check_block(b->ns, oc_kv_block_hash(b).p, m->kv.pool.base + b->extent.offset);
}

/* Of all managers, for the labels from `first` up to `end`. */
static uint64_t counted(unsigned id, unsigned first, unsigned end) {
    struct oc_metrics *m = sim.managers[sim_world.current->index]->kv.cache.metrics;
    int64_t sum = 0;

    for (unsigned label = first; label < end; label++) {
        sum += oc_metrics_value(m, id, oc_metrics_series(m, id, label, 0, 0));
    }
    return (uint64_t)sum;
}

static void check_count(const char *name, uint64_t count, uint64_t real) {
    if (count != real) {
        sim_fail(SIM_COUNTED, "%s: %" PRIu64 " counted, but %" PRIu64, name, count, real);
    }
}

/* The counters only grow, so an error between two answers shows at the second. */
void sim_check_counts(void) {
    uint64_t misses = sim.asked_blocks - sim.hit_blocks;

    check_count("hits", counted(OC_KV_M_HITS, 0, 1), sim.hit_blocks);
    check_count("hits by tier", counted(OC_KV_M_TIER_REQUESTS, 0, OC_KV_TIER_MISS), sim.hit_blocks);
    check_count("misses", counted(OC_KV_M_MISSES, 0, 1), misses);
    check_count("misses by reason", counted(OC_KV_M_MISS_REASONS, 0, OC_KV_REASONS), misses);
    check_count("the tier of misses",
                counted(OC_KV_M_TIER_REQUESTS, OC_KV_TIER_MISS, OC_KV_TIER_MISS + 1), misses);
}

static void check_registered(const struct sim_manager *m, const char *action) {
    const struct oc_kv_uuid *self = &oc_kv_members_self(m->kv.transfer.members)->incarnation;

    if (sim.etcd_lost_ns != 0 && sim_world.now_ns < sim.etcd_lost_ns + sim.ttl_s * OC_NS_PER_S) {
        return; /* the leases have ended early */
    }
    if (!sim_etcd_has(m, self) && !oc_kv_uuid_equal(self, &m->revoked)) {
        sim_fail(SIM_FENCED, "it %s after its lease had ended", action);
    }
}

void sim_check_grant(uint8_t family) {
    struct sim_manager *m = sim.managers[sim_world.current->index];

    check_registered(m, "granted a read");
    sim.grants++;
    m->granted_bytes[family] +=
        OC_CONTAINER(m->kv.source.windows.holds.prev, struct oc_hold, link)->bytes;
}

static void check_budget(const char *name, uint64_t count, uint64_t real, uint64_t limit) {
    if (count != real || real > limit) {
        sim_fail(SIM_BUDGETS, "%s: %" PRIu64 " counted, %" PRIu64 " in use, the limit is %" PRIu64,
                 name, count, real, limit);
    }
}

static size_t list_length(const struct oc_list *list) {
    size_t count = 0;

    oc_list_each (it, list) {
        count++;
    }
    return count;
}

/* Returns what the leases have reserved of the manager's budget. */
static uint64_t check_leases(const struct sim_manager *m) {
    const struct oc_kv_admission *queue = &m->kv.cache.requests.admission;
    const struct oc_kv_budget *budget = &m->kv.cache.query_budget;
    uint64_t reserved = 0, passed = 0, asking = 0, sliding = 0, instances[SIM_INSTANCES] = {0};

    oc_list_each (it, &m->requests) {
        const struct sim_request *r = OC_CONTAINER(it, struct sim_request, link);

        for (size_t i = 0; i < r->lease.count; i++) {
            instances[r->query.instance] += r->lease.blocks[i]->ns->block_bytes;
        }
        instances[r->query.instance] += r->lease.reserved.instance;
        reserved += r->lease.reserved.manager;
        passed += r->lease.passed;
        sliding += r->lease.slider != NULL;
        asking += r->state == SIM_ASKING && r->query.kind != SIM_LOOKUP;
    }
    oc_list_each (it, &queue->waiting) {
        struct oc_kv_lease *lease = OC_CONTAINER(it, struct oc_kv_applicant, link)->lease;

        OC_CHECK(OC_CONTAINER(lease, struct sim_request, lease)->state == SIM_ASKING);
    }
    for (size_t i = 0; i < SIM_INSTANCES; i++) {
        check_budget("an instance", m->instances[i].used, instances[i], m->instances[i].limit);
    }
    check_budget("queries that passed", budget->passed, passed, budget->limit / 8);
    check_budget("waiting queries", queue->count, list_length(&queue->waiting), asking);
    check_budget("admitted queries", queue->filling, queue->filling,
                 asking + sliding - queue->count);
    return reserved;
}

static void check_budgets(const struct sim_manager *m) {
    uint64_t leased = check_leases(m), held = 0;
    const struct oc_windows *windows = &m->kv.source.windows;
    const struct oc_grant_queue *queue = &m->kv.source.queue;

    for (const struct oc_kv_block *b = next_block(m, NULL); b != NULL; b = next_block(m, b)) {
        leased += b->leases > 0 ? b->ns->block_bytes : 0;
    }
    oc_list_each (it, &windows->holds) {
        held += OC_CONTAINER(it, struct oc_hold, link)->bytes;
    }
    check_budget("queries", m->kv.cache.query_budget.used, leased, m->kv.cache.query_budget.limit);
    check_budget("waiting grants", queue->count, list_length(&queue->requests), OC_GRANT_QUEUE_MAX);
    check_budget("reads for peers", m->kv.stage.reading_bytes, m->kv.stage.reading_bytes,
                 m->kv.stage.count > 0 ? sim.transfer_budget_bytes : 0);
    check_budget("transfers", windows->held_bytes, held, sim.transfer_budget_bytes);
    check_budget("holds", windows->hold_count, list_length(&windows->holds), OC_HOLDS_MAX);
    check_count("fetches without a ticket", m->kv.fetcher.queued_count,
                list_length(&m->kv.fetcher.queued));
    check_budget("tickets", m->kv.fetcher.book.records,
                 list_length(&m->kv.fetcher.fetches) + list_length(&m->kv.fetcher.closing),
                 OC_BOOK_RECORDS_MAX);
}

/* This wait has no deadline of its own. An engine's deadline would hide that it never ends. */
static void check_waits_for_fills(const struct oc_kv_requests *r) {
    if (r->running_fills > 0 || (r->signalled & OC_KV_SIGNAL_FILL) != 0) {
        return;
    }
    oc_list_each (it, &r->waits) {
        if (OC_CONTAINER(it, struct oc_kv_wait, link)->signals == OC_KV_SIGNAL_FILL) {
            sim_fail(SIM_WAITS, "a read waits for the room of other reads, but none is running");
        }
    }
}

void sim_check_step(struct sim_host *host) {
    struct sim_manager *m = host->index < sim.count ? sim.managers[host->index] : NULL;

    if (m != NULL) {
        sim_host_enter(host);
        for (size_t i = 0; i < SIM_NAMESPACES; i++) {
            OC_CHECK(oc_kv_namespace_renew(&m->namespaces[i], NULL) == 0); /* as engines do */
        }
        const char *broken = oc_kv_store_check(m->kv.cache.store);
        if (broken == NULL && oc_kv_pooler_on(&m->kv.pooler)) {
            broken = oc_kv_pooling_check(&m->kv.pooler.core, &m->kv.pooler.offer);
        }
        /* That bug must get as far as the check of chains. */
        if (broken != NULL && !OC_PLANT(KV_NO_CHAINS)) {
            sim_fail(SIM_STORE, "this does not hold in its store: %s", broken);
        }
        check_budgets(m);
        check_waits_for_fills(&m->kv.cache.requests);
        if (oc_kv_members_admits(m->kv.transfer.members)) {
            check_registered(m, "admitted remote work");
        }
        sim_host_leave();
    }
}

/* ---- at rest ---- */

/* A host names at most four owners, and which ones depends on who asks. */
static bool is_listed(const struct sim_manager *owner, uint64_t id, uint64_t sequence,
                      const char *node_id) {
    const struct oc_kv_catalog *c = owner->kv.transfer.catalog;
    struct oc_kv_layout *host =
        sim.managers[sim_index_of(node_id)]->kv.transfer.catalog->layouts[OC_KV_CURRENT];

    for (unsigned attempt = 0; attempt < 1000; attempt++) {
        struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
        struct oc_kv_uuid requester;

        oc_store64(requester.bytes, oc_random_seed());
        oc_store64(requester.bytes + 8, oc_random_seed());
        for (size_t n = oc_kv_directory_locate(&host->directory, id, &requester, found); n-- > 0;) {
            if (oc_kv_uuid_equal(&found[n].owner, &c->incarnation)) {
                return found[n].sequence == sequence;
            }
        }
    }
    return false;
}

static void check_member(const struct sim_manager *m) {
    if (!oc_kv_members_admits(m->kv.transfer.members)) {
        sim_fail(SIM_RECOVERS, "%s", oc_kv_members_problem(m->kv.transfer.members));
    }
    for (size_t i = 0; i < sim.count; i++) {
        const struct oc_kv_member *seen =
            oc_kv_members_by_node(m->kv.transfer.members, sim.node_ids[i]);

        if (seen == NULL || sim.managers[i] == NULL ||
            !sim_etcd_has(sim.managers[i], &seen->incarnation)) {
            sim_fail(SIM_RECOVERS, "its view of %s is wrong", sim.node_ids[i]);
        }
    }
}

static void check_holds(const struct sim_manager *m) {
    if (m->kv.source.windows.hold_count > 0) {
        sim_fail(SIM_HOLDS_END, "a hold is left");
    }
    OC_CHECK(m->kv.cache.requests.arrivals.count == 0 && m->kv.cache.requests.running_fills == 0);
    if (m->kv.fetcher.book.records > 0 || m->kv.cache.store->stats.referenced_bytes > 0) {
        sim_fail(SIM_HOLDS_END, "%zu tickets and %" PRIu64 " pinned bytes are left",
                 m->kv.fetcher.book.records, m->kv.cache.store->stats.referenced_bytes);
    }
}

/* The manager's layout, which must be its only one and the same as everyone's. */
static const struct oc_kv_layout *settled_layout(const struct sim_manager *m) {
    const struct oc_kv_catalog *c = m->kv.transfer.catalog;

    if (list_length(&c->all_layouts) != 1 ||
        !oc_kv_hosts_equal(
            &c->layouts[OC_KV_CURRENT]->hosts,
            &oc_kv_members_placement(sim.managers[0]->kv.transfer.members)->current)) {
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

static void check_listed(const struct sim_manager *m, const struct oc_kv_namespace *ns,
                         struct oc_span hash, uint64_t sequence) {
    const struct oc_kv_layout *l = settled_layout(m);
    uint64_t id = oc_kv_id(oc_kv_id_seed(&ns->digest), hash);

    for (size_t host = 0; host < l->hosts.count; host++) {
        if ((l->placement.shards_of[host] & oc_kv_shard_bit(id)) != 0 &&
            !is_listed(m, id, sequence, l->hosts.nodes[host])) {
            sim_fail(SIM_CATALOG, "%s lacks its copy %" PRIu64, l->hosts.nodes[host], sequence);
        }
    }
}

void sim_check_catalog(void) {
    uint64_t owned = 0, listed = 0;

    for (size_t i = 0; i < sim.count; i++) {
        const struct sim_manager *m = sim.managers[i];
        const struct oc_kv_store *store = m->kv.cache.store;

        sim_world.current = m->host;
        sim_check_counts();
        const struct oc_kv_layout *l = settled_layout(m);
        for (const struct oc_kv_block *b = next_block(m, NULL); b != NULL; b = next_block(m, b)) {
            if (b->state == OC_KV_PARTIAL) {
                continue; /* it waits for an aborted rank until it expires, and is not listed */
            }
            owned += l->hosts.replicas;
            sim_check_bytes(m, b);
            check_listed(m, b->ns, oc_kv_block_hash(b), b->sequence);
        }
        uint64_t surplus_bytes = 0;
        for (const struct oc_kv_entry *e = NULL; (e = oc_kv_entry_after(store, e)) != NULL;) {
            surplus_bytes += e->node.surplus ? oc_kv_entry_bytes(e) : 0;
            const struct oc_kv_block *b = oc_kv_store_find(store, e->ns, oc_kv_entry_hash(e));
            if (b == NULL || b->state != OC_KV_SEALED) {
                owned += l->hosts.replicas;
            }
            check_listed(m, e->ns, oc_kv_entry_hash(e), e->sequence);
        }
        check_count("surplus on SSD", store->shares[0].ssd_surplus_bytes, surplus_bytes);
        for (size_t shard = 0; shard < OC_KV_SHARDS; shard++) {
            listed += l->directory.shards[shard].replicas;
        }
    }
    if (owned != listed) {
        sim_fail(SIM_CATALOG, "the catalog lists %" PRIu64 " copies of %" PRIu64, listed, owned);
    }
    sim_host_leave();
}
