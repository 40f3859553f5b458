/* The scenario of drops. Some managers are away while one is confirmed, etcd may then lose its
 * data, and the others may restart. Engines ask for the dropped chains all the time. */
#include "sim.h"

#define LENGTH  4u
#define ROUNDS  3u
#define STEP_MS 100u
/* The time for which a new record of drops is partial, and then to register and publish. */
#define SETTLE_MS 20000u

static struct {
    /* Even chains are in the namespace that is kept. Each round has one of either for each host. */
    unsigned first_chain;
    bool is_waiting;
    uint64_t confirmed_ns; /* 0 until this round's drop is confirmed */
    bool is_cut_off[SIM_MANAGERS_MAX];
} scene;

static unsigned chain_of(size_t host, bool dropped) {
    return scene.first_chain + 2 * (unsigned)host + (dropped ? 1 : 0);
}

static void check_miss(const struct sim_request *r) {
    if (r->hits > 0) {
        sim_fail(SIM_DROPS_HOLD, "a block has outlived a confirmed drop");
    }
}

/* A running manager that is cut off from all is named and cannot know, but it must once it admits
 * peers. If etcd has lost its data too, that is only when the record is complete again. */
static void ask_for_dropped(size_t host) {
    struct sim_manager *m = sim.managers[host];

    sim_host_enter(&sim_world.hosts[host]);
    if (m != NULL && scene.is_cut_off[host] && oc_kv_members_admits(m->kv.transfer.members) &&
        m->kv.dropper.record.state == OC_KV_DROPS_COMPLETE) {
        scene.is_cut_off[host] = false;
    }
    if (m != NULL && !scene.is_cut_off[host]) {
        size_t holder = sim_chance(0.7) ? host : sim_below(sim.count);

        sim_engine_ask(m, (struct sim_query){.chain = chain_of(holder, true),
                                             .length = LENGTH,
                                             .deadline_ms = 500,
                                             .finished = check_miss});
    }
    sim_host_leave();
}

static void run_ms(uint64_t ms) {
    for (uint64_t passed = 0; passed < ms; passed += STEP_MS) {
        for (size_t host = 0; scene.confirmed_ns != 0 && host < sim.count; host++) {
            ask_for_dropped(host);
        }
        sim_world_run(STEP_MS);
    }
}

static void on_dropped(void *arg, const struct oc_error *err, bool is_unknown) {
    const char *named = err != NULL ? strstr(err->msg, "if they still run:") : "";

    (void)arg, (void)is_unknown;
    scene.is_waiting = false;
    if (named == NULL) {
        return;
    }
    scene.confirmed_ns = sim_world.now_ns;
    for (size_t host = 0; host < sim.count; host++) {
        scene.is_cut_off[host] = strstr(named, sim.node_ids[host]) != NULL;
    }
}

/* As an operator does who repeats the command until it names only silent hosts. */
static void drop_until_confirmed(size_t host) {
    struct sim_manager *m = sim.managers[host];

    for (unsigned ms = 0; scene.confirmed_ns == 0; ms += 5) {
        sim_host_enter(m->host);
        if (ms > 60000) {
            sim_fail(SIM_RECOVERS, "it cannot confirm a drop");
        }
        if (!scene.is_waiting) {
            scene.is_waiting = true;
            OC_CHECK(oc_kv_drop_start(&m->kv.dropper, &m->namespaces[1]->name, 0, on_dropped, NULL,
                                      NULL, NULL) == 0);
        }
        sim_host_leave();
        sim_world_run(5);
    }
}

static void crash(size_t host, uint64_t down_ms) {
    sim_host_enter(&sim_world.hosts[host]);
    sim_manager_exit(sim.managers[host], down_ms, false);
    sim_host_leave();
}

/* It returns before its lease expires, while the drop is repeated, or some time after that. */
static void go_away(size_t host) {
    if (sim_chance(0.3)) {
        sim.cut_from_etcd[host] = true;
        sim_world.hosts[host].group = sim_chance(0.5) ? 1 + (uint32_t)host : 0;
    } else {
        crash(host, sim_below(UINT64_C(1000) * sim.ttl_s + 6000));
    }
}

/* Either etcd or the manager that has confirmed the drop keeps it. */
static void lose_a_record(size_t witness) {
    if (sim_chance(0.6)) {
        sim_host_enter(&sim_world.hosts[sim.count]);
        sim_etcd_lose_data();
        sim_host_leave();
        sim.cut_from_etcd[witness] = true; /* so that the others are there first */
        run_ms(sim_below(2000));
    } else {
        crash(witness, sim_below(UINT64_C(2000) * sim.ttl_s));
        run_ms(sim_below(4000));
    }
}

static void check_kept(size_t host) {
    sim.leased_blocks = 0;
    sim_host_enter(&sim_world.hosts[host]);
    sim_engine_ask(
        sim.managers[host],
        (struct sim_query){.chain = chain_of(host, false), .length = LENGTH, .deadline_ms = 1000});
    sim_host_leave();
    sim_world_run(1100);
    if (sim.leased_blocks != LENGTH) {
        sim_host_enter(&sim_world.hosts[host]);
        sim_fail(SIM_RECOVERS, "it does not serve a namespace that was not dropped");
    }
}

/* So many names that the record in etcd is split. */
static void drop_other_names(size_t host) {
    for (size_t i = sim_below(50); i > 0; i--) {
        const struct oc_kv_digest name = {{0, (uint8_t)sim_below(100)}};

        sim_host_enter(&sim_world.hosts[host]);
        OC_CHECK(oc_kv_drop_start(&sim.managers[host]->kv.dropper, &name, 0, NULL, NULL, NULL,
                                  NULL) == 0);
        sim_host_leave();
        sim_world_run(sim_below(20));
    }
}

static void run_round(void) {
    size_t witness = sim_below(sim.count);

    scene.confirmed_ns = 0;
    scene.first_chain += 2 * sim.count;
    for (size_t host = 0; host < sim.count; host++) {
        sim_host_enter(&sim_world.hosts[host]);
        sim_engine_save(sim.managers[host], chain_of(host, false), 0, LENGTH);
        sim_engine_save(sim.managers[host], chain_of(host, true), 0, LENGTH);
        sim_host_leave();
    }
    drop_other_names(sim_below(sim.count));
    sim_world_run(3000);
    for (size_t host = 0; host < sim.count; host++) {
        if (host != witness && sim_chance(0.7)) {
            go_away(host);
        }
    }
    drop_until_confirmed(witness);
    run_ms(sim_below(1500));
    lose_a_record(witness);
    memset(sim.cut_from_etcd, false, sim.count);
    if (sim.etcd_lost_ns >= scene.confirmed_ns) {
        run_ms(SETTLE_MS); /* or one that was cut off could serve a peer that starts */
    }
    for (size_t host = 0; host < sim.count; host++) {
        sim_world.hosts[host].group = 0;
    }
    run_ms(UINT64_C(2000) * sim.ttl_s + SETTLE_MS);
    for (size_t host = 0; host < sim.count; host++) {
        if (!sim.lacks_ssd[host]) {
            check_kept(host);
        }
    }
}

void sim_drops(uint64_t seed) {
    sim.count = 2 + (uint32_t)(seed % 4);
    sim_init(seed);
    sim_world.max_delay_ns = (1 + sim_below(5)) * OC_NS_PER_MS;
    sim.idle = true;
    sim.catalog_nodes = 1 + sim_below(sim.count);
    sim.catalog_replicas = 1;
    sim.ttl_s = 6 + (unsigned)sim_below(7);
    sim.segment_bytes = 16 << 10;
    sim.socket_bytes = sim.journal_bytes = sim.pool_bytes = 256 << 10;
    sim.ssd_bytes = UINT64_C(1) << 20;
    sim.transfer_budget_bytes = sim.query_budget_bytes = sim.instance_budget_bytes =
        sim.pool_bytes / 2;
    for (size_t host = 0; host < sim.count; host++) {
        sim.lacks_ssd[host] = sim_chance(0.3);
    }
    sim_start_all();
    sim_world_run(3000);
    for (unsigned round = 0; round < ROUNDS; round++) {
        run_round();
    }
    sim_check_at_rest();
}
