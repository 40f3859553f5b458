/* The scripts in which nodes start apart from their cluster. */
#include "scenarios.h"

/* New nodes reach no seed, and serve as a cluster of their own. */
static void start_apart(bool two) {
    excuse_all();
    cut_in_two(1u << 0 | 1u << 7);
    start(&sim.nodes[0]);
    start(two ? &sim.nodes[7] : NULL);
    sim_world_run(8000);
    sim.idle = true;
    sim_world_run(sim_below(12000));
}

void merge_after_expiry(void) {
    sim.expires = true;
    start_apart(sim_chance(0.5));
}

/* The new node still has all that it wrote, also after a restart. */
void merge_without_gaps(void) {
    sim.evicts = sim.expires = sim.purges = false;
    start_apart(false);
    restart(&sim.nodes[0]);
    heal();
    settle();
    if ((sim.dropped & ~1u) != 0) {
        sim_fail(SIM_NO_MISS, "nodes have dropped their values without need");
    }
}

/* The cluster may lose only keys that the lone node has written, whatever became of the writes. */
void merge_a_lone_node(void) {
    struct sim_node *lone = &sim.nodes[0];

    sim.idle = sim.expires = true;
    sim_world_run(1000);
    cut_in_two(1u << 0);
    start(lone);
    await(lone, true);
    excuse_all();
    sim.idle = false;
    sim.busy = true;
    sim_world_run(2000);
    sim.idle = true;
    sim.busy = false;
    sim_world_run(12000);
    if (sim_chance(0.5)) {
        sim_node_kill(lone);
        start(lone);
    }
    for (uint32_t key = 0; key < SIM_HOT_KEYS; key++) {
        sim_note_loss(key, UINT64_MAX);
    }
    sim.misses_until_ns = in_ms(0);
}

/* The same for a group, of which only one node may have the cluster as its seed. */
void merge_a_stray_group(void) {
    struct sim_node *group[] = {&sim.nodes[0], &sim.nodes[7], &sim.nodes[6]};
    /* If the cluster lacks a seed too, the group must be the smaller one. */
    uint64_t size = sim.dead_seed ? 2 : 2 + sim_below(2);

    OC_CHECK(size <= OC_ARRAY_LEN(group));
    sim.idle = sim.expires = true;
    sim_world_run(5000);
    cut_in_two(1u << 0 | 1u << 6 | 1u << 7);
    for (uint32_t i = 0; i < size; i++) {
        start(group[i]);
        if (i > 0 && sim_chance(0.5)) {
            group[i]->seeds = 1u << 0;
        }
    }
    sim_world_run(3000);
    excuse_all();
    sim.idle = false;
    sim.busy = true;
    sim_world_run(1000);
    sim.idle = true;
    sim.busy = false;
    sim_world_run(12000);
    if (sim_chance(0.5)) {
        restart(group[sim_below(size)]);
    }
    for (uint32_t key = 0; key < SIM_HOT_KEYS; key++) {
        sim_note_loss(key, UINT64_MAX);
    }
    sim.misses_until_ns = in_ms(0);
}

/* The cluster is one node, which may have been restarting when the group looked for it. */
void merge_a_group_into_one_node(void) {
    sim.nodes[1].seeds = 0;
    merge_a_stray_group();
    if (sim_chance(0.5)) {
        sim_node_stop(&sim.nodes[1]);
        await(&sim.nodes[1], false);
        start(&sim.nodes[1]);
    }
}

/* The group is stopped to get the right seeds. One member may have joined before the next starts,
 * and the hellos that it sent as a stray may arrive after its new row. */
void restart_a_group_into_the_cluster(void) {
    struct sim_node *group[] = {&sim.nodes[0], &sim.nodes[7], &sim.nodes[6]};
    uint32_t size = 0;

    merge_a_stray_group();
    while (size < OC_ARRAY_LEN(group) && group[size]->state == SIM_RUNNING) {
        sim_node_stop(group[size]);
        await(group[size], false);
        size++;
    }
    heal();
    sim_world.max_delay_ns = (1 + sim_below(80)) * SIM_MS;
    uint64_t first = sim_below(size);

    for (uint32_t i = 0; i < size; i++) {
        start(group[(first + i) % size]);
        sim_world_run(sim_below(sim_chance(0.8) ? 500 : 40000));
    }
}

/* A cluster of two that lacks a seed too may lose its values to the group. */
void restart_a_group_into_two_nodes(void) {
    sim.overlap = sim.dead_seed;
    restart_a_group_into_the_cluster();
}

/* If the cluster lacks a seed too, it gets a third node, so that the group is the smaller one. */
void restart_a_smaller_group(void) {
    if (sim.dead_seed) {
        start(&sim.nodes[3]);
        settle();
    }
    restart_a_group_into_the_cluster();
}

/* A new node reaches the group, or the cluster, at most a moment before the other. */
void join_during_a_merge(void) {
    merge_a_stray_group();
    if (!sim.dead_seed && sim_chance(0.7)) {
        heal();
        cut_in_two(1u << 0 | 1u << 5 | 1u << 6 | 1u << 7);
    }
    start(&sim.nodes[5]);
    sim_world_run(sim_below(2) * sim_below(200));
}

/* Values may be lost, but none may be old once all have met. */
void merge_a_group_in_chaos(void) {
    sim.kind = SIM_CHAOS;
    sim.expires = sim.evicts = true;
    start_apart(true);
    sim.overlap = true;
    sim.idle = false;
    for (unsigned i = 0; i < 8; i++) {
        chaos_step();
    }
}

/* Node 0 may first hear of the larger side as members that the smaller side has removed. */
void merge_with_a_split_cluster(void) {
    sim.expires = true;
    start_apart(true);
    sim.overlap = true;
    sim_node_kill(&sim.nodes[7]);
    cut_in_two(1u << 1);
    sim.idle = false;
    sim_world_run(sim.remove_ms + 5000);
    sim.idle = true;
    sim_world_run(12000);
    heal();
    start(&sim.nodes[7]);
}

/* The cluster hears node 0 but cannot call it. So node 0 gets no rows, and goes on writing. */
void merge_one_way(void) {
    sim.hint_bytes = 1500; /* the new nodes give up their logs */
    sim.expires = true;
    start_apart(true);
    sim.overlap = true;
    heal();
    sim.nodes[0].link.name = SIM_NAME_WRONG;
    if (sim_chance(0.5)) {
        start(&sim.nodes[6]);
    }
    sim.idle = false;
    sim_world_run(2000 + sim_below(6000));
    sim.idle = true;
    sim_world_run(1000);
    for (uint32_t key = 0; key < sim.keys; key++) {
        sim_note_loss(key, sim_node_evict(&sim.nodes[0], key));
    }
}

/* Node 0's last writes are purges, which leave no entry. It restarts before it can be called. */
void purge_and_restart_in_a_one_way_merge(void) {
    sim.hint_bytes = 1500; /* the new nodes give up their logs */
    sim.expires = true;
    start_apart(true);
    sim.overlap = true;
    heal();
    sim.nodes[0].link.name = SIM_NAME_WRONG;
    sim_world_run(sim_below(3000));
    sim.hint_bytes = 1u << 20;
    start(&sim.nodes[6]);
    sim_world_run(2000);
    sim.idle = false;
    sim_world_run(2000 + sim_below(4000));
    sim.idle = true;
    sim_world_run(1000);
    purge_every_prefix(&sim.nodes[0]);
    sim_world_run(65000); /* until it has forgotten the purges themselves */
    sim_node_kill(&sim.nodes[0]);
    start(&sim.nodes[0]);
    if (sim_chance(0.5)) { /* again, from a rewritten journal */
        sim_world_run(1000);
        sim_node_kill(&sim.nodes[0]);
        start(&sim.nodes[0]);
    }
}

/* The others know its id, but not that it serves. */
void replace_a_disk_apart(void) {
    excuse_all();
    sim.overlap = true;
    sim.expires = true;
    sim_node_kill(&sim.nodes[1]);
    sim_node_erase(&sim.nodes[1]);
    cut_in_two(1u << 1);
    start(&sim.nodes[1]);
    sim_world_run(8000);
    sim.idle = true;
    sim_world_run(12000);
}

void replace_a_disk_at_factor_1(void) {
    sim.factor = 1;
    replace_a_disk_apart();
    sim.factor = 3;
    heal();
    settle();
    if (oc_replica_layout(sim.nodes[2].worker.replica)->factor != 3) {
        sim_fail(SIM_NO_MISS, "a lone node has lowered the factor");
    }
}

/* The members get the new node's row, but it gets none of theirs and loses one of them. */
void start_with_calls_one_way(void) {
    sim.idle = true;
    for (uint32_t i = 1; i <= 3; i++) {
        sim.blocked[i][0] = true;
    }
    sim.blocked[0][1] = true;
    start(&sim.nodes[0]);
    sim_world_run(8000);
    if (oc_replica_layout(sim.nodes[2].worker.replica)->factor != 3) {
        sim_fail(SIM_NO_MISS, "a node that reaches nobody has lowered the factor");
    }
}

/* Each node is forgotten by another, so that all may give way at once and no owner is left. */
void forget_in_a_circle(void) {
    excuse_all();
    sim.overlap = true;
    for (unsigned round = 0; round < 6; round++) {
        cut_in_two(1u << 1);
        cut_in_two(1u << 2);
        sim_world_run(2000);
        for (uint32_t i = 1; i <= 3; i++) {
            struct oc_span next = oc_span_str(sim.nodes[i % 3 + 1].id);

            OC_CHECK(oc_replica_forget(sim.nodes[i].replica, next) == 0);
        }
        sim_world_run(1000);
        heal();
        for (uint32_t i = 1; i <= 3; i++) {
            pause_node(&sim.nodes[i], 600); /* their hellos then cross */
        }
        settle();
    }
}

/* No value may be lost. */
void merge_an_unused_node(void) {
    sim.idle = true;
    cut_in_two(1u << 0);
    start(&sim.nodes[0]);
    sim_world_run(2000);
    restart(&sim.nodes[0]);
}
