/* The scripts in which the outages of several nodes overlap. */
#include "scenarios.h"

static void stop(struct sim_node *n) {
    sim_node_stop(n);
    await(n, false);
}

static void overlap(bool clocks_step) {
    for (uint64_t more = sim_below(3); more > 0; more--) {
        start(pick(SIM_OFF, false));
    }
    settle();
    if (sim_chance(0.3)) {
        use_default_timers();
        rolling_restart();
        settle();
    }
    begin_overlap();
    for (uint64_t end_ns = in_ms(40000); sim_world.now_ns < end_ns;) {
        struct sim_node *n = pick(SIM_RUNNING, true);

        /* Each step forward is larger than the lead that the earlier ones have left. */
        if (clocks_step && n != NULL && sim_chance(0.5)) {
            n->host->skew_ns = (int64_t)(100 * sim_world.now_ns);
        } else if (clocks_step) {
            step_clock();
        }
        if (n == NULL || sim_chance(0.45)) {
            start(pick(SIM_OFF, true));
        } else if (sim_chance(0.3)) {
            crash(n);
        } else if (sim_chance(0.3)) {
            pause_node(n, sim_below(sim_chance(0.8) ? 6000 : 15000));
        } else {
            sim_node_stop(n);
        }
        sim_world_run(sim_below(sim_chance(0.85) ? 3000 : sim.heartbeat_ms * 3 / 2));
    }
}

void overlap_at_random(void) {
    overlap(false);
}

void overlap_with_clock_steps(void) {
    overlap(true);
}

/* Nodes 1 to 3 then stand in for all owners of some keys. */
static void stop_all_but_three(void) {
    for (uint32_t i = 4; i < 4 + sim.factor; i++) {
        stop(&sim.nodes[i]);
    }
}

/* The operator tells this node that those nodes have not run since. Returns whether it accepts. */
static bool keep_values(const struct sim_node *n) {
    for (uint32_t i = 4; i < 4 + sim.factor; i++) {
        if (oc_replica_keep_values(n->replica, oc_span_str(sim.nodes[i].id)) != 0) {
            return false;
        }
    }
    return true;
}

/* A stand-in keeps its range when a later one has served and stopped, and so depends on that one's
 * hints. Without KeepValues, the doubt about the owners would hide any old value. */
void stand_in_by_turns(void) {
    stop_all_but_three();
    begin_overlap();
    for (uint32_t step = 0; step < 30; step++) {
        struct sim_node *n = &sim.nodes[1 + sim_below(3)];

        if (n->state == SIM_OFF) {
            start(n);
        } else if (n->state == SIM_RUNNING && sim_chance(0.2)) {
            sim_node_kill(n);
        } else if (n->state == SIM_RUNNING) {
            sim_node_stop(n);
        }
        for (uint64_t left = sim_chance(0.3) ? 0 : sim_below(30); left > 0; left--) {
            sim_world_run(100);
            n = pick(SIM_RUNNING, true);
            if (n != NULL) {
                (void)keep_values(n); /* a node that is starting refuses */
            }
        }
    }
}

/* The stand-ins restart together. KeepValues then keeps every value. */
void keep_handed_values(void) {
    stop_all_but_three();
    sim.idle = true;
    sim_world_run(3000);
    for (uint32_t i = 1; i <= 3; i++) {
        sim_node_stop(&sim.nodes[i]);
        sim_world_run(sim_below(sim_chance(0.7) ? 3 : 1000));
    }
    for (uint32_t i = 1; i <= 3; i++) {
        await(&sim.nodes[i], false);
    }
    for (uint64_t i = 0, first = sim_below(3); i < 3; i++) {
        start(&sim.nodes[1 + (first + i) % 3]);
        sim_world_run(sim_below(sim_chance(0.7) ? 3 : 5000));
    }
    sim_world_run(sim.heartbeat_ms + 5000);
    for (uint32_t i = 1; i <= 3; i++) {
        OC_CHECK(keep_values(&sim.nodes[i]));
    }
    for (uint32_t gone = 4; gone < 4 + sim.factor; gone++) {
        OC_CHECK(oc_replica_forget(sim.nodes[1].replica, oc_span_str(sim.nodes[gone].id)) == 0);
        sim_node_erase(&sim.nodes[gone]);
    }
    settle();
    sim.idle = false;
    sim_world_run(3000);
}

/* Node 2 has stood in. Then node 1, which comes before it for some keys, takes writes that leave no
 * hint for it. They are evicted, so no copy replaces the old values when node 2 returns. */
void serve_before_a_stand_in(void) {
    begin_overlap();
    stop(&sim.nodes[4]);
    stop(&sim.nodes[1]);
    stop(&sim.nodes[2]);
    start(&sim.nodes[1]);
    sim_world_run(6000);
    sim.idle = true;
    sim_world_run(1000);
    for (uint32_t key = 0; key < sim.keys; key++) {
        sim_note_loss(key, sim_node_evict(&sim.nodes[1], key));
    }
    stop(&sim.nodes[1]);
    start(&sim.nodes[2]);
    await(&sim.nodes[2], true);
    sim.idle = false;
    sim_world_run(4000);
}

/* Node 3 writes alone, and crashes before node 1 returns. It may be forgotten by then. */
void return_before_the_last_writer(void) {
    begin_overlap();
    stop(&sim.nodes[1]);
    stop(&sim.nodes[2]);
    sim_world_run(3000);
    sim.idle = true;
    start(&sim.nodes[2]);
    await(&sim.nodes[2], true);
    sim_world_run(1000);
    sim_node_kill(&sim.nodes[3]);
    if (sim_chance(0.3)) {
        sim_world_run(2000);
        forget(&sim.nodes[3]);
    }
    start(&sim.nodes[1]);
    sim_world_run(6000);
    sim.idle = false;
    sim_world_run(3000);
}

/* Node 3 had stopped before the others, and writes while they are off. */
void write_between_two_stops(void) {
    begin_overlap();
    for (uint32_t i = 3; i > 0; i--) {
        stop(&sim.nodes[i]);
    }
    start(&sim.nodes[3]);
    sim_world_run(sim.heartbeat_ms + 3000);
    stop(&sim.nodes[3]);
    start(&sim.nodes[1]);
    sim_world_run(sim.heartbeat_ms + 3000);
}

/* A rollout goes on beside a dead node, and no value is lost. */
void restart_beside_a_dead_node(void) {
    sim.errors_until_ns = ALWAYS;
    sim_node_kill(&sim.nodes[3]);
    sim_world_run(3000);
    for (uint32_t i = 0; i < 4; i++) {
        sim.idle = true; /* the last owner of a key would leave its writes to a stand-in */
        sim_world_run(1000);
        restart(&sim.nodes[1 + i % 2]);
        sim_world_run(500);
        sim.errors_until_ns = in_ms(0);
        sim.idle = false;
        sim_world_run(1000);
    }
}

/* The majority of a partition writes and stops. The others then hear from those nodes. */
void stop_the_majority_of_a_split(void) {
    uint32_t majority = sim.factor / 2 + 1;

    use_default_timers();
    rolling_restart();
    settle();
    begin_overlap();
    cut_in_two((2u << majority) - 1);
    sim_world_run(3000);
    for (uint32_t i = 1; i <= majority; i++) {
        sim_node_stop(&sim.nodes[i]);
        sim_world_run(sim_below(500));
    }
    for (uint32_t i = 1; i <= majority; i++) {
        await(&sim.nodes[i], false);
        for (uint32_t other = majority + 1; other <= sim.factor; other++) {
            sim.cut[i][other] = false;
        }
        /* Its hellos get through, and no answer does. */
        start(&sim.nodes[i]);
        sim_world_run(sim_below(300));
        sim_node_kill(&sim.nodes[i]);
    }
    sim_world_run(3000);
}

/* The majority stops, but node 3 loses touch with node 2 only shortly before the stops, or not at
 * all. */
void stop_two_behind_one_cut_link(void) {
    uint32_t first = 1 + (uint32_t)sim_below(2);

    use_default_timers();
    rolling_restart();
    settle();
    begin_overlap();
    sim.cut[1][3] = sim.cut[3][1] = true;
    sim_world_run(1000 + sim_below(3000));
    sim.cut[2][3] = sim_chance(0.5);
    sim_world_run(sim_below(300));
    sim_node_stop(&sim.nodes[first]);
    sim_world_run(sim_below(300));
    sim_node_stop(&sim.nodes[3 - first]);
    sim_world_run(sim_below(300));
    sim.cut[2][3] = false;
    sim.cut[1][3] = sim_chance(0.5);
    await(&sim.nodes[1], false);
    await(&sim.nodes[2], false);
    sim.cut[1][3] = false;
    start(&sim.nodes[1]);
    sim_world_run(sim_below(300));
    sim_node_kill(&sim.nodes[1]);
    sim_world_run(3000);
}

/* Each may hear that the others have stopped, or that one has started again. None may take itself
 * for the last to have served. */
void restart_all_into_a_split(void) {
    use_default_timers();
    rolling_restart();
    settle();
    begin_overlap();
    if (sim_chance(0.3)) { /* a joining node has a vote too */
        start(&sim.nodes[0]);
        await(&sim.nodes[0], true);
        sim_node_kill(&sim.nodes[0]);
    }
    for (uint32_t i = 1; i <= 3; i++) {
        sim_node_stop(&sim.nodes[i]);
        sim_world_run(sim_below(sim_chance(0.7) ? 3 : 2000));
    }
    for (uint32_t i = 1; i <= 3; i++) {
        await(&sim.nodes[i], false);
    }
    cut_in_two(1u << (1 + sim_below(3)));
    for (uint32_t i = 1; i <= 3; i++) {
        start(&sim.nodes[i]);
        sim_world_run(sim_below(2) * 2000);
    }
    sim_world_run(8000);
}

/* Before the join of node 3 has ended, an owner crashes, may be forgotten, and returns. */
void forget_an_owner_while_joining(void) {
    begin_overlap();
    stop(&sim.nodes[2]);
    start(&sim.nodes[3]);
    await(&sim.nodes[3], true);
    crash(&sim.nodes[1]);
    sim_world_run(sim.heartbeat_ms + 3000);
    forget(&sim.nodes[1 + sim_below(2)]);
    sim_world_run(sim_below(3000));
    if (sim_chance(0.3)) {
        crash(&sim.nodes[3]);
        start(&sim.nodes[3]);
    }
    for (uint32_t i = 0; i < 2; i++) {
        sim_world_run(sim_below(sim_chance(0.5) ? 100 : 5000));
        start(pick(SIM_OFF, true));
    }
    sim_world_run(3000);
}

/* Node 1 writes alone, and node 2 starts when that is off. */
static void take_turns(uint64_t back_ms) {
    begin_overlap();
    stop(&sim.nodes[2]);
    sim_world_run(6000);
    stop(&sim.nodes[1]);
    sim_world_run(1000);
    sim.nodes[2].host->skew_ns -= (int64_t)(back_ms * SIM_MS);
    start(&sim.nodes[2]);
    sim_world_run(4000);
}

void take_turns_with_a_slow_clock(void) {
    sim.rising = true;
    sim.nodes[1].host->skew_ns += (int64_t)(60000 * SIM_MS);
    sim_world_run(2000);
    take_turns(0);
}

/* Node 2 cannot tell for how long it was off. */
void take_turns_with_a_clock_set_back(void) {
    take_turns(60000);
}

/* A cut holds up the hints that a stopping node hands over, until the cluster is at rest again. */
void hold_up_a_hint(void) {
    allow_outages();
    sim.overlap = true;
    sim.busy = true;
    cut_in_two(1u << 1);
    sim_world_run(6000);
    sim_node_stop(&sim.nodes[2]);
    sim_world_run(sim_below(60));
    cut_in_two(1u << 2);
    sim_world_run(7000);
    heal();
    await(&sim.nodes[2], false);
    start(&sim.nodes[2]);
    settle();
    allow_losses();
    sim.misses_until_ns = in_ms(1000);
    sim_world_run(7000);
}

/* Node 2 stops while it is filling, and writes past node 1 after it has handed its hints over. */
void stop_while_filling(void) {
    begin_overlap();
    stop(&sim.nodes[1]);
    stop(&sim.nodes[4]);
    sim_world_run(2000);
    sim.busy = true;
    forget(&sim.nodes[4]);
    for (unsigned ms = 0; ms < 1000; ms++) {
        sim_world_run(1);
        const struct oc_layout *l = sim.nodes[2].thread.layout;

        if (l->members[l->self].presence == OC_PRESENCE_FILLING) {
            break;
        }
    }
    sim.nodes[3].reply_delay_ns = sim_below(20) * SIM_MS;
    sim_node_stop(&sim.nodes[2]);
    sim_world_run(100 + sim_below(100));
    sim.busy = false;
    sim.idle = true;
    sim.nodes[3].reply_delay_ns = 0;
    await(&sim.nodes[2], false);
    start(&sim.nodes[1]);
    sim_world_run(2000);
    sim.idle = false;
    sim_world_run(2000);
}

/* An owner is cut off as a join ends. It returns as the stand-in for the keys that it has lost. */
void miss_the_end_of_a_join(void) {
    struct sim_node *joiner = &sim.nodes[0];
    uint32_t late = 0;

    begin_overlap();
    sim_world.max_delay_ns = 10 * SIM_MS;
    start(joiner);
    while (!joiner->owner) {
        sim_world_run(1);
    }
    for (uint32_t i = 1; i <= 3; i++) {
        late = sim.nodes[i].table.epoch < joiner->table.epoch ? 1u << i : late;
    }
    cut_in_two(late);
    sim_world_run(20000);
    stop(joiner);
    sim.idle = true;
    heal();
    sim_world_run(3000);
    sim.idle = false;
    sim_world_run(3000);
}
