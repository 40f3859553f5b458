/* The scripts in which a starting node cannot talk to the others, while gossip passes. */
#include "scenarios.h"

enum { OLD_TOKEN, NEW_TOKEN };

static void stop(struct sim_node *n) {
    sim_node_stop(n);
    await(n, false);
}

static void expect_unready(const struct sim_node *n) {
    if (n->ready) {
        sim_fail(SIM_NOT_OLDER, "%s is ready beside nodes that it cannot talk to", n->id);
    }
}

void break_link(struct sim_node *n) {
    uint64_t choice = sim_below(5);

    n->link = (struct sim_link){0};
    if (choice == 0) {
        n->link.name = SIM_NAME_UNKNOWN;
    } else if (choice == 1) {
        n->link.name = SIM_NAME_WRONG;
    } else {
        n->link.shows = choice == 2 ? OLD_TOKEN : NEW_TOKEN;
        n->link.accepts = choice == 3 ? OLD_TOKEN : NEW_TOKEN;
    }
    sim_log("%s has name state %d, shows token %u and accepts %u", n->id, (int)n->link.name,
            n->link.shows, n->link.accepts);
}

static void repair(struct sim_node *n) {
    if (n->state != SIM_OFF && n->link.name == SIM_NAME_RIGHT && sim_chance(0.5)) {
        stop(n);
    }
    sim_log("%s's calls pass again", n->id);
    n->link = (struct sim_link){0};
    if (n->state == SIM_OFF) {
        start(n);
    }
}

void start_out_of_touch_for(struct sim_node *n, uint64_t ms) {
    break_link(n);
    start(n);
    sim_world_run(ms);
    expect_unready(n);
    repair(n);
}

void scale_up_out_of_touch(void) {
    start_out_of_touch_for(&sim.nodes[0], sim_below(sim.remove_ms * 3 / 2));
}

void restart_out_of_touch_until_removed(void) {
    stop(&sim.nodes[1]);
    start_out_of_touch_for(&sim.nodes[1], sim.remove_ms + 5000);
    settle();
}

/* Most nodes get the new token, while node 1 still serves. Then the change is undone or ends. */
void replace_the_token_by_force(void) {
    struct sim_link changed = {.shows = NEW_TOKEN, .accepts = NEW_TOKEN};

    sim.misses_until_ns = ALWAYS;
    for (uint32_t i = 3; i >= 2; i--) {
        stop(&sim.nodes[i]);
        sim.nodes[i].link = changed;
        start(&sim.nodes[i]);
        sim_world_run(sim_below(2 * sim.heartbeat_ms));
    }
    expect_unready(&sim.nodes[2]);
    expect_unready(&sim.nodes[3]);
    if (sim_chance(0.5)) {
        for (uint32_t i = 3; i >= 2; i--) {
            repair(&sim.nodes[i]);
            await(&sim.nodes[i], true);
        }
        return;
    }
    sim.errors_until_ns = ALWAYS;
    sim.overlap = true;
    stop(&sim.nodes[1]);
    sim.nodes[1].link = changed;
    start(&sim.nodes[1]);
}

/* Node 3 runs throughout node 1's absence, but has missed the writes too. */
void return_beside_a_held_node(void) {
    begin_overlap();
    stop(&sim.nodes[3]);
    sim.nodes[3].link.name = SIM_NAME_WRONG;
    start(&sim.nodes[3]);
    sim_world_run(4000);
    stop(&sim.nodes[1]);
    sim_world_run(3000);
    sim_node_kill(&sim.nodes[2]);
    sim.nodes[3].link.name = SIM_NAME_RIGHT;
    start(&sim.nodes[1]);
    sim_world_run(sim.heartbeat_ms + 3000);
}

/* Nodes 2 and 3 have given up their votes, and node 1 cannot call them. */
void restart_behind_a_firewall(void) {
    sim.misses_until_ns = ALWAYS;
    for (uint32_t i = 2; i <= 3; i++) {
        stop(&sim.nodes[i]);
    }
    sim_world_run(2000);
    sim.overlap = true;
    for (uint32_t i = 2; i <= 3; i++) {
        sim.blocked[1][i] = true;
        start(&sim.nodes[i]);
    }
    sim_world_run(15000);
    expect_unready(&sim.nodes[2]);
}
