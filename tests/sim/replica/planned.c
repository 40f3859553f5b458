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

static void kill_node(struct sim_node *n) {
    sim.errors_until_ns = in_ms(sim_failover_ms());
    sim_node_kill(n);
    sim_world_run(sim_failover_ms());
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
