/* The scenario of one pool. First all blocks fit every manager, so none may lose its last kept
 * copy, whatever happens to the messages. Then the network is sound, and the pools are too small.
 */
#include "core/kv/request/resume.h"
#include "sim.h"

#define BLOCKS 128u /* of a pool */
#define LENGTH 8u
#define FEW    6u /* chains */
#define ROUNDS 1500u

static unsigned next_chain;

/* All chains are in the second namespace. */
static unsigned number_of(unsigned chain) {
    return chain * SIM_NAMESPACES + 1;
}

/* A copy that is being offered is taken back if nobody promises it. */
static bool is_kept(size_t host, const struct oc_kv_node *n) {
    const struct oc_kv_pooler *p = &sim.managers[host]->kv.pooler;
    bool kept = !oc_kv_copies_surplus(oc_kv_store_copies(p->core.store, n->code));

    for (size_t i = 0; p->job.purpose == OC_KV_JOB_MOVE && i < p->offer.count; i++) {
        kept |= p->offer.blocks[i].code == n->code;
    }
    return kept;
}

static struct oc_kv_copies copies_at(size_t host, unsigned chain, size_t i) {
    const struct sim_manager *m = sim.managers[host];
    struct sim_keys k;
    struct oc_kv_keys keys = sim_keys(&k, number_of(chain), i, i + 1);

    if (m == NULL) {
        return (struct oc_kv_copies){0};
    }
    return oc_kv_store_copies(m->kv.cache.store,
                              oc_kv_code(m->namespaces[1], oc_kv_keys_next(&keys)));
}

static struct oc_kv_block *block_at(size_t host, unsigned chain, size_t i) {
    return copies_at(host, chain, i).block;
}

static size_t copies(unsigned chain, size_t i, bool only_kept) {
    size_t count = 0;

    for (size_t host = 0; host < sim.count; host++) {
        const struct oc_kv_copies c = copies_at(host, chain, i);

        count += oc_kv_copies_exist(c) && (!only_kept || is_kept(host, oc_kv_copies_node(c)));
    }
    return count;
}

static void expect(bool holds, enum sim_promise promise, const char *what, unsigned chain) {
    if (!holds) {
        sim_host_enter(&sim_world.hosts[0]);
        sim_fail(promise, "chain %u %s", chain, what);
    }
}

static void expect_whole(unsigned first, unsigned end, const char *what) {
    for (unsigned i = first * LENGTH; i < end * LENGTH; i++) {
        expect(copies(i / LENGTH, i % LENGTH, true) > 0, SIM_POOLED, what, i / LENGTH);
    }
}

static void request(size_t host, unsigned chain) {
    sim_host_enter(&sim_world.hosts[host]);
    sim_engine_request(sim.managers[host], number_of(chain), LENGTH);
    sim_host_leave();
    sim_world_run(500);
}

static void save(size_t host, unsigned chain, size_t first, size_t end) {
    sim_host_enter(&sim_world.hosts[host]);
    sim_engine_save(sim.managers[host], number_of(chain), first, end);
    sim_host_leave();
}

static void fill(size_t host, unsigned blocks) {
    for (unsigned i = 0; i < blocks / LENGTH; i++) {
        request(host, next_chain++);
    }
}

static void clear_pool(size_t host) {
    sim_host_enter(&sim_world.hosts[host]);
    oc_kv_store_clear(sim.managers[host]->kv.cache.store);
    sim_host_leave();
}

static void clear_pools(void) {
    for (size_t host = 0; host < sim.count; host++) {
        clear_pool(host);
    }
    sim_world_run(1000);
}

static void restart(size_t host) {
    sim_host_enter(&sim_world.hosts[host]);
    sim_manager_stop(sim.managers[host]);
    sim_host_leave();
    sim_world_run(12000);
}

/* ---- one copy stays kept ---- */

static void check_keepers(void) {
    for (unsigned i = 0; i < FEW * LENGTH; i++) {
        expect(copies(i / LENGTH, i % LENGTH, false) == 0 ||
                   copies(i / LENGTH, i % LENGTH, true) > 0,
               SIM_KEPT, "has a block of which every copy is surplus", i / LENGTH);
    }
}

static void act(size_t host, unsigned chain) {
    struct sim_manager *m = sim.managers[host];

    sim_host_enter(m->host);
    if (m->kv.pooler.drain.state != OC_KV_DRAIN_NONE && sim_chance(0.1)) {
        oc_kv_drain_cancel(&m->kv.pooler);
    } else if (sim_chance(0.02)) {
        oc_kv_drain_start(&m->kv.pooler, 1000, NULL, NULL);
    } else if (sim_chance(0.6)) {
        sim_engine_save(m, number_of(chain), 0, 1 + sim_below(LENGTH));
    } else {
        for (size_t i = 0; i < LENGTH; i++) {
            const struct oc_kv_block *b = block_at(host, chain, i);

            if (b != NULL && !is_kept(host, &b->node)) {
                oc_kv_store_evict(m->kv.cache.store, oc_kv_block_hash(b));
            }
        }
    }
    sim_host_leave();
}

static void race(void) {
    sim_world.loss = sim.late = 0.002 * (double)sim_below(5);
    sim_world.dup = 0.05;
    for (unsigned round = 0; round < ROUNDS; round++) {
        unsigned chain = (unsigned)sim_below(FEW);

        act(sim_below(sim.count), chain);
        act(sim_below(sim.count), chain);
        sim_world_run(sim_below(40));
        check_keepers();
    }
    sim_world.loss = sim_world.dup = sim.late = 0;
    for (size_t host = 0; host < sim.count; host++) {
        sim_host_enter(&sim_world.hosts[host]);
        oc_kv_drain_cancel(&sim.managers[host]->kv.pooler);
        sim_host_leave();
    }
    sim_world_run(15000);
    sim_host_enter(&sim_world.hosts[1]);
    sim_manager_exit(sim.managers[1], 15000, false);
    sim_host_leave();
    sim_world_run(20000);
    check_keepers();
}

/* The cleanup comes before, during or after the exchange of promises. It runs before any restart,
 * after which a manager sends no notices until a pool is half full. */
static void clear_keepers(void) {
    for (unsigned chain = 0; chain < FEW; chain++) {
        request(0, chain);
        save(1, chain, 0, LENGTH);
        sim_world_run(sim_below(4u << chain));
        clear_pool(1);
        sim_world_run(1000);
        check_keepers();
    }
    request(1, next_chain);
    clear_pool(1);
    expect(!sim.managers[1]->kv.pooler.core.revoked, SIM_POOLED,
           "was never promised, but its cleanup makes every peer check its surplus", next_chain);
}

/* ---- the pools act as one ---- */

static void share_chains(void) {
    unsigned hot = next_chain++, other = next_chain++;

    fill(0, BLOCKS * 5 / 8);
    fill(1, BLOCKS * 5 / 8);
    clear_pools();
    for (unsigned i = 0; i <= OC_KV_HOT_RESTORES; i++) {
        request(0, hot);
    }
    request(0, other);
    request(1, hot);
    request(1, other);
    for (size_t i = 0; i < LENGTH; i++) {
        expect(copies(hot, i, true) == 2, SIM_POOLED, "is not kept where it is hot", hot);
        expect(copies(other, i, true) == 1 && is_kept(1, &block_at(1, other, i)->node), SIM_POOLED,
               "is not kept by its last user alone", other);
    }
}

static void keep_duplicates_after_a_late_read(void) {
    unsigned shared = next_chain++, late = next_chain++;

    fill(0, BLOCKS * 5 / 8);
    clear_pools();
    request(0, shared);
    request(1, late);
    sim.extra_delay_ns = 40 * OC_NS_PER_MS; /* a lookup ends in time, and the read does not */
    sim_host_enter(&sim_world.hosts[0]);
    sim_engine_ask(sim.managers[0], (struct sim_query){.kind = SIM_PREFIX,
                                                       .chain = number_of(late),
                                                       .length = LENGTH,
                                                       .deadline_ms = 120});
    sim_host_leave();
    sim_world_run(1000);
    sim.extra_delay_ns = 0;
    request(1, shared);
    expect(copies(shared, 0, true) == 2, SIM_POOLED, "was given up behind a slow link", shared);
    fill(0, BLOCKS);
    request(0, shared = next_chain++);
    request(1, shared);
    expect(copies(shared, 0, true) == 1, SIM_POOLED, "stays a duplicate for ever", shared);
}

static void spill_and_restart(void) {
    unsigned first = next_chain;

    fill(0, (sim.count - 1) * BLOCKS * 7 / 8);
    expect_whole(first, next_chain, "was evicted while a peer had room");
    for (size_t host = 0; host < sim.count; host++) {
        restart(host);
        expect_whole(first, next_chain, "was lost in a restart");
    }
    first = next_chain;
    fill(1, (sim.count - 1) * BLOCKS * 7 / 8);
    expect_whole(first, next_chain, "was evicted while a peer had colder blocks");
}

static bool has_paused_save(size_t host) {
    return !oc_list_empty(&sim.managers[host]->kv.cache.requests.waiting_saves);
}

/* It runs before the faults, after which saves do not wait for a while. */
static void small_save_after_large(void) {
    unsigned first = next_chain;

    fill(0, BLOCKS * 3 / 4);
    save(0, next_chain++, 0, BLOCKS / 4);
    while (has_paused_save(0)) {
        sim_world_run(1);
    }
    save(0, next_chain++, 0, 2);
    sim_world_run(1000);
    expect_whole(first, next_chain - 1, "was evicted by a small save after a large one");
}

/* They come faster than blocks can leave. */
static void burst_of_small_saves(void) {
    unsigned first = next_chain;

    for (; next_chain < first + BLOCKS * 3 / 2 / LENGTH; next_chain++) {
        for (size_t i = 0; i < LENGTH; i += 2) {
            save(0, next_chain, i, i + 2);
            do {
                sim_world_run(1);
            } while (has_paused_save(0));
        }
    }
    sim_world_run(1000);
    expect_whole(first, next_chain, "was evicted by small saves while a peer had room");
    next_chain = first;
}

/* The first pool is half full, so each small save starts a probe for no room. The peers are full of
 * colder blocks. */
static void large_save_during_probe(void) {
    const struct oc_kv_job *job = &sim.managers[0]->kv.pooler.job;
    unsigned start = next_chain;

    for (size_t host = 0; host < sim.count; host++) {
        fill(host, BLOCKS);
    }
    clear_pool(0);
    unsigned first = next_chain;
    fill(0, BLOCKS * 3 / 4);
    save(0, next_chain++, 0, LENGTH);
    for (unsigned ms = 0; ms < 500 && job->stage != OC_KV_PROBING; ms++) {
        sim_world_run(1);
    }
    save(0, next_chain++, 0, BLOCKS * 3 / 8);
    sim_world_run(1000);
    expect_whole(first, next_chain, "was evicted after a probe that had asked for no room");
    next_chain = start;
}

/* Two other chains stand for the conversation's windows before and after the turn. */
static void take_turn(size_t host, unsigned chain, unsigned old_window, unsigned new_window) {
    const struct oc_kv_namespace *ns = sim.managers[host]->namespaces[1];
    struct sim_keys prefix, windows, newest;
    const struct oc_kv_resume_part parts[] = {
        {ns, sim_keys(&prefix, number_of(chain), 0, LENGTH), 0},
        {ns, sim_keys(&windows, number_of(old_window), 0, (size_t)2 * LENGTH), LENGTH}};

    memcpy(windows.hashes[LENGTH], sim_keys(&newest, number_of(new_window), 0, LENGTH).hashes,
           LENGTH * sizeof newest.hashes[0]);
    request(host, chain);
    request(host, old_window);
    request(host, new_window);
    sim_host_enter(&sim_world.hosts[host]);
    (void)oc_kv_mark_resume_point(parts, OC_ARRAY_LEN(parts)); /* the caller checks the effect */
    sim_host_leave();
}

/* One conversation rests, while the windows of another would fill all pools. */
static void supersede_windows(void) {
    unsigned resting = next_chain, active = resting + 3;

    take_turn(0, resting, resting + 2, resting + 1);
    for (unsigned turn = 1; turn <= sim.count * BLOCKS / LENGTH; turn++) {
        take_turn(sim_below(sim.count), active, active + turn, active + turn + 1);
    }
    expect_whole(resting, resting + 2, "was evicted before superseded windows");
}

/* The pools are full, and every manager but the first has just used all its blocks. */
static void drain_cold_blocks(void) {
    bool warm[(UINT8_MAX + 1) * LENGTH] = {0};

    for (size_t host = 0; host < sim.count; host++) {
        fill(host, BLOCKS);
    }
    uint64_t clock = sim.managers[sim.count - 1]->kv.pooler.core.clock;
    for (size_t host = 1; host < sim.count; host++) {
        sim_host_enter(&sim_world.hosts[host]);
        oc_kv_pooling_hear(&sim.managers[host]->kv.pooler.core, clock); /* it may lag a little */
        for (unsigned i = 0; i < next_chain * LENGTH; i++) {
            const struct oc_kv_block *b = block_at(host, i / LENGTH, i % LENGTH);

            if (b != NULL && !b->node.surplus) {
                warm[i] = true;
                sim_engine_save(sim.managers[host], number_of(i / LENGTH), i % LENGTH,
                                i % LENGTH + 1);
            }
        }
        sim_host_leave();
    }
    restart(0);
    for (unsigned i = 0; i < next_chain * LENGTH; i++) {
        expect(!warm[i] || copies(i / LENGTH, i % LENGTH, true) > 0, SIM_POOLED,
               "was displaced by colder blocks", i / LENGTH);
    }
}

/* ---- saves do not depend on slow hosts ---- */

static bool save_waits(unsigned chain, size_t first, size_t end) {
    save(0, chain, first, end);
    sim_world_run(3);
    bool waits = has_paused_save(0);
    sim_world_run(600);
    return waits;
}

struct waits {
    unsigned for_room, for_catalog;
};

/* Makes so many large saves, and as many small ones that continue an evicted block. */
static struct waits save_pairs(unsigned count) {
    struct waits w = {0};

    for (unsigned i = 0; i < count; i++) {
        w.for_room += save_waits(next_chain++, 0, BLOCKS / 2);
        w.for_catalog += save_waits(next_chain - 3, BLOCKS / 2, BLOCKS / 2 + 1);
    }
    return w;
}

static void continue_conversation(void) {
    const struct oc_kv_area *area = &sim.managers[0]->kv.pooler.core.areas[OC_KV_LEVEL_POOL][0];
    unsigned chain = next_chain++;

    request(0, chain);
    request(0, chain);
    save(0, chain, LENGTH, LENGTH + 2);
    sim_world_run(500);
    expect(block_at(0, chain, LENGTH + 1)->node.reused, SIM_POOLED,
           "would lose its newest turn first", chain);
    expect(!oc_kv_reserve_is_scarce(area), SIM_POOLED, "counts as computed again", chain);
}

/* Prompts of an eighth of a pool, which at first never return. */
static void grow_reserve(void) {
    const struct oc_kv_area *area = &sim.managers[0]->kv.pooler.core.areas[OC_KV_LEVEL_POOL][0];
    unsigned first = next_chain, waits = 0;

    for (unsigned i = 0; i < 8 * sim.count + 12; i++) {
        waits = save_waits(next_chain++, 0, BLOCKS / 8) ? i : waits;
    }
    expect(waits < 8 * sim.count + 6, SIM_POOLED, "and later ones waited for moves", first);
    for (unsigned chain = first; chain < next_chain; chain++) {
        (void)save_waits(chain, 0, BLOCKS / 8); /* now they may */
    }
    expect(oc_kv_reserve_bytes(area) == sim.pool_bytes / 32, SIM_POOLED,
           "was computed again, but the reserve stays large", first);
    next_chain = first;
}

/* Every round trip is late, since a prompt one earns further waits. The limits are those of
 * src/core/kv/pooling/README.md. */
static void slow_hosts(void) {
    next_chain = FEW;
    sim.extra_delay_ns = (130 + sim_below(70)) * OC_NS_PER_MS;
    const struct waits w = save_pairs(30);
    expect(w.for_room <= 2, SIM_POOLED, "and too many others waited for slow peers", FEW);
    expect(w.for_catalog <= 5, SIM_POOLED, "and too many others waited for a slow catalog", FEW);
    sim.extra_delay_ns = 0;
    (void)save_pairs(30); /* they show that the hosts have recovered */
    clear_pools();
    (void)save_pairs(3); /* only their blocks count */
    expect_whole(next_chain - 3, next_chain, "was evicted after the hosts had recovered");
}

/* A save continues an evicted block, and the catalog answers later than a save may wait. */
static void save_after_a_gap_while_the_catalog_hangs(void) {
    const struct oc_kv_namespace *ns = sim.managers[0]->namespaces[1];
    unsigned chain = next_chain++;
    struct sim_keys k;
    const struct oc_span parent = oc_kv_keys_first(sim_keys(&k, number_of(chain), 0, 1));

    /* No save waits for a catalog that has been slow before. */
    sim.managers[0]->kv.cache.requests.gap_lag = (struct oc_kv_lag){0};
    /* This is all that an eviction leaves of a block. */
    oc_kv_order_remember(&ns->store->orders[0], oc_kv_code(ns, parent), false, BLOCKS);
    sim.extra_delay_ns = OC_KV_CATALOG_WAIT_NS * 2 / 3; /* each way */
    save(0, chain, 1, LENGTH);
    while (has_paused_save(0)) {
        sim_world_run(1);
    }
    expect(oc_kv_store_claim(ns->store, ns, parent) == OC_KV_CLAIM_FREE, SIM_POOLED,
           "may displace blocks after its gap, because the catalog hangs", chain);
    sim.extra_delay_ns = 0;
}

static void set_up(uint64_t seed) {
    sim.count = 2 + (uint32_t)(seed % 3);
    sim_init(seed);
    sim_world.max_delay_ns = (1 + sim_below(5)) * OC_NS_PER_MS;
    sim.idle = sim.pooling = true;
    sim.catalog_nodes = sim.count;
    sim.catalog_replicas = 2;
    sim.ttl_s = 12;
    sim.segment_bytes = 16 << 10;
    sim.socket_bytes = sim.journal_bytes = 256 << 10;
    sim.pool_bytes = BLOCKS << 10;
    sim.transfer_budget_bytes = sim.query_budget_bytes = sim.instance_budget_bytes =
        sim.pool_bytes / 2;
    sim_start_all();
    sim_world_run(3000);
    next_chain = FEW;
}

/* ---- SSDs ---- */

/* A block takes a page, so a pool has room for 32 and an SSD for 256. */
static void pool_ssds(void) {
    fill(0, 32);
    race();
    unsigned first = next_chain;
    fill(0, (sim.count - 1) * 128);
    for (size_t host = 1; host < sim.count; host++) {
        for (unsigned chain = first; chain < next_chain; chain++) {
            request(host, chain);
        }
        expect_whole(first, next_chain, "has left the SSDs before their duplicates");
    }
    struct sim_manager *last = sim.managers[sim.count - 1];
    sim_host_enter(last->host);
    oc_kv_drain_start(&last->kv.pooler, 20000, NULL, NULL);
    sim_host_leave();
    sim_world_run(20000);
    expect(last->kv.pooler.drain.state == OC_KV_DRAIN_DONE &&
               oc_kv_drain_left_bytes(&last->kv.pooler) == 0,
           SIM_POOLED, "or another was left by a drain", first);
    expect_whole(first, next_chain, "was not moved from a drained SSD");
    sim_check_at_rest();
}

void sim_pooling(uint64_t seed) {
    void (*const parts[])(void) = {continue_conversation,
                                   small_save_after_large,
                                   burst_of_small_saves,
                                   large_save_during_probe,
                                   supersede_windows,
                                   grow_reserve,
                                   clear_keepers,
                                   race,
                                   share_chains,
                                   spill_and_restart,
                                   drain_cold_blocks,
                                   slow_hosts,
                                   keep_duplicates_after_a_late_read,
                                   save_after_a_gap_while_the_catalog_hangs};

    sim.ssd_bytes = seed % 4 == 0 ? UINT64_C(1) << 20 : 0;
    set_up(seed);
    if (sim.ssd_bytes > 0) {
        pool_ssds();
        return;
    }
    fill(0, BLOCKS); /* nothing is sent before a pool is half full */
    for (size_t i = 0; i < OC_ARRAY_LEN(parts); i++) {
        clear_pools();
        parts[i]();
    }
    sim_world_run(10000);
    sim_check_at_rest();
}
