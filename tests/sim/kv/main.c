/* The scenario of faults, and the search for planted bugs. See ../README.md. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/log.h"
#include "base/plant.h"
#include "sim.h"

#define FAULTS_MS   40000u
#define CALM_MS     40000u
#define PLANT_SEEDS 40u

struct sim sim;
enum oc_plant oc_planted;

static void set_up(uint64_t seed) {
    static const uint64_t slot_bytes[SIM_SLOTS_MAX] = {80, 120, 140, 160};

    sim.count = (uint32_t)(seed % 16 == 0 ? 64 : seed % 4 == 0 ? 7 + seed % 23 : 2 + seed % 5);
    sim_init(seed);
    memcpy(sim.slot_bytes[0], slot_bytes, sizeof slot_bytes);
    sim.ranks = true;
    sim_world.max_delay_ns = (1 + sim_below(15)) * OC_NS_PER_MS;
    sim.catalog_nodes = 1 + sim_below(sim.count < OC_KV_HOSTS_MAX ? sim.count : OC_KV_HOSTS_MAX);
    sim.catalog_replicas = 1 + (unsigned)sim_below(sim.catalog_nodes < 3 ? sim.catalog_nodes : 3);
    sim.fanout = seed % 5 == 0 ? 0 : 3 - (unsigned)(seed % 7 % 2);
    sim.pooling = seed % 5 != 1;
    sim.one_sided = seed % 3 == 0;
    sim.ttl_s = 2 + (unsigned)sim_below(9);
    sim.failover_s = seed % 3 == 2 ? 2 * sim.ttl_s + 2 : 0; /* longer than a restart */
    sim.pool_bytes = (16 + sim_below(48)) << 10;
    sim.transfer_budget_bytes = sim.pool_bytes >> sim_below(4);
    sim.query_budget_bytes = sim.pool_bytes / 2;
    sim.instance_budget_bytes = sim.pool_bytes * 7 / 16;
    if (seed % 7 < 3 && sim.count < 16) {
        sim.ssd_bytes = UINT64_C(1) << 20;
        sim.rings = seed % 2 == 0;
        sim.pool_bytes *= 8; /* a block takes a page */
        sim.transfer_budget_bytes *= 8;
    }
    if (seed % 11 < 5 && sim.count < 16) {
        sim_objects.capacity_bytes = (64 + sim_below(256)) << 10;
        sim_objects.failure_code = OCACHE_UNAVAILABLE;
    }
    sim.journal_bytes = UINT64_C(256) << sim_below(8);
    for (uint32_t i = 0; i <= sim.count; i++) {
        sim_world.hosts[i].drift_percent = (int)sim_below(3) * 5 - 5; /* up to 10 % apart */
    }
    sim_start_all();
}

static void heal(void) {
    sim_world.loss = sim_world.dup = sim.late = sim.corrupt = 0;
    sim_objects.failure_percent = 0;
    for (uint32_t i = 0; i < sim.count; i++) {
        sim_world.hosts[i].group = 0;
        sim.cut_from_etcd[i] = sim_objects.cut_off[i] = false;
        sim.links[i].bytes_per_s = 0;
        sim.ssds[i].bytes_per_s = SIM_FAST;
        sim_ssd_faults(i, 0);
    }
}

static const char *network_fault(void) {
    switch (sim_below(sim_objects.capacity_bytes > 0 ? 9 : 7)) {
    case 7:
        sim_objects.failure_percent = (unsigned)sim_below(5);
        for (uint32_t i = 0; i < sim.count; i++) {
            sim_objects.cut_off[i] = sim_chance(0.3);
            sim_objects_damage();
        }
        return "failing and damaged shared tier";
    case 8:
        sim_objects_delete("sim/root");
        return "loss of the shared tier's root";
    case 0:
        sim_world.one_way = sim_chance(0.3);
        for (uint32_t i = 0; i < sim.count; i++) {
            sim_world.hosts[i].group = (uint32_t)sim_below(2);
        }
        return "partition";
    case 1:
        for (uint32_t i = 0; i < sim.count; i++) {
            sim.cut_from_etcd[i] = sim_chance(0.4);
        }
        return "partition from etcd";
    case 2:
        sim_world.loss = 0.01 * (double)sim_below(15);
        sim_world.dup = 0.02 * (double)sim_below(15);
        sim.late = 0.01 * (double)sim_below(10);
        sim.corrupt = 0.002 * (double)sim_below(10);
        return "lost, duplicated, late and damaged messages";
    case 3:
        for (uint32_t i = 0; i < sim.count; i++) {
            sim.links[i].bytes_per_s = UINT64_C(8000) << sim_below(6);
            sim.ssds[i].bytes_per_s = UINT64_C(4000) << sim_below(10);
            sim_ssd_faults(i, 1000 * (unsigned)sim_below(3));
        }
        return "slow links, and slow and failing disks";
    default:
        heal();
        return "heal";
    }
}

static const char *process_fault(struct sim_manager *m) {
    uint64_t ms = sim_below(UINT64_C(1500) * sim.ttl_s);
    struct sim_host *etcd = &sim_world.hosts[sim.count];

    sim_world.current = m->host;
    switch (sim_below(sim.ssd_bytes > 0 ? 12 : 10)) {
    case 10:
        sim_manager_exit(m, ms, true);
        return "power loss";
    case 11:
        sim_disk_die_at(sim.ssds[m->host->index].disk, 1 + sim_below(8));
        return "crash in one of the next disk calls";
    case 0:
        sim_manager_exit(m, ms, false);
        return "crash";
    case 1:
        sim_manager_stop(m);
        return "stop";
    case 2:
    case 3:
        m->host->paused_until_ns = sim_world.now_ns + ms * OC_NS_PER_MS;
        return "pause";
    case 4:
        etcd->paused_until_ns = sim_world.now_ns + ms * OC_NS_PER_MS / 2;
        return "pause of etcd";
    case 5:
        m->revoked = oc_kv_members_self(m->kv.transfer.members)->incarnation;
        sim_world.current = etcd;
        if (sim_etcd_has(m, &m->revoked)) {
            sim_etcd_revoke(m);
        }
        return "lease revoked";
    case 6:
    case 7:
        if (sim.failover_s > 0 && sim_chance(0.6)) {
            oc_kv_members_set_drained(m->kv.transfer.members, sim_chance(0.7));
            return "drain of the catalog begun or cancelled";
        }
        return sim_change_placement(m) == 0 ? "placement change" : "refused placement change";
    case 8:
        m->host->skew_ns = ((int64_t)sim_below(7200) - 3600) * (int64_t)OC_NS_PER_S;
        etcd->skew_ns = -m->host->skew_ns;
        return "wall clock step";
    default:
        sim_etcd_compact();
        return "compaction";
    }
}

/* One manager saves a new chain, and another must get all of it from there. */
static void check_sharing(void) {
    struct sim_manager *pair[] = {sim.managers[0], sim.managers[sim.count - 1]};

    for (size_t i = 0; i < 2; i++) {
        sim.leased_blocks = 0;
        sim_host_enter(pair[i]->host);
        sim_engine_request(pair[i], 500, 6);
        sim_host_leave();
        sim_world_run(4000);
    }
    if (sim.leased_blocks != 6) {
        sim_host_enter(pair[1]->host);
        sim_fail(SIM_RECOVERS, "it got %" PRIu64 " of 6 blocks from a peer", sim.leased_blocks);
    }
}

/* Only the shared tier has a chain of a manager that has lost its pool and its SSD. */
static void check_shared_tier(void) {
    struct sim_manager *writer = sim.managers[0], *reader = sim.managers[sim.count - 1];
    struct oc_kv_store *store = writer->kv.cache.store;

    for (size_t i = 0; i < sim.count; i++) {
        sim_host_enter(&sim_world.hosts[i]);
        oc_kv_store_clear(sim.managers[i]->kv.cache.store); /* so that nothing moves */
        sim_host_leave();
    }
    sim_host_enter(writer->host);
    sim_engine_save(writer, 502, 0, 6);
    sim_host_leave();
    sim_world_run(3000);
    sim_host_enter(writer->host);
    oc_kv_store_clear(store);
    for (struct oc_kv_entry *e; (e = oc_kv_entry_after(store, NULL)) != NULL;) {
        oc_kv_entry_remove(store, e);
    }
    sim_world.current = reader->host;
    sim.leased_blocks = 0;
    sim_engine_request(reader, 502, 6);
    sim_host_leave();
    sim_world_run(3000);
    if (sim.leased_blocks != 6) {
        sim_host_enter(reader->host);
        sim_fail(SIM_SHARED, "it got %" PRIu64 " of 6 blocks from the shared tier",
                 sim.leased_blocks);
    }
}

static void run_faults(uint64_t seed) {
    set_up(seed);
    while (sim_world.now_ns < FAULTS_MS * OC_NS_PER_MS) {
        sim_world_run(sim_below(2000));
        uint64_t victim = sim_below(sim.count);
        struct sim_manager *m = sim.managers[victim];
        bool runs = m != NULL && m->host->paused_until_ns <= sim_world.now_ns;
        const char *fault = runs && sim_chance(0.5) ? process_fault(m) : network_fault();

        sim_host_leave();
        if (sim.verbose) {
            printf("%.3f s, %s: %s; %" PRIu64 " grants\n", (double)sim_world.now_ns / 1e9,
                   sim.node_ids[victim], fault, sim.grants);
        }
    }
    heal();
    sim_cancel_drains();
    sim.idle = true;
    sim.ranks = false;
    for (uint32_t i = 0; i < sim.count; i++) {
        while (sim.ssds[i].free_ns > sim_world.now_ns + OC_NS_PER_S) {
            sim_world_run(1000); /* a disk is still at requests from its slow time */
        }
    }
    sim_world_run(CALM_MS);
    sim_check_at_rest();
    if (sim_objects.capacity_bytes > 0) {
        check_shared_tier();
        /* From here on, it must not make up for the peers. */
        sim_objects.failure_percent = 100;
    }
    check_sharing();
    sim_drills();
}

/* 0, the promise that was broken, or -1 for a crash. */
static int run_apart(void (*run)(uint64_t seed), uint64_t seed) {
    int status;

    (void)fflush(stdout);
    pid_t child = fork();
    OC_CHECK(child >= 0);
    if (child == 0) {
        oc_log_set_level(sim.verbose ? OC_LOG_INFO : OC_LOG_ERROR);
        run(seed);
        (void)fflush(stdout);
        _exit(0);
    }
    OC_CHECK(waitpid(child, &status, 0) == child);
    if (WIFSIGNALED(status)) {
        printf("seed %" PRIu64 " ended with signal %d\n", seed, WTERMSIG(status));
    }
    return WIFEXITED(status) ? WEXITSTATUS(status) : -1;
}

/* A bug counts as found only if it breaks its own promise, in a seed that passes without it. */
static bool find_planted(void) {
    static const struct {
        const char *name;
        enum oc_plant plant;
        enum sim_promise promise;
    } plants[] = {
        {"a grant drops its pins", OC_PLANT_KV_UNPINNED, SIM_PINNED},
        {"checksums are not verified", OC_PLANT_KV_NO_VERIFY, SIM_BYTES},
        {"a fenced manager grants", OC_PLANT_KV_FENCED_GRANT, SIM_FENCED},
        {"the whole TTL is trusted", OC_PLANT_KV_WHOLE_TTL, SIM_FENCED},
        {"a shared block is charged twice", OC_PLANT_KV_CHARGED_TWICE, SIM_BUDGETS},
        {"orphaned holds stay", OC_PLANT_KV_ORPHANS_STAY, SIM_HOLDS_END},
        {"a journal overflow is ignored", OC_PLANT_KV_JOURNAL_GAP, SIM_CATALOG},
        {"only the first replica is fed", OC_PLANT_KV_ONE_REPLICA_FED, SIM_CATALOG},
        {"a failed lookup is not repeated", OC_PLANT_KV_NO_FAILOVER, SIM_FAILOVER},
        {"a slow lookup is not repeated", OC_PLANT_KV_NO_HEDGE, SIM_FAILOVER},
        {"an empty host is trusted", OC_PLANT_KV_TRUST_EMPTY_HOST, SIM_FAILOVER},
        {"the switch comes before the hosts are complete", OC_PLANT_KV_EARLY_SWITCH, SIM_SEAMLESS},
        {"old hosts retire at once", OC_PLANT_KV_EARLY_RETIREMENT, SIM_SEAMLESS},
        {"an old placement is accepted", OC_PLANT_KV_OLD_PLACEMENT, SIM_FENCED},
        {"a restart moves the catalog", OC_PLANT_KV_HASTY_FAILOVER, SIM_SEAMLESS},
        {"a source never refers", OC_PLANT_KV_NO_REFERRAL, SIM_SPREADS},
        {"a reader refuses while its copy arrives", OC_PLANT_KV_NO_WAITING, SIM_SPREADS},
        {"a referral that leads nowhere is a miss", OC_PLANT_KV_NO_FALLBACK, SIM_SPREADS},
        {"200 ms without a byte end the wait for a live peer", OC_PLANT_KV_SLOW_IS_DEAD, SIM_WHOLE},
        {"a full budget is a miss", OC_PLANT_KV_BUDGET_MISSES, SIM_WAITS},
        {"a dead peer is taken for a slow one", OC_PLANT_KV_NEVER_STALLED, SIM_PROMPT},
        {"blocks are evicted without regard to chains", OC_PLANT_KV_NO_CHAINS, SIM_CHAINS},
        {"a late release ends a newer retention", OC_PLANT_KV_LATE_RELEASE, SIM_RETAINED},
        {"one retention ends the others of a block", OC_PLANT_KV_RETAINED_ONCE, SIM_RETAINED},
        {"two managers yield a duplicate to each other", OC_PLANT_KV_BOTH_YIELD, SIM_KEPT},
        {"a surplus copy is promised", OC_PLANT_KV_SURPLUS_PROMISES, SIM_KEPT},
        {"a failed move is not taken back", OC_PLANT_KV_NO_TAKE_BACK, SIM_KEPT},
        {"a promise outlives its manager", OC_PLANT_KV_NO_RECHECK, SIM_KEPT},
        {"a promise outlives a cleanup", OC_PLANT_KV_NO_REVOCATION, SIM_KEPT},
        {"every save waits for a slow peer", OC_PLANT_KV_ALWAYS_WAITS, SIM_POOLED},
        {"every save waits for a slow catalog", OC_PLANT_KV_ALWAYS_LOOKS_UP, SIM_POOLED},
        {"a small save never waits for room", OC_PLANT_KV_SMALL_NEVER_WAITS, SIM_POOLED},
        {"any probe refuses a waiting request", OC_PLANT_KV_EARLY_REFUSAL, SIM_POOLED},
        {"superseded windows keep their age", OC_PLANT_KV_NONE_SUPERSEDED, SIM_POOLED},
        {"a hot prefix becomes surplus", OC_PLANT_KV_HOT_YIELDS, SIM_POOLED},
        {"a move displaces warmer blocks", OC_PLANT_KV_WARM_DISPLACED, SIM_POOLED},
        {"a block does not refresh its ancestors", OC_PLANT_KV_SHARED_NO_ANCESTORS,
         SIM_BEGINNINGS_STAY},
        {"a lost root starts no new generation", OC_PLANT_KV_SHARED_ONE_GENERATION, SIM_DROPS_HOLD},
        {"the drops in the root are ignored", OC_PLANT_KV_SHARED_DROPS_UNREAD, SIM_DROPS_HOLD},
        {"an absent manager puts a lost root back", OC_PLANT_KV_SHARED_ROOT_PUT_BACK,
         SIM_DROPS_HOLD},
        {"old blocks enter a new generation", OC_PLANT_KV_SHARED_KEEPS_OLD_BLOCKS, SIM_DROPS_HOLD},
        {"a drop is confirmed at once", OC_PLANT_KV_SHARED_NO_HOLD, SIM_DROPS_HOLD},
    };
    static void (*const scenarios[])(uint64_t seed) = {run_faults, sim_load, sim_hints, sim_pooling,
                                                       sim_shared};
    bool all = true, passes[OC_ARRAY_LEN(scenarios)][PLANT_SEEDS + 1] = {0};

    for (size_t i = 0; i < OC_ARRAY_LEN(plants); i++) {
        size_t load = plants[i].promise >= SIM_DROPS_HOLD ? 4
                      : plants[i].promise >= SIM_KEPT     ? 3
                      : plants[i].promise == SIM_RETAINED ? 2
                                                          : plants[i].promise >= SIM_WHOLE;
        void (*run)(uint64_t seed) = scenarios[load];
        uint64_t seed = 1;

        oc_planted = plants[i].plant;
        while (seed <= PLANT_SEEDS && run_apart(run, seed) != (int)plants[i].promise) {
            seed++;
        }
        oc_planted = OC_PLANT_NONE;
        if (seed <= PLANT_SEEDS && (passes[load][seed] || run_apart(run, seed) == 0)) {
            passes[load][seed] = true;
            printf("planted: %s: found by seed %" PRIu64 "\n", plants[i].name, seed);
        } else {
            printf("planted: %s: NOT FOUND within %u seeds\n", plants[i].name, PLANT_SEEDS);
            all = false;
        }
    }
    return all;
}

/* The words are MANAGERS CATALOG_NODES REPLICAS BLOCKS. */
static int capacity(char **words) {
    uint64_t count = strtoull(words[0], NULL, 10), nodes = strtoull(words[1], NULL, 10);
    uint64_t replicas = strtoull(words[2], NULL, 10), blocks = strtoull(words[3], NULL, 10);

    if (count > SIM_MANAGERS_MAX || nodes >= count || nodes > OC_KV_HOSTS_MAX || replicas < 1 ||
        replicas > nodes || blocks < 1024 || blocks > 1u << 20) {
        (void)fprintf(stderr, "--capacity needs 1 <= REPLICAS <= NODES <= 16, NODES < MANAGERS <= "
                              "1000, and 1024 to 1048576 BLOCKS\n");
        return 2;
    }
    sim.count = (uint32_t)count;
    sim.catalog_nodes = nodes;
    sim.catalog_replicas = (unsigned)replicas;
    oc_log_set_level(OC_LOG_ERROR);
    bool found = sim_capacity(blocks);
    (void)fflush(stdout);
    _exit(!found); /* nothing is freed */
}

static const struct {
    const char *flag;
    void (*run)(uint64_t seed);
} choices[] = {{"--faults", run_faults}, {"--faults", sim_hints},  {"--pooling", sim_pooling},
               {"--fleet", sim_fleet},   {"--shared", sim_shared}, {"--outages", sim_outages},
               {"--drops", sim_drops},   {"--load", sim_load}};

static bool is_scenario(const char *flag) {
    for (size_t i = 0; i < OC_ARRAY_LEN(choices); i++) {
        if (strcmp(flag, choices[i].flag) == 0) {
            return true;
        }
    }
    return false;
}

/* `only` is the flag of some scenarios, or NULL for all. */
static bool seed_passes(uint64_t seed, const char *only) {
    for (size_t i = 0; i < OC_ARRAY_LEN(choices); i++) {
        if ((only == NULL || strcmp(only, choices[i].flag) == 0) &&
            run_apart(choices[i].run, seed) != 0) {
            return false;
        }
    }
    return true;
}

int main(int argc, char **argv) {
    uint64_t first = 1, count = 20;
    const char *only = NULL;

    if (argc == 6 && strcmp(argv[1], "--capacity") == 0) {
        return capacity(argv + 2);
    }
    for (int i = 1; i < argc; i++) {
        uint64_t value = i + 1 < argc ? strtoull(argv[i + 1], NULL, 10) : 0;

        if (strcmp(argv[i], "--planted") == 0) {
            return find_planted() ? 0 : 1;
        }
        if (strcmp(argv[i], "--verbose") == 0) {
            sim.verbose = true;
            (void)setvbuf(stdout, NULL, _IOLBF, 0); /* in order with the log */
        } else if (is_scenario(argv[i])) {
            only = argv[i];
        } else if (strcmp(argv[i], "--packet-queues") == 0) {
            sim.counts_packets = true;
        } else if (value > 0 && strcmp(argv[i], "--seeds") == 0) {
            count = value, i++;
        } else if (value > 0 && strcmp(argv[i], "--first") == 0) {
            first = value, i++;
        } else {
            (void)fprintf(
                stderr,
                "usage: %s [--first S] [--seeds N] [--faults | --load | --pooling | --shared | "
                "--fleet | --outages | --drops] [--packet-queues] [--verbose] | --planted | "
                "--capacity MANAGERS NODES REPLICAS BLOCKS\n",
                argv[0]);
            return 2;
        }
    }
    for (uint64_t seed = first; seed < first + count; seed++) {
        if (!seed_passes(seed, only)) {
            printf("replay: %s --first %" PRIu64 " --seeds 1 --verbose\n", argv[0], seed);
            return 1;
        }
    }
    printf("simulator: %" PRIu64 " seeds from %" PRIu64 ", no violation\n", count, first);
    return 0;
}
