/* The scripts in which the cluster forms, shrinks or replaces its nodes, and so moves its votes. */
#include "scenarios.h"

static void stop(struct sim_node *n) {
    sim_node_stop(n);
    await(n, false);
}

static void expect_service(struct sim_node *n, bool serves) {
    if ((oc_replica_route_all(&n->thread) == OC_WAY_HERE) != serves) {
        sim_fail(serves ? SIM_NO_ERROR : SIM_NOT_OLDER, "%s %s", n->id,
                 serves ? "does not serve" : "serves");
    }
}

/* Nobody is forgotten, and no request fails. */
void scale_down_to_one(void) {
    sim.misses_until_ns = ALWAYS;
    for (unsigned left = 5; left > 1; left--) {
        stop(pick(SIM_RUNNING, true));
        sim_world_run(sim_below(2000));
    }
    sim_world_run(3000);
    expect_service(pick(SIM_RUNNING, true), true);
}

static void replace_every_node(bool crashes) {
    for (uint32_t i = 1; i <= 3; i++) {
        if (crashes) {
            sim.errors_until_ns = in_ms(sim_failover_ms());
            sim_node_kill(&sim.nodes[i]);
        } else {
            stop(&sim.nodes[i]);
        }
        sim_node_erase(&sim.nodes[i]);
        sim_world_run(sim_failover_ms());
        start(&sim.nodes[sim_chance(0.5) ? i : i + 3]);
        settle();
    }
}

void replace_every_node_gracefully(void) {
    replace_every_node(false);
}

void replace_every_node_after_a_crash(void) {
    replace_every_node(true);
}

void recover_on_a_survivor(void) {
    struct sim_node *survivor = &sim.nodes[1 + sim_below(3)];

    begin_overlap();
    sim_nodes_each (n) {
        if (n != survivor) {
            sim_node_kill(n);
        }
    }
    sim_world_run(8000);
    expect_service(survivor, false);
    OC_CHECK(oc_replica_recover(survivor->replica) == 0);
    sim_world_run(8000);
    expect_service(survivor, true);
    /* One of them was not lost after all. */
    start(pick(SIM_OFF, true));
    sim_world_run(8000);
}

/* The majority serves all its values without the last node, and drops none at its removal. */
void return_late_after_a_full_stop(void) {
    sim.idle = true;
    sim_world_run(1000);
    sim.errors_until_ns = ALWAYS;
    for (uint32_t i = 1; i <= 3; i++) {
        sim_node_stop(&sim.nodes[i]);
    }
    for (uint32_t i = 1; i <= 3; i++) {
        await(&sim.nodes[i], false);
    }
    uint32_t late = 1 + (uint32_t)sim_below(3);

    for (uint32_t i = 1; i <= 3; i++) {
        if (i != late) {
            start(&sim.nodes[i]);
        }
    }
    sim_world_run(sim.remove_ms + 10000);
    sim.idle = false;
    sim_world_run(3000);
    start(&sim.nodes[late]);
}

/* New nodes that reach each other, but not all their seeds, must not found a second cluster. */
void start_without_the_seeds(void) {
    cut_in_two(1u << 0 | 1u << 4 | 1u << 5);
    start(&sim.nodes[0]);
    start(&sim.nodes[4]);
    start(&sim.nodes[5]);
    sim_world_run(40000);
    expect_service(&sim.nodes[0], false);
    expect_service(&sim.nodes[4], false);
}

/* The majority changes its members and its keys' owners, while the others wait past their removal.
 */
void partition_for_long(void) {
    begin_overlap();
    sim.evicts = sim.expires = true;
    cut_in_two(sim_below(1u << SIM_NODES_MAX));
    for (uint64_t end_ns = in_ms(sim.remove_ms + sim_below(sim.remove_ms));
         sim_world.now_ns < end_ns; sim_world_run(sim_below(15000))) {
        struct sim_node *n = pick(SIM_RUNNING, true);

        if (sim_chance(0.2)) {
            crash(n);
            start(n);
        } else if (sim_chance(0.15)) {
            start(pick(SIM_OFF, false));
        } else if (n->index > 2 && sim_chance(0.15)) {
            (void)sim_node_drain(n); /* a refusal changes nothing */
        }
    }
}

/* Each shape stays for longer than a failover. */
void partition_in_every_shape(void) {
    allow_outages();
    for (unsigned i = 0; i < 4; i++) {
        break_network();
        sim_world_run(sim_failover_ms() + SIM_DEADLINE_MS + 2000);
        heal();
        settle();
        sim_world_run(3000);
    }
}
