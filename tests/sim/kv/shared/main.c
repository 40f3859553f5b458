/* Managers with the real store and the real shared tier, their engines, the faults, and the search
 * for planted bugs. See ../../README.md. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/log.h"
#include "base/plant.h"
#include "core/kv/block/private.h"
#include "sim.h"

#define POOL_BYTES  (256u << 10)
#define BLOCK_BYTES 512u
#define PACK_BYTES  (8u * BLOCK_BYTES)
#define TALKS       24u /* conversations; all begin with the same blocks */
#define TALK_BLOCKS 40u
#define HEAD_BLOCKS 5u
#define QUERIES     4u /* at once, on each manager */
#define TIMEOUT_MS  100u
#define PLANT_SEEDS 20u
/* A manager's view of the root is that old at most, and a read that it began may still end. */
#define DROP_NS (2 * OC_KV_ROOT_POLL_NS + 3 * OC_NS_PER_MS * TIMEOUT_MS)
/* A query that is cut off in its last read has waited for a lookup and ten windows. */
#define QUERY_NS (20 * OC_NS_PER_MS * TIMEOUT_MS)

enum promise {
    KEPT,
    RIGHT_BYTES,
    DROPS_HOLD,
    QUERIES_END,
    NO_PINS,
    BEGINNINGS_STAY,
    REFILLS,
    BACKS_OFF
};

struct query {
    struct oc_kv_tier_waiter waiter;
    struct manager *manager;
    struct oc_kv_namespace *ns; /* NULL: it has ended */
    uint32_t talk;
    size_t count, got;
    uint64_t began_ns, sequence, least_weights;
    struct oc_kv_block *held[TALK_BLOCKS];
};

struct manager {
    struct oc_kv_store store;
    struct oc_kv_shared shared;
    struct oc_kv_namespace *ns;
    uint64_t started_ns;
    bool running;
    struct query queries[QUERIES];
    uint8_t pool[POOL_BYTES];
};

static struct {
    struct manager managers[SIM_MANAGERS];
    enum promise broken;
    uint64_t hits;
    /* Each drop follows a change of the weights, which every block records. */
    uint64_t weights, confirmed_weights, confirmed_ns, drop_version;
    struct manager *dropper;
} sim;

enum oc_plant oc_planted;

static void expect(bool holds, enum promise promise) {
    sim.broken = sim.broken == KEPT && !holds ? promise : sim.broken;
}

/* ---- engines ---- */

static uint64_t hash_of(uint32_t talk, size_t place) {
    return (place < HEAD_BLOCKS && talk < TALKS ? 0 : (uint64_t)(talk + 1) << 32) | place;
}

static void fill(uint8_t *bytes, uint64_t hash, uint64_t weights) {
    for (size_t at = 0; at < BLOCK_BYTES; at += 8) {
        oc_store64(bytes + at, at == 0 ? weights : hash * at + weights);
    }
}

static void save(struct manager *m, uint32_t talk, size_t from, size_t to) {
    OC_CHECK(oc_kv_namespace_renew(&m->ns, NULL) == 0);
    for (size_t place = from; place < to; place++) {
        uint64_t hash = hash_of(talk, place), parent = hash_of(talk, place - 1);
        struct oc_kv_block *b = oc_kv_block_new(&m->store, m->ns, oc_span(&hash, 8));

        OC_CHECK(b != NULL);
        uint8_t *bytes = m->pool + b->extent.offset;
        fill(bytes, hash, sim.weights);
        b->crcs[0] = oc_crc32c(0, bytes, 100);
        b->crcs[1] = oc_crc32c(0, bytes + 100, BLOCK_BYTES - 100);
        oc_kv_block_follow(b, oc_span(&parent, place > 0 ? 8 : 0));
        bool is_new = !oc_kv_store_has(&m->store, m->ns, oc_span(&hash, 8));
        OC_CHECK((b = oc_kv_block_seal(&m->store, b)) != NULL);
        if (is_new) {
            oc_kv_backlog_saved(&m->shared.backlog, b);
        }
        oc_kv_block_resave(b);
        oc_kv_block_unref(&m->store, b);
    }
}

static void query_end(struct query *q) {
    if (q->ns != NULL) {
        oc_list_remove(&q->waiter.link);
        for (size_t i = q->got; i-- > 0;) {
            oc_kv_block_unref(&q->manager->store, q->held[i]);
        }
        oc_kv_namespace_unref(&q->manager->store, OC_TAKE(q->ns));
    }
}

static void take(struct query *q, struct oc_kv_block *b) {
    const uint8_t *bytes = q->manager->pool + b->extent.offset;
    uint8_t wanted[BLOCK_BYTES];

    fill(wanted, hash_of(q->talk, q->got), oc_load64(bytes));
    expect(memcmp(bytes, wanted, BLOCK_BYTES) == 0, RIGHT_BYTES);
    if (b->sequence > q->sequence) {
        expect(oc_load64(bytes) >= q->least_weights, DROPS_HOLD);
        sim.hits++;
    }
    oc_kv_block_ref(&q->manager->store, b);
    oc_kv_block_follow(b, q->got > 0 ? oc_kv_block_hash(q->held[q->got - 1]) : OC_SPAN_EMPTY);
    oc_kv_block_hit(b);
    q->held[q->got++] = b;
}

static void query_step(struct oc_kv_tier_waiter *w) {
    struct query *q = OC_CONTAINER(w, struct query, waiter);
    struct oc_kv_tier *tier = &q->manager->shared.tier;
    struct oc_kv_block *found[TALK_BLOCKS];
    uint64_t hashes[TALK_BLOCKS];
    uint8_t lengths[TALK_BLOCKS];
    struct oc_kv_keys keys = {lengths, (const uint8_t *)hashes, q->count - q->got};

    for (size_t i = 0; i < keys.count; i++) {
        hashes[i] = hash_of(q->talk, q->got + i);
        lengths[i] = 8;
    }
    size_t count = oc_kv_store_prefix(&q->manager->store, q->ns, keys, found);
    for (size_t i = 0; i < count; i++) {
        take(q, found[i]);
    }
    (void)oc_kv_keys_take(&keys, count);
    if (keys.count == 0 || q->ns->dropped || !tier->ops->read(tier, q->ns, keys, keys.count, w)) {
        query_end(q);
    }
}

static void query_begin(struct manager *m, struct query *q, uint32_t talk, size_t count) {
    bool knows = m->started_ns > sim.confirmed_ns || oc_mono_ns() > sim.confirmed_ns + DROP_NS;

    query_end(q); /* its engine has given up */
    OC_CHECK(oc_kv_namespace_renew(&m->ns, NULL) == 0);
    *q = (struct query){.manager = m,
                        .ns = m->ns,
                        .talk = talk,
                        .count = count,
                        .began_ns = oc_mono_ns(),
                        .sequence = m->store.sequence,
                        .least_weights = knows ? sim.confirmed_weights : 0};
    m->ns->refs++;
    oc_kv_tier_waiter_init(&q->waiter, query_step);
    query_step(&q->waiter);
}

/* ---- managers ---- */

static void on_dropped(void *manager) {
    struct manager *m = manager;

    oc_kv_store_apply_epochs(&m->store);
    while (oc_kv_store_sweep(&m->store)) {
    }
    oc_kv_shared_epochs_changed(&m->shared);
}

static void start(struct manager *m) {
    static const char *const addresses[SIM_MANAGERS] = {"0", "1", "2"};
    static const uint64_t slots[] = {100, BLOCK_BYTES - 100};
    const struct oc_kv_shared_config cfg = {
        .client = {.addrs = &addresses[m - sim.managers], .addr_count = 1},
        .prefix = "sim",
        .pack_bytes = PACK_BYTES,
        .timeout_ms = TIMEOUT_MS,
        .refresh_ms = 1000,
        .flush_ms = sim_below(2) * 2000, /* 0 is as good as a crash */
        .lanes = 2,
        .backlog_blocks = 2048};

    memset(m, 0, sizeof *m);
    OC_CHECK(oc_kv_store_init(&m->store, POOL_BYTES, oc_random_seed()) == 0 &&
             oc_kv_namespace_ref(&m->store, &(struct oc_kv_digest){{1}}, slots, 2, &m->ns, NULL) ==
                 0 &&
             oc_kv_shared_open(&m->shared, &cfg, &m->store, m->pool, NULL) == 0);
    m->shared.on_dropped = on_dropped;
    m->shared.on_dropped_arg = m;
    oc_kv_shared_start(&m->shared, NULL);
    m->started_ns = oc_mono_ns();
    m->running = true;
}

static void on_stopped(void *manager) {
    ((struct manager *)manager)->running = false;
}

static void stop(struct manager *m) {
    for (struct query *q = m->queries; q < m->queries + QUERIES; q++) {
        query_end(q);
    }
    sim.dropper = sim.dropper == m ? NULL : sim.dropper;
    oc_kv_shared_stop(&m->shared, on_stopped, m);
    for (uint64_t ms = 0; m->running; ms++) {
        OC_CHECK(ms < m->shared.cfg.flush_ms + 100);
        sim_run_ms(1);
    }
    oc_kv_shared_close(&m->shared);
    oc_kv_namespace_unref(&m->store, m->ns);
    oc_kv_store_done(&m->store); /* it checks that no reference is left */
}

static void check(void) {
    for (const struct manager *m = sim.managers; m < sim.managers + SIM_MANAGERS; m++) {
        uint64_t may_pin = PACK_BYTES + m->shared.fetching_bytes;

        for (const struct query *q = m->queries; q < m->queries + QUERIES; q++) {
            expect(q->ns == NULL || oc_mono_ns() < q->began_ns + QUERY_NS, QUERIES_END);
            may_pin += q->ns != NULL ? q->got * BLOCK_BYTES : 0;
        }
        expect(m->store.stats.referenced_bytes <= may_pin, NO_PINS);
    }
    if (sim.dropper != NULL && oc_kv_shared_holds(&sim.dropper->shared, sim.drop_version)) {
        sim.confirmed_weights = sim.weights;
        sim.confirmed_ns = oc_mono_ns();
        sim.dropper = NULL;
    }
}

/* ---- the scenario ---- */

static void drop(struct manager *m) {
    struct oc_kv_epochs *epochs = &m->store.epochs;

    sim.weights++;
    OC_CHECK(oc_kv_epochs_raise(epochs, sim_below(2) == 0 ? &m->ns->name : NULL,
                                oc_kv_epochs_next(epochs, 0, oc_mono_ns())));
    on_dropped(m);
    sim.dropper = m;
    sim.drop_version = m->store.epochs_version;
}

static void replace_all(bool lose_root) {
    for (size_t i = 0; i < SIM_MANAGERS; i++) {
        stop(&sim.managers[i]);
    }
    if (lose_root) {
        sim_objects_delete("sim/root");
    }
    for (size_t i = 0; i < SIM_MANAGERS; i++) {
        start(&sim.managers[i]);
    }
}

static void fault(struct manager *m) {
    uint64_t kind = sim_below(16);

    if (kind < 2 && sim.dropper == NULL) {
        drop(m);
    } else if (kind < 4) {
        stop(m);
        start(m);
    } else if (kind < 6) {
        replace_all(kind == 4);
    } else if (kind < 10) {
        sim_objects.cut_off[m - sim.managers] = kind == 6;
    } else if (kind < 12) {
        sim_objects.failure_percent = sim_below(2) == 0 ? 0 : (unsigned)sim_below(5);
    } else if (kind < 13) {
        oc_kv_shared_reload(&m->shared);
    } else if (kind < 14) {
        sim_objects_delete("sim/root");
    } else {
        sim_objects_damage();
    }
}

static void faults(void) {
    for (unsigned step = 0; step < 3000; step++) {
        struct manager *m = &sim.managers[sim_below(SIM_MANAGERS)];
        uint32_t talk = (uint32_t)sim_below(TALKS);
        size_t count = 1 + sim_below(TALK_BLOCKS);
        uint64_t kind = sim_below(100);

        if (kind < 2) {
            fault(m);
        } else if (kind < 20) {
            save(m, talk, 0, count);
        } else {
            query_begin(m, &m->queries[sim_below(QUERIES)], talk, count);
        }
        sim_run_ms(sim_below(40));
        check();
    }
}

/* A conversation grows by a block each half second and is never read, while other prompts replace
 * the contents of the object cache several times, and the root is lost. A new manager must then
 * find all of it. */
static void growth(void) {
    struct manager *writer = &sim.managers[0], *reader = &sim.managers[1];
    uint64_t evictions = sim_objects.evictions;

    sim_objects.failure_percent = 0;
    memset(sim_objects.cut_off, 0, sizeof sim_objects.cut_off);
    replace_all(false);
    for (uint32_t turn = 0; turn < TALK_BLOCKS; turn++) {
        sim_run_ms(500);
        save(writer, TALKS, turn, turn + 1);
        save(writer, TALKS + 1 + turn, 0, TALK_BLOCKS);
    }
    sim_objects_delete("sim/root");
    sim_run_ms(OC_KV_QUIET_NS / OC_NS_PER_MS + 500);
    query_begin(reader, reader->queries, TALKS, TALK_BLOCKS);
    sim_run_ms(QUERY_NS / OC_NS_PER_MS);
    check();
    OC_CHECK(sim_objects.evictions > evictions);
    expect(reader->queries->got == TALK_BLOCKS, BEGINNINGS_STAY);
}

/* One manager is cut off during a drop, and returns when the root and all who knew it are gone. */
static void absence(void) {
    struct manager *away = &sim.managers[0], *a = &sim.managers[1], *b = &sim.managers[2];

    save(away, 0, 0, TALK_BLOCKS);
    sim_run_ms(sim_below(1000));
    sim_objects.cut_off[0] = true;
    for (drop(a); sim.dropper != NULL; check()) {
        sim_run_ms(1);
    }
    stop(a);
    stop(b);
    sim_objects_delete("sim/root");
    sim_run_ms(sim_below(2) * 2000);
    sim_objects.cut_off[0] = false;
    sim_run_ms(sim_below(2) * 1000); /* it finds no root, or that of a new manager */
    start(a);
    start(b);
    for (size_t i = 0; i < SIM_MANAGERS; i++) {
        sim_run_ms(2000);
        query_begin(&sim.managers[i], sim.managers[i].queries, 0, TALK_BLOCKS);
    }
}

/* The engine of that manager goes on with its prompt, and saves only what it misses. */
static void refill(void) {
    struct manager *away = &sim.managers[0], *reader = &sim.managers[1];

    for (unsigned turn = 0; turn < 8; turn++) {
        query_begin(away, away->queries, 0, TALK_BLOCKS);
        sim_run_ms(QUERY_NS / OC_NS_PER_MS);
        save(away, 0, away->queries->got, TALK_BLOCKS);
    }
    query_begin(reader, reader->queries, 0, TALK_BLOCKS);
    sim_run_ms(QUERY_NS / OC_NS_PER_MS);
    expect(reader->queries->got == TALK_BLOCKS, REFILLS);
}

static void outage(void) {
    struct manager *m = &sim.managers[2];

    OC_CHECK(oc_kv_shared_problem(&m->shared) == NULL);
    sim_objects.failure_percent = 100;
    for (query_begin(m, m->queries, UINT16_MAX, 1); m->queries->ns != NULL;) {
        sim_run_ms(1);
    }
    expect(oc_kv_shared_problem(&m->shared) != NULL, BACKS_OFF);
    sim_objects.failure_percent = 0;
}

static enum promise run(uint64_t seed) {
    memset(&sim, 0, sizeof sim);
    sim_world_init(seed);
    sim_objects =
        (struct sim_objects){.capacity_bytes = (200 + sim_below(200)) << 10,
                             .failure_code = seed % 2 == 0 ? OCACHE_UNAVAILABLE : OCACHE_CANCELLED};
    for (size_t i = 0; i < SIM_MANAGERS; i++) {
        start(&sim.managers[i]);
    }
    faults();
    growth();
    absence();
    refill();
    outage();
    for (size_t i = 0; i < SIM_MANAGERS; i++) {
        stop(&sim.managers[i]);
    }
    sim_run_ms(60000); /* the calls that were cancelled */
    sim_objects_clear();
    return sim.broken;
}

/* ---- the program ---- */

static const char *const promises[] = {"",
                                       "an engine gets only right bytes",
                                       "a confirmed drop holds",
                                       "a query ends in time",
                                       "writes pin at most one pack",
                                       "a chain that is in use keeps its beginning",
                                       "a chain that is in use returns to an emptied tier",
                                       "queries skip a tier whose calls fail"};

static bool find(enum oc_plant plant, const char *bug, enum promise promise) {
    for (uint64_t seed = 1; seed <= PLANT_SEEDS; seed++) {
        oc_planted = plant;
        bool breaks = run(seed) == promise;
        oc_planted = OC_PLANT_NONE;
        if (breaks && run(seed) == KEPT) {
            return printf("%s: found by seed %" PRIu64 "\n", bug, seed) > 0;
        }
    }
    printf("%s: NOT FOUND\n", bug);
    return false;
}

int main(int argc, char **argv) {
    uint64_t first = 1, seeds = 0, hits = 0;

    oc_log_set_level(OC_LOG_ERROR);
    if (argc == 2 && strcmp(argv[1], "--planted") == 0) {
        bool all = find(OC_PLANT_KV_SHARED_NO_ANCESTORS, "a block does not refresh its ancestors",
                        BEGINNINGS_STAY);
        all &= find(OC_PLANT_KV_SHARED_ONE_GENERATION, "a lost root starts no new generation",
                    DROPS_HOLD);
        all &=
            find(OC_PLANT_KV_SHARED_DROPS_UNREAD, "the drops in the root are ignored", DROPS_HOLD);
        all &= find(OC_PLANT_KV_SHARED_ROOT_PUT_BACK, "an absent manager puts a lost root back",
                    DROPS_HOLD);
        all &= find(OC_PLANT_KV_SHARED_KEEPS_OLD_BLOCKS, "old blocks enter a new generation",
                    DROPS_HOLD);
        all &= find(OC_PLANT_KV_SHARED_NO_HOLD, "a drop is confirmed at once", DROPS_HOLD);
        return !all;
    }
    bool valid = argc % 2 == 1;
    for (int i = 1; valid && i < argc; i += 2) {
        bool is_first = strcmp(argv[i], "--first") == 0;
        valid = is_first || strcmp(argv[i], "--seeds") == 0;
        *(is_first ? &first : &seeds) = strtoull(argv[i + 1], NULL, 10);
    }
    if (!valid || first == 0 || seeds == 0) {
        printf("usage: %s [--first S] --seeds N | --planted\n", argv[0]);
        return 2;
    }
    for (uint64_t seed = first; seed - first < seeds; seed++) {
        if (run(seed) != KEPT) {
            printf("seed %" PRIu64 " breaks the promise that %s\n", seed, promises[sim.broken]);
            return 1;
        }
        hits += sim.hits;
    }
    printf("simulator: %" PRIu64 " seeds, %" PRIu64 " blocks read, no violation\n", seeds, hits);
    return 0;
}
