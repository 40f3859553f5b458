/* The scripts in which a member returns as a new one, with an empty disk or after `forget`, while
 * others are away. The network is sound and node 1 keeps running, so no read may go back. */
#include "scenarios.h"

static void replace_disk(struct sim_node *n) {
    sim_node_erase(n);
    for (uint32_t i = 0; i < n->token_count; i++) {
        n->tokens[i] = (uint32_t)oc_rng_next(&sim_world.rng);
    }
}

/* Node 2 takes writes for the nodes 3 and 4, and loses its hints before they are back. */
void return_as_a_new_member(void) {
    struct sim_node *writer = &sim.nodes[2];

    sim.overlap = true;
    for (uint32_t i = 3; i <= 4; i++) {
        sim_node_stop(&sim.nodes[i]);
        await(&sim.nodes[i], false);
    }
    sim_world_run(8000);
    sim.idle = true;
    sim_node_kill(writer);
    sim_world_run(2000);
    if (sim_chance(0.3)) {
        forget(writer);
    } else {
        replace_disk(writer);
    }
    start(writer);
    sim_world_run(4000);
    if (sim_chance(0.5)) { /* The others then hear of it only through node 1. */
        sim_node_kill(writer);
    }
    start(&sim.nodes[3]);
    start(&sim.nodes[4]);
    sim.idle = false;
    sim_world_run(4000);
}

static void bring_back(struct sim_node *n) {
    if (sim_chance(0.3)) {
        replace_disk(n);
    } else if (sim_chance(0.3)) {
        forget(n);
        sim_world_run(sim_below(3000));
    }
    start(n);
}

/* What operators do, in any order. */
void operate_at_random(void) {
    use_default_timers();
    rolling_restart();
    settle();
    sim.overlap = true;
    for (uint32_t step = 0; step < 16; step++) {
        struct sim_node *n = &sim.nodes[2 + sim_below(3)];

        if (n->state == SIM_OFF) {
            bring_back(n);
        } else if (n->state != SIM_RUNNING || n->host->paused_until_ns > sim_world.now_ns) {
            continue;
        } else if (sim_chance(0.4)) {
            crash(n);
        } else if (sim_chance(0.25)) {
            pause_node(n, sim_below(8000));
        } else {
            sim_node_stop(n);
        }
        sim_world_run(500 + sim_below(4000));
    }
    for (struct sim_node *n; (n = pick(SIM_OFF, true)) != NULL;) {
        start(n);
    }
    sim_world_run(3000);
}
