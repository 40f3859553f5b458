/* Scripts in which node 1 is removed, and joins again without a complete split log. */
#include "scenarios.h"

static void restart_with_hint_bytes(uint64_t bytes) {
    sim.hint_bytes = bytes;
    excuse_all();
    for (uint32_t i = 1; i <= 3; i++) {
        restart(&sim.nodes[i]);
    }
    settle();
}

static void await_rejoin(void) {
    for (uint64_t end_ns = in_ms(30000); !sim.nodes[1].rejoined; sim_world_run(1)) {
        if (sim_world.now_ns > end_ns) {
            sim_fail(SIM_SETTLES, "n1 does not join again");
        }
    }
}

static void log_end_of_purge(void) {
    sim_log("the purge has ended");
}

void purge_every_prefix(struct sim_node *n) {
    for (uint32_t key = 0; key < SIM_PREFIXES; key++) {
        sim_send_purge(n, key, log_end_of_purge);
    }
}

/* Node 1 is cut off again just after it has dropped its table, so it knows only one owner. */
void purge_while_changing_sides(void) {
    restart_with_hint_bytes(1500);
    cut_in_two(1u << 1);
    sim_world_run(sim.remove_ms + 5000);
    heal();
    await_rejoin();
    sim.overlap = true;
    cut_in_two(1u << 1);
    sim_world_run(3000);
    sim.idle = true;
    purge_every_prefix(&sim.nodes[1]);
    sim_world_run(2000);
}

/* Node 1 writes past node 2, drops its values because the hints for it overflow, and is removed. */
void remove_the_only_writer(void) {
    restart_with_hint_bytes(1500);
    sim.cut[1][2] = sim.cut[2][1] = true;
    sim_world_run(10000);
    sim.overlap = true;
    sim_node_kill(&sim.nodes[1]);
    sim_world_run(5000);
    sim.idle = true;
    start(&sim.nodes[1]);
    sim_world_run(3000);
    pause_node(&sim.nodes[1], 8000);
    sim_world_run(3000);
    heal();
    forget(&sim.nodes[1]);
    sim_world_run(8000);
}

static void write_past_node_2_and_evict(void) {
    sim.purges = false;
    sim.cut[1][2] = sim.cut[2][1] = true;
    sim_world_run(2000);
    sim.busy = true;
    sim_world_run(12000);
    sim.busy = false;
    sim.idle = true;
    sim_world_run(2000);
    for (uint32_t key = 0; key < sim.keys; key++) {
        sim_note_loss(key, sim_node_evict(&sim.nodes[1], key));
    }
}

/* Node 1 writes past node 2 until it gives up its log. Only its hints remain of those writes, and
 * node 2 copies its old values to node 3. */
static void evict_and_remove_the_writer(void) {
    write_past_node_2_and_evict();
    sim.overlap = true;
    if (sim_chance(0.5)) {
        pause_node(&sim.nodes[1], 10000);
    } else {
        sim_node_kill(&sim.nodes[1]);
    }
    sim_world_run(3000);
    heal();
    forget(&sim.nodes[1]);
    sim_world_run(2000);
}

static void bring_back_the_writer(void) {
    if (sim_chance(0.5)) { /* the old values outlast the member that the hints are for */
        sim_node_kill(&sim.nodes[2]);
        sim_world_run(3000);
        forget(&sim.nodes[2]);
        sim_node_erase(&sim.nodes[2]);
    }
    if (sim.nodes[1].state == SIM_OFF) {
        start(&sim.nodes[1]);
    }
    await_rejoin();
    if (sim_chance(0.5)) { /* before or after the journal has the rejoin */
        sim_world_run(sim_below(10));
        sim_node_kill(&sim.nodes[1]);
        start(&sim.nodes[1]);
    }
}

void rejoin_with_overflowed_hints(void) {
    restart_with_hint_bytes(500);
    evict_and_remove_the_writer();
    bring_back_the_writer();
}

/* The hints of all keys fit, so the log is given up only for its turnover. */
void rejoin_with_hints_of_keys(void) {
    restart_with_hint_bytes(sim.keys * UINT64_C(80));
    evict_and_remove_the_writer();
    bring_back_the_writer();
    settle();
    if (sim.flushed) {
        sim_fail(SIM_NO_MISS, "nodes have dropped their values without need");
    }
}

/* Node 1 may hear of node 2's new disk, which deletes its hints, before it hears of its removal. */
void rejoin_beside_a_new_disk(void) {
    restart_with_hint_bytes(500);
    evict_and_remove_the_writer();
    sim_node_kill(&sim.nodes[2]);
    sim_node_erase(&sim.nodes[2]);
    start(&sim.nodes[2]);
    sim_world_run(3000);
    if (sim.nodes[1].state == SIM_OFF) {
        start(&sim.nodes[1]);
    }
    await_rejoin();
}

/* Node 1 removes node 2, and may crash, before it hears of its own removal. */
void rejoin_after_forgetting_a_node(void) {
    struct sim_node *n = &sim.nodes[1];

    restart_with_hint_bytes(500);
    evict_and_remove_the_writer();
    sim_node_kill(n);
    sim_node_kill(&sim.nodes[2]);
    sim_world_run(3000);
    forget(&sim.nodes[2]);
    cut_in_two(1u << 1);
    start(n);
    sim_world_run(5000);
    OC_CHECK(oc_replica_forget(n->replica, oc_span_str(sim.nodes[2].id)) == 0);
    sim_node_erase(&sim.nodes[2]);
    if (sim_chance(0.5)) {
        sim_node_kill(n);
        start(n);
    }
    heal();
    await_rejoin();
}

/* Node 1 has deleted its hints while it was a member, so its later removal needs no flush. */
void rejoin_long_after_a_new_disk(void) {
    restart_with_hint_bytes(500);
    sim_node_kill(&sim.nodes[2]);
    sim.busy = true;
    sim_world_run(8000);
    sim.busy = false;
    sim_node_erase(&sim.nodes[2]);
    start(&sim.nodes[2]);
    settle();
    sim.idle = true;
    sim_world_run(2000);
    sim_node_kill(&sim.nodes[1]);
    sim_world_run(3000);
    forget(&sim.nodes[1]);
    sim.flushed = false;
    start(&sim.nodes[1]);
    await_rejoin();
    settle();
    if (sim.flushed) {
        sim_fail(SIM_NO_MISS, "nodes have dropped their values without need");
    }
}

/* Node 1 removes node 2 while it still has node 3's lease, and crashes before node 3 hears of it.
 */
void rejoin_after_an_unheard_removal(void) {
    struct sim_node *writer = &sim.nodes[1];
    struct sim_node *skipped = &sim.nodes[2];

    restart_with_hint_bytes(sim_chance(0.5) ? 500 : 1u << 20);
    write_past_node_2_and_evict();
    sim.overlap = true;
    cut_in_two(1u << 1);
    OC_CHECK(oc_replica_forget(writer->replica, oc_span_str(skipped->id)) == 0);
    sim_world_run(50);
    sim_node_kill(writer);
    sim_world_run(16000); /* its last hello is given up */
    heal();
    forget(writer);
    sim_world_run(2000);
    sim_node_kill(skipped);
    sim_world_run(3000);
    forget(skipped);
    sim_node_erase(skipped);
    start(skipped);
    sim_world_run(3000);
    start(writer);
    await_rejoin();
}
