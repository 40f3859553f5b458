/* A manager, put together from the shipping parts as kv/manager/manager.c does it. */
#include <stdio.h>
#include <stdlib.h>

#include "sim.h"

#define KEY "0000000000000000000000000000000000000000000000000000000000000000"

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

void keep_metrics(struct oc_metrics *m) __asm__("__wrap_oc_metrics_free");

void keep_metrics(struct oc_metrics *m) {
    (void)m;
}

static void on_restart(struct sim_host *at, const struct sim_event *e) {
    (void)e;
    sim_ssd_faults(at->index, 0); /* or it may run without its SSD, which outages.c covers */
    sim_manager_start(at);
}

static void on_exit_due(struct sim_host *at, const struct sim_event *e) {
    sim_manager_exit(sim.managers[at->index], e->number, false);
}

void sim_manager_exit(struct sim_manager *m, uint64_t down_ms, bool power_lost) {
    struct sim_disk *disk = sim.ssds[m->host->index].disk;

    if (disk != NULL) {
        (power_lost ? sim_disk_power_loss : sim_disk_restart)(disk);
    }
    if (!power_lost) {
        sim_tcp_reset_all(m);
    }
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

    oc_kv_tcp_close(&m->kv.tcp);
    oc_kv_members_stop(m->kv.transfer.members, exit_soon, m);
}

static void on_leave_due(struct sim_host *at, const struct sim_event *e) {
    struct sim_manager *m = e->arg;

    (void)at;
    oc_kv_notifier_stop(&m->kv.notifier);
    oc_kv_pooler_stop(&m->kv.pooler);
    oc_kv_dropper_stop(&m->kv.dropper);
    oc_kv_gaps_stop(&m->kv.gaps);
    oc_kv_fetcher_stop(&m->kv.fetcher);
    oc_kv_catalog_stop(m->kv.transfer.catalog, on_withdrawn, m);
}

static void leave_soon(void *arg) {
    sim_after(0, on_leave_due, arg, 0);
}

static void hand_over_catalog(void *arg) {
    struct sim_manager *m = arg;

    oc_kv_members_await_successors(m->kv.transfer.members, m->kv.handover_deadline_ns, leave_soon,
                                   m);
}

static void on_drained(struct sim_host *at, const struct sim_event *e) {
    struct sim_manager *m = e->arg;

    (void)at;
    sim_engine_stop(m);
    if (!oc_kv_drain_resume(&m->kv.pooler, hand_over_catalog, m)) {
        hand_over_catalog(m);
    }
}

static void stop_engines_soon(void *arg) {
    sim_after(0, on_drained, arg, 0);
}

void sim_manager_stop(struct sim_manager *m) {
    if (m->kv.stopping) {
        return;
    }
    m->kv.stopping = true;
    m->kv.handover_deadline_ns = oc_mono_ns() + 5 * OC_NS_PER_S;
    oc_kv_members_set_drained(m->kv.transfer.members, true);
    if (oc_kv_pooler_on(&m->kv.pooler)) {
        oc_kv_drain_start(&m->kv.pooler, 5000, stop_engines_soon, m);
    } else {
        stop_engines_soon(m);
    }
}

static void on_members_changed(void *arg) {
    struct sim_manager *m = arg;

    oc_kv_dropper_members_changed(&m->kv.dropper);
    oc_kv_catalog_members_changed(m->kv.transfer.catalog);
    oc_kv_notifier_wake(&m->kv.notifier);
    oc_kv_pooler_members_changed(&m->kv.pooler);
    if (sim.streams) {
        oc_kv_peers_survey(&m->kv.fetcher.peers);
    }
}

/* The lease of the crashed predecessor has outlasted the wait for it. */
static void on_join_failed(void *arg, const struct oc_error *err) {
    OC_CHECK(err->code == OC_E_EXISTS);
    sim_manager_stop(arg);
}

static void move_in_pool(void *pool, uint64_t to, uint64_t from, uint64_t bytes) {
    memmove((uint8_t *)pool + to, (uint8_t *)pool + from, bytes);
}

static void open_shared_tier(struct sim_manager *m) {
    const struct oc_kv_shared_config cfg = {
        .client = {.addrs = &sim.node_ids[m->host->index],
                   .addr_count = sim_objects.capacity_bytes > 0},
        .prefix = "sim",
        .pack_bytes = 4096,
        .timeout_ms = 200,
        .refresh_ms = 5000,
        .lanes = 2,
        .backlog_blocks = 2048};

    OC_CHECK(oc_kv_shared_open(&m->kv.cache.shared, &cfg, m->kv.cache.store, m->kv.pool.base,
                               NULL) == 0);
    m->kv.cache.shared.ssd = &m->kv.cache.ssd.tier;
}

static void open_cache(struct sim_manager *m) {
    struct oc_kv_cache *c = &m->kv.cache;

    m->kv.pool =
        (struct oc_shm){.base = sim_alloc(sim.pool_bytes), .bytes = sim.pool_bytes, .fd = -1};
    c->store = oc_kv_store_new(&(struct oc_kv_store_config){.capacity_bytes = sim.pool_bytes,
                                                            .seed = oc_random_seed(),
                                                            .spans_hosts = true,
                                                            .move = move_in_pool,
                                                            .move_arg = m->kv.pool.base});
    OC_CHECK(c->store != NULL);
    if (m->host->index % 2 == 0) { /* Its clocks soon wrap, and its ages are swept. */
        c->store->orders[0].clock = c->store->ssd.orders[0].clock = UINT32_MAX - 150;
        c->store->ages.ticks = (UINT64_C(1) << 26) - 200;
    }
    c->copier.pool = m->kv.pool.base;
    c->copier.thread_count = 2;
    sim_ssd_open(m);
    open_shared_tier(m);
    for (unsigned i = 0; i < SIM_NAMESPACES; i++) {
        uint32_t slots = 1;

        while (slots < SIM_SLOTS_MAX && sim.slot_bytes[i][slots] > 0) {
            slots++;
        }
        OC_CHECK(oc_kv_namespace_ref(c->store, &(struct oc_kv_digest){{(uint8_t)(i + 1)}},
                                     sim.slot_bytes[i], slots, &m->namespaces[i], NULL) == 0);
    }
    c->query_budget.limit = sim.query_budget_bytes;
    for (unsigned i = 0; i < SIM_INSTANCES; i++) {
        m->instances[i].limit = sim.instance_budget_bytes;
    }
    OC_CHECK(oc_kv_manager_metrics_new(c, &c->metrics) == 0);
}

static void join_cluster(struct sim_manager *m) {
    struct oc_kv_transfer *t = &m->kv.transfer;
    const struct oc_kv_members_config members = {.loop = t->loop,
                                                 .cluster_name = "sim",
                                                 .node_id = sim.node_ids[m->host->index],
                                                 .endpoint = m->kv.endpoint,
                                                 .key = KEY,
                                                 .catalog_nodes = sim.node_ids,
                                                 .catalog_node_count = sim.catalog_nodes,
                                                 .catalog_replicas = sim.catalog_replicas,
                                                 .failover_s = sim.failover_s,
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
    oc_kv_source_init(&m->kv.source, t, sim.transfer_budget_bytes);
    OC_CHECK(oc_spread_init(&m->kv.source.spread, sim.fanout) == 0);
    oc_kv_fetcher_init(&m->kv.fetcher, t);
    oc_kv_gaps_start(&m->kv.gaps, &m->kv.fetcher, &m->kv.cache.requests, &m->kv.cache.ssd.index);
    m->kv.gaps.recovered.pause_ms = 1000;
    m->kv.services = (struct oc_kv_services){.catalog = t->catalog,
                                             .source = &m->kv.source,
                                             .fetcher = &m->kv.fetcher,
                                             .notifier = &m->kv.notifier,
                                             .hints = &m->kv.cache.hints,
                                             .pooler = &m->kv.pooler,
                                             .manager = &m->kv};
    m->kv.pooler.tenants[0] = OC_KV_DEFAULT_TENANT;
    OC_CHECK(!sim.pooling ||
             oc_kv_pooler_start(&m->kv.pooler, &m->kv.services, &m->kv.cache.ssd.index,
                                &m->kv.cache.hints.retentions, SIM_FAST,
                                50 * sim_world.max_delay_ns / OC_NS_PER_MS) == 0);
    if (sim.pooling) {
        oc_kv_requests_set_pooling(&m->kv.cache.requests, &m->kv.pooler.core);
    }
    oc_kv_notifier_start(&m->kv.notifier, &m->kv.cache.hints, &m->kv.fetcher,
                         &m->kv.engines.tenants);
    oc_kv_cache_add_peers(&m->kv.cache, &m->kv.fetcher);
    oc_kv_stage_init(&m->kv.stage, &m->kv.source);
}

void sim_manager_start(struct sim_host *host) {
    struct sim_manager *m = sim.managers[host->index] = sim_alloc(sizeof *m);
    struct oc_kv_transfer *t = &m->kv.transfer;

    m->host = host;
    (void)snprintf(m->kv.endpoint, sizeof m->kv.endpoint, "10.0.%u.%u:1", host->index >> 8 & 255,
                   host->index & 255);
    open_cache(m);
    *t = (struct oc_kv_transfer){.store = m->kv.cache.store,
                                 .tcp = &m->kv.tcp,
                                 .timeout_ns = sim.transfer_timeout_ns,
                                 .limits = OC_PULSE_DEFAULTS};
    OC_CHECK(oc_loop_new(&t->loop, NULL) == 0 && oc_kv_transfer_metrics_new(&t->metrics) == 0);
    m->kv.loop = t->loop;
    oc_kv_cache_start(&m->kv.cache, t->loop,
                      (struct oc_kv_queue_config){3 * OC_NS_PER_S, 60 * OC_NS_PER_S});
    oc_kv_hints_start(&m->kv.cache.hints, t->store, t->loop, sim.pool_bytes / 4);
    m->kv.tcp = (struct oc_kv_tcp){.control = t->loop,
                                   .pool = &m->kv.pool,
                                   .metrics = t->metrics,
                                   .retry_ms = t->limits.retry_ms,
                                   .threads = {{.loop = t->loop}, {.loop = t->loop}},
                                   .thread_count = 2};
    OC_CHECK(oc_kv_tcp_open(&m->kv.tcp, m->kv.endpoint, 8192, NULL) == 0);
    t->transports[OC_TRANSPORT_TCP] = &m->kv.tcp.transport;
    t->transports[OC_TRANSPORT_MOONCAKE] = sim.one_sided ? sim_one_sided_new() : NULL;
    join_cluster(m);
    oc_kv_ssd_start(&m->kv.cache.ssd, t->loop);
    oc_kv_upkeep_start(&m->kv.upkeep, t->store, t->loop);
    oc_kv_shared_start(&m->kv.cache.shared, t->loop);
    m->kv.engines.cache = &m->kv.cache;
    m->kv.engines.loop = t->loop;
    oc_list_init(&m->kv.engines.sessions);
    oc_kv_dropper_init(&m->kv.dropper, &m->kv.engines, t->members, t->calls, NULL);
    sim_engine_start(m);
}

void sim_init(uint64_t seed) {
    static const uint64_t slot_bytes[SIM_NAMESPACES][SIM_SLOTS_MAX] = {{200, 300}, {1000}};

    sim_world_init(sim.count + 2, seed);
    sim_world.step = sim_check_step;
    memcpy(sim.slot_bytes, slot_bytes, sizeof slot_bytes);
    sim.transfer_timeout_ns = 8 * OC_NS_PER_S;
    /* Small enough for every read to last until faults meet it. */
    sim.segment_bytes = 450;
    sim.socket_bytes = 900;
    sim.queue_ns = 200 * OC_NS_PER_MS;
}

void sim_start_all(void) {
    static char names[SIM_MANAGERS_MAX][5];

    for (uint32_t i = 0; i < sim.count; i++) {
        (void)snprintf(names[i], sizeof names[i], "n%03u", i % SIM_MANAGERS_MAX);
        sim.node_ids[i] = names[i];
    }
    sim_etcd_put("/orbitkv/v1/sim/invalidations",
                 OC_SPAN_LIT("complete\n")); /* not a new cluster */
    for (uint32_t i = 0; i < sim.count; i++) {
        sim_host_enter(&sim_world.hosts[i]);
        sim_manager_start(&sim_world.hosts[i]);
        sim_host_leave();
    }
}
