/* What happens to the cluster in one seed, and which promises apply meanwhile. */
#include <stdio.h>

#include "scenarios.h"

#define FAULTS_MS         30000u
#define CHAOS_STEPS       20u /* at least, at the default timers */
#define DEFAULT_REMOVE_MS 600000u

uint64_t in_ms(uint64_t ms) {
    return sim_world.now_ns + ms * SIM_MS;
}

/* ---- the state of the cluster ---- */

static uint32_t count_in(enum sim_state state) {
    uint32_t count = 0;

    sim_nodes_each (n) {
        count += n->state == state && (state != SIM_OFF || n->disk != NULL);
    }
    return count;
}

/* A random node in this state, or NULL. SIM_OFF: one that has, or has not, been a member. */
struct sim_node *pick(enum sim_state state, bool member) {
    uint32_t first = (uint32_t)sim_below(SIM_NODES_MAX);

    for (uint32_t i = 0; i < SIM_NODES_MAX; i++) {
        struct sim_node *n = &sim.nodes[(first + i) % SIM_NODES_MAX];

        if (n->state == state && (n->disk != NULL) == member &&
            n->host->paused_until_ns <= sim_world.now_ns) {
            return n;
        }
    }
    return NULL;
}

/* What keeps the cluster from being at rest, or NULL. */
static const char *unrest(void) {
    static char text[96];
    uint64_t view = 0;

    sim_nodes_each (n) {
        const struct oc_layout *l =
            n->state != SIM_OFF ? oc_replica_layout(n->worker.replica) : NULL;
        struct oc_replica_status s;

        if (n->state == SIM_OFF) {
            continue;
        }
        oc_replica_status(n->replica, &s);
        const char *why = n->state != SIM_RUNNING             ? "has not left"
                          : !s.ready || !n->ready             ? "is not ready"
                          : !l->steady || l->fallback         ? "is not steady"
                          : l->count != count_in(SIM_RUNNING) ? "has other members"
                          : view != 0 && view != l->view      ? "has another view"
                          : s.hints > 0                       ? "has hints"
                          : sim.idle && s.pending_writes > 0  ? "has pending writes"
                          : sim.idle && n->requests > 0       ? "has requests"
                                                              : NULL;
        if (why != NULL) {
            (void)snprintf(text, sizeof text, "%s %s", n->id, why);
            return text;
        }
        view = l->view;
    }
    return NULL;
}

void settle(void) {
    uint64_t end_ns = in_ms(SETTLE_MS + (sim.remove_ms < SETTLE_MS ? sim.remove_ms : 0));

    do {
        sim_world_run(100);
        if (sim_world.now_ns > end_ns && unrest() != NULL) {
            sim_fail(SIM_SETTLES, "%s", unrest());
        }
    } while (unrest() != NULL);
    sim_log("the cluster is at rest");
}

void await(const struct sim_node *n, bool ready) {
    for (uint64_t end_ns = in_ms(SETTLE_MS); ready ? !n->ready : n->state != SIM_OFF;) {
        if (sim_world.now_ns > end_ns) {
            sim_fail(SIM_SETTLES, "%s %s", n->id, ready ? "is not ready" : "has not left");
        }
        sim_world_run(20);
    }
}

void allow_losses(void) {
    for (uint32_t key = 0; key < sim.keys; key++) {
        sim_note_loss(key, UINT64_MAX);
    }
}

static void log_end_of_purge(void) {
    sim_log("a purge has ended");
}

void purge_every_prefix(struct sim_node *n) {
    for (uint32_t key = 0; key < SIM_PREFIXES; key++) {
        sim_send_purge(n, key, log_end_of_purge);
    }
}

/* ---- planned changes ---- */

void start(struct sim_node *n) {
    if (n != NULL) {
        n->factor = sim.factor;
        sim_node_start(n);
    }
}

void restart(struct sim_node *n) {
    sim_node_stop(n);
    await(n, false);
    sim_world_run(sim_below(sim_chance(0.8) ? 2500 : 15000));
    start(n);
    await(n, true);
}

void rolling_restart(void) {
    sim_nodes_each (n) {
        if (n->state == SIM_RUNNING) {
            restart(n);
            sim_world_run(sim_chance(0.5) ? 3000 : sim_below(1000));
        }
    }
}

static void change_factor(void) {
    static const uint32_t factors[] = {1, 2, 3, 5};

    sim.factor = factors[sim_below(OC_ARRAY_LEN(factors))];
    rolling_restart();
}

/* Nodes that were drained lose their disk, or keep it and join again later. */
static void reuse_drained(void) {
    sim_nodes_each (n) {
        if (n->state == SIM_OFF && n->draining && sim_chance(0.5)) {
            sim_node_erase(n);
        }
        if (n->state == SIM_OFF && n->draining && n->disk != NULL) {
            start(n);
        }
        n->draining = n->draining && n->state != SIM_OFF;
    }
}

static uint32_t count_serving(void) {
    uint32_t count = 0;

    sim_nodes_each (n) {
        count += n->state == SIM_RUNNING && n->ready;
    }
    return count;
}

/* Those that serve and have finished their join. */
static uint32_t count_owners(void) {
    uint32_t count = 0;

    sim_nodes_each (n) {
        struct oc_replica_status s;

        if (n->state == SIM_RUNNING && n->ready) {
            oc_replica_status(n->replica, &s);
            count += s.role == OC_ROLE_FULL;
        }
    }
    return count;
}

/* It returns while a join or a drain goes on, so that they overlap with what follows. */
static void join_or_drain(void) {
    struct sim_node *n = pick(SIM_RUNNING, true);

    reuse_drained();
    if (sim_chance(0.5)) {
        start(pick(SIM_OFF, false));
    } else if (n != NULL && count_serving() > 1 + (sim.kind != SIM_GRACEFUL)) {
        (void)sim_node_drain(n); /* a refusal changes nothing */
    }
}

static void graceful_step(void) {
    struct sim_node *n = pick(SIM_RUNNING, true);
    uint64_t choice = sim_below(12);

    if (choice < 6 || count_serving() < 2) {
        join_or_drain();
    } else if (choice < 9) {
        restart(n);
    } else if (choice == 9) {
        sim_node_stop(n);
        await(n, false);
        start_out_of_touch_for(n, sim_below(12000));
        await(n, true);
    } else if (choice == 10) {
        rolling_restart();
    } else {
        settle();
        reuse_drained();
        settle();
        if (count_serving() > 1) {
            change_factor();
        }
    }
    sim_world_run(sim_below(sim_chance(0.5) ? 300 : 4000));
}

/* ---- faults ---- */

void crash(struct sim_node *n) {
    n->silent = sim_chance(0.3);
    if (sim_chance(0.5)) { /* in the middle of a write */
        sim_disk_die_at(n->disk, 1 + sim_below(3));
        for (unsigned i = 0; i < 300 && n->state != SIM_OFF; i++) {
            sim_world_run(1);
        }
    }
    sim_node_kill(n);
}

void pause_node(struct sim_node *n, uint64_t ms) {
    sim_log("%s pauses for %lu ms", n->id, ms);
    n->host->paused_until_ns = in_ms(ms);
}

void step_clock(void) {
    struct sim_node *n = &sim.nodes[sim_below(SIM_NODES_MAX)];
    int64_t limit_ms = sim_chance(0.5) ? 3000 : 3600000;

    n->host->skew_ns = ((int64_t)sim_below(2 * (uint64_t)limit_ms) - limit_ms) * (int64_t)SIM_MS;
    sim_log("%s's wall clock is off by %ld ms", n->id, n->host->skew_ns / (int64_t)SIM_MS);
}

void forget(const struct sim_node *gone) {
    struct sim_node *n = pick(SIM_RUNNING, true);

    if (n != NULL && oc_replica_forget(n->replica, oc_span_str(gone->id)) == 0) {
        sim_log("%s forgets %s", n->id, gone->id);
    }
}

static void maybe_go_back(struct sim_node *crashed) {
    if (sim_chance(0.25)) {
        sim_node_lose_power(crashed);
    } else if (crashed->snapshot != NULL && sim_chance(0.5)) {
        sim_node_restore(crashed);
    }
}

/* One node crashes or pauses, and returns or is replaced. */
static void outage_step(void) {
    bool mixed = sim.kind == SIM_MIXED;
    uint64_t ms = sim_below(sim_chance(0.5) ? 2000 : sim_chance(0.8) ? 8000 : 20000);

    settle(); /* earlier pauses can have made a node step aside, which is an outage too */
    if (mixed) {
        join_or_drain();
        sim_world_run(sim_below(sim_chance(0.5) ? 100 : 1000));
    }
    struct sim_node *n = pick(mixed && sim_chance(0.3) ? SIM_LEAVING : SIM_RUNNING, true);
    uint32_t owners = count_owners();
    bool copies = sim.factor > 1 && count_serving() > 1u + mixed && owners > 1;
    bool overflows = sim.hint_bytes < 1u << 20;

    if (n == NULL) {
        return;
    }
    sim.errors_until_ns = ALWAYS;
    sim.misses_until_ns = copies ? sim.misses_until_ns : ALWAYS;
    if (mixed && sim_chance(0.15)) {
        sim_log("%s cannot write", n->id);
        oc_replica_set_writable(n->replica, false);
    } else if (sim_chance(0.4)) {
        pause_node(n, ms);
    } else {
        crash(n);
        if (copies) {
            maybe_go_back(n);
        }
    }
    if (__builtin_popcount(n->table.voters) > 2 + mixed) {
        sim.errors_until_ns = in_ms(sim_failover_ms());
    }
    sim_world_run(ms / 2);
    if (sim_chance(0.3)) {
        step_clock();
    }
    sim_world_run(ms - ms / 2);
    if (n->state == SIM_OFF && mixed && copies && sim_chance(0.3)) {
        forget(n);
        sim_world_run(sim_below(3000));
        if (sim_chance(0.5)) {
            sim_node_erase(n); /* it returns with a new disk */
        }
    }
    if (n->state == SIM_OFF && __builtin_popcount(n->table.voters) > 2 + mixed && ms < 8000 &&
        sim_chance(0.3)) {
        start_out_of_touch_for(n, sim_below(6000));
    } else if (n->state == SIM_OFF) {
        start(n);
    } else {
        oc_replica_set_writable(n->replica, true);
    }
    settle();
    if (!copies && (mixed || overflows)) {
        allow_losses();
    }
    sim_nodes_each (other) {
        if (other->state == SIM_RUNNING && copies && sim_chance(0.3)) {
            sim_node_snapshot(other);
        }
    }
    sim_world_run(sim_below(2000));
    sim.errors_until_ns = sim.errors_until_ns == ALWAYS ? in_ms(0) : sim.errors_until_ns;
    sim.misses_until_ns = copies ? sim.misses_until_ns : in_ms(0);
}

void heal(void) {
    sim_log("the network heals");
    memset(sim.cut, 0, sizeof sim.cut);
    memset(sim.blocked, 0, sizeof sim.blocked);
    sim.loss = sim.late = 0;
    sim_nodes_each (n) {
        n->link = (struct sim_link){0};
    }
}

void cut_in_two(uint64_t side) {
    sim_log("the network is cut in two: %02lx", side);
    for (uint32_t a = 0; a < SIM_NODES_MAX; a++) {
        for (uint32_t b = 0; b < SIM_NODES_MAX; b++) {
            sim.cut[a][b] |= (side >> a & 1) != (side >> b & 1);
        }
    }
}

void break_network(void) {
    static const char *const shapes[] = {"in two", "one way", "for calls one way", "at random"};
    uint64_t shape = sim_below(6);
    uint64_t side = sim_below(1u << SIM_NODES_MAX);

    if (shape >= OC_ARRAY_LEN(shapes)) {
        sim.loss = 0.01 * (double)sim_below(15);
        sim.overlap = true; /* any number of nodes can go out in turn */
        sim.late = 0.01 * (double)sim_below(10);
        sim_log("calls are lost (%.2f) and late (%.2f)", sim.loss, sim.late);
        return;
    }
    if (shape == 0) {
        cut_in_two(side);
        return;
    }
    sim_log("the network is cut %s: %02lx", shapes[shape], side);
    for (uint32_t a = 0; a < SIM_NODES_MAX; a++) {
        for (uint32_t b = 0; b < SIM_NODES_MAX; b++) {
            bool across = (side >> a & 1) > (side >> b & 1);

            sim.blocked[a][b] |= shape == 2 && across;
            sim.cut[a][b] |= shape == 3 ? a != b && sim_chance(0.15) : shape == 1 && across;
        }
    }
}

/* Several faults in a row. */
static void partition_step(void) {
    sim.overlap = false;
    sim.misses_until_ns = sim.hint_bytes >= 1u << 20 ? in_ms(0) : ALWAYS;
    if (sim_chance(0.3)) {
        join_or_drain();
        sim_world_run(sim_below(300));
        sim.overlap = true;
    }
    for (uint64_t i = 1 + sim_below(3); i > 0; i--) {
        struct sim_node *n = pick(SIM_RUNNING, true);

        break_network();
        sim_world_run(sim_below(sim_chance(0.7) ? 3000 : 15000));
        if (n != NULL && n->state == SIM_RUNNING && sim_chance(0.3)) {
            sim.overlap = true;
            crash(n);
            sim_world_run(sim_below(1000));
            start(n);
        } else if (sim_chance(0.3)) {
            step_clock();
        }
        sim_world_run(sim_below(3000));
        if (i == 1 || sim_chance(0.7)) {
            heal();
        }
        if (i > 1) { /* The next fault leaves no time to recover. */
            sim.overlap = true;
        }
    }
    settle();
    if (sim.misses_until_ns == ALWAYS || sim.overlap) {
        allow_losses();
    }
}

/* Now and then members time out, or are removed. Clients pause in the middle of a long wait. */
static void wait_in_chaos(void) {
    if (sim_chance(0.5)) {
        sim_world_run(sim_below(500));
    } else if (sim_chance(0.9)) {
        sim_world_run(sim_below(5000));
    } else if (sim.remove_ms != DEFAULT_REMOVE_MS) {
        sim_world_run(sim_below(2 * sim.remove_ms));
    } else {
        sim_world_run(3000);
        sim.idle = true;
        sim_world_run(sim_chance(0.05) ? sim.remove_ms : sim_below(2 * sim.heartbeat_ms));
        sim.idle = false;
        sim_world_run(3000);
    }
}

static bool has_converged(void) {
    return sim_network_is_whole() && count_in(SIM_OFF) == 0 && unrest() == NULL;
}

static void check_if_at_rest(void) {
    if (!has_converged()) {
        return;
    }
    sim.idle = true;
    sim_world_run(200);
    if (has_converged()) { /* and no request from before is open */
        sim_log("the cluster has converged");
        sim_check_served();
    }
    sim.idle = false;
}

void chaos_step(void) {
    struct sim_node *n = pick(SIM_RUNNING, true);
    struct sim_node *off = pick(SIM_OFF, true);
    uint64_t choice = sim_below(15);

    if (choice < 3) {
        break_network();
    } else if (choice < 5) {
        heal();
    } else if (choice == 5) {
        join_or_drain();
    } else if (choice == 6) {
        step_clock();
    } else if (choice == 7 && off != NULL) {
        forget(off);
    } else if (choice == 14) {
        break_link(&sim.nodes[sim_below(SIM_NODES_MAX)]); /* it may run, or join later */
    } else if (choice < 11 || n == NULL) {
        if (off != NULL && sim_chance(0.3)) {
            break_link(off);
        }
        start(off);
    } else if (choice == 11) {
        pause_node(n, sim_below(sim_chance(0.8) ? 5000 : 40000));
    } else if (choice == 12) {
        crash(n);
        if (sim_chance(0.15)) {
            sim_node_lose_power(n);
        }
    } else {
        sim_node_stop(n);
    }
    wait_in_chaos();
    check_if_at_rest();
}

/* ---- one seed ---- */

void use_default_timers(void) {
    sim.heartbeat_ms = sim.replace_ms = sim.repair_ms = 60000;
    sim.remove_ms = DEFAULT_REMOVE_MS;
}

static void set_up(uint64_t seed, const struct script *script) {
    static const uint32_t factors[] = {1, 2, 3, 5};
    bool removes = (script->traits & REMOVES) != 0;
    bool has_room = (script->traits & HAS_ROOM) != 0;

    sim_world_init(SIM_NODES_MAX + 1, seed);
    sim_world.step = sim_node_step;
    sim_world.max_delay_ns = (sim_chance(0.5) ? 1 : 1 + sim_below(10)) * SIM_MS;
    sim.kind = script->run != NULL ? SIM_GRACEFUL : (enum sim_kind)(seed % SIM_KINDS);
    sim.factor =
        script->run != NULL ? script->factor : factors[seed / SIM_KINDS % OC_ARRAY_LEN(factors)];
    sim.zones = sim_chance(0.5) ? 0 : 2 + (uint32_t)sim_below(2);
    sim.keys = (uint32_t)(sim_chance(0.7) ? 20 + sim_below(80) : SIM_KEYS_MAX);
    sim.heartbeat_ms = sim.kind == SIM_PARTITIONS ? 30000 : 10000;
    sim.remove_ms = sim.kind == SIM_CHAOS || removes ? 30000 : 120000;
    sim.repair_ms = sim.kind == SIM_CHAOS ? 60000 : removes ? 0 : 20000;
    sim.replace_ms = 25000; /* longer than a restart or an outage */
    /* The other half has short timers, which bring many more removals. */
    if (sim.kind == SIM_CHAOS && seed / (SIM_KINDS * OC_ARRAY_LEN(factors)) % 2 == 0) {
        use_default_timers();
    }
    sim.hint_bytes =
        (sim.kind != SIM_GRACEFUL || removes) && sim_chance(removes ? 0.4 : 0.2) && !has_room
            ? 1500
            : 1u << 20;
    sim.bytes_per_second = sim_chance(0.5) ? 0 : 2u << 20;
    sim.evicts = sim_chance(0.3) && !has_room;
    sim.expires = sim_chance(0.5);
    sim.purges = sim_chance(0.5) || script->run != NULL;
    sim_nodes_each (n) {
        n->index = (uint32_t)(n - sim.nodes);
        n->host = &sim_world.hosts[n->index];
        n->host->drift_percent = seed % 3 == 0 ? (int)sim_below(3) * 5 - 5 : 0;
        (void)snprintf(n->id, sizeof n->id, "n%u", n->index % 10);
        if (sim.zones != 0) {
            (void)snprintf(n->zone, sizeof n->zone, "z%u", n->index % sim.zones % 10);
        }
        n->token_count = 1 + (uint32_t)sim_below(OC_ARRAY_LEN(n->tokens));
        for (uint32_t i = 0; i < n->token_count; i++) {
            n->tokens[i] = (uint32_t)oc_rng_next(&sim_world.rng);
        }
    }
    sim_model_init();
    uint32_t count = 1 + (uint32_t)sim_below(sim_chance(0.8) ? 5 : SIM_NODES_MAX);
    uint32_t founders = script->run != NULL ? (2u << script->nodes) - 2 : 0;

    while (script->run == NULL && (uint32_t)__builtin_popcount(founders) < count) {
        founders |= 1u << sim_below(SIM_NODES_MAX);
    }
    /* All name each other, or the first has no seeds. */
    bool together = sim_chance(0.7);

    sim_nodes_each (n) {
        if ((founders >> n->index & 1) != 0) {
            n->seeds = together ? founders & ~(1u << n->index) : 0;
            start(n);
        }
    }
}

/* Not those of a new view, which a failed call can still cause. */
static uint64_t count_layouts(void) {
    uint64_t count = 0;

    sim_nodes_each (n) {
        struct oc_replica_status s;

        if (n->state != SIM_OFF) {
            oc_replica_status(n->replica, &s);
            count += oc_replica_layout(n->worker.replica)->generation - s.view_changes;
        }
    }
    return count;
}

/* Each node greets each other one four times a second; the rest is for repair. The cluster is not
 * at rest while hints that a partition has held up still arrive. */
static void check_traffic(void) {
    do {
        uint64_t before = sim.messages;

        sim.late_packets = 0;
        sim_world_run(2000);
        if (sim.messages - before <= 1500) {
            return;
        }
    } while (sim.late_packets > 0);
    sim_fail(SIM_TRAFFIC, "more than 1500 calls and wake-ups in 2 s at rest");
}

/* A time does not count if a hint that a partition has held up arrives in it. */
static void check_layouts(void) {
    do {
        uint64_t before = count_layouts();

        sim.late_packets = 0;
        sim_world_run(2000);
        if (count_layouts() == before) {
            return;
        }
    } while (sim.late_packets > 0);
    sim_fail(SIM_TRAFFIC, "requests have changed a layout");
}

/* Time to remove leftovers. It begins anew if a hint that a partition has held up ends the rest. */
static void await_cleanup(void) {
    for (;;) {
        sim.late_packets = 0;
        sim_world_run(3000);
        if (sim.late_packets == 0 || unrest() == NULL) {
            return;
        }
        settle();
    }
}

/* Misses and failed requests may outlast overlapping faults, but a cluster in which they never end
 * is stuck. `counted` is their number when the clients resumed. */
static void check_service(uint64_t counted) {
    uint64_t end_ns = in_ms(SETTLE_MS);

    while (sim.overlap_misses + sim.overlap_errors > counted) {
        if (sim_world.now_ns > end_ns) {
            sim_fail(SIM_SETTLES, "requests keep failing, or new values keep missing");
        }
        counted = sim.overlap_misses + sim.overlap_errors;
        allow_losses();
        sim_world_run(SIM_DEADLINE_MS);
    }
}

/* Everything is repaired. Then the replicas must agree, and all promises hold again. */
static void check_recovery(void) {
    heal();
    sim.idle = true;
    for (uint64_t end_ns = in_ms(SETTLE_MS);
         sim_world.now_ns < end_ns &&
         (unrest() != NULL || (sim.kind == SIM_CHAOS && count_in(SIM_OFF) > 0));) {
        reuse_drained();
        start(pick(SIM_OFF, true));
        sim_world_run(500);
    }
    settle();
    sim_check_served();
    await_cleanup();
    if (sim.misses_until_ns == ALWAYS || sim.overlap) {
        allow_losses();
    }
    sim_check_replicas();
    check_traffic();
    sim.misses_until_ns = sim.errors_until_ns = in_ms(0);
    sim.idle = false;
    uint64_t counted = sim.overlap_misses + sim.overlap_errors;

    check_layouts();
    check_service(counted);
}

void sim_run(uint64_t seed, const struct script *script) {
    static void (*const steps[])(void) = {graceful_step, outage_step, outage_step, partition_step,
                                          chaos_step};

    set_up(seed, script);
    sim_log("kind %d, %u zones, %u keys", (int)sim.kind, sim.zones, sim.keys);
    settle();
    sim_world_run(2000);
    if (sim.kind >= SIM_PARTITIONS) {
        allow_outages();
    }
    sim.overlap = sim.kind == SIM_CHAOS;
    if (script->run != NULL) {
        script->run();
    }
    uint64_t end_ns = in_ms(FAULTS_MS);
    uint32_t least = sim.remove_ms == DEFAULT_REMOVE_MS ? CHAOS_STEPS : 0;

    for (uint32_t i = 0; script->run == NULL && (sim_world.now_ns < end_ns || i < least); i++) {
        steps[sim.kind]();
    }
    check_recovery();
    sim_log("%lu reads, %lu writes, %lu misses, %lu errors, %lu messages", sim.reads, sim.writes,
            sim.misses, sim.errors, sim.messages);
    sim_add_totals();
    sim_nodes_each (n) {
        sim_node_kill(n);
        sim_node_erase(n);
    }
    sim_model_done();
    sim_world_done();
}
