/* The scripts in which data directories go back in time. */
#include "scenarios.h"

/* Also with so few writes in between that no hello has told of them, and with a crash before the
 * node has heard any member. */
void restore_a_volume(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.errors_until_ns = ALWAYS;
    sim.misses_until_ns = sim.factor == 1 ? ALWAYS : 0;
    for (unsigned i = 0; i < 6; i++) {
        sim_node_snapshot(n);
        sim_world_run(sim_below(i % 2 == 0 ? 100 : 3000));
        if (sim.factor == 1) { /* No other node knows of its writes until a hello tells of them. */
            sim.idle = true;
            sim_world_run(1000);
            sim.idle = false;
        }
        sim_node_kill(n);
        sim_node_restore(n);
        start(n);
        sim_world_run(sim_below(40));
        sim_node_kill(n);
        start(n);
        settle();
    }
}

static uint64_t count_hints(void) {
    uint64_t hints = 0;

    sim_nodes_each (n) {
        struct oc_replica_status status;

        if (n->state != SIM_OFF) {
            oc_replica_status(n->replica, &status);
            hints += status.hints;
        }
    }
    return hints;
}

/* No later write may hide what the backup lacks. */
static void restore_and_check(struct sim_node *n) {
    sim_node_kill(n);
    heal();
    sim_node_restore(n);
    start(n);
    settle();
    sim_check_served();
    sim.idle = false;
}

/* The backup lacks only writes that were on their way, and that later ones have overtaken. */
void restore_without_late_writes(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.errors_until_ns = ALWAYS;
    sim_world.max_delay_ns = 20 * SIM_MS;
    for (unsigned i = 0; i < 8; i++) {
        sim.busy = true;
        sim_world_run(50);
        sim.busy = false;
        sim.idle = true;
        sim_world_run(sim_below(30));
        sim_node_snapshot(n);
        sim_world_run(sim_below(100));
        restore_and_check(n);
    }
}

/* Returns when node 1 has answered about one write, and its reply is still on the way. */
static void write_with_late_replies(void) {
    struct sim_node *n = &sim.nodes[1];

    sim_world.max_delay_ns = 2 * SIM_MS;
    n->reply_delay_ns = (10 + sim_below(100)) * SIM_MS;
    sim.idle = false;
    sim_world_run(15);
    sim.idle = true;
    sim_world_run(3);
    n->reply_delay_ns = 0;
}

/* The backup lacks only writes whose replies arrive after the restart. */
void restore_before_replies_arrive(void) {
    sim.errors_until_ns = ALWAYS;
    for (unsigned i = 0; i < 16; i++) {
        sim.idle = true;
        sim_world_run(200);
        sim_node_snapshot(&sim.nodes[1]);
        write_with_late_replies();
        restore_and_check(&sim.nodes[1]);
        sim.idle = true;
        sim_world_run(3000); /* leftovers are removed */
        sim_check_replicas();
    }
}

/* Node 2 repeats its open writes before node 1 can ask what it has seen. That must cause no reset.
 */
void restart_before_replies_arrive(void) {
    struct sim_node *n = &sim.nodes[1];

    allow_outages();
    sim.overlap = true;
    for (unsigned i = 0; i < 8; i++) {
        write_with_late_replies();
        sim_node_kill(n);
        sim.blocked[1][2] = true;
        start(n);
        sim_world_run(sim_below(2000));
        heal();
        settle();
        sim.idle = false;
    }
}

/* Node 1 has stopped and answers no hello, but still has a request to finish. */
void restart_beside_a_closing_node(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.idle = true;
    sim_world_run(2000);
    n->requests++;
    sim_node_stop(n);
    while (n->state != SIM_CLOSING) {
        sim_world_run(10);
    }
    restart(&sim.nodes[2]);
    sim_world_run(4000);
    purge_every_prefix(n);
    sim_world_run(SIM_DEADLINE_MS + 1000);
    n->requests--;
    await(n, false);
    start(n);
}

/* No node adopts such a reading, so later hellos stay below it. */
void restart_after_an_absurd_clock(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.idle = true;
    sim_world_run(2000);
    sim_node_stop(n);
    await(n, false);
    n->host->skew_ns = (int64_t)(OC_NS_PER_S * 86400 * 365 * 200);
    start(n);
    sim_world_run(300);
    sim_node_kill(n);
    n->host->skew_ns = 0;
    start(n);
    settle();
    purge_every_prefix(&sim.nodes[2]);
    sim_world_run(SIM_DEADLINE_MS + 1000);
}

/* The backup lacks only the markers of hints, which the others have dropped by the time. */
void restore_during_a_catch_up(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.errors_until_ns = ALWAYS;
    for (unsigned i = 0; i < 4; i++) {
        sim_node_kill(n);
        sim_world_run(3000);
        sim.idle = true;
        sim_world_run(500);
        start(n);
        n->store_delay_ns = 100 * SIM_MS;
        sim_world_run(sim_below(150));
        sim_node_snapshot(n);
        n->store_delay_ns = 0;
        for (unsigned ms = 0; ms < 5000 && count_hints() > 0; ms++) {
            sim_world_run(1);
        }
        restore_and_check(n);
    }
}

static void cut_off_node_1(void) {
    cut_in_two(1u << 1);
}

/* The backup lacks only a purge, and the node falls silent as that is acknowledged. It has
 * coordinated the purge, or later writes may have overtaken it. */
void restore_without_a_purge(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.errors_until_ns = ALWAYS;
    sim_world.max_delay_ns = 20 * SIM_MS;
    for (uint32_t key = 0; key < 4; key++) {
        sim_world_run(1000);
        sim.busy = true;
        sim_send_purge(&sim.nodes[1 + key % 2], key, cut_off_node_1);
        sim_world_run(sim_below(40));
        sim.busy = false;
        sim.idle = true;
        sim_world_run(sim_below(40));
        sim_node_snapshot(n);
        while (!sim.cut[1][2]) {
            sim_world_run(1);
        }
        restore_and_check(n);
    }
}

/* Node 2 loses its hints for node 1. */
void lose_power_with_hints(void) {
    begin_overlap();
    sim_node_kill(&sim.nodes[1]);
    sim_world_run(4000);
    sim_node_kill(&sim.nodes[2]);
    sim_node_lose_power(&sim.nodes[2]);
    if (sim_chance(0.3)) { /* and its disk, with its tokens */
        sim_node_erase(&sim.nodes[2]);
        for (uint32_t i = 0; i < sim.nodes[2].token_count; i++) {
            sim.nodes[2].tokens[i] = (uint32_t)oc_rng_next(&sim_world.rng);
        }
    }
    start(&sim.nodes[2]);
    sim_world_run(sim_below(2) * 1000);
    sim.blocked[1][3] = sim_chance(0.5); /* node 1 gets a lease before its first layout */
    start(&sim.nodes[1]);
    sim_world_run(300);
    heal();
    sim_world_run(4000);
}

void lose_power_everywhere(void) {
    sim.rising = true;
    begin_overlap();
    for (uint32_t i = 1; i <= 4; i++) {
        sim_node_kill(&sim.nodes[i]);
        sim_node_lose_power(&sim.nodes[i]);
        start(&sim.nodes[i]);
    }
    sim_world_run(4000);
}

void lose_power_with_syncs(void) {
    sim.syncs = true;
    for (uint32_t i = 1; i <= 3; i++) {
        restart(&sim.nodes[i]);
    }
    sim_world_run(2000);
    sim.errors_until_ns = ALWAYS;
    for (uint32_t i = 1; i <= 3; i++) {
        crash(&sim.nodes[i]);
        sim_node_lose_power(&sim.nodes[i]);
    }
    for (uint32_t i = 1; i <= 3; i++) {
        start(&sim.nodes[i]);
    }
}

static void lose_power_and_time(uint64_t back_ms) {
    for (uint32_t i = 1; i <= 4; i++) {
        sim.nodes[i].host->skew_ns -= (int64_t)(back_ms * SIM_MS);
    }
    lose_power_everywhere();
}

void lose_power_and_an_hour(void) {
    lose_power_and_time(3600000);
}

/* The clocks are still later than anything on disk, so no node can tell. */
void lose_power_and_a_moment(void) {
    lose_power_and_time(500);
}

/* All that the disks have kept is from long before the lost writes. */
void lose_power_after_a_pause(void) {
    sim.idle = true;
    sim_world_run(50000);
    for (uint32_t i = 1; i <= 4; i++) {
        sim_node_snapshot(&sim.nodes[i]);
    }
    sim.idle = false;
    sim_world_run(2000);
    for (uint32_t i = 1; i <= 4; i++) {
        sim_node_kill(&sim.nodes[i]);
        sim_node_restore(&sim.nodes[i]);
    }
    lose_power_and_time(10000);
}

void lose_power_and_start_alone(void) {
    begin_overlap();
    sim_node_snapshot(&sim.nodes[1]);
    sim_world_run(10000);
    sim_node_kill(&sim.nodes[1]);
    sim_node_restore(&sim.nodes[1]);
    for (uint32_t i = 1; i <= 2; i++) {
        sim_node_kill(&sim.nodes[i]);
        sim_node_lose_power(&sim.nodes[i]);
        sim.nodes[i].host->skew_ns -= (int64_t)(10000 * SIM_MS);
    }
    start(&sim.nodes[1]);
    sim_world_run(4000);
}

/* Only the vote file still tells the node that its values have other copies. */
void lose_power_and_the_journal(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.idle = true;
    sim_world_run(1000);
    sim_node_kill(n);
    sim_node_lose_power(n);
    n->journal.len = 0;
    start(n);
    settle();
    sim.errors_until_ns = in_ms(sim_failover_ms());
    sim_node_kill(&sim.nodes[2]);
    sim.idle = false;
    sim_world_run(5000);
    start(&sim.nodes[2]);
}
