/* A manager, put together from the shipping parts as kv/manager/manager.c does it, and the engine
 * that uses it. */
#include <stdio.h>
#include <stdlib.h>

#include "sim.h"

uint64_t oc_mono_ns(void) {
    return sim_world_now(sim_world.current).mono_ns;
}

/* A process can have only a few metric tables, so all managers share theirs. */
typedef int metrics_new_fn(const struct oc_metric *table, size_t count, struct oc_metrics **ret);
metrics_new_fn real_metrics_new __asm__("__real_oc_metrics_new");
metrics_new_fn shared_metrics_new __asm__("__wrap_oc_metrics_new");

int shared_metrics_new(const struct oc_metric *table, size_t count, struct oc_metrics **ret) {
    static const struct oc_metric *tables[OC_METRICS_MAX];
    static struct oc_metrics *made[OC_METRICS_MAX];
    size_t i = 0;

    while (tables[i] != NULL && tables[i] != table) {
        i++;
    }
    OC_CHECK(tables[i] != NULL || real_metrics_new(table, count, &made[i]) == 0);
    tables[i] = table;
    *ret = made[i];
    return 0;
}

/* ---- the engine ---- */

uint8_t sim_block_byte(const struct oc_kv_block *b, size_t at) {
    const uint8_t *hash = oc_kv_block_hash(b).p;

    return (uint8_t)(b->ns->digest.bytes[0] + hash[0] * (at % 7) + hash[1] * (at % 5) + at);
}

/* The sealed block with a reference, or NULL. */
static struct oc_kv_block *save(struct sim_manager *m, struct oc_kv_namespace *ns,
                                struct oc_span hash) {
    struct oc_kv_block *b = oc_kv_block_new(&m->cache.store, ns, hash);

    if (b == NULL) {
        return NULL;
    }
    uint8_t *bytes = m->pool.base + b->extent.offset;
    for (size_t at = 0; at < ns->block_bytes; at++) {
        bytes[at] = sim_block_byte(b, at);
    }
    for (size_t i = 0; i < ns->slot_count; i++) {
        b->crcs[i] = oc_crc32c(0, bytes + ns->slot_offsets[i],
                               ns->slot_offsets[i + 1] - ns->slot_offsets[i]);
    }
    return oc_kv_block_seal(&m->cache.store, b);
}

static void save_rest(const struct sim_request *r) {
    struct oc_kv_block *saved[OC_ARRAY_LEN(r->hashes)] = {0};
    size_t n = r->lease.count;

    while (n < r->count && (saved[n] = save(r->manager, r->ns, oc_span(r->hashes[n], 2))) != NULL) {
        n++;
    }
    while (n > r->lease.count) {
        oc_kv_block_unref(&r->manager->cache.store, saved[--n]);
    }
}

static void on_answer(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct sim_request *r = OC_CONTAINER(w, struct sim_request, waiter);

    OC_CHECK(!r->answered && (r->lease.count == result.blocks || r->lease.count == 0));
    r->answered = true;
    for (size_t i = 0; i < r->lease.count; i++) {
        if (!oc_span_equal(oc_kv_block_hash(r->lease.blocks[i]), oc_span(r->hashes[i], 2)) ||
            r->lease.blocks[i]->ns != r->ns) {
            sim_fail(SIM_BYTES, "a lease has another block than was asked for");
        }
        sim_check_bytes(r->manager, r->lease.blocks[i]);
    }
    sim.leased_blocks += r->lease.count;
}

/* The engine has finished with its lease, or has lost patience. */
static void request_end(struct oc_timer *timer) {
    struct sim_request *r = OC_CONTAINER(timer, struct sim_request, timer);
    struct sim_manager *m = r->manager;

    oc_kv_cache_cancel(&r->waiter);
    OC_CHECK(r->answered);
    for (size_t i = 0; i < r->lease.count; i++) {
        sim_check_bytes(m, r->lease.blocks[i]);
    }
    save_rest(r);
    oc_kv_lease_release(&r->lease, &m->cache.store);
    oc_timer_done(timer);
    oc_list_remove(&r->link);
    free(r);
}

void sim_manager_request(struct sim_manager *m, unsigned chain, size_t length) {
    struct sim_request *r = sim_alloc(sizeof *r);
    bool calm = sim.idle;

    *r = (struct sim_request){
        .manager = m,
        .ns = m->namespaces[chain % SIM_NAMESPACES],
        .waiter = {.done = on_answer},
        .lease = {.manager = &m->cache.query_budget, .instance = &m->instance_budget},
        .count = length};
    for (size_t i = 0; i < length; i++) {
        r->lengths[i] = 2;
        r->hashes[i][0] = (uint8_t)(chain / SIM_NAMESPACES);
        r->hashes[i][1] = (uint8_t)i;
    }
    oc_list_push_back(&m->requests, &r->link);
    oc_timer_init(&r->timer, m->transfer.loop, request_end);
    OC_CHECK(oc_timer_start(&r->timer, calm ? 2000 : sim_below(sim_chance(0.3) ? 40 : 900), 0) ==
             0);
    oc_kv_cache_query(&m->cache, r->ns, (struct oc_kv_keys){r->lengths, r->hashes[0], length},
                      !calm && sim_chance(0.1) ? NULL : &r->lease, &r->waiter);
}

static void work(struct oc_timer *timer) {
    struct sim_manager *m = OC_CONTAINER(timer, struct sim_manager, work);
    unsigned burst = sim.idle ? 0 : sim_chance(0.05) ? 12 : 1;

    if (!sim.idle && sim_chance(0.02)) {
        oc_kv_store_clear(&m->cache.store);
    }
    while (burst-- > 0) {
        sim_manager_request(m, (unsigned)sim_below(16 + 2 * (uint64_t)sim.count),
                            1 + sim_below(12));
    }
    OC_CHECK(oc_timer_start(timer, sim_below(100 + 40 * (uint64_t)sim.count), 0) == 0);
}

/* ---- the process ---- */

static void on_restart(struct sim_host *at, const struct sim_event *e) {
    (void)e;
    sim_manager_start(at);
}

static void on_exit_due(struct sim_host *at, const struct sim_event *e) {
    sim_manager_exit(sim.managers[at->index], e->number);
}

void sim_manager_exit(struct sim_manager *m, uint64_t down_ms) {
    sim.managers[m->host->index] = NULL;
    sim_host_drop_timers(m->host);
    sim_host_end(m->host);
    sim_after(down_ms, on_restart, NULL, 0);
}

static void exit_soon(void *arg) {
    (void)arg;
    sim_after(0, on_exit_due, NULL, 500 + sim_below(2000));
}

static void on_withdrawn(void *arg) {
    struct sim_manager *m = arg;

    oc_kv_tcp_close(&m->tcp);
    oc_kv_members_stop(m->transfer.members, exit_soon, m);
}

void sim_manager_stop(struct sim_manager *m) {
    if (m->stopping) {
        return;
    }
    m->stopping = true;
    oc_timer_stop(&m->work);
    oc_list_each_safe (it, tmp, &m->requests) {
        request_end(&OC_CONTAINER(it, struct sim_request, link)->timer);
    }
    oc_kv_fetcher_stop(&m->fetcher);
    oc_kv_catalog_stop(m->transfer.catalog, on_withdrawn, m);
}

static void on_members_changed(void *arg) {
    oc_kv_catalog_members_changed(((struct sim_manager *)arg)->transfer.catalog);
}

/* The lease of the crashed predecessor has outlasted the wait for it. */
static void on_join_failed(void *arg, const struct oc_error *err) {
    OC_CHECK(err->code == OC_E_EXISTS);
    sim_manager_stop(arg);
}

static void open_cache(struct sim_manager *m) {
    static const uint64_t slot_bytes[SIM_NAMESPACES][2] = {{200, 300}, {1000}};
    struct oc_kv_cache *c = &m->cache;

    m->pool = (struct oc_shm){.base = sim_alloc(sim.pool_bytes), .bytes = sim.pool_bytes, .fd = -1};
    OC_CHECK(oc_kv_store_init(&c->store, sim.pool_bytes, oc_random_seed()) == 0);
    for (unsigned i = 0; i < SIM_NAMESPACES; i++) {
        OC_CHECK(oc_kv_namespace_ref(&c->store, &(struct oc_kv_digest){{(uint8_t)(i + 1)}},
                                     slot_bytes[i], 2 - i, &m->namespaces[i], NULL) == 0);
    }
    c->query_budget.limit = sim.pool_bytes / 2;
    m->instance_budget.limit = sim.pool_bytes * 2 / 3;
    c->peers = &m->fetcher;
    OC_CHECK(oc_kv_manager_metrics_new(c, &c->metrics) == 0);
}

static void join_cluster(struct sim_manager *m) {
    struct oc_kv_transfer *t = &m->transfer;
    const struct oc_kv_members_config members = {.loop = t->loop,
                                                 .cluster_name = "sim",
                                                 .node_id = sim.node_ids[m->host->index],
                                                 .endpoint = m->endpoint,
                                                 .catalog_nodes = sim.node_ids,
                                                 .catalog_node_count = sim.catalog_nodes,
                                                 .catalog_replicas = sim.catalog_replicas,
                                                 .ttl_s = sim.ttl_s,
                                                 .changed = on_members_changed,
                                                 .failed = on_join_failed,
                                                 .arg = m};

    OC_CHECK(oc_kv_members_new(&members, &t->members, NULL) == 0);
    const struct oc_kv_catalog_config catalog = {.loop = t->loop,
                                                 .members = t->members,
                                                 .store = t->store,
                                                 .node_id = members.node_id,
                                                 .budget_bytes = UINT64_C(256) << 20,
                                                 .journal_bytes = sim.journal_bytes};
    OC_CHECK(oc_kv_catalog_new(&catalog, &t->catalog, NULL) == 0);
    oc_kv_source_init(&m->source, t, sim.transfer_budget_bytes);
    OC_CHECK(oc_spread_init(&m->source.spread, sim.fanout) == 0);
    oc_kv_fetcher_init(&m->fetcher, t);
    m->services = (struct oc_kv_services){
        .catalog = t->catalog, .source = &m->source, .fetcher = &m->fetcher};
}

void sim_manager_start(struct sim_host *host) {
    struct sim_manager *m = sim.managers[host->index] = sim_alloc(sizeof *m);
    struct oc_kv_transfer *t = &m->transfer;

    m->host = host;
    (void)snprintf(m->endpoint, sizeof m->endpoint, "10.0.%u.%u:1", host->index >> 8 & 255,
                   host->index & 255);
    open_cache(m);
    *t = (struct oc_kv_transfer){.store = &m->cache.store,
                                 .tcp = &m->tcp,
                                 .timeout_ns = SIM_TIMEOUT_NS,
                                 .limits = OC_PULSE_DEFAULTS};
    OC_CHECK(oc_loop_new(&t->loop, NULL) == 0 && oc_kv_transfer_metrics_new(&t->metrics) == 0);
    oc_kv_cache_start(&m->cache, t->loop,
                      (struct oc_kv_queue_config){3 * OC_NS_PER_S, 60 * OC_NS_PER_S});
    m->tcp = (struct oc_kv_tcp){.control = t->loop,
                                .pool = &m->pool,
                                .metrics = t->metrics,
                                .retry_ms = t->limits.retry_ms,
                                .threads = {{.loop = t->loop}, {.loop = t->loop}},
                                .thread_count = 2};
    OC_CHECK(oc_kv_tcp_open(&m->tcp, m->endpoint, 0, NULL) == 0);
    t->transports[OC_TRANSPORT_TCP] = &m->tcp.transport;
    t->transports[OC_TRANSPORT_MOONCAKE] = sim.one_sided ? sim_one_sided_new() : NULL;
    join_cluster(m);
    oc_list_init(&m->requests);
    oc_timer_init(&m->work, t->loop, work);
    work(&m->work);
}

void sim_start_all(void) {
    static char names[SIM_MANAGERS_MAX][5];

    for (uint32_t i = 0; i < sim.count; i++) {
        (void)snprintf(names[i], sizeof names[i], "n%03u", i % SIM_MANAGERS_MAX);
        sim.node_ids[i] = names[i];
    }
    for (uint32_t i = 0; i < sim.count; i++) {
        sim_host_enter(&sim_world.hosts[i]);
        sim_manager_start(&sim_world.hosts[i]);
        sim_host_leave();
    }
}
