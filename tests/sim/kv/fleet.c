/* The scenario of a fleet. On a sound network, conversations move between hosts at random, and more
 * handoffs wait than one manager may pin. A family of chains has its full attention in the first
 * namespace, and its states in the second. */
#include "base/minmax.h"
#include "core/kv/request/resume.h"
#include "kv/manager/handoff.h"
#include "sim.h"

#define PAGE        UINT64_C(4096)
#define POOL_BLOCKS 48u
#define LENGTH      4u /* of a handoff */
#define FILL_LENGTH 8u
#define RETURN_MS   8000u
#define GRACE_MS    135000u /* for a lender to return, and for its lease to end */
#define PIN_BLOCKS  (POOL_BLOCKS * 3 / 4)

static unsigned next_family;

static struct sim_manager *enter(size_t host) {
    sim_host_enter(&sim_world.hosts[host]);
    return sim.managers[host];
}

static void leave_and_run(uint64_t ms) {
    sim_host_leave();
    sim_world_run(ms);
}

static void expect(bool holds, unsigned chain, const char *otherwise) {
    if (!holds) {
        enter(0);
        sim_fail(SIM_POOLED, "chain %u %s", chain, otherwise);
    }
}

static unsigned new_chain(void) {
    return next_family++ * SIM_NAMESPACES;
}

static struct oc_kv_copies copies_at(size_t host, unsigned chain, size_t i) {
    const struct oc_kv_namespace *ns = sim.managers[host]->namespaces[chain % SIM_NAMESPACES];
    struct sim_keys k;

    return oc_kv_store_copies(ns->store,
                              oc_kv_code(ns, oc_kv_keys_first(sim_keys(&k, chain, i, i + 1))));
}

static bool is_kept_at(size_t host, unsigned chain, size_t i) {
    const struct oc_kv_copies c = copies_at(host, chain, i);

    return oc_kv_copies_exist(c) && !oc_kv_copies_surplus(c) && !oc_kv_copies_superseded(c);
}

/* Or sim.count. */
static size_t keeper_of(unsigned chain, size_t i) {
    size_t host = 0;

    while (host < sim.count && !is_kept_at(host, chain, i)) {
        host++;
    }
    return host;
}

static bool is_kept(unsigned chain, size_t i) {
    return keeper_of(chain, i) < sim.count;
}

/* Returns the hits, and saves the rest. */
static uint64_t request(size_t host, unsigned chain, size_t length) {
    sim.leased_blocks = 0;
    sim_engine_request(enter(host), chain, length);
    leave_and_run(400);
    return sim.leased_blocks;
}

static void fill(size_t host, unsigned blocks) {
    for (unsigned i = 0; i < blocks / FILL_LENGTH; i++) {
        sim_engine_save(enter(host), new_chain(), 0, FILL_LENGTH);
        leave_and_run(150);
    }
}

static void restart(size_t host) {
    sim_manager_stop(enter(host));
    leave_and_run(RETURN_MS);
}

/* ---- writes ---- */

/* No SSD is full yet, so each write has left an entry. */
static uint64_t written_blocks(void) {
    uint64_t count = 0;

    for (size_t host = 0; host < sim.count; host++) {
        const struct oc_kv_store_stats *stats = &sim.managers[host]->kv.cache.store->stats;

        count += stats->entries + stats->entry_evictions;
    }
    return count;
}

/* A host without an SSD only reads, as for a decode engine. */
static void write_a_conversation_once(void) {
    unsigned chain = new_chain();
    size_t length = 1 + sim_below(4);

    (void)request(0, chain, length);
    for (unsigned turn = 0; turn < 10; turn++) {
        size_t host = sim_below(sim.count), known = length;

        length += sim.lacks_ssd[host] ? 0 : sim_below(3);
        expect(request(host, chain, length) == known, chain, "has lost a turn");
    }
    expect(written_blocks() == length, chain, "was not written exactly once");
    for (size_t i = 0; i < length; i++) {
        const struct oc_kv_entry *e = copies_at(0, chain, i).entry;

        expect(e != NULL && !e->node.surplus, chain, "is not kept whole on its first SSD");
    }
    for (size_t host = sim.count; host-- > 0;) {
        restart(host);
    }
    size_t keepers = 0;
    for (size_t host = 0; host < sim.count; host++) {
        keepers += copies_at(host, chain, 0).entry != NULL && is_kept_at(host, chain, 0) ? 1 : 0;
    }
    expect(keepers == 1, chain, "is not kept on exactly one SSD after a rolling restart");
    expect(request(1, chain, length) == length, chain, "was cut by a rolling restart");
}

/* From host 0 to host 1. */
static unsigned lend_chain(void) {
    unsigned chain = new_chain();

    (void)request(0, chain, LENGTH);
    (void)request(1, chain, LENGTH);
    return chain;
}

static void outlive_the_lender(void) {
    unsigned chain = lend_chain();

    sim_manager_exit(enter(0), UINT64_C(2000) * sim.ttl_s, true);
    leave_and_run(UINT64_C(1500) * sim.ttl_s);
    for (size_t i = 0; i < LENGTH; i++) {
        expect(copies_at(1, chain, i).entry != NULL, chain, "was not written when its lender left");
    }
    sim_world_run(RETURN_MS);
}

static void write_while_cut_off(void) {
    unsigned chain = lend_chain();

    sim_world.hosts[1].group = 1;
    (void)request(1, chain, LENGTH + 1);
    sim_world_run(RETURN_MS);
    expect(copies_at(1, chain, LENGTH).entry != NULL, chain, "waits for a lender that is cut off");
    sim_world.hosts[1].group = 0;
    sim_world_run(RETURN_MS);
}

/* Its lender sees no reads, while its own engines replace its SSD. */
static void keep_what_a_borrower_uses(void) {
    unsigned chain = new_chain();

    (void)request(0, chain, LENGTH);
    uint64_t sequence = copies_at(0, chain, LENGTH - 1).entry->sequence;
    for (uint64_t bytes = 0; bytes < sim.ssd_bytes * 5 / 4; bytes += FILL_LENGTH * PAGE) {
        (void)request(1, chain, LENGTH);
        fill(0, FILL_LENGTH);
    }
    const struct oc_kv_entry *e = copies_at(0, chain, LENGTH - 1).entry;
    expect(e != NULL && !e->node.surplus && e->sequence == sequence, chain,
           "has left its lender's SSD while it was in use");
}

static void outlive_the_lenders_drive(void) {
    unsigned chain = lend_chain();

    sim_ssd_faults(0, 65536);
    (void)request(1, chain, LENGTH + 1);
    sim_world_run(3000);
    expect(copies_at(1, chain, LENGTH).entry != NULL, chain, "relies on a write that has failed");
    sim_ssd_faults(0, 0);
    restart(0);
}

static void revoke_while_a_loan_waits(void) {
    unsigned chain = lend_chain();
    struct oc_kv_pooler *p = &enter(1)->kv.pooler;

    p->move_ns = oc_kv_pooler_now(p) + 400 * OC_NS_PER_MS; /* as at the rate limit */
    sim_engine_save(sim.managers[1], chain, 0, LENGTH + 1);
    leave_and_run(100);
    expect(p->job.stage == OC_KV_YIELDING, chain, "does not keep to the rate");
    p->core.revoked = true;
    sim_world_run(10);
    expect(!p->core.revoked, chain, "holds up a revocation");
    sim_world_run(400);
}

/* For two hosts. */
static void borrow_with_full_ssds(void) {
    fill(1, (unsigned)(sim.ssd_bytes / PAGE));
    unsigned chain = lend_chain(), damaged = lend_chain();

    sim_manager_exit(enter(0), UINT64_C(2000) * sim.ttl_s, false); /* a stop would copy them */
    leave_and_run(UINT64_C(2000) * sim.ttl_s + GRACE_MS);
    for (size_t i = 0; i < LENGTH; i++) {
        oc_kv_entry_discard(enter(0)->kv.cache.store, copies_at(0, damaged, i).entry);
        sim_host_leave();
    }
    sim_world_run(1000);
    expect(copies_at(1, chain, 0).entry == NULL, chain, "was written although its lender is back");
    expect(copies_at(1, damaged, 0).entry != NULL, damaged, "was not written after a revocation");
    sim_manager_exit(enter(0), GRACE_MS, true);
    leave_and_run(GRACE_MS - 1);
    expect(copies_at(1, chain, 0).entry != NULL, chain, "relies on a lender that stays away");
    sim_world_run(RETURN_MS);
}

/* ---- states ---- */

static void take_turn(size_t host, unsigned chain, size_t length, bool ends_at_junction) {
    struct sim_manager *m = enter(host);
    struct sim_keys k;
    const struct oc_kv_keys keys = sim_keys(&k, chain, 0, length);
    const struct oc_kv_resume_part parts[] = {{m->namespaces[1], keys, 1},
                                              {m->namespaces[0], keys, 0}};

    sim_engine_ask(
        m,
        (struct sim_query){
            .kind = SIM_SET, .chain = chain, .length = length, .deadline_ms = 2000, .saves = true});
    leave_and_run(400);
    sim_engine_save_slots(enter(host), (struct sim_save){chain + 1, length - 1, length,
                                                         .slot_count = 1, .unlinked = true});
    leave_and_run(100 + sim_below(200));
    enter(host);
    (void)oc_kv_mark_resume_point(parts, ends_at_junction ? 1 : 2);
    leave_and_run(400);
}

/* Each host spares the least that it may, and gets that many newer states. A host that supersedes a
 * state can make another holder spare it, so there are two rounds. */
static void outlast_spared_states(void) {
    unsigned chain = new_chain() + 1;

    for (size_t turn = 0; turn < (size_t)2 * sim.count; turn++) {
        size_t host = turn % sim.count, first = turn * 10;
        size_t count =
            1 + oc_max(sim.lacks_ssd[host] ? 0 : sim.ssd_bytes, sim.pool_bytes) / PAGE / 32;

        sim_engine_save_slots(enter(host), (struct sim_save){chain, first, first + count,
                                                             .slot_count = 1, .unlinked = true});
        leave_and_run(400);
        enter(host)->kv.cache.store->earlier.shares[0].earned_bytes = 0;
        for (size_t i = first; i < first + count; i++) {
            OC_CHECK(oc_kv_copies_spare(copies_at(host, chain, i)));
        }
        leave_and_run(200);
    }
}

static void supersede_states_everywhere(void) {
    unsigned chain = new_chain();

    take_turn(sim_below(sim.count), chain, 1, true);
    for (size_t length = 2; length <= 6; length++) {
        take_turn(sim_below(sim.count), chain, length, false);
        expect(is_kept(chain + 1, length - 1), chain, "has lost its newest state");
        expect(is_kept(chain + 1, 0), chain, "has lost the state of its system prompt");
        expect(is_kept(chain + 1, length - 2), chain, "has lost the state that a branch needs");
    }
    outlast_spared_states();
    for (size_t i = 0; i < 6; i++) {
        expect(is_kept(chain + 1, i) == (i == 0 || i == 5), chain,
               "does not keep exactly its first and its newest state");
    }
}

/* One host gets more conversations than it holds, and its peers have room. */
static void move_conversations_whole(void) {
    size_t lengths[POOL_BLOCKS], count = 0;
    unsigned first = next_family;

    for (size_t blocks = 0; blocks < POOL_BLOCKS; blocks += lengths[count++] + 1) {
        take_turn(0, new_chain(), lengths[count] = 2 + sim_below(8), false);
    }
    expect(keeper_of(first * SIM_NAMESPACES, 0) != 0, first * SIM_NAMESPACES, "has not moved");
    for (unsigned i = 0; i < count; i++) {
        unsigned chain = (first + i) * SIM_NAMESPACES;
        size_t host = keeper_of(chain + 1, lengths[i] - 1);

        for (size_t block = 0; block < lengths[i]; block++) {
            expect(host < sim.count && is_kept_at(host, chain, block), chain,
                   "is not with its state");
        }
    }
}

static void retain_turns(void) {
    struct sim_manager *m = enter(sim_below(sim.count));
    const struct oc_kv_retention_name name = {.text = OC_SPAN_LIT("agent")};
    unsigned chain = new_chain();
    struct sim_keys k;

    for (size_t length = 2; length <= POOL_BLOCKS / 4 - 4; length += 1 + sim_below(2)) {
        const struct oc_kv_set_part parts[] = {
            {m->namespaces[0], sim_keys(&k, chain, length - 1, length), .names_turn = true},
            {m->namespaces[1], sim_keys(&k, chain, length - 2, length), .chain = false},
            {m->namespaces[0], sim_keys(&k, chain, 0, length), .chain = true}};

        (void)oc_kv_hints_retain(&m->kv.cache.hints, name, 1000, parts, OC_ARRAY_LEN(parts), NULL);
        if (m->kv.cache.hints.retentions.shares[0].retained_bytes != (length + 2) * PAGE) {
            sim_fail(SIM_RETAINED, "a turn is not retained with exactly its newest window");
        }
    }
    leave_and_run(1500);
}

/* ---- handoffs ---- */

static uint64_t handoff_blocks(void) {
    uint64_t sum = 0;

    for (size_t host = 0; host < sim.count; host++) {
        uint64_t blocks =
            sim.managers[host]->kv.cache.hints.retentions.shares[0].handoff_bytes / PAGE;

        expect(blocks <= PIN_BLOCKS, 0, "or another is pinned beyond the limit");
        sum += blocks;
    }
    return sum;
}

/* A handoff has the name of its family. Without keys, this only changes its saver. */
static void pin(size_t host, unsigned chain, size_t length, const void *saver) {
    struct sim_manager *m = enter(host);
    const uint8_t text = (uint8_t)(chain / SIM_NAMESPACES);
    struct sim_keys k;
    const struct oc_kv_set_part part = {.ns = m->namespaces[0],
                                        .keys = sim_keys(&k, chain, 0, length)};

    OC_CHECK(oc_kv_hints_begin_handoff(&m->kv.cache.hints,
                                       (struct oc_kv_retention_name){.text = oc_span(&text, 1)},
                                       30000, &part, length > 0 ? 1 : 0, saver, NULL) == 0);
    sim_host_leave();
}

static void end_handoff(size_t reader, size_t source, unsigned chain) {
    const uint8_t name[] = {
        'n', '0', '0', (uint8_t)('0' + source), '/', (uint8_t)(chain / SIM_NAMESPACES)};

    oc_kv_handoff_end(&enter(reader)->kv.cache, 0, oc_span(name, sizeof name));
    sim_host_leave();
}

static void end_everywhere(unsigned chain) {
    for (size_t host = 0; host < sim.count; host++) {
        end_handoff(host, host, chain);
    }
}

static bool is_pinned_at(size_t host, unsigned chain, size_t i) {
    const struct oc_kv_block *b = copies_at(host, chain, i).block;

    return b != NULL && b->retained;
}

static void hand_off(unsigned chain) {
    pin(0, chain, LENGTH, NULL);
    sim_engine_save(enter(0), chain, 0, LENGTH);
    leave_and_run(100 + sim_below(100));
}

/* They take up to the limits of two managers, and newer blocks then replace all pools. Nobody reads
 * the first. */
static void overflow_handoffs(void) {
    unsigned limit = PIN_BLOCKS / LENGTH, first = next_family;
    unsigned end = first + limit + 2 + (unsigned)sim_below(limit - 1);

    while (next_family < end) {
        hand_off(new_chain());
    }
    for (size_t host = 0; host < sim.count; host++) {
        fill(host, POOL_BLOCKS);
    }
    expect(handoff_blocks() == (uint64_t)(end - first) * LENGTH, first * SIM_NAMESPACES,
           "or a later handoff is not pinned exactly once");
    for (unsigned family = first + 1; family < end; family++) {
        unsigned chain = family * SIM_NAMESPACES;
        size_t reader = sim_below(sim.count);

        expect(request(reader, chain, LENGTH) == LENGTH, chain, "was handed off, but evicted");
        end_handoff(reader, 0, chain);
        sim_world_run(200);
    }
    expect(handoff_blocks() == LENGTH, first * SIM_NAMESPACES, "is not the only handoff left");
    sim_world_run(30000);
    expect(handoff_blocks() == 0, first * SIM_NAMESPACES, "stays pinned after its time");
}

static void pass_on_as_room_appears(void) {
    unsigned chain = new_chain(), filler = new_chain();

    hand_off(chain);
    for (size_t host = 0; host < sim.count; host++) {
        pin(host, filler, PIN_BLOCKS, NULL);
    }
    for (size_t room = 1; room <= LENGTH; room++) {
        sim_world_run(300);
        end_handoff(1, 1, filler);
        pin(1, filler, PIN_BLOCKS - room, NULL);
        sim_world_run(300);
        expect(is_pinned_at(1, chain, room - 1), chain, "does not use a peer's new room");
    }
    end_everywhere(chain);
    end_everywhere(filler);
}

static void pass_on_what_is_saved_late(void) {
    unsigned chain = new_chain(), filler = new_chain();

    pin(0, chain, LENGTH, &sim);
    sim_engine_save(enter(0), chain, 0, 1);
    leave_and_run(100);
    pin(0, filler, PIN_BLOCKS, NULL);
    sim_world_run(300);
    sim_engine_save(enter(0), chain, 0, LENGTH);
    leave_and_run(100);
    pin(0, chain, 0, NULL);
    sim_world_run(300);
    expect(handoff_blocks() == PIN_BLOCKS + LENGTH, chain, "is not pinned once after its save");
    end_everywhere(chain);
    end_everywhere(filler);
}

static void displace_adopted_handoffs_first(void) {
    unsigned chain = new_chain(), filler = new_chain(), next = new_chain();

    hand_off(chain);
    for (size_t host = 0; host < sim.count; host++) {
        pin(host, filler, host == 1 ? PIN_BLOCKS - LENGTH : PIN_BLOCKS, NULL);
    }
    sim_world_run(400);
    expect(is_pinned_at(1, chain, 0), chain, "was not passed on");
    pin(1, next, LENGTH, NULL);
    expect(!is_pinned_at(1, chain, 0), chain, "has displaced a handoff of its new host");
    const struct oc_kv_entry *e = copies_at(0, chain, 0).entry;
    expect(sim.ssd_bytes == 0 || (e != NULL && !e->node.surplus), chain, "has given up its SSD");
    end_everywhere(chain);
    end_everywhere(filler);
    end_everywhere(next);
}

static void end_handoffs_on_their_way(void) {
    unsigned filler = new_chain();

    for (uint64_t ms = 1; ms <= 8; ms++) {
        unsigned chain = new_chain();

        hand_off(chain);
        pin(0, filler, PIN_BLOCKS, NULL);
        sim_world_run(ms);
        end_handoff(0, 0, chain);
        end_handoff(0, 0, filler);
        sim_world_run(1200);
        expect(handoff_blocks() == 0, chain, "stays pinned after its end");
    }
}

void sim_fleet(uint64_t seed) {
    sim.count = 2 + (uint32_t)(seed % 7);
    sim_init(seed);
    sim_world.max_delay_ns = (1 + sim_below(3)) * OC_NS_PER_MS;
    sim.idle = sim.pooling = true;
    sim.catalog_nodes = sim.catalog_replicas = 2;
    sim.ttl_s = 6;
    sim.slot_bytes[0][0] = sim.slot_bytes[0][1] = PAGE / 2;
    sim.slot_bytes[1][0] = PAGE;
    sim.segment_bytes = 16 << 10;
    sim.socket_bytes = sim.journal_bytes = 256 << 10;
    sim.pool_bytes = POOL_BLOCKS * PAGE;
    sim.transfer_budget_bytes = sim.query_budget_bytes = sim.instance_budget_bytes =
        sim.pool_bytes * 3 / 4;
    sim.ssd_bytes = seed % 3 == 0 ? 0 : UINT64_C(1) << 20;
    for (size_t host = 2; host < sim.count; host++) {
        sim.lacks_ssd[host] = seed % 3 == 1 && sim_chance(0.5);
    }
    sim_start_all();
    sim_world_run(3000);
    if (sim.ssd_bytes > 0) {
        write_a_conversation_once();
        outlive_the_lender();
        write_while_cut_off();
        revoke_while_a_loan_waits();
        outlive_the_lenders_drive();
        keep_what_a_borrower_uses();
        if (sim.count == 2) {
            borrow_with_full_ssds();
        }
    } else {
        move_conversations_whole();
    }
    overflow_handoffs(); /* which fills the pools, so that notices are sent */
    pass_on_as_room_appears();
    pass_on_what_is_saved_late();
    displace_adopted_handoffs_first();
    end_handoffs_on_their_way();
    supersede_states_everywhere();
    retain_turns();
    sim_check_at_rest();
}
