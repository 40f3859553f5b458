/* The scenario of outages. On a sound network with an automatic placement, one part fails at a
 * time: etcd, a drive, or the links of some managers to their peers. */
#include "sim.h"

#define LENGTH     8u
#define FAILOVER_S 6u
/* A heartbeat, the delay, and a few ticks. */
#define OVERDUE_MS (UINT64_C(1000) * (10 + FAILOVER_S + 3))
#define RETURN_MS  12000u

static unsigned next_chain;

static struct sim_manager *enter(size_t host) {
    sim_host_enter(&sim_world.hosts[host]);
    return sim.managers[host];
}

static void expect(bool holds, size_t host, const char *otherwise) {
    if (!holds) {
        enter(host);
        sim_fail(SIM_RECOVERS, "%s", otherwise);
    }
}

static void save(size_t host, unsigned chain, size_t length) {
    sim_engine_save(enter(host), chain, 0, length);
    sim_host_leave();
    sim_world_run(500);
}

static unsigned save_new(size_t host) {
    save(host, ++next_chain, LENGTH);
    return next_chain;
}

static uint64_t hits(size_t host, unsigned chain) {
    sim.leased_blocks = 0;
    sim_engine_ask(enter(host),
                   (struct sim_query){.chain = chain, .length = LENGTH, .deadline_ms = 1000});
    sim_host_leave();
    sim_world_run(1100);
    return sim.leased_blocks;
}

/* On the first manager. */
static void evict_first_block(unsigned chain) {
    struct sim_keys k;
    const struct oc_kv_namespace *ns = enter(0)->namespaces[chain % SIM_NAMESPACES];

    oc_kv_store_clear(ns->store);
    oc_kv_entry_evict(ns->store,
                      oc_kv_entry_find(ns->store, ns, oc_kv_keys_first(sim_keys(&k, chain, 0, 1))));
    sim_host_leave();
}

static void restart(size_t host) {
    sim_manager_stop(enter(host));
    sim_host_leave();
    sim_world_run(RETURN_MS);
}

static const struct oc_kv_placement_record *placement(void) {
    return oc_kv_members_placement(sim.managers[0]->kv.transfer.members);
}

/* ---- etcd ---- */

static void lose_etcd(void) {
    memset(sim.cut_from_etcd, true, sim.count);
    sim_world_run(UINT64_C(500) * sim.ttl_s + 100);
}

/* The leases may have expired by then. One manager is back before the others. */
static void regain_etcd(size_t first) {
    sim_world_run(sim_below(UINT64_C(1000) * sim.ttl_s));
    sim.cut_from_etcd[first] = false;
    for (bool admits = false; !admits; sim_world_run(100)) {
        admits = oc_kv_members_admits(enter(first)->kv.transfer.members);
        sim_host_leave();
    }
    sim_world_run(1500);
    memset(sim.cut_from_etcd, false, sim.count);
    sim_world_run(RETURN_MS);
}

static void drain_without_etcd(void) {
    const struct oc_kv_drain *drain = &sim.managers[1]->kv.pooler.drain;
    uint64_t generation = placement()->generation;

    lose_etcd();
    unsigned chain = save_new(1);
    oc_kv_drain_start(&enter(1)->kv.pooler, 60000, NULL, NULL);
    sim_host_leave();
    regain_etcd(1);
    expect(drain->state == OC_KV_DRAIN_DONE && drain->refused_bytes == 0, 1,
           "its drain did not go on after an outage of etcd");
    expect(placement()->generation == generation, 0, "an outage of etcd moved the catalog");
    expect(hits(0, chain) == LENGTH, 0, "a chain from the outage is not found");
    restart(1);
}

static void drain_while_peers_lack_etcd(void) {
    unsigned chain = save_new(1);
    struct sim_manager *m = sim.managers[1];

    for (size_t host = 0; host < sim.count; host++) {
        sim.cut_from_etcd[host] = host != 1;
    }
    sim_world_run(UINT64_C(500) * sim.ttl_s + 100);
    oc_kv_drain_start(&enter(1)->kv.pooler, 60000, NULL, NULL);
    sim_host_leave();
    sim_world_run(500);
    expect(m->kv.pooler.drain.state == OC_KV_DRAIN_RUNNING, 1,
           "its drain gave up on peers that lack etcd");
    memset(sim.cut_from_etcd, false, sim.count);
    sim_world_run(RETURN_MS);
    restart(1);
    expect(hits(0, chain) == LENGTH, 0, "a chain is not found after a drain");
}

/* The first manager evicts its copy of a chain's first block while it cannot ask for another. */
static void leave_a_gap_without_etcd(void) {
    unsigned chain = ++next_chain;

    save(1, chain, 1);
    save(0, chain, LENGTH); /* last, so that its copy is not surplus */
    lose_etcd();
    evict_first_block(chain);
    sim_world_run(UINT64_C(1000) * sim.ttl_s); /* so that the catalog forgets the other copy */
    regain_etcd(0);
    expect(hits(2, chain) == LENGTH, 0, "it deleted a chain that begins on a peer");
}

/* ---- a drive ---- */

/* The beginning's segment is gone from the first manager, which returns before its other holder. */
static void restart_both_parts_of_a_chain(void) {
    unsigned chain = ++next_chain;

    save(1, chain, 1);
    save(0, chain, 1);
    restart(0); /* which ends the segment */
    save(0, chain, LENGTH);
    evict_first_block(chain);
    sim_world_run(1000);
    for (size_t host = 0; host < 2; host++) {
        sim_manager_exit(enter(host), UINT64_C(1000) * (sim.ttl_s + 4 * host), false);
        sim_host_leave();
    }
    sim_world_run(UINT64_C(1000) * sim.ttl_s + OVERDUE_MS);
    expect(hits(2, chain) == LENGTH, 0, "its restart deleted a chain that begins on a peer");
}

static void drop_without_a_drive(void) {
    unsigned old = save_new(1);

    sim.ssds[1].read_only = true;
    restart(1);
    expect(hits(0, save_new(1)) == LENGTH, 1, "it does not share without its drive");
    OC_CHECK(oc_kv_drop_start(&enter(0)->kv.dropper, NULL, 0, NULL, NULL, NULL, NULL) == 0);
    sim_host_leave();
    sim.ssds[1].read_only = false;
    restart(1);
    expect(hits(1, old) == 0, 1, "dropped blocks returned with its drive");
}

/* ---- a scale-in ---- */

/* All managers but one get SIGTERM at once, and so all catalog hosts may. */
static void scale_in(void) {
    size_t stays = sim_below(sim.count);
    unsigned first = next_chain + 1;

    for (size_t host = 0; host < sim.count; host++) {
        (void)save_new(host);
    }
    for (size_t host = 0; host < sim.count; host++) {
        if (host != stays) {
            sim_manager_stop(enter(host));
            sim_host_leave();
        }
    }
    const struct oc_kv_hosts *hosts =
        &oc_kv_members_placement(sim.managers[stays]->kv.transfer.members)->current;
    for (unsigned ms = 0; ms < RETURN_MS; ms += 10) {
        sim_world_run(10);
        for (size_t i = 0; i < hosts->count; i++) {
            expect(sim.managers[sim_index_of(hosts->nodes[i])] != NULL, stays,
                   "one of its catalog hosts has stopped");
        }
    }
    for (unsigned chain = first; chain <= next_chain; chain++) {
        const struct oc_kv_namespace *ns = sim.managers[stays]->namespaces[chain % SIM_NAMESPACES];
        struct sim_keys k;

        for (struct oc_kv_keys keys = sim_keys(&k, chain, 0, LENGTH); keys.count > 0;) {
            expect(oc_kv_store_has(ns->store, ns, oc_kv_keys_next(&keys)), stays,
                   "it lacks a recent block of a peer that has stopped");
        }
    }
}

/* ---- links ---- */

static size_t connected_after(size_t host) {
    do {
        host = (host + 1) % sim.count;
    } while (sim_world.hosts[host].group != 0);
    return host;
}

/* A minority is cut off, together or each by itself. It has a catalog host, and may have the spare.
 */
static void cut_off_hosts(void) {
    const struct oc_kv_hosts before = placement()->current;
    size_t first = sim_index_of(before.nodes[sim_below(before.count)]);
    size_t count = 1 + sim_below((sim.count - 1) / 2);

    for (size_t i = 0; i < count; i++) {
        sim_world.hosts[(first + i) % sim.count].group = 1 + (uint32_t)sim_below(2);
    }
    sim_world_run((count + 1) * OVERDUE_MS);
    const struct oc_kv_placement_record after = *placement();
    expect(after.next.count == 0, first, "a change of the placement waits for it");
    for (size_t i = 0; i < sim.count; i++) {
        bool is_host = oc_kv_hosts_contain(&after.current, sim.node_ids[i]);

        if (sim_world.hosts[i].group == 0) {
            expect(is_host || !oc_kv_hosts_contain(&before, sim.node_ids[i]), i,
                   "it lost its shards, but was not cut off");
            expect(hits(connected_after(i), save_new(i)) == LENGTH, i, "it cannot share");
        } else {
            expect(!is_host, i, "it is cut off, but hosts the catalog");
        }
    }
    sim_world_run(OVERDUE_MS);
    expect(placement()->generation == after.generation, first, "the placement keeps changing");
    for (size_t i = 0; i < sim.count; i++) {
        sim_world.hosts[i].group = 0;
    }
    sim_world_run(OVERDUE_MS);
    expect(placement()->current.count == before.count, first,
           "the placement has not regained its size");
}

void sim_outages(uint64_t seed) {
    sim.count = 3 + (uint32_t)(seed % 4);
    sim_init(seed);
    sim_world.max_delay_ns = (1 + sim_below(5)) * OC_NS_PER_MS;
    sim.idle = sim.pooling = true;
    sim.catalog_nodes = 1 + sim_below(3);
    sim.catalog_replicas = 1 + (unsigned)sim_below(sim.catalog_nodes);
    sim.failover_s = FAILOVER_S;
    sim.ttl_s = 6 + (unsigned)sim_below(7);
    sim.segment_bytes = 16 << 10;
    sim.socket_bytes = sim.journal_bytes = sim.pool_bytes = 256 << 10;
    sim.ssd_bytes = UINT64_C(1) << 20;
    sim.transfer_budget_bytes = sim.query_budget_bytes = sim.instance_budget_bytes =
        sim.pool_bytes / 2;
    sim_start_all();
    sim_world_run(3000);
    restart_both_parts_of_a_chain();
    leave_a_gap_without_etcd();
    drain_without_etcd();
    drain_while_peers_lack_etcd();
    drop_without_a_drive();
    cut_off_hosts();
    scale_in();
    sim_check_at_rest();
}
