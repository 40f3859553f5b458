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

/* Two of three members then run with their disks. */
void crash_during_a_restart(void) {
    uint32_t lost = 1 + (uint32_t)sim_below(2);

    begin_overlap();
    stop(&sim.nodes[3]);
    sim_node_kill(&sim.nodes[lost]);
    sim_world_run(2000);
    start(&sim.nodes[3]);
    sim_world_run(8000);
    expect_service(&sim.nodes[3], true);
    start(&sim.nodes[lost]);
}

/* Three nodes are left, and the votes of those that have gone must not outweigh two of them. */
void crash_after_a_scale_in(void) {
    uint32_t count = (uint32_t)__builtin_popcount(sim.nodes[1].table.up);

    begin_overlap();
    for (uint32_t i = count; i > 3; i--) {
        stop(&sim.nodes[i]);
    }
    sim_node_kill(&sim.nodes[1]);
    sim_world_run(8000);
    expect_service(&sim.nodes[3], true);
    start(&sim.nodes[1]);
    for (uint32_t i = count; i > 3; i--) {
        start(&sim.nodes[i]);
    }
}

/* A majority of the nodes, or all, lose their disks. They may have served without the others. */
void return_with_empty_disks(void) {
    uint32_t members = sim.nodes[1].table.up;
    uint32_t count = (uint32_t)__builtin_popcount(members);
    uint32_t lost = (count + 1) / 2;

    begin_overlap();
    if (sim_chance(0.5)) {
        cut_in_two((2u << lost) - 2);
        sim_world_run(6000);
    }
    for (uint32_t i = 1; i <= lost; i++) {
        sim_node_kill(&sim.nodes[i]);
        sim_node_erase(&sim.nodes[i]);
    }
    heal();
    for (uint32_t i = 1; i <= lost; i++) {
        sim_world_run(sim_below(4000));
        start(&sim.nodes[i]);
    }
    sim_world_run(20000);
    expect_service(&sim.nodes[count], true);
}

/* The first holders of their ids may still serve behind a partition. */
void return_empty_under_reused_ids(void) {
    begin_overlap();
    sim.ids_may_repeat = true;
    for (uint32_t i = 1; i <= 2; i++) {
        sim_node_kill(&sim.nodes[i]);
        sim_node_erase(&sim.nodes[i]);
        start(&sim.nodes[i]);
    }
    sim_world_run(sim.heartbeat_ms + 10000);
    expect_service(&sim.nodes[3], false);
    OC_CHECK(oc_replica_recover(sim.nodes[3].replica, false) == 0);
}

/* Node 3 is cut off, and node 4 is left with the only vote. So those two must not both serve. */
void lose_the_disks_of_former_voters(void) {
    begin_overlap();
    stop(&sim.nodes[4]);
    sim_world_run(sim.heartbeat_ms + 2000);
    cut_in_two(1u << 3);
    start(&sim.nodes[4]);
    await(&sim.nodes[4], true);
    sim_world_run(sim.heartbeat_ms + 2000);
    stop(&sim.nodes[1]);
    stop(&sim.nodes[2]);
    heal();
    cut_in_two(1u << 4);
    for (uint32_t i = 1; i <= 2; i++) {
        sim_node_erase(&sim.nodes[i]);
        start(&sim.nodes[i]);
        sim.nodes[i].seeds = 1u << 3; /* so only the table names node 4 */
    }
    sim_world_run(20000);
    expect_service(&sim.nodes[4], true);
    expect_service(&sim.nodes[3], false);
}

/* Node 3 is cut off while nodes 4 and 5 take over. Only the emptied nodes' seeds name them. */
void lose_the_disks_beside_new_nodes(void) {
    begin_overlap();
    cut_in_two(1u << 3);
    for (uint32_t i = 4; i <= 5; i++) {
        start(&sim.nodes[i]);
        await(&sim.nodes[i], true);
    }
    sim_world_run(sim.heartbeat_ms + 2000);
    stop(&sim.nodes[1]);
    stop(&sim.nodes[2]);
    heal();
    cut_in_two(1u << 4 | 1u << 5);
    for (uint32_t i = 1; i <= 2; i++) {
        sim_node_erase(&sim.nodes[i]);
        start(&sim.nodes[i]);
    }
    sim_world_run(sim.heartbeat_ms + 20000);
    expect_service(&sim.nodes[4], true);
    expect_service(&sim.nodes[3], false);
}

/* Node 2 may have helped node 1 to choose a table, so it must not help node 3 to choose another. */
void start_with_a_damaged_vote(void) {
    begin_overlap();
    sim_node_kill(&sim.nodes[1]);
    sim_node_kill(&sim.nodes[2]);
    sim.nodes[2].vote_damaged = sim.nodes[2].votes_lost = true;
    start(&sim.nodes[2]);
    sim_world_run(10000);
    expect_service(&sim.nodes[3], false);
    start(&sim.nodes[1]);
}

/* The node that stopped last never returns. It took no writes, which only the operator knows. */
void recover_with_the_values(void) {
    sim.idle = true;
    sim_world_run(1000);
    for (uint32_t i = 3; i >= 1; i--) {
        stop(&sim.nodes[i]);
    }
    sim_node_erase(&sim.nodes[1]);
    start(&sim.nodes[2]);
    start(&sim.nodes[3]);
    sim_world_run(8000);
    OC_CHECK(oc_replica_recover(sim.nodes[2 + sim_below(2)].replica, true) == 0);
    settle();
    sim.idle = false;
    sim_world_run(3000);
}

/* A failover takes one sync longer, whatever that takes. */
void fail_over_on_slow_disks(void) {
    uint64_t sync_ms = sim_chance(0.5) ? 3000 : 7000;
    bool everywhere = sim_chance(0.5);

    for (uint32_t i = 1; i <= (everywhere ? 3u : 1u); i++) {
        sim.nodes[i].sync_delay_ns = sync_ms * SIM_MS;
    }
    sim.errors_until_ns = in_ms(sync_ms * 11 / 10 + sim_failover_ms());
    sim_node_kill(&sim.nodes[3]);
    sim_world_run(sync_ms * 11 / 10 + sim_failover_ms());
    expect_service(&sim.nodes[2], true);
    sim.idle = true;
    sim_world_run(SIM_DEADLINE_MS);
    start(&sim.nodes[3]);
    await(&sim.nodes[3], true);
    sim_nodes_each (n) {
        n->sync_delay_ns = 0;
    }
    settle();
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
    OC_CHECK(oc_replica_recover(survivor->replica, false) == 0);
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

/* A new cluster waits for node 3. Meanwhile node 4 replaces node 2, also among the seeds. */
void replace_a_founder(void) {
    sim.idle = true;
    sim_world_run(1000);
    allow_losses();
    sim_node_kill(&sim.nodes[1]);
    sim_node_erase(&sim.nodes[1]);
    sim.nodes[1].seeds = 1u << 2 | 1u << 3;
    sim.nodes[2].seeds = 1u << 1 | 1u << 3;
    start(&sim.nodes[1]);
    start(&sim.nodes[2]);
    sim_world_run(8000);
    sim_node_kill(&sim.nodes[2]);
    sim_node_erase(&sim.nodes[2]);
    sim.nodes[1].seeds = 1u << 3 | 1u << 4;
    sim.nodes[3].seeds = 1u << 4;
    start(&sim.nodes[3]);
    start(&sim.nodes[4]);
    settle();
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
