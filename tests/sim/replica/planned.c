/* No needless loss: the scripts in which nodes start, stop and drain, and each step waits only for
 * /ready. No read may miss, and no request may fail. */
#include "scenarios.h"

#define STEPS   14u
#define JOIN_MS 10000u /* with little data, whoever is absent */

static uint32_t count_running(void) {
    uint32_t count = 0;

    sim_nodes_each (n) {
        if (n->state == SIM_RUNNING) {
            count++;
        }
    }
    return count;
}

static void await_probe(const struct sim_node *n) {
    for (uint64_t end_ns = in_ms(SETTLE_MS); !sim_node_passes_ready(n); sim_world_run(20)) {
        if (sim_world.now_ns > end_ns) {
            sim_fail(SIM_SETTLES, "%s does not pass /ready", n->id);
        }
    }
}

static void start_and_wait(struct sim_node *n) {
    start(n);
    await_probe(n);
}

static void stop(struct sim_node *n) {
    sim_node_stop(n);
    await(n, false);
}

static void kill_node(struct sim_node *n) {
    sim.errors_until_ns = in_ms(sim_failover_ms());
    sim_node_kill(n);
    sim_world_run(sim_failover_ms());
}

/* The nodes get their signals at about the same time. */
static void stop_some(uint64_t count) {
    for (; count > 0; count--) {
        sim_node_stop(pick(SIM_RUNNING, true));
        sim_world_run(sim_below(sim_chance(0.5) ? 5 : 400));
    }
    for (const struct sim_node *n; (n = pick(SIM_LEAVING, true)) != NULL;) {
        await(n, false);
    }
    for (const struct sim_node *n; (n = pick(SIM_CLOSING, true)) != NULL;) {
        await(n, false);
    }
}

static void expect_owner(struct sim_node *n) {
    uint64_t end_ns = n->started_ns + JOIN_MS * SIM_MS;

    for (; !n->owner; sim_world_run(20)) {
        if (sim_world.now_ns > end_ns) {
            sim_fail(SIM_SETTLES, "%s is still joining", n->id);
        }
    }
}

static void take_a_step(void) {
    struct sim_node *off = pick(SIM_OFF, true);
    struct sim_node *unused = pick(SIM_OFF, false);
    uint32_t running = count_running();
    uint64_t choice = sim_below(10);

    if (choice < 4 && running > 1) {
        stop_some(sim_chance(0.7) ? 1 : 1 + sim_below(running - 1));
    } else if (choice == 4 && running > 1) {
        struct sim_node *n = pick(SIM_RUNNING, true);

        OC_CHECK(sim_node_drain(n));
        await(n, false);
        sim_node_erase(n);
    } else if (choice < 8 && off != NULL) {
        if (sim_chance(0.3)) {
            sim_node_erase(off); /* its replacement has the same id */
        }
        start_and_wait(off);
    } else if (unused != NULL) {
        start_and_wait(unused);
    }
}

void change_at_random(void) {
    sim.no_lists = true; /* they fail while keys have no owner that is up */
    for (uint32_t step = 0; step < STEPS; step++) {
        take_a_step();
        sim_world_run(sim_below(sim_chance(0.7) ? 50 : 2000));
    }
    for (struct sim_node *n; (n = pick(SIM_OFF, true)) != NULL;) {
        start_and_wait(n);
    }
}

/* Nodes that have handed everything over are removed when their time is up. */
void scale_in_permanently(void) {
    sim.no_lists = true;
    for (unsigned i = 0; i < 3; i++) {
        stop_some(1);
        sim_world_run(sim_below(3000));
    }
    for (struct sim_node *n; (n = pick(SIM_OFF, true)) != NULL;) {
        sim_node_erase(n);
    }
    settle();
}

void replace_nodes_in_turn(void) {
    sim.no_lists = true;
    for (uint32_t i = 1; i <= 3; i++) {
        stop(&sim.nodes[i]);
        sim_node_erase(&sim.nodes[i]);
        start_and_wait(&sim.nodes[i + 3]);
    }
}

static void fill_halfway(void) {
    sim.half_full = true;
    sim_nodes_each (n) {
        if (n->state == SIM_RUNNING) {
            oc_replica_expect_eviction(n->replica);
        }
    }
}

void replace_half_full_nodes_in_turn(void) {
    fill_halfway();
    sim.no_lists = true;
    for (uint32_t i = 1; i <= 3; i++) {
        stop(&sim.nodes[i]);
        sim_node_erase(&sim.nodes[i]);
        start_and_wait(&sim.nodes[i + 3]);
        expect_owner(&sim.nodes[i + 3]);
    }
}

void change_half_full_nodes_at_random(void) {
    fill_halfway();
    change_at_random();
}

/* The others decline a part of each handover, which is lost. No join waits for ten minutes. */
void replace_full_nodes_in_turn(void) {
    sim.full = sim.no_lists = true;
    sim.misses_until_ns = ALWAYS;
    for (uint32_t i = 1; i <= 3; i++) {
        struct sim_node *n = &sim.nodes[i + 3];

        stop(&sim.nodes[i]);
        sim_node_erase(&sim.nodes[i]);
        start_and_wait(n);
        if (!n->owner || sim_world.now_ns > n->started_ns + (sim.replace_ms + JOIN_MS) * SIM_MS) {
            sim_fail(SIM_SETTLES, "%s has passed /ready too early or too late", n->id);
        }
    }
}

/* The node that restarts has the only copies of the values that the others have declined. */
void restart_a_full_node_beside_a_join(void) {
    sim.idle = true;
    sim_world_run(1000);
    sim.full = true;
    stop(&sim.nodes[1]);
    sim.full = false;
    start(&sim.nodes[0]);
    sim_world_run(sim.replace_ms / 2);
    start_and_wait(&sim.nodes[1]);
    settle();
}

static void stop_until_hints_overflow(struct sim_node *n) {
    sim.idle = sim.no_lists = true;
    sim.hint_bytes = 400;
    sim_world_run(1000);
    rolling_restart();
    settle();
    stop(n);
    sim.idle = false;
    sim_world_run(2000 + sim_below(8000));
}

/* No write is under way as the node drops its values, so it must get all that the others serve. */
void return_after_an_overflow(void) {
    stop_until_hints_overflow(&sim.nodes[1]);
    sim.idle = true;
    sim_world_run(1000);
    start_and_wait(&sim.nodes[1]);
    settle();
}

/* The stand-ins take turns and evict, and the returning node may be killed at any step. */
void return_after_overflows_in_turn(void) {
    begin_overlap();
    stop_until_hints_overflow(&sim.nodes[1]);
    sim.evicts = true;
    for (uint32_t step = 0; step < 6; step++) {
        struct sim_node *n = &sim.nodes[1 + sim_below(4)];

        if (n->state == SIM_OFF) {
            start(n);
        } else if (sim_chance(0.5)) {
            crash(n);
        } else if (n->state == SIM_RUNNING) {
            sim_node_stop(n);
        }
        sim_world_run(sim_below(4000));
        if (sim.nodes[1].state == SIM_OFF && sim_chance(0.5)) {
            start(&sim.nodes[1]);
            sim_world_run(sim_below(300));
        }
    }
}

static struct oc_replica_status status_of(const struct sim_node *n) {
    struct oc_replica_status status;

    oc_replica_status(n->replica, &status);
    return status;
}

/* The rate limit makes the copies last until the node has gone again. */
void restart_during_copies_after_an_overflow(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.bytes_per_second = (uint64_t)sim.keys * 128;
    stop_until_hints_overflow(n);
    sim.idle = true;
    sim_world_run(1000);
    start(n);
    sim_world_run(2000);
    if (sim_chance(0.5)) {
        stop(n);
    } else {
        sim_node_kill(n);
    }
    sim_world_run(sim_below(sim_chance(0.5) ? 100 : 8000));
    start(n);
    settle();
}

static void slow_down_until_aside(struct sim_node *n) {
    sim.no_lists = true;
    n->store_delay_ns = 600 * SIM_MS;
    for (uint64_t end_ns = in_ms(SETTLE_MS); !status_of(n).aside; sim_world_run(100)) {
        if (sim_world.now_ns > end_ns) {
            sim_fail(SIM_SETTLES, "%s does not step aside", n->id);
        }
    }
    sim_world_run(sim_below(2000));
}

void drain_a_slow_node(void) {
    struct sim_node *slow = &sim.nodes[1];

    slow_down_until_aside(slow);
    OC_CHECK(sim_node_drain(slow));
    sim_world_run(JOIN_MS);
    if (slow->state != SIM_OFF) {
        sim_fail(SIM_SETTLES, "the slow node has not left");
    }
    slow->store_delay_ns = 0; /* it may join again */
}

static void join_beside_the_slow_node(void) {
    start(&sim.nodes[0]);
    for (uint64_t end_ns = in_ms(sim.replace_ms + SETTLE_MS); !sim.nodes[0].owner;) {
        if (sim_world.now_ns > end_ns) {
            sim_fail(SIM_SETTLES, "the join waits for the slow node");
        }
        sim_world_run(100);
    }
}

void replace_a_slow_node(void) {
    struct sim_node *slow = &sim.nodes[1];

    slow_down_until_aside(slow);
    join_beside_the_slow_node();
    slow->store_delay_ns = 0;
}

/* The join has removed the slow node, which is too slow to join again, or cannot write by now. */
void drain_a_replaced_node(void) {
    struct sim_node *slow = &sim.nodes[1];

    slow_down_until_aside(slow);
    join_beside_the_slow_node();
    sim_world_run(sim_below(30000));
    oc_replica_set_writable(slow->replica, sim_chance(0.5));
    OC_CHECK(sim_node_drain(slow));
    await(slow, false);
    slow->store_delay_ns = 0;
}

/* Stepping aside is no stop, so a node that recovers stays the same member. */
void join_beside_a_briefly_slow_node(void) {
    struct sim_node *slow = &sim.nodes[1];

    slow_down_until_aside(slow);
    slow->store_delay_ns = 0;
    start_and_wait(&sim.nodes[0]);
    if (status_of(slow).rejoins > 0) {
        sim_fail(SIM_NO_MISS, "a node that had recovered was removed");
    }
}

/* It has the only copies, and is out for longer than a node that has shut down may be. */
void join_beside_a_read_only_node(void) {
    sim.idle = true;
    sim_world_run(1000);
    oc_replica_set_writable(sim.nodes[1].replica, false);
    sim_world_run(2000);
    start_and_wait(&sim.nodes[0]);
    sim_world_run(sim.replace_ms + 5000);
    oc_replica_set_writable(sim.nodes[1].replica, true);
    settle();
}

static void expect_same_member(const struct sim_node *n) {
    if (status_of(n).rejoins > 0) {
        sim_fail(SIM_NO_MISS, "%s was removed with the only copies", n->id);
    }
}

/* The time for its restart begins when it shuts down, however long it has been out by then. */
void restart_a_read_only_node_beside_a_join(void) {
    struct sim_node *n = &sim.nodes[1];

    sim.idle = true;
    sim_world_run(1000);
    oc_replica_set_writable(n->replica, false);
    sim_world_run(2000);
    start_and_wait(&sim.nodes[0]);
    sim_world_run(sim.replace_ms + 5000);
    stop(n);
    sim_world_run(sim.replace_ms / 2);
    start_and_wait(n);
    settle();
    expect_same_member(n);
}

/* Once node 2 has shut down without a whole handover, the crashed node has the only copies. */
void join_beside_a_crash_and_a_stop(void) {
    sim.idle = true;
    sim_world_run(1000);
    kill_node(&sim.nodes[1]);
    sim.full = true;
    stop(&sim.nodes[2]);
    sim.full = false;
    start(&sim.nodes[0]);
    sim_world_run(sim.replace_ms + 5000);
    start(&sim.nodes[1]);
    start(&sim.nodes[2]);
    settle();
    if (sim.declines > 0) {
        expect_same_member(&sim.nodes[1]);
    }
}

/* The rate limit makes the copies last for much longer than it takes to find a node too slow. Each
 * one congests the joiner for a while. */
void join_slowly(void) {
    struct sim_node *n = &sim.nodes[0];
    uint64_t pushed = 0, congested_until_ns = 0;

    sim.idle = true;
    sim_world_run(1000);
    sim.bytes_per_second = (uint64_t)sim.keys * 128;
    rolling_restart();
    settle();
    sim.idle = false;
    sim.no_lists = true;
    start(n);
    for (uint64_t end_ns = in_ms(2 * (uint64_t)SETTLE_MS); !n->owner; sim_world_run(100)) {
        uint64_t total =
            status_of(&sim.nodes[1]).values_pushed + status_of(&sim.nodes[2]).values_pushed;

        if (total > pushed) {
            pushed = total;
            congested_until_ns = in_ms(3000);
        }
        n->store_delay_ns = sim_world.now_ns < congested_until_ns ? 600 * SIM_MS : 0;
        if (status_of(n).times_aside > 0 || sim_world.now_ns > end_ns) {
            sim_fail(SIM_SETTLES, "the joiner has stepped aside, or is still joining");
        }
    }
    n->store_delay_ns = 0;
}

void scale_in_and_out(void) {
    sim.no_lists = true;
    stop_some(3);
    for (struct sim_node *n; (n = pick(SIM_OFF, true)) != NULL;) {
        sim_node_erase(n);
    }
    for (uint32_t i = 6; i <= 7; i++) {
        start_and_wait(&sim.nodes[i]);
        expect_owner(&sim.nodes[i]);
    }
}

/* The replacement restores the second copies at once, so the next crash loses nothing. */
void crash_again_after_a_replacement(void) {
    kill_node(&sim.nodes[3]);
    sim_node_erase(&sim.nodes[3]);
    start_and_wait(&sim.nodes[4]);
    expect_owner(&sim.nodes[4]);
    kill_node(&sim.nodes[2]);
}

/* Only the crashed nodes have some values, so a new node must not take their place. */
void return_after_a_join(void) {
    sim.idle = true;
    sim_world_run(1000);
    for (uint32_t i = 1; i <= sim.factor; i++) {
        kill_node(&sim.nodes[i]);
    }
    start_and_wait(&sim.nodes[0]);
    sim_world_run(sim.replace_ms + 5000);
    for (uint32_t i = 1; i <= sim.factor; i++) {
        start(&sim.nodes[i]);
    }
    settle();
    sim.idle = false;
}

/* A member that restarts while a node joins stays the same member. */
void restart_during_a_join(void) {
    struct oc_replica_status status;

    sim.no_lists = true;
    sim.nodes[0].store_delay_ns = 300 * SIM_MS;
    start(&sim.nodes[0]);
    await(&sim.nodes[0], true);
    stop(&sim.nodes[1]);
    sim.nodes[0].store_delay_ns = 0;
    sim_world_run(8000);
    start_and_wait(&sim.nodes[1]);
    oc_replica_status(sim.nodes[1].replica, &status);
    if (status.rejoins > 0) {
        sim_fail(SIM_NO_MISS, "a node that restarted was removed");
    }
}
