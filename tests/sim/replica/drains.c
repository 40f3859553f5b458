/* Scripts in which a drain meets a join or another drain. */
#include "scenarios.h"

void drain_while_joining(void) {
    start(&sim.nodes[0]);
    await(&sim.nodes[0], true);
    OC_CHECK(sim_node_drain(&sim.nodes[0]));
}

void join_while_draining(void) {
    start(&sim.nodes[0]);
    OC_CHECK(sim_node_drain(&sim.nodes[1]));
    await(&sim.nodes[1], false);
}

/* The second begins at about the moment at which the first ends. */
void drain_after_drain(void) {
    for (unsigned i = 0; i < 10; i++) {
        const struct oc_layout *l = oc_replica_layout(sim.nodes[1].worker.replica);

        OC_CHECK(sim_node_drain(&sim.nodes[1]));
        while (sim.nodes[1].state == SIM_LEAVING && l->self != OC_NO_MEMBER) {
            sim_world_run(1);
            l = sim.nodes[1].state == SIM_LEAVING ? oc_replica_layout(sim.nodes[1].worker.replica)
                                                  : l;
        }
        OC_CHECK(sim_node_drain(&sim.nodes[2]));
        for (uint32_t node = 1; node <= 2; node++) {
            await(&sim.nodes[node], false);
        }
        start(&sim.nodes[1]);
        start(&sim.nodes[2]);
        settle();
    }
}

/* A put is still open when its coordinator loses the key, and then becomes a party again. */
void drain_as_a_join_ends(void) {
    struct sim_node *n = &sim.nodes[3];

    for (unsigned i = 0; i < 10; i++) {
        sim.busy = true;
        start(n);
        while (!n->owner) {
            sim_world_run(1);
        }
        sim.busy = false;
        sim.idle = true;
        n->reply_delay_ns = 60 * SIM_MS; /* it refuses the writes of the old view */
        sim_world_run(1);
        n->reply_delay_ns = 0;
        sim_world_run(sim_below(40));
        OC_CHECK(sim_node_drain(n));
        await(n, false);
        settle();
        sim_check_replicas();
        sim.idle = false;
    }
}

void drain_as_a_join_ends_with_small_values(void) {
    sim.small_values = true;
    drain_as_a_join_ends();
}

/* A power loss takes the end of the drain from the journal, and leaves it in the vote file. */
void forget_a_drain(void) {
    struct sim_node *n = &sim.nodes[3];
    size_t journal_len = n->journal.len;

    OC_CHECK(sim_node_drain(n));
    await(n, false);
    n->journal.len = oc_min(n->journal.len, journal_len);
    n->went_back = true;
    start(n);
    settle();
}

/* Nodes decline most copies. Keys may miss, but no read may go back. */
void change_a_full_cache(void) {
    sim.declines = 0;
    sim.full = sim.overlap = true;
    rolling_restart();
    /* Clients may write every key before its copy is offered, so a round can lack declines. */
    for (uint32_t i = 0; i < 3 || (sim.declines == 0 && i < 60); i++) {
        struct sim_node *n = &sim.nodes[1 + i % 3];

        settle();
        OC_CHECK(sim_node_drain(n));
        await(n, false);
        start(n);
    }
    settle();
    OC_CHECK(sim.declines > 0);
    sim.full = false;
}
