/* The scenario of the shared tier's drops and losses. Its managers are in no cluster, so they learn
 * of drops only from the tier. They all run on one host. */
#include "sim.h"

#define POOL_BYTES  (256u << 10)
#define BLOCK_BYTES 512u
#define PACK_BYTES  (8u * BLOCK_BYTES)
#define TALKS       24u /* conversations; all begin with the same blocks */
#define TALK_BLOCKS 40u
#define HEAD_BLOCKS 5u
#define QUERIES     4u /* at once, on each manager */
#define TIMEOUT_MS  100u
#define MANAGERS    3u
/* A manager's view of the root is that old at most, and a read that it began may still end. */
#define DROP_NS (2 * OC_KV_ROOT_POLL_NS + 3 * OC_NS_PER_MS * TIMEOUT_MS)
/* A query that is cut off in its last read has waited for a lookup and ten windows. */
#define QUERY_NS (20 * OC_NS_PER_MS * TIMEOUT_MS)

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
    struct oc_kv_cache cache;
    struct oc_kv_namespace *ns;
    uint64_t started_ns;
    bool running;
    struct query queries[QUERIES];
    uint8_t pool[POOL_BYTES];
};

static struct {
    struct manager managers[MANAGERS];
    struct oc_loop *loop;
    /* Each drop follows a change of the weights, which every block records. */
    uint64_t weights, confirmed_weights, confirmed_ns, drop_version;
    struct manager *dropper;
} scene;

static void expect(bool holds, enum sim_promise promise, const char *otherwise) {
    if (!holds) {
        sim_fail(promise, "%s", otherwise);
    }
}

static void run_ms(uint64_t ms) {
    sim_host_leave();
    sim_world_run(ms);
    sim_host_enter(&sim_world.hosts[0]);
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
        struct oc_kv_block *b = oc_kv_block_new(m->cache.store, m->ns, oc_span(&hash, 8));

        OC_CHECK(b != NULL);
        uint8_t *bytes = m->pool + b->extent.offset;
        fill(bytes, hash, scene.weights);
        b->crcs[0] = oc_crc32c(0, bytes, 100);
        b->crcs[1] = oc_crc32c(0, bytes + 100, BLOCK_BYTES - 100);
        oc_kv_block_follow(b, oc_span(&parent, place > 0 ? 8 : 0));
        bool is_new = !oc_kv_store_has(m->cache.store, m->ns, oc_span(&hash, 8));
        OC_CHECK((b = oc_kv_block_seal(m->cache.store, b)) != NULL);
        if (is_new) {
            oc_kv_backlog_saved(&m->cache.shared.backlog, b);
        }
        oc_kv_block_resave(b);
        oc_kv_block_unref(m->cache.store, b);
    }
}

static void query_end(struct query *q) {
    if (q->ns != NULL) {
        oc_kv_tier_cancel(&q->manager->cache.shared.tier, &q->waiter);
        for (size_t i = q->got; i-- > 0;) {
            oc_kv_block_unref(q->manager->cache.store, q->held[i]);
        }
        oc_kv_namespace_unref(q->manager->cache.store, OC_TAKE(q->ns));
    }
}

static void take(struct query *q, struct oc_kv_block *b) {
    const uint8_t *bytes = q->manager->pool + b->extent.offset;
    uint8_t wanted[BLOCK_BYTES];

    fill(wanted, hash_of(q->talk, q->got), oc_load64(bytes));
    expect(memcmp(bytes, wanted, BLOCK_BYTES) == 0, SIM_BYTES, "a block has wrong bytes");
    if (b->sequence > q->sequence) {
        expect(oc_load64(bytes) >= q->least_weights, SIM_DROPS_HOLD,
               "a block has outlived a confirmed drop");
    }
    oc_kv_block_ref(q->manager->cache.store, b);
    oc_kv_block_follow(b, q->got > 0 ? oc_kv_block_hash(q->held[q->got - 1]) : OC_SPAN_EMPTY);
    oc_kv_block_hit(b);
    q->held[q->got++] = b;
}

static void query_step(struct oc_kv_tier_waiter *w) {
    struct query *q = OC_CONTAINER(w, struct query, waiter);
    struct oc_kv_tier *tier = &q->manager->cache.shared.tier;
    struct oc_kv_block *found[TALK_BLOCKS];
    uint64_t hashes[TALK_BLOCKS];
    uint8_t lengths[TALK_BLOCKS];
    struct oc_kv_keys keys = {lengths, (const uint8_t *)hashes, q->count - q->got};

    for (size_t i = 0; i < keys.count; i++) {
        hashes[i] = hash_of(q->talk, q->got + i);
        lengths[i] = 8;
    }
    size_t count = oc_kv_store_prefix(q->manager->cache.store, q->ns, keys, found);
    for (size_t i = 0; i < count; i++) {
        take(q, found[i]);
    }
    (void)oc_kv_keys_take(&keys, count);
    if (keys.count == 0 || q->ns->dropped || !oc_kv_tier_read(tier, q->ns, keys, keys.count, w)) {
        query_end(q);
    }
}

static void query_begin(struct manager *m, struct query *q, uint32_t talk, size_t count) {
    bool knows = m->started_ns > scene.confirmed_ns || oc_mono_ns() > scene.confirmed_ns + DROP_NS;

    query_end(q); /* its engine has given up */
    OC_CHECK(oc_kv_namespace_renew(&m->ns, NULL) == 0);
    *q = (struct query){.manager = m,
                        .ns = m->ns,
                        .talk = talk,
                        .count = count,
                        .began_ns = oc_mono_ns(),
                        .sequence = m->cache.store->sequence,
                        .least_weights = knows ? scene.confirmed_weights : 0};
    m->ns->refs++;
    oc_kv_tier_waiter_init(&q->waiter, query_step);
    query_step(&q->waiter);
}

/* ---- managers ---- */

static void on_dropped(void *manager) {
    struct manager *m = manager;

    oc_kv_store_apply_epochs(m->cache.store);
    while (oc_kv_store_sweep(m->cache.store)) {
    }
    oc_kv_shared_epochs_changed(&m->cache.shared);
}

static void start(struct manager *m) {
    static const char *const addresses[MANAGERS] = {"n0", "n1", "n2"};
    static const uint64_t slots[] = {100, BLOCK_BYTES - 100};
    const struct oc_kv_shared_config cfg = {
        .client = {.addrs = &addresses[m - scene.managers], .addr_count = 1},
        .prefix = "sim",
        .pack_bytes = PACK_BYTES,
        .timeout_ms = TIMEOUT_MS,
        .refresh_ms = 1000,
        .flush_ms = sim_below(2) * 2000, /* 0 is as good as a crash */
        .lanes = 2,
        .backlog_blocks = 2048};

    memset(m, 0, sizeof *m);
    m->cache.store = oc_kv_store_new(
        &(struct oc_kv_store_config){.capacity_bytes = POOL_BYTES, .seed = oc_random_seed()});
    OC_CHECK(m->cache.store != NULL &&
             oc_kv_namespace_ref(m->cache.store, &(struct oc_kv_digest){{1}}, slots, 2, &m->ns,
                                 NULL) == 0 &&
             oc_kv_shared_open(&m->cache.shared, &cfg, m->cache.store, m->pool, NULL) == 0);
    m->cache.shared.on_dropped = on_dropped;
    m->cache.shared.on_dropped_arg = m;
    oc_kv_cache_start(&m->cache, scene.loop, (struct oc_kv_queue_config){0});
    oc_kv_shared_start(&m->cache.shared, scene.loop);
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
    scene.dropper = scene.dropper == m ? NULL : scene.dropper;
    oc_kv_shared_stop(&m->cache.shared, on_stopped, m);
    for (uint64_t ms = 0; m->running; ms++) {
        OC_CHECK(ms < m->cache.shared.cfg.flush_ms + 100);
        run_ms(1);
    }
    oc_kv_cache_stop(&m->cache);
    oc_kv_shared_close(&m->cache.shared);
    oc_kv_namespace_unref(m->cache.store, m->ns);
    oc_kv_store_free(m->cache.store); /* it checks that no reference is left */
}

static void check(void) {
    for (const struct manager *m = scene.managers; m < scene.managers + MANAGERS; m++) {
        uint64_t may_pin = PACK_BYTES + m->cache.shared.fetching_bytes;

        for (const struct query *q = m->queries; q < m->queries + QUERIES; q++) {
            expect(q->ns == NULL || oc_mono_ns() < q->began_ns + QUERY_NS, SIM_SHARED,
                   "a query has not ended in time");
            may_pin += q->ns != NULL ? q->got * BLOCK_BYTES : 0;
        }
        expect(m->cache.store->stats.referenced_bytes <= may_pin, SIM_SHARED,
               "writes pin more than one pack");
    }
    if (scene.dropper != NULL &&
        oc_kv_shared_holds(&scene.dropper->cache.shared, scene.drop_version)) {
        scene.confirmed_weights = scene.weights;
        scene.confirmed_ns = oc_mono_ns();
        scene.dropper = NULL;
    }
}

/* ---- the scenario ---- */

static void drop(struct manager *m) {
    struct oc_kv_epochs *epochs = &m->cache.store->epochs;

    scene.weights++;
    OC_CHECK(oc_kv_epochs_raise(epochs, sim_below(2) == 0 ? &m->ns->name : NULL,
                                oc_kv_epochs_next(epochs, 0, oc_loop_now(scene.loop).wall_ns)));
    on_dropped(m);
    scene.dropper = m;
    scene.drop_version = m->cache.store->epochs_version;
}

static void replace_all(bool lose_root) {
    for (size_t i = 0; i < MANAGERS; i++) {
        stop(&scene.managers[i]);
    }
    if (lose_root) {
        sim_objects_delete("sim/root");
    }
    for (size_t i = 0; i < MANAGERS; i++) {
        start(&scene.managers[i]);
    }
}

static void fault(struct manager *m) {
    uint64_t kind = sim_below(16);

    if (kind < 2 && scene.dropper == NULL) {
        drop(m);
    } else if (kind < 4) {
        stop(m);
        start(m);
    } else if (kind < 6) {
        replace_all(kind == 4);
    } else if (kind < 10) {
        sim_objects.cut_off[m - scene.managers] = kind == 6;
    } else if (kind < 12) {
        sim_objects.failure_percent = sim_below(2) == 0 ? 0 : (unsigned)sim_below(5);
    } else if (kind < 13) {
        oc_kv_shared_reload(&m->cache.shared);
    } else if (kind < 14) {
        sim_objects_delete("sim/root");
    } else {
        sim_objects_damage();
    }
}

static void faults(void) {
    for (unsigned step = 0; step < 3000; step++) {
        struct manager *m = &scene.managers[sim_below(MANAGERS)];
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
        run_ms(sim_below(40));
        check();
    }
}

/* A conversation grows by a block each half second and is never read, while other prompts replace
 * the contents of the object cache several times, and the root is lost. A new manager must then
 * find all of it. */
static void growth(void) {
    struct manager *writer = &scene.managers[0], *reader = &scene.managers[1];
    uint64_t evictions = sim_objects.evictions;

    sim_objects.failure_percent = 0;
    memset(sim_objects.cut_off, 0, sizeof sim_objects.cut_off);
    replace_all(false);
    for (uint32_t turn = 0; turn < TALK_BLOCKS; turn++) {
        run_ms(500);
        save(writer, TALKS, turn, turn + 1);
        save(writer, TALKS + 1 + turn, 0, TALK_BLOCKS);
    }
    sim_objects_delete("sim/root");
    run_ms(OC_KV_QUIET_NS / OC_NS_PER_MS + 500);
    query_begin(reader, reader->queries, TALKS, TALK_BLOCKS);
    run_ms(QUERY_NS / OC_NS_PER_MS);
    check();
    OC_CHECK(sim_objects.evictions > evictions);
    expect(reader->queries->got == TALK_BLOCKS, SIM_BEGINNINGS_STAY,
           "a chain in use has lost its beginning");
}

/* One manager is cut off during a drop, and returns when the root and all who knew it are gone. */
static void absence(uint64_t seed) {
    struct manager *away = &scene.managers[0], *a = &scene.managers[1], *b = &scene.managers[2];

    save(away, 0, 0, TALK_BLOCKS);
    if (seed % 4 == 2) { /* so that a write hangs */
        for (unsigned ms = 0; ms < 1000 && away->cache.shared.write_count == 0; ms++) {
            run_ms(1);
        }
    } else {
        run_ms(sim_below(1000));
    }
    sim_objects.cut_off[0] = true;
    if (seed % 4 == 3) { /* so that it has never read the root */
        stop(away);
        start(away);
        save(away, 0, 0, TALK_BLOCKS);
    }
    for (drop(a); scene.dropper != NULL; check()) {
        run_ms(1);
    }
    stop(a);
    stop(b);
    sim_objects_delete("sim/root");
    run_ms(sim_below(2) * 2000);
    sim_objects.cut_off[0] = false;
    run_ms(sim_below(2) * 1000); /* it finds no root, or that of a new manager */
    start(a);
    start(b);
    for (size_t i = 0; i < MANAGERS; i++) {
        run_ms(2000);
        query_begin(&scene.managers[i], scene.managers[i].queries, 0, TALK_BLOCKS);
    }
}

/* The engine of that manager goes on with its prompt, and saves only what it misses. */
static void refill(void) {
    struct manager *away = &scene.managers[0], *reader = &scene.managers[1];

    for (unsigned turn = 0; turn < 8; turn++) {
        query_begin(away, away->queries, 0, TALK_BLOCKS);
        run_ms(QUERY_NS / OC_NS_PER_MS);
        save(away, 0, away->queries->got, TALK_BLOCKS);
    }
    query_begin(reader, reader->queries, 0, TALK_BLOCKS);
    run_ms(QUERY_NS / OC_NS_PER_MS);
    expect(reader->queries->got == TALK_BLOCKS, SIM_SHARED,
           "a chain in use has not returned to an emptied tier");
}

static void outage(void) {
    struct manager *m = &scene.managers[2];

    OC_CHECK(oc_kv_shared_problem(&m->cache.shared) == NULL);
    sim_objects.failure_percent = 100;
    for (query_begin(m, m->queries, UINT16_MAX, 1); m->queries->ns != NULL;) {
        run_ms(1);
    }
    expect(oc_kv_shared_problem(&m->cache.shared) != NULL, SIM_SHARED,
           "queries still ask a tier whose calls fail");
    sim_objects.failure_percent = 0;
}

void sim_shared(uint64_t seed) {
    sim.count = 1;
    sim.node_ids[0] = "a manager";
    sim_init(seed);
    sim_host_enter(&sim_world.hosts[0]);
    OC_CHECK(oc_loop_new(&scene.loop, NULL) == 0);
    sim_objects =
        (struct sim_objects){.capacity_bytes = (200 + sim_below(200)) << 10,
                             .failure_code = seed % 2 == 0 ? OCACHE_UNAVAILABLE : OCACHE_CANCELLED};
    for (size_t i = 0; i < MANAGERS; i++) {
        start(&scene.managers[i]);
    }
    faults();
    growth();
    absence(seed);
    refill();
    outage();
    for (size_t i = 0; i < MANAGERS; i++) {
        stop(&scene.managers[i]);
    }
}
