/* The second scenario of a seed: blocks of a real size on a few managers that all stay alive, with
 * bursts above the budgets, slow and lossy links and slow disks. Then a source fails, and at last
 * one manager gets more chains than its pool and its SSD hold. */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>

#include "core/kv/catalog/candidates.h"
#include "sim.h"

#define KIB         UINT64_C(1024)
#define MIB         (KIB * KIB)
#define HOLDERS     3u /* the first managers; the others ask */
#define BURSTS      3u
#define QUERIES_MAX 16u
#define HOLD_MS     50u /* at most */
/* A deadline is the model's time by this factor, and this much more for timeouts in a row. */
#define MARGIN   2.0
#define SLACK_MS 1000.0
/* The stall time, two ticks, and a round trip for what was still under way. */
#define STALL_MS (200u + 2 * OC_PULSE_TICK_MS)

static unsigned next_chain;
static uint64_t finished_ns;
static bool expects_whole;

/* Powers of two, each as likely. */
static uint64_t between(uint64_t least, uint64_t most) {
    return least << sim_below((uint64_t)__builtin_ctzll(most / least) + 1);
}

static uint64_t ms_between(uint64_t from_ns, uint64_t to_ns) {
    return (to_ns - from_ns) / OC_NS_PER_MS;
}

static uint64_t block_bytes(unsigned chain) {
    return sim.managers[HOLDERS]->namespaces[chain % SIM_NAMESPACES]->block_bytes;
}

static void set_up(uint64_t seed) {
    sim.count = HOLDERS + 1 + (uint32_t)(seed % 3);
    sim_init(seed);
    sim.idle = sim.streams = true;
    sim.catalog_nodes = 1 + sim_below(sim.count);
    sim.catalog_replicas = 1 + (unsigned)sim_below(sim.catalog_nodes < 3 ? sim.catalog_nodes : 3);
    sim.fanout = 3 * (unsigned)sim_below(2);
    sim.pooling = seed % 5 != 1;
    sim.ttl_s = 30;
    sim.transfer_timeout_ns = 120 * OC_NS_PER_S;
    sim.journal_bytes = MIB;
    sim.rings = sim_chance(0.7);
    sim.slot_bytes[0][0] = sim.slot_bytes[0][1] = between(4 * KIB, 16 * KIB);
    sim.slot_bytes[1][0] = between(32 * KIB, 128 * KIB);
    sim.pool_bytes = 4 * MIB;
    sim.ssd_bytes = 8 * MIB;
    sim.query_budget_bytes = between(512 * KIB, 2 * MIB);
    sim.instance_budget_bytes = sim.query_budget_bytes >> sim_below(2);
    sim.transfer_budget_bytes = between(128 * KIB, 2 * MIB);
    if (sim.verbose) {
        printf("%zu catalog nodes, %u replicas; budgets of %" PRIu64 ", %" PRIu64 " and %" PRIu64
               " KiB for queries, a connection and transfers\n",
               sim.catalog_nodes, sim.catalog_replicas, sim.query_budget_bytes / KIB,
               sim.instance_budget_bytes / KIB, sim.transfer_budget_bytes / KIB);
    }
    sim_start_all();
    sim_world_run(3000);
}

static void set_speeds(bool slow) {
    uint64_t least = slow ? between(256 * KIB, 16 * MIB) : SIM_FAST;

    sim_world.max_delay_ns = slow ? between(125, 16000) * 1000 : OC_NS_PER_MS;
    sim_world.loss = slow && sim_chance(0.5) ? 0.005 * (double)between(1, 8) : 0;
    sim.queue_ns = between(10, 80) * OC_NS_PER_MS;
    /* As with segmentation offload, a segment takes the slowest link a few milliseconds. */
    sim.segment_bytes = least / 256 < 1448 ? 1448 : least / 256 < 64 * KIB ? least / 256 : 64 * KIB;
    sim.socket_bytes = between(256 * KIB, 4 * MIB);
    for (size_t i = 0; i < sim.count; i++) {
        sim.links[i].bytes_per_s = least * between(1, 8);
        sim.ssds[i].bytes_per_s = slow ? between(2 * MIB, 64 * MIB) : SIM_FAST;
    }
}

static void save(size_t holder, unsigned chain, size_t first, size_t end) {
    sim_host_enter(&sim_world.hosts[holder]);
    sim_engine_save(sim.managers[holder], chain, first, end);
    sim_host_leave();
}

static void clear_pool(size_t index) {
    sim_host_enter(&sim_world.hosts[index]);
    oc_kv_store_clear(sim.managers[index]->kv.cache.store);
    sim_host_leave();
}

static void ask(size_t index, struct sim_query query) {
    sim_host_enter(&sim_world.hosts[index]);
    sim_engine_ask(sim.managers[index], query);
    sim_host_leave();
}

static void await_requests(void) {
    for (size_t i = 0; i < sim.count; i++) {
        while (sim.managers[i] != NULL && !oc_list_empty(&sim.managers[i]->requests)) {
            sim_world_run(50);
        }
    }
}

static void describe(const struct sim_request *r) {
    static const char *const kinds[] = {"prefix", "set", "sliding", "lookup", "prefetch"};
    static const char *const states[] = {"asks", "restores", "holds"};
    const struct sim_query *q = &r->query;

    printf("%s: %s %u of connection %u %s after %" PRIu64 " of %" PRIu64 " ms: %zu of %zu hits, "
           "%zu restored, reason %d; %" PRIu64 " KiB leased, %" PRIu64 " reserved\n",
           sim.node_ids[r->manager->host->index], kinds[q->kind], q->chain, q->instance,
           states[r->state], ms_between(r->start_ns, sim_world.now_ns), q->deadline_ms, r->hits,
           r->asked, r->restored, (int)r->miss, r->lease.bytes / KIB,
           r->lease.reserved.manager / KIB);
}

static void on_finished(const struct sim_request *r) {
    finished_ns = sim_world.now_ns;
    if (sim.verbose) {
        describe(r);
    }
    if (expects_whole && (r->hits < r->asked || r->restored < r->query.length)) {
        oc_list_each (it, &r->manager->requests) {
            describe(OC_CONTAINER(it, struct sim_request, link));
        }
        sim_fail(oc_kv_is_limit(r->miss) ? SIM_WAITS : SIM_WHOLE,
                 "a prefix that could arrive in time was cut");
    }
}

/* ---- bursts ---- */

/* The time that these queries take one after another, and so with any order in the queues, over the
 * slowest link and disk. One connection's rate under loss is from Padhye et al., "Modeling TCP
 * Throughput", SIGCOMM 1998. Each grant takes three round trips, and there is one for each half of
 * the smallest budget. */
static double model_ms(uint64_t bytes, size_t queries) {
    double p = sim_world.loss, rtt = 2e-9 * (double)sim_world.max_delay_ns;
    double timeout = 1e-9 * SIM_RETRANSMIT_NS + rtt, link = SIM_FAST, disk = SIM_FAST;
    double per_segment = rtt * sqrt(2 * p / 3) + timeout * 3 * sqrt(3 * p / 8) * p;
    double budget = fmin((double)sim.transfer_budget_bytes, (double)sim.instance_budget_bytes);
    double grants = (double)queries + 2 * (double)bytes / budget;

    for (size_t i = 0; i < sim.count; i++) {
        link = fmin(link, (double)sim.links[i].bytes_per_s);
        disk = fmin(disk, (double)sim.ssds[i].bytes_per_s);
    }
    double per_byte = fmax(
        1 / link, fmax(rtt / (double)sim.socket_bytes, per_segment / (double)sim.segment_bytes));
    return 1000 * ((double)bytes * (per_byte + 1 / disk) + grants * 3 * (rtt + 2 * p * timeout)) +
           (double)queries * HOLD_MS;
}

static uint64_t deadline_ms(uint64_t bytes, size_t queries) {
    /* A handshake that is lost twice takes 3 s. */
    return (uint64_t)(MARGIN * model_ms(bytes, queries) + SLACK_MS * (sim_world.loss > 0 ? 5 : 1));
}

static uint64_t bytes_of(const struct sim_query *q) {
    return q->length *
           (block_bytes(q->chain) + (q->kind == SIM_SET ? block_bytes(q->chain + 1) : 0));
}

/* Stores a new chain on some holders, or on a manager that may ask for it itself. */
static struct sim_query store_chain(uint64_t room_bytes) {
    struct sim_query q = {.length = 1, .finished = on_finished};
    uint64_t holders = sim_chance(0.15) ? 1u << HOLDERS : 1 + sim_below((1u << HOLDERS) - 1);

    q.kind = (enum sim_kind)sim_below(SIM_LOOKUP);
    q.chain = (next_chain += SIM_NAMESPACES) + (unsigned)sim_below(SIM_NAMESPACES);
    /* Only a sliding lease may be larger than its budget. */
    uint64_t most = q.kind == SIM_SLIDING ? 2 * MIB : sim.instance_budget_bytes;
    most = (most < room_bytes ? most : room_bytes) / bytes_of(&q);
    q.length = 1 + sim_below(most < 1 ? 1 : most < SIM_CHAIN_MAX ? most : SIM_CHAIN_MAX);
    for (size_t i = 0; i <= HOLDERS; i++) {
        if ((holders >> i & 1) != 0) {
            save(i, q.chain, 0, q.length);
        }
        if ((holders >> i & 1) != 0 && q.kind == SIM_SET) {
            save(i, q.chain ^ 1, 0, q.length);
        }
    }
    return q;
}

static void prepare(void) {
    set_speeds(false);
    sim_world_run(1500); /* reads that nobody waits for end */
    for (size_t i = 0; i < sim.count; i++) {
        clear_pool(i);
    }
}

static void burst(void) {
    struct sim_query queries[QUERIES_MAX];
    size_t count = 1 + sim_below(QUERIES_MAX);
    uint64_t stored = 0, bytes = 0, room = sim.pool_bytes * 3 / 4;

    prepare();
    for (size_t i = 0; i < count; i++) {
        bool again = i > 0 && (stored >= room || sim_chance(0.2));

        queries[i] = again ? queries[sim_below(i)] : store_chain((room - stored) / (1 + i % 4));
        stored += again ? 0 : bytes_of(&queries[i]);
        bytes += bytes_of(&queries[i]);
        count = bytes > 2 * room ? i + 1 : count;
    }
    sim_world_run(1000);
    for (size_t i = 0; i <= HOLDERS; i++) {
        if (sim_chance(0.5)) {
            clear_pool(i); /* its blocks are now on SSD only */
        }
    }
    set_speeds(true);
    if (sim.verbose) {
        printf("%.3f s: %zu queries for %" PRIu64 " KiB; loss %.3f, delay up to %" PRIu64
               " us, %.0f ms in the model\n",
               (double)sim_world.now_ns / 1e9, count, bytes / KIB, sim_world.loss,
               sim_world.max_delay_ns / 1000, model_ms(bytes, count));
    }
    expects_whole = true;
    for (size_t i = 0; i < count; i++) {
        queries[i].deadline_ms = deadline_ms(bytes, count);
        sim_vary_sliding(&queries[i]);
        queries[i].hold_ms = sim_below(HOLD_MS);
        queries[i].instance = (unsigned)sim_below(SIM_INSTANCES);
        ask(HOLDERS + sim_below(sim.count - HOLDERS), queries[i]);
        sim_world_run(sim_below(3) * sim_below(10));
    }
    await_requests();
}

/* ---- cached candidates expire ---- */

static void on_looked_up(const struct sim_request *r) {
    if (r->hits < r->asked) {
        sim_fail(SIM_WHOLE, "a lookup found %zu of %zu blocks", r->hits, r->asked);
    }
}

/* Those of a chain's beginning do so while a slow catalog is asked for its end. */
static void outlive_candidates(void) {
    struct sim_query q = {.kind = SIM_LOOKUP,
                          .chain = next_chain += SIM_NAMESPACES,
                          .length = 4,
                          .deadline_ms = 1000,
                          .finished = on_looked_up};

    save(0, q.chain, 0, 2 * q.length);
    sim_world_run(500);
    ask(HOLDERS, q);
    sim_world_run(OC_KV_CANDIDATE_TTL_NS / OC_NS_PER_MS - 50);
    for (size_t i = 0; i < HOLDERS; i++) {
        sim_world.hosts[i].paused_until_ns = sim_world.now_ns + 100 * OC_NS_PER_MS;
    }
    q.length *= 2;
    ask(HOLDERS, q);
    await_requests();
}

/* ---- a source fails ---- */

static void lose_a_source(void) {
    static const char *const faults[] = {"killed", "stopped", "cut off"};
    struct sim_query q = {.chain = next_chain += SIM_NAMESPACES, .finished = on_finished};
    struct sim_host *victim = &sim_world.hosts[sim_below(HOLDERS)];
    uint64_t fault = sim_below(OC_ARRAY_LEN(faults));
    bool before = sim_chance(0.3); /* the query begins */

    sim_world_run(UINT64_C(4000) *
                  sim.count); /* pings find that the queues of the burst are gone */
    q.length = sim.instance_budget_bytes / block_bytes(q.chain) / 2;
    /* A catalog with one replica may lose the record of the other copy. */
    expects_whole = sim.catalog_replicas > 1 && sim_chance(0.5);
    save(victim->index, q.chain, 0, q.length);
    if (expects_whole) {
        save((victim->index + 1) % HOLDERS, q.chain, 0, q.length);
    }
    sim_world_run(1000);
    set_speeds(true);
    sim_world.loss = 0;
    sim.queue_ns = 10 * OC_NS_PER_MS;
    q.deadline_ms = deadline_ms(bytes_of(&q), 1);
    if (q.chain / SIM_NAMESPACES % 2 == 0) {
        q.kind = SIM_SLIDING;
        q.overlaps = true;
    }
    if (!before) {
        ask(HOLDERS, q);
        sim_world_run(sim_below((uint64_t)model_ms(bytes_of(&q), 0) / 2 + 1));
    }
    uint64_t failed_ns = sim_world.now_ns;
    if (sim.verbose) {
        printf("%.3f s: %s is %s\n", (double)failed_ns / 1e9, sim.node_ids[victim->index],
               faults[fault]);
    }
    sim_host_enter(victim);
    if (fault == 0) {
        sim_manager_exit(sim.managers[victim->index], 600000, false);
    }
    victim->paused_until_ns = fault == 1 ? failed_ns + 600 * OC_NS_PER_S : 0;
    victim->group = fault == 2;
    sim_host_leave();
    if (before) {
        ask(HOLDERS, q);
    }
    while (!oc_list_empty(&sim.managers[HOLDERS]->requests)) {
        sim_world_run(50);
    }
    /* The kernel of a stopped source goes on sending what is in its sockets. */
    uint64_t read_ns = sim.links[victim->index].read_ns;
    failed_ns = fault == 1 && read_ns > failed_ns ? read_ns : failed_ns;
    uint64_t limit_ns = STALL_MS * OC_NS_PER_MS + 4 * (sim_world.max_delay_ns + sim.queue_ns);
    if (!expects_whole && finished_ns > failed_ns + limit_ns) {
        sim_host_enter(victim);
        sim_fail(SIM_PROMPT, "it was %s, and a caller waited for %" PRIu64 " ms", faults[fault],
                 ms_between(failed_ns, finished_ns));
    }
}

/* ---- more chains than fit ---- */

/* In one pool, a block is no gap if a peer has it, or if a save that waits for room will bring it.
 * Such a save expects its last key, which is this one or one of `later`. */
static bool is_elsewhere(const struct sim_manager *m, unsigned chain, struct oc_span hash,
                         struct oc_kv_keys later) {
    const struct oc_kv_namespace *ns = m->namespaces[chain % SIM_NAMESPACES];

    for (size_t i = 0; i < sim.count; i++) {
        const struct sim_manager *peer = sim.managers[i];

        if (peer != NULL && peer != m &&
            oc_kv_store_has(peer->kv.cache.store, peer->namespaces[chain % SIM_NAMESPACES], hash)) {
            return true;
        }
    }
    const struct oc_kv_node *n;
    while ((n = oc_kv_reach_find(ns->store, oc_kv_code(ns, hash))) == NULL && later.count > 0) {
        hash = oc_kv_keys_next(&later);
    }
    return n != NULL && n->place == OC_KV_HOLE;
}

/* One line for each holder: B in the pool, E only on SSD, lower case if surplus, ! if lost. */
static void draw_chain(unsigned chain) {
    for (size_t i = 0; i < sim.count; i++) {
        char line[SIM_CHAIN_MAX + 1] = "";
        struct sim_keys k;
        struct oc_kv_keys keys = sim_keys(&k, chain, 0, SIM_CHAIN_MAX);
        int length = 0;

        for (int at = 0; sim.managers[i] != NULL && keys.count > 0; at++) {
            const struct oc_kv_namespace *ns = sim.managers[i]->namespaces[chain % SIM_NAMESPACES];
            const struct oc_kv_copies c =
                oc_kv_store_copies(ns->store, oc_kv_code(ns, oc_kv_keys_next(&keys)));

            line[at] = '.';
            if (oc_kv_copies_exist(c)) {
                const char *letters = c.block != NULL ? "Bb!" : "Ee!";

                line[at] = letters[oc_kv_copies_node(c)->lost ? 2 : oc_kv_copies_surplus(c)];
                length = at + 1;
            }
        }
        if (length > 0) {
            printf("chain %3u on %s: %.*s\n", chain, sim.node_ids[i], length, line);
        }
    }
}

static bool has_duplicate(const struct sim_manager *m, unsigned chain, struct oc_span hash) {
    for (size_t i = 0; i < sim.count; i++) {
        const struct sim_manager *other = sim.managers[i];

        if (other != NULL && other != m &&
            oc_kv_store_has(other->kv.cache.store, other->namespaces[chain % SIM_NAMESPACES],
                            hash)) {
            return true;
        }
    }
    return false;
}

/* Of the bytes of these chains in the pool and on SSD, 5 % may lie after a block that is on neither
 * tier. Of those on SSD, 5 % may lie after one that is not there, and so be lost at a restart.
 * After a power loss, duplicates of a peer's blocks cost only space, and are counted apart. */
static void check_chains(struct sim_manager *m, unsigned first, unsigned end, bool lost_power) {
    const struct oc_kv_store *store = m->kv.cache.store;
    uint64_t bytes[2] = {0}, lost[2] = {0}, duplicate_bytes = 0;
    struct sim_keys k;

    for (unsigned chain = first; chain < end; chain++) {
        const struct oc_kv_namespace *ns = m->namespaces[chain % SIM_NAMESPACES];
        bool gap[2] = {false, false};

        for (struct oc_kv_keys keys = sim_keys(&k, chain, 0, SIM_CHAIN_MAX); keys.count > 0;) {
            struct oc_span hash = oc_kv_keys_next(&keys);
            const struct oc_kv_block *b = oc_kv_store_find(store, ns, hash);
            const struct oc_kv_entry *e = oc_kv_entry_find(store, ns, hash);
            const bool has[2] = {b != NULL, e != NULL};

            for (size_t tier = 0; tier < 2; tier++) {
                bytes[tier] += has[tier] ? ns->block_bytes : 0;
                /* Surplus blocks are room. */
                if (!has[tier] || !gap[tier] || (tier == 0 ? b->node : e->node).surplus) {
                    continue;
                }
                if (tier == 1 && lost_power && has_duplicate(m, chain, hash)) {
                    duplicate_bytes += ns->block_bytes;
                } else {
                    lost[tier] += ns->block_bytes;
                }
            }
            if (sim.pooling && !has[1] && !gap[0] && is_elsewhere(m, chain, hash, keys)) {
                continue;
            }
            gap[0] |= !has[0] && !has[1];
            gap[1] |= !has[1];
        }
    }
    if (duplicate_bytes > 0) {
        printf("%" PRIu64 " KiB of duplicates on SSD after a power loss\n", duplicate_bytes / KIB);
    }
    for (size_t tier = 0; tier < 2; tier++) {
        if (20 * lost[tier] > (tier == 0 ? sim.pool_bytes : sim.ssd_bytes)) {
            for (unsigned chain = first; sim.verbose && chain < end; chain++) {
                draw_chain(chain);
            }
            sim_host_enter(m->host);
            sim_fail(SIM_CHAINS, "no prefix reaches %" PRIu64 " of %" PRIu64 " KiB %s",
                     lost[tier] / KIB, bytes[tier] / KIB, tier == 0 ? "in the pool" : "on SSD");
        }
    }
}

/* The waiting save whose last block is the one before `end`, or NULL. */
static const struct oc_kv_save *waiting_save(struct sim_manager *m, unsigned chain, size_t end) {
    struct sim_keys k;
    uint64_t last = oc_kv_code(m->namespaces[chain % SIM_NAMESPACES],
                               oc_kv_keys_first(sim_keys(&k, chain, end - 1, end)));

    oc_list_each (it, &m->kv.cache.requests.waiting_saves) {
        const struct oc_kv_save *s = OC_CONTAINER(it, struct oc_kv_save, link);

        if (s->chains[0].last == last) {
            return s;
        }
    }
    return NULL;
}

static void save_new_chunk(struct sim_manager *m, unsigned chain, size_t first, size_t end) {
    save(m->host->index, chain, first, end);
    const struct oc_kv_save *before = first > 0 ? waiting_save(m, chain, first) : NULL;

    if (before != NULL && before->state == OC_KV_SAVE_AWAITING_MOVES &&
        waiting_save(m, chain, end) == NULL) {
        sim_host_enter(m->host);
        sim_fail(SIM_CHAINS, "a chunk of chain %u took room before the one that it continues",
                 chain);
    }
}

/* Only the catalog can tell a lost parent from one on a peer, so the failed source returns. */
static void await_search_for_parents(const struct sim_manager *m) {
    for (struct sim_host *host = sim_world.hosts; host < sim_world.hosts + HOLDERS; host++) {
        sim_host_enter(host);
        host->group = 0;
        if (sim.managers[host->index] == NULL) {
            sim_manager_start(host);
        } else if (host->paused_until_ns > sim_world.now_ns) {
            host->paused_until_ns = 0;
            sim_manager_exit(sim.managers[host->index], 0, false);
        }
        sim_host_leave();
    }
    while (m->kv.gaps.recovered.parents.len > 0) {
        sim_world_run(1000);
    }
}

/* Four prompts at a time are saved in chunks, and earlier ones are read again. */
static void overfill(void) {
    struct sim_manager *m = sim.managers[sim.count - 1];
    struct prompt {
        unsigned chain;
        size_t saved, length;
    } prompts[4] = {0};
    unsigned first = next_chain += SIM_NAMESPACES;

    sim.ssds[m->host->index].bytes_per_s = between(4 * MIB, 64 * MIB);
    for (uint64_t bytes = 0; bytes < 2 * sim.ssd_bytes;) {
        struct prompt *p = &prompts[sim_below(OC_ARRAY_LEN(prompts))];

        if (p->saved == p->length) {
            *p = (struct prompt){.chain = next_chain++};
            p->length = 2 + sim_below(MIB / block_bytes(p->chain) - 2);
        }
        size_t end = p->saved + 1 + sim_below(256 * KIB / block_bytes(p->chain));
        end = end < p->length ? end : p->length;
        save_new_chunk(m, p->chain, p->saved, end);
        bytes += (end - p->saved) * block_bytes(p->chain);
        p->saved = end;
        if (sim_chance(0.1)) {
            unsigned chain = first + (unsigned)sim_below(next_chain - first);

            ask(m->host->index,
                (struct sim_query){.chain = chain,
                                   .length = 1 + sim_below(MIB / block_bytes(chain)),
                                   .deadline_ms = 200});
        }
        sim_world_run(5 + sim_below(15));
        if (sim_chance(0.25)) {
            check_chains(m, first, next_chain, false);
        }
    }
    sim_host_enter(m->host);
    bool loses_power = sim_chance(0.5);
    sim_manager_exit(m, 0, loses_power);
    sim_host_leave();
    sim_world_run(1000);
    for (unsigned chain = next_chain - 8; chain < next_chain; chain++) { /* torn blocks are found */
        ask(sim.count - 1, (struct sim_query){.chain = chain,
                                              .length = 256 * KIB / block_bytes(chain),
                                              .deadline_ms = 200});
    }
    await_search_for_parents(sim.managers[sim.count - 1]);
    sim_world_run(1000);
    check_chains(sim.managers[sim.count - 1], first, next_chain, loses_power);
}

void sim_load(uint64_t seed) {
    set_up(seed);
    for (unsigned i = 0; i < BURSTS; i++) {
        burst();
    }
    prepare();
    outlive_candidates();
    lose_a_source();
    overfill();
}
