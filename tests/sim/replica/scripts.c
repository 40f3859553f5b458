/* Situations that once went wrong. Node 0 is new; the others run. */
#include "scenarios.h"

void allow_outages(void) {
    sim.misses_until_ns = sim.errors_until_ns = ALWAYS;
}

void begin_overlap(void) {
    sim.overlap = true;
    sim.misses_until_ns = sim.errors_until_ns = ALWAYS;
}

static void stop(uint32_t node) {
    sim_node_stop(&sim.nodes[node]);
    await(&sim.nodes[node], false);
}

static void join_while_an_owner_is_stopped(void) {
    stop(1);
    start(&sim.nodes[0]);
    sim_world_run(2000);
}

static void heal_with_hints(void) {
    allow_outages();
    for (unsigned i = 0; i < 4; i++) {
        sim.blocked[1][2] = true;
        sim.cut[2][1] = i % 2 == 0;
        sim_world_run(3000);
        heal();
        settle();
    }
}

static void step_clocks_forward(void) {
    for (unsigned i = 0; i < 50; i++) {
        sim.nodes[1].host->skew_ns += (int64_t)(40 * OC_NS_PER_S);
        sim_world_run(300);
    }
}

static void purge_without_a_majority(void) {
    sim.errors_until_ns = ALWAYS;
    for (unsigned i = 0; i < 4; i++) {
        sim.cut[1][2] = sim.cut[2][1] = true;
        sim_world_run(4000);
        heal();
        settle();
    }
}

static void restart_among_late_writes(void) {
    sim.errors_until_ns = ALWAYS;
    sim.overlap = true;
    for (unsigned i = 0; i < 20; i++) {
        sim.late = 0.1;
        sim_world_run(700);
        sim_node_kill(&sim.nodes[1]);
        start(&sim.nodes[1]);
        heal();
        settle();
    }
}

static void join_while_seen_as_down(void) {
    const struct oc_layout *l;

    start(&sim.nodes[0]);
    do {
        sim_world_run(1);
        l = oc_replica_layout(sim.nodes[1].worker.replica);
    } while (l->count < 2 || !l->all_up);
    sim.errors_until_ns = ALWAYS;
    sim.blocked[1][0] = true;
    sim_world_run(2500);
}

static void evict_during_a_split(void) {
    allow_outages();
    sim.evicts = sim.expires = true;
    cut_in_two(1u << 1);
    sim_world_run(15000);
    sim.idle = true;
    sim_world_run(70000); /* until the store has forgotten what it evicted */
}

/* Two owners have lost each other, and each reaches the third. */
static void race_on_two_primaries(void) {
    sim.errors_until_ns = ALWAYS;
    for (unsigned i = 0; i < 10; i++) {
        uint64_t a = 1 + sim_below(3);
        uint64_t b = 1 + a % 3;

        sim.cut[a][b] = sim.cut[b][a] = true;
        sim.idle = true;
        sim_world_run(2500);
        sim.idle = false;
        sim.busy = true;
        sim.late = 0.02 * (double)sim_below(10);
        sim_world_run(100);
        heal();
        sim_world_run(700);
        sim.busy = false;
        settle();
    }
}

/* The others give a member up while it still has its leases. */
static void write_past_a_member(void) {
    sim.errors_until_ns = ALWAYS;
    for (unsigned i = 0; i < 5; i++) {
        uint64_t lost = 1 + sim_below(3);

        for (uint32_t from = 1; from <= 3; from++) {
            sim.blocked[from][lost] = from != lost;
        }
        sim.busy = true;
        sim_world_run(1200);
        sim.busy = false;
        heal();
        settle();
    }
}

static void scale_down_and_up(void) {
    allow_outages();
    stop(3);
    sim_world_run(15000);
    stop(2);
    sim_world_run(sim.remove_ms + 10000);
    start(&sim.nodes[2]);
    heal();
    sim_world_run(16000);
    start(&sim.nodes[3]);
    heal();
    sim_world_run(16000);
}

static void return_to_new_nodes(void) {
    allow_outages();
    sim.overlap = true;
    stop(2);
    stop(3);
    sim_world_run(sim.remove_ms + 10000);
    start(&sim.nodes[0]);
    settle();
    OC_CHECK(sim_node_drain(&sim.nodes[1]));
    await(&sim.nodes[1], false);
    sim.idle = true;
    cut_in_two(1u << 0);
    start(&sim.nodes[2]);
    start(&sim.nodes[3]);
    sim_world_run(1000);
    heal();
    sim_world_run(16000);
}

static void return_after_an_earlier_removal(void) {
    allow_outages();
    sim_node_kill(&sim.nodes[4]);
    sim_node_erase(&sim.nodes[4]);
    sim_world_run(sim.remove_ms + 10000);
    return_to_new_nodes();
}

static void return_during_a_restart(void) {
    allow_outages();
    sim.overlap = true;
    stop(3);
    sim_world_run(15000);
    stop(2);
    start(&sim.nodes[3]);
    sim_world_run(sim.remove_ms + 20000);
    sim_node_kill(&sim.nodes[3]);
    start(&sim.nodes[3]);
    start(&sim.nodes[2]);
    heal();
    sim_world_run(16000);
}

/* The new node first hears only the one that has missed the writes and purges. */
static void join_the_minority(void) {
    sim.errors_until_ns = ALWAYS;
    sim.expires = true;
    cut_in_two(1u << 0 | 1u << 1);
    sim_world_run(4000);
    sim.idle = true;
    start(&sim.nodes[0]);
    sim_world_run(3000);
    heal();
    sim.overlap = true;
    cut_in_two(1u << 0); /* the join waits, while the values of the majority expire */
    sim_world_run(12000);
}

/* Keys get new parties during a partition. */
static void change_during_a_split(void) {
    uint64_t choice = sim_below(3);
    uint32_t gainer = choice == 0 ? 0 : 2;

    allow_outages();
    sim.evicts = sim.expires = true;
    if (choice == 2) {
        sim_node_kill(&sim.nodes[4]);
        sim.overlap = true;
    }
    cut_in_two(1u << 1 | (sim_chance(0.5) ? 1u << 3 : 0));
    sim_world_run(2000);
    if (choice == 0) {
        start(&sim.nodes[0]);
    } else if (choice == 1) {
        OC_CHECK(sim_node_drain(&sim.nodes[4]));
    } else {
        forget(&sim.nodes[4]);
    }
    sim_world_run(6000);
    heal();
    cut_in_two(1u << gainer); /* meanwhile the newer writes are evicted or expire */
    sim_world_run(12000);
    if (choice == 2) {
        start(&sim.nodes[4]);
    }
}

static void drain_as_a_split_ends(void) {
    evict_during_a_split();
    OC_CHECK(sim_node_drain(&sim.nodes[3]));
    sim_world_run(1000);
}

/* The hints overflow after the partition, because a member is still down. */
static void split_while_one_is_dead(void) {
    sim.hint_bytes = 12000;
    for (uint32_t i = 1; i <= 3; i++) {
        restart(&sim.nodes[i]);
    }
    sim_node_kill(&sim.nodes[4]);
    sim.overlap = true;
    evict_during_a_split();
    heal();
    sim_world_run(5000);
    sim.idle = false;
    sim.busy = true;
    sim_world_run(25000);
    sim.busy = false;
}

/* The gained ranges have the only copies. Node 4 misses the removal, and may drop its share. */
static void split_briefly_after_a_removal(void) {
    stop(3);
    stop(4);
    sim_world_run(2000);
    forget(&sim.nodes[3]);
    sim_node_erase(&sim.nodes[3]);
    sim_world_run(10000);
    sim.idle = true;
    sim_world_run(3000);
    cut_in_two(1u << 1);
    sim_world_run(2500);
    heal();
    sim_world_run(8000);
    sim.overlap = true;
}

/* The second to stop has the last copy of some keys. */
static void stop_all_owners(void) {
    stop(3);
    stop(4);
    sim_world_run(3000);
}

/* A future owner becomes an owner before it has its copies. */
static void lose_a_disk_during_a_drain(void) {
    sim.errors_until_ns = ALWAYS;
    OC_CHECK(sim_node_drain(&sim.nodes[1]));
    sim_world_run(5 + sim_below(20));
    sim_node_kill(&sim.nodes[2]);
    sim_node_erase(&sim.nodes[2]);
    start(&sim.nodes[2]);
    sim.idle = true;
}

/* Node 1 has forwarded a slow upload to node 2, and one of them stops. */
static void stop_during_an_upload(void) {
    struct sim_node *sender = &sim.nodes[1];
    struct sim_node *primary = &sim.nodes[2];
    struct sim_node *leaver = sim_chance(0.5) ? sender : primary;
    uint64_t epoch = oc_replica_layout(sender->worker.replica)->epoch;

    leaver->requests++;
    sim_node_stop(leaver);
    sim_world_run(5000);
    if (oc_replica_check_forwarded(primary->replica, oc_replica_key(sender->replica), epoch) != 0) {
        sim_fail(SIM_NO_ERROR, "the upload is refused");
    }
    leaver->requests--;
    await(leaver, false);
}

static void stop_all_at_once(void) {
    allow_outages();
    sim.busy = true;
    sim_world_run(100);
    for (uint32_t i = 1; i <= 5; i++) {
        sim_node_stop(&sim.nodes[i]);
    }
    sim_world_run(8000);
    sim.busy = false;
    if (pick(SIM_LEAVING, true) != NULL) {
        sim_fail(SIM_SETTLES, "a node waits for a write that has no party");
    }
}

static struct oc_replica_status status_of(uint32_t node) {
    struct oc_replica_status status;

    oc_replica_status(sim.nodes[node].replica, &status);
    return status;
}

static void evict_on_one_node(void) {
    sim.no_lists = true;
    for (unsigned i = 0; i < 10; i++) {
        sim.idle = true;
        sim_world_run(1000);
        for (uint32_t key = 0; key < sim.keys; key++) {
            (void)sim_node_evict(&sim.nodes[1], key); /* it is no excuse for a miss */
        }
        sim.idle = false;
        sim_world_run(1000);
    }
    allow_losses();
}

static void slow_down_a_disk(void) {
    sim.nodes[1].store_delay_ns = 600 * SIM_MS;
    sim_world_run(14000);
    /* At factor 2 it may own so few keys that most seconds bring it no write. */
    if ((sim.factor == 3 && !status_of(1).aside) ||
        status_of(2).times_aside + status_of(3).times_aside > 0) {
        sim_fail(SIM_SETTLES, "the slow node, and no other, must be passed over");
    }
    sim.nodes[1].store_delay_ns = 0;
    if (sim_chance(0.5)) { /* it is needed again, and some hints for it are out of reach */
        begin_overlap();
        sim_node_kill(&sim.nodes[2]);
        sim_world_run(8000);
    }
}

/* Node 1 has stepped aside, and may return before the node that has crashed. */
static void crash_beside_a_slow_node(void) {
    sim.errors_until_ns = ALWAYS;
    sim.nodes[1].store_delay_ns = 600 * SIM_MS;
    sim_world_run(14000);
    sim.nodes[1].store_delay_ns = 0;
    sim.late = 0.1;
    sim.overlap = true;
    sim_world_run(sim_below(700));
    sim_node_kill(&sim.nodes[2]);
    start(&sim.nodes[2]);
    heal();
    sim_world_run(3000);
}

static void replace_a_stopped_node(void) {
    stop(3);
    sim_node_erase(&sim.nodes[3]);
    start(&sim.nodes[0]);
    settle();
}

/* Node 1 drops its values, while a joining node takes copies and passes them on. */
static void overflow_and_cut_one_link(void) {
    sim.hint_bytes = 1500;

    allow_outages();
    for (uint32_t i = 1; i <= 3; i++) {
        restart(&sim.nodes[i]);
    }
    settle();
    cut_in_two(1u << 1);
    start(&sim.nodes[0]);
    sim_world_run(18000);
    sim.idle = true;
    heal();
    sim.overlap = true;
    sim.cut[1][2] = sim.cut[2][1] = true;
}

static void overflow_during_a_change(void) {
    overflow_and_cut_one_link();
    sim.nodes[3].store_delay_ns = sim_below(800) * SIM_MS; /* it is the last to be refilled */
    sim_world_run(5000);
    sim.nodes[3].store_delay_ns = 0;
}

/* Old values are still on their way to node 3, or to its store, when it drops its ranges. */
static void refill_slowly_after_an_overflow(void) {
    sim.bytes_per_second = 400u << 10;
    overflow_and_cut_one_link();
    sim.nodes[3].store_delay_ns = (sim_chance(0.5) ? 700 : 30) * SIM_MS;
    sim_world.max_delay_ns = (1 + sim_below(40)) * SIM_MS;
    sim_world_run(500 + sim_below(2500));
    heal();
    /* Node 0 is the last to hear of the lapse, and goes on sending copies. */
    const struct oc_layout *l = oc_replica_layout(sim.nodes[1].worker.replica);

    for (unsigned ms = 0; ms < 3000 && !l->all_up; ms++) {
        sim_world_run(1);
        l = oc_replica_layout(sim.nodes[1].worker.replica);
    }
    for (uint32_t from = 1; from <= 3; from++) {
        sim.blocked[from][0] = true;
    }
    sim_world_run(400);
    heal();
    sim_world_run(1000 + sim_below(1000));
    sim.nodes[3].store_delay_ns = 0;
}

/* The draining node may not hear that both changes are complete. */
static void cut_off_as_a_drain_ends(void) {
    allow_outages();
    start(&sim.nodes[0]);
    OC_CHECK(sim_node_drain(&sim.nodes[1]));
    while (status_of(0).role == OC_ROLE_JOINING) {
        sim_world_run(1);
    }
    cut_in_two(1u << 1 | (sim_chance(0.3) ? 1u << 2 : 0));
    sim_world_run(5000 + sim_below(10000));
}

/* Lists wait for a node that takes seconds to learn of its hints, and then meet new layouts. */
static void catch_up_slowly(void) {
    for (unsigned i = 0; i < 3; i++) {
        stop(1);
        sim_world_run(2000);
        start(&sim.nodes[1]);
        sim.busy = true;
        for (uint64_t left_ms = 3300; left_ms > 0; left_ms -= 100) {
            sim.nodes[1].store_delay_ns = left_ms * SIM_MS;
            sim_world_run(100);
            sim.busy = false;
        }
        sim.nodes[1].store_delay_ns = 0;
        settle();
    }
}

/* Node 1 writes past node 3 as it loses node 2. It reaches node 3 just long enough for its hints.
 */
static void cut_off_with_open_writes(void) {
    sim.errors_until_ns = ALWAYS;
    sim.overlap = true;
    for (unsigned i = 0; i < 4; i++) {
        sim.cut[1][3] = sim.cut[3][1] = true;
        sim_world_run(2000 + sim_below(2000));
        sim.blocked[1][2] = true;
        sim_world_run(100);
        sim.cut[1][3] = sim.cut[3][1] = false;
        sim_world_run(sim_below(700));
        cut_in_two(1u << 1);
        sim_world_run(5000);
        heal();
        settle();
    }
}

/* Nodes 1 and 2 have hints for each other, and their clocks jump before the values arrive. */
static void step_clocks_while_catching_up(void) {
    sim.errors_until_ns = ALWAYS;
    sim.overlap = true;
    sim.cut[1][2] = sim.cut[2][1] = true;
    sim_world_run(6000);
    heal();
    cut_in_two(1u << 3);
    sim_nodes_each (n) {
        n->store_delay_ns = 300 * SIM_MS;
    }
    for (unsigned i = 0; i < 40; i++) {
        sim.nodes[1 + i % 2].host->skew_ns += (int64_t)(1000 * OC_NS_PER_S);
        sim_world_run(100);
    }
    sim_nodes_each (n) {
        n->store_delay_ns = 0;
    }
}

static void kill_and_forget(uint32_t gone, uint32_t through) {
    sim_node_kill(&sim.nodes[gone]);
    sim_world_run(sim_failover_ms());
    OC_CHECK(oc_replica_forget(sim.nodes[through].replica, oc_span_str(sim.nodes[gone].id)) == 0);
}

/* Another owner has just joined again. */
static void forget_through_a_joining_node(void) {
    sim.errors_until_ns = ALWAYS;
    kill_and_forget(1, 2);
    start(&sim.nodes[1]);
    settle();
    sim_node_kill(&sim.nodes[2]);
    start(&sim.nodes[0]);
    kill_and_forget(2, 0);
    sim_node_erase(&sim.nodes[2]);
    sim.errors_until_ns = in_ms(2000);
    sim_world_run(8000);
}

/* Node 1 is forgotten, and returns from a time when it knew none of today's owners. */
static void restore_among_strangers(void) {
    sim.errors_until_ns = ALWAYS;
    sim.expires = true;
    sim_world_run(2000);
    start(&sim.nodes[0]);
    await(&sim.nodes[0], true);
    sim_node_snapshot(&sim.nodes[1]);
    settle();
    sim_world_run(1000);
    kill_and_forget(1, 0);
    sim_node_restore(&sim.nodes[1]);
    start(&sim.nodes[1]);
    heal();
    sim_world_run(16000);
}

/* One node completes both drains. The other does not hear of it, and still has its leases. */
static void miss_the_end_of_a_drain(void) {
    sim.errors_until_ns = ALWAYS;
    sim_world.max_delay_ns = 10 * SIM_MS;
    OC_CHECK(sim_node_drain(&sim.nodes[1]) && sim_node_drain(&sim.nodes[2]));
    for (unsigned ms = 0; ms < 10000 && sim.nodes[1].owner && sim.nodes[2].owner; ms++) {
        sim_world_run(1);
    }
    cut_in_two(sim.nodes[1].owner ? 1u << 1 : 1u << 2);
    sim.busy = true;
    sim_world_run(1500);
    sim.busy = false;
}

#define SCRIPT(run, factor, nodes, traits)                                                         \
    { #run "/" #factor, run, factor, nodes, traits }

const struct script sim_scripts[] = {
    SCRIPT(catch_up_slowly, 3, 3, 0),
    SCRIPT(change_a_full_cache, 1, 4, 0),
    SCRIPT(change_a_full_cache, 2, 4, 0),
    SCRIPT(change_a_full_cache, 3, 4, 0),
    SCRIPT(change_at_random, 1, 4, HAS_ROOM),
    SCRIPT(change_at_random, 2, 4, HAS_ROOM),
    SCRIPT(change_at_random, 3, 5, HAS_ROOM),
    SCRIPT(change_during_a_split, 1, 4, REMOVES),
    SCRIPT(change_during_a_split, 2, 4, REMOVES),
    SCRIPT(change_during_a_split, 3, 5, REMOVES),
    SCRIPT(change_half_full_nodes_at_random, 1, 4, HAS_ROOM),
    SCRIPT(crash_after_a_scale_in, 1, 4, 0),
    SCRIPT(crash_after_a_scale_in, 2, 5, 0),
    SCRIPT(crash_again_after_a_replacement, 2, 3, 0),
    SCRIPT(crash_beside_a_slow_node, 3, 3, 0),
    SCRIPT(crash_during_a_restart, 2, 3, 0),
    SCRIPT(cut_off_as_a_drain_ends, 1, 3, REMOVES),
    SCRIPT(cut_off_as_a_drain_ends, 2, 3, REMOVES),
    SCRIPT(cut_off_with_open_writes, 3, 3, 0),
    SCRIPT(drain_a_replaced_node, 3, 3, 0),
    SCRIPT(drain_a_slow_node, 3, 3, 0),
    SCRIPT(drain_after_drain, 1, 4, 0),
    SCRIPT(drain_as_a_join_ends, 1, 2, 0),
    SCRIPT(drain_as_a_join_ends_with_small_values, 1, 2, 0),
    SCRIPT(drain_as_a_split_ends, 1, 3, 0),
    SCRIPT(drain_while_joining, 2, 1, 0),
    SCRIPT(evict_during_a_split, 1, 2, 0),
    SCRIPT(evict_on_one_node, 2, 3, 0),
    SCRIPT(fail_over_on_slow_disks, 2, 3, 0),
    SCRIPT(forget_a_drain, 2, 3, 0),
    SCRIPT(forget_an_owner_while_joining, 1, 2, 0),
    SCRIPT(forget_an_owner_while_joining, 2, 2, 0),
    SCRIPT(forget_an_owner_while_joining, 3, 2, 0),
    SCRIPT(forget_through_a_joining_node, 2, 3, 0),
    SCRIPT(heal_with_hints, 2, 2, 0),
    SCRIPT(hold_up_a_hint, 1, 3, 0),
    SCRIPT(join_beside_a_briefly_slow_node, 3, 3, 0),
    SCRIPT(join_beside_a_crash_and_a_stop, 2, 4, HAS_ROOM),
    SCRIPT(join_beside_a_read_only_node, 1, 3, HAS_ROOM),
    SCRIPT(join_slowly, 3, 2, HAS_ROOM),
    SCRIPT(join_the_minority, 3, 3, 0),
    SCRIPT(join_while_an_owner_is_stopped, 1, 3, 0),
    SCRIPT(join_while_draining, 1, 2, 0),
    SCRIPT(join_while_seen_as_down, 2, 1, 0),
    SCRIPT(keep_handed_values, 1, 4, 0),
    SCRIPT(keep_handed_values, 2, 5, 0),
    SCRIPT(keep_handed_values, 3, 6, 0),
    SCRIPT(lose_a_disk_during_a_drain, 3, 4, 0),
    SCRIPT(lose_power_after_a_pause, 3, 4, 0),
    SCRIPT(lose_power_and_a_moment, 3, 4, 0),
    SCRIPT(lose_power_and_an_hour, 3, 4, 0),
    SCRIPT(lose_power_and_start_alone, 2, 2, 0),
    SCRIPT(lose_power_and_the_journal, 2, 3, REMOVES),
    SCRIPT(lose_power_everywhere, 3, 4, 0),
    SCRIPT(lose_power_with_hints, 2, 3, 0),
    SCRIPT(lose_power_with_syncs, 3, 3, 0),
    SCRIPT(lose_the_disks_beside_new_nodes, 1, 3, 0),
    SCRIPT(lose_the_disks_beside_new_nodes, 2, 3, 0),
    SCRIPT(lose_the_disks_of_former_voters, 2, 4, 0),
    SCRIPT(miss_the_end_of_a_drain, 3, 5, 0),
    SCRIPT(miss_the_end_of_a_join, 1, 3, 0),
    SCRIPT(operate_at_random, 1, 4, 0),
    SCRIPT(operate_at_random, 2, 4, 0),
    SCRIPT(operate_at_random, 3, 4, 0),
    SCRIPT(overflow_during_a_change, 5, 3, 0),
    SCRIPT(overlap_at_random, 1, 2, 0),
    SCRIPT(overlap_at_random, 2, 3, 0),
    SCRIPT(overlap_at_random, 3, 3, 0),
    SCRIPT(overlap_with_clock_steps, 1, 2, 0),
    SCRIPT(overlap_with_clock_steps, 2, 2, 0),
    SCRIPT(overlap_with_clock_steps, 3, 3, 0),
    SCRIPT(partition_for_long, 1, 3, REMOVES),
    SCRIPT(partition_for_long, 2, 5, REMOVES),
    SCRIPT(partition_for_long, 3, 5, REMOVES),
    SCRIPT(partition_in_every_shape, 1, 3, 0),
    SCRIPT(partition_in_every_shape, 2, 4, 0),
    SCRIPT(partition_in_every_shape, 3, 5, 0),
    SCRIPT(partition_in_every_shape, 5, 7, 0),
    SCRIPT(purge_without_a_majority, 5, 2, 0),
    SCRIPT(race_on_two_primaries, 3, 3, 0),
    SCRIPT(recover_on_a_survivor, 1, 3, 0),
    SCRIPT(recover_on_a_survivor, 3, 3, 0),
    SCRIPT(recover_with_the_values, 2, 3, 0),
    SCRIPT(refill_slowly_after_an_overflow, 5, 3, 0),
    SCRIPT(replace_a_founder, 2, 1, 0),
    SCRIPT(replace_a_slow_node, 3, 3, 0),
    SCRIPT(replace_a_stopped_node, 1, 3, HAS_ROOM),
    SCRIPT(replace_a_stopped_node, 3, 3, 0),
    SCRIPT(replace_every_node_after_a_crash, 2, 3, 0),
    SCRIPT(replace_every_node_after_a_crash, 3, 3, 0),
    SCRIPT(replace_every_node_gracefully, 2, 3, 0),
    SCRIPT(replace_full_nodes_in_turn, 1, 3, 0),
    SCRIPT(replace_half_full_nodes_in_turn, 1, 3, HAS_ROOM),
    SCRIPT(replace_nodes_in_turn, 1, 3, HAS_ROOM),
    SCRIPT(replace_nodes_in_turn, 2, 3, HAS_ROOM),
    SCRIPT(replace_the_token_by_force, 1, 3, 0),
    SCRIPT(replace_the_token_by_force, 2, 3, 0),
    SCRIPT(replace_the_token_by_force, 3, 3, 0),
    SCRIPT(restart_a_full_node_beside_a_join, 1, 3, HAS_ROOM),
    SCRIPT(restart_a_read_only_node_beside_a_join, 1, 3, HAS_ROOM),
    SCRIPT(restart_after_an_absurd_clock, 2, 3, 0),
    SCRIPT(restart_all_into_a_split, 3, 3, 0),
    SCRIPT(restart_among_late_writes, 3, 3, 0),
    SCRIPT(restart_before_replies_arrive, 2, 3, 0),
    SCRIPT(restart_behind_a_firewall, 2, 3, 0),
    SCRIPT(restart_beside_a_closing_node, 2, 3, 0),
    SCRIPT(restart_beside_a_dead_node, 2, 3, 0),
    SCRIPT(restart_beside_a_dead_node, 3, 3, 0),
    SCRIPT(restart_during_a_join, 2, 3, 0),
    SCRIPT(restart_during_copies_after_an_overflow, 1, 3, HAS_ROOM),
    SCRIPT(restart_out_of_touch_until_removed, 1, 3, REMOVES),
    SCRIPT(restart_out_of_touch_until_removed, 2, 2, REMOVES),
    SCRIPT(restart_out_of_touch_until_removed, 3, 3, REMOVES),
    SCRIPT(restore_a_volume, 1, 3, 0),
    SCRIPT(restore_a_volume, 2, 3, 0),
    SCRIPT(restore_among_strangers, 2, 1, 0),
    SCRIPT(restore_before_replies_arrive, 2, 3, 0),
    SCRIPT(restore_during_a_catch_up, 2, 2, 0),
    SCRIPT(restore_without_a_purge, 2, 2, 0),
    SCRIPT(restore_without_late_writes, 2, 3, 0),
    SCRIPT(return_after_a_join, 1, 3, 0),
    SCRIPT(return_after_a_join, 2, 5, 0),
    SCRIPT(return_after_an_earlier_removal, 2, 4, REMOVES),
    SCRIPT(return_after_an_overflow, 1, 3, HAS_ROOM),
    SCRIPT(return_after_overflows_in_turn, 1, 4, 0),
    SCRIPT(return_as_a_new_member, 1, 4, 0),
    SCRIPT(return_as_a_new_member, 2, 4, 0),
    SCRIPT(return_as_a_new_member, 3, 4, 0),
    SCRIPT(return_before_the_last_writer, 1, 3, 0),
    SCRIPT(return_before_the_last_writer, 2, 3, 0),
    SCRIPT(return_before_the_last_writer, 3, 3, 0),
    SCRIPT(return_beside_a_held_node, 3, 3, 0),
    SCRIPT(return_during_a_restart, 2, 5, REMOVES),
    SCRIPT(return_empty_under_reused_ids, 2, 3, 0),
    SCRIPT(return_late_after_a_full_stop, 2, 3, REMOVES),
    SCRIPT(return_to_new_nodes, 2, 3, REMOVES),
    SCRIPT(return_with_empty_disks, 1, 2, 0),
    SCRIPT(return_with_empty_disks, 2, 3, 0),
    SCRIPT(return_with_empty_disks, 3, 5, 0),
    SCRIPT(rolling_restart, 1, 2, 0),
    SCRIPT(rolling_restart, 2, 2, 0),
    SCRIPT(scale_down_and_up, 2, 3, REMOVES),
    SCRIPT(scale_down_to_one, 1, 5, 0),
    SCRIPT(scale_down_to_one, 3, 5, 0),
    {"scale_five_nodes_down_and_up/2", scale_down_and_up, 2, 5, REMOVES},
    SCRIPT(scale_in_and_out, 1, 5, HAS_ROOM),
    SCRIPT(scale_in_and_out, 2, 5, HAS_ROOM),
    SCRIPT(scale_in_permanently, 2, 6, REMOVES | HAS_ROOM),
    SCRIPT(scale_up_out_of_touch, 1, 1, REMOVES),
    SCRIPT(scale_up_out_of_touch, 2, 3, REMOVES),
    SCRIPT(scale_up_out_of_touch, 3, 3, REMOVES),
    SCRIPT(serve_before_a_stand_in, 1, 4, 0),
    SCRIPT(slow_down_a_disk, 2, 3, 0),
    SCRIPT(slow_down_a_disk, 3, 3, 0),
    SCRIPT(split_briefly_after_a_removal, 1, 4, 0),
    SCRIPT(split_while_one_is_dead, 1, 4, 0),
    SCRIPT(stand_in_by_turns, 1, 4, 0),
    SCRIPT(stand_in_by_turns, 2, 5, 0),
    SCRIPT(stand_in_by_turns, 3, 6, 0),
    SCRIPT(start_with_a_damaged_vote, 2, 3, 0),
    SCRIPT(start_without_the_seeds, 2, 3, 0),
    SCRIPT(step_clocks_forward, 3, 3, 0),
    SCRIPT(step_clocks_while_catching_up, 3, 3, 0),
    SCRIPT(stop_all_at_once, 2, 5, 0),
    SCRIPT(stop_all_owners, 2, 4, 0),
    SCRIPT(stop_during_an_upload, 2, 3, 0),
    SCRIPT(stop_the_majority_of_a_split, 3, 3, 0),
    SCRIPT(stop_the_majority_of_a_split, 5, 5, 0),
    SCRIPT(stop_two_behind_one_cut_link, 3, 3, 0),
    SCRIPT(stop_while_filling, 2, 4, 0),
    SCRIPT(take_turns_with_a_clock_set_back, 2, 2, 0),
    SCRIPT(take_turns_with_a_slow_clock, 2, 2, 0),
    SCRIPT(write_between_two_stops, 1, 3, 0),
    SCRIPT(write_between_two_stops, 3, 3, 0),
    SCRIPT(write_past_a_member, 3, 3, 0),
};
const size_t sim_script_count = OC_ARRAY_LEN(sim_scripts);
