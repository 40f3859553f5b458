/* The workload of bench/kv/capacity without faults, for up to 1,000 managers. The catalog nodes
 * have no engines. Every other manager fills its pool, and then, ten times a second, saves a new
 * chain and looks up one of its neighbour's. The counts are printed as JSON. */
#include <inttypes.h>
#include <stdio.h>

#include "kv/cluster/catalog_int.h"
#include "sim.h"

#define LENGTH      64u
#define BLOCK_BYTES 256u
#define ROUND_MS    100u
#define ROUNDS      20u
#define LAG_ROUNDS  8u /* a chain is looked up so much later */
#define IDLE_MS     30000u

struct chain {
    uint8_t lengths[LENGTH];
    uint64_t hashes[LENGTH][4];
};

static struct oc_kv_namespace *namespaces[SIM_MANAGERS_MAX];
static uint64_t found_blocks;

static struct oc_kv_keys chain_of(size_t owner, uint64_t number, struct chain *c) {
    for (uint64_t i = 0; i < LENGTH; i++) {
        c->lengths[i] = sizeof c->hashes[i];
        memcpy(c->hashes[i], (uint64_t[4]){owner, number, i}, sizeof c->hashes[i]);
    }
    return (struct oc_kv_keys){c->lengths, (const uint8_t *)c->hashes, LENGTH};
}

static void save(size_t owner, uint64_t number) {
    struct oc_kv_store *store = sim.managers[owner]->kv.cache.store;
    struct chain chain;

    for (struct oc_kv_keys keys = chain_of(owner, number, &chain); keys.count > 0;) {
        struct oc_kv_block *b = oc_kv_block_new(store, namespaces[owner], oc_kv_keys_next(&keys));

        OC_CHECK(b != NULL);
        oc_kv_block_unref(store, oc_kv_block_seal(store, b));
    }
}

static void on_found(struct oc_kv_waiter *w, struct oc_kv_result result) {
    (void)w;
    found_blocks += result.blocks;
}

static void look_up(size_t reader, uint64_t number) {
    struct oc_kv_waiter *w = sim_alloc(sizeof *w);
    size_t neighbour = reader + 1 < sim.count ? reader + 1 : sim.catalog_nodes;
    struct chain chain;

    w->done = on_found;
    oc_kv_load_prefix(&sim.managers[reader]->kv.cache.requests, namespaces[reader],
                      chain_of(neighbour, number, &chain), NULL, w);
}

/* Prints what reached or left the catalog nodes since the last call, for each second. */
static void report_traffic(const char *name, uint64_t ms) {
    uint64_t calls = 0, bytes = 0;

    for (size_t i = 0; i < sim.catalog_nodes; i++) {
        struct sim_host *h = &sim_world.hosts[i];

        calls += h->in.packets;
        bytes += h->in.bytes + h->out.bytes;
        h->in = h->out = (struct sim_traffic){0};
    }
    if (name != NULL) {
        printf("\"%s_calls_per_s\":%.1f,\"%s_payload_bytes_per_s\":%.0f,", name,
               (double)calls * 1000 / (double)ms, name, (double)bytes * 1000 / (double)ms);
    }
}

static void report_memory(void) {
    uint64_t bytes = 0, copies = 0;

    for (size_t i = 0; i < sim.catalog_nodes; i++) {
        const struct oc_kv_layout *l = sim.managers[i]->kv.transfer.catalog->layouts[OC_KV_CURRENT];

        for (size_t s = 0; s < OC_KV_SHARDS; s++) {
            bytes += l->directory.shards[s].bytes;
            copies += l->directory.shards[s].replicas;
        }
    }
    printf("\"catalog_bytes\":%" PRIu64 ",\"copies\":%" PRIu64 ",", bytes, copies);
}

static void fill(uint64_t chains) {
    for (size_t i = sim.catalog_nodes; i < sim.count; i++) {
        sim_host_enter(&sim_world.hosts[i]);
        OC_CHECK(oc_kv_namespace_ref(sim.managers[i]->kv.cache.store, &(struct oc_kv_digest){{9}},
                                     (uint64_t[]){BLOCK_BYTES}, 1, &namespaces[i], NULL) == 0);
        for (uint64_t n = 0; n < chains; n++) {
            save(i, n);
        }
        sim_host_leave();
    }
    sim_world_run(10000);
}

bool sim_capacity(uint64_t blocks) {
    uint64_t chains = blocks / LENGTH, owners = sim.count - sim.catalog_nodes;

    sim_init(1);
    sim_world.step = NULL;
    sim_world.max_delay_ns = OC_NS_PER_MS / 4;
    sim.idle = true;
    sim.ttl_s = 30;
    sim.pool_bytes = sim.transfer_budget_bytes = blocks * BLOCK_BYTES;
    sim.journal_bytes = UINT64_C(16) << 20;
    sim_start_all();
    sim_world_run(5000);
    fill(chains);
    printf("{");
    report_memory();
    report_traffic(NULL, 0);
    sim_world_run(IDLE_MS);
    report_traffic("idle", IDLE_MS);
    for (uint64_t n = chains; n < chains + ROUNDS; n++) {
        for (size_t i = sim.catalog_nodes; i < sim.count; i++) {
            sim_host_enter(&sim_world.hosts[i]);
            save(i, n);
            look_up(i, n - LAG_ROUNDS);
            sim_host_leave();
        }
        sim_world_run(ROUND_MS);
    }
    report_traffic("busy", (uint64_t)ROUNDS * ROUND_MS);
    printf("\"hit_ratio\":%.3f}\n", (double)found_blocks / (double)(owners * ROUNDS * LENGTH));
    return found_blocks == owners * ROUNDS * LENGTH;
}
