/* One seed is one cluster's quarter of an hour: nodes start, crash, restart, leave, stop for longer
 * than every timeout; the network delays, loses, repeats, is cut in two, in one direction or again
 * and again; wall clocks differ and step; tokens are drawn from so few that they collide. Then a
 * calm. Promises: sim_swim_check.c. */
#include "sim_swim.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "sim_swim_int.h"

#define SMALL_MAX   16u
#define LARGE_MAX   40u
#define STORM_S     600u
#define LONG_S      1500u
#define CALM_MS     300000u
#define RINGS_S     90u /* after members agree, rings do */
#define FORGOTTEN_S 30u /* ... and after a dead node is forgotten */
#define QUIET_S     60u /* then traffic is looked at */
#define TOKEN_SPACE 2000u
#define AWAY_S      100u /* so long gone, whatever its clock says, others had its keys */
#define LOAD_MS     30000u
#define NOBODY      UINT32_MAX

void sim_tell(const struct run *r, const char *what, uint32_t a) {
    if (r->verbose) {
        printf("%8.1f  %s %u\n", (double)sim_world.now_ns / 1e9, what, a);
    }
}

uint32_t sim_running(void) {
    uint32_t n = 0;

    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        n += sim_runs(i) ? 1 : 0;
    }
    return n;
}

/* ---- what happens ---- */

static void set_clock(uint32_t i, int64_t skew_s) {
    sim_world.hosts[i].skew_ns = skew_s * (int64_t)OC_NS_PER_S;
}

/* On a fresh disk, and from so few that those of several nodes collide. */
static void give_tokens(struct run *r, struct sim_node *n) {
    uint32_t tokens[16];

    for (size_t i = 0; i < OC_ARRAY_LEN(tokens); i++) {
        tokens[i] = (uint32_t)oc_rng_below(&r->rng, r->token_space);
    }
    sim_node_new_disk(n);
    OC_CHECK(oc_tokens_save((struct oc_disk *)(uintptr_t)sim_disk_table(n->disk), tokens,
                            oc_ring_tokens_normalise(tokens, OC_ARRAY_LEN(tokens)), NULL) == 0);
}

void sim_start(struct run *r, uint32_t i) {
    size_t row = (size_t)i * sim_cluster.count;
    struct sim_node *n = &sim_cluster.nodes[i];

    sim_tell(r, "start", i);
    if (r->far == i) { /* nobody took what it said */
        r->far = NOBODY;
        r->own_s[i] = 0;
    }
    set_clock(i, (int64_t)oc_rng_below(&r->rng, 5) - 2);
    if (r->mixed) {
        n->plain = oc_rng_below(&r->rng, 2) == 0;
    }
    if (r->token_space > 0 && (!r->known[i] || oc_rng_below(&r->rng, 4) == 0)) {
        give_tokens(r, n);
    }
    r->known[i] = true;
    n->newest = r->gone_ns[i] != 0 && sim_older(r->gone_ns[i], AWAY_S) ? 1 : 0;
    sim_node_start(i);
    r->disturbed_ns[i] = sim_world.now_ns;
    r->gone_ns[i] = 0;
    r->told_left[i] = false;
    r->versions[i] = UINT64_MAX;
    memset(&r->seen[row], 0, sim_cluster.count * sizeof *r->seen);
    memset(&r->down_at[row], 0, sim_cluster.count * sizeof *r->down_at);
    memset(&r->wronged_ns[row], 0, sim_cluster.count * sizeof *r->wronged_ns);
}

static void cut_or_heal(struct run *r) {
    r->cut = !r->cut;
    sim_world.one_way = oc_rng_below(&r->rng, 3) == 0;
    sim_tell(r, !r->cut ? "heal" : sim_world.one_way ? "cut in one direction" : "cut", 0);
    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        sim_world.hosts[i].group = r->cut ? (uint32_t)oc_rng_below(&r->rng, 2) : 0;
    }
    r->cut_ns = sim_world.now_ns;
}

static bool paused(uint32_t i) {
    return sim_world.hosts[i].paused_until_ns > sim_world.now_ns;
}

/* What a node that stopped for long says afterwards is old to all. */
static void pause_node(struct run *r, uint32_t i) {
    uint64_t left_ms = (r->storm_end_ns - sim_world.now_ns) / OC_NS_PER_MS;
    uint64_t ms = 1000 * (1 + oc_rng_below(&r->rng, oc_rng_below(&r->rng, 3) == 0 ? 700 : 60));

    ms = ms < left_ms ? ms : left_ms;
    sim_tell(r, "pause", i);
    sim_node_pause(i, ms);
    r->disturbed_ns[i] = sim_world.hosts[i].paused_until_ns;
    if (r->cut_ns < r->disturbed_ns[i]) {
        r->cut_ns = r->disturbed_ns[i];
    }
    if (r->woke_ns < r->disturbed_ns[i]) {
        r->woke_ns = r->disturbed_ns[i];
    }
}

/* Both ways, by less than peers put up with; or one node's by up to 20 minutes, until its next
 * start or step: by so much that nobody takes its seconds. */
static void step_clock(struct run *r, uint32_t i) {
    int64_t by = (int64_t)oc_rng_below(&r->rng, 41) - 20;

    if (r->far == i || (r->far == NOBODY && oc_rng_below(&r->rng, 3) == 0)) {
        bool back = oc_rng_below(&r->rng, 2) == 0;

        by = r->far == i ? by : (int64_t)(161 + oc_rng_below(&r->rng, 1040)) * (back ? -1 : 1);
        r->far = r->far == i ? NOBODY : i;
    }
    sim_tell(r, r->far == i ? "far clock step" : "clock step", i);
    set_clock(i, by);
}

void sim_leave(struct run *r, uint32_t i) {
    r->told_left[i] = true;
    r->left_s[i] = oc_now_s(oc_membership_now(sim_cluster.nodes[i].m));
    sim_node_leave(i);
}

static void stop_node(struct run *r, uint32_t i, bool politely) {
    const struct sim_node *node = &sim_cluster.nodes[i];

    if (node->m == NULL || sim_running() <= 2 || paused(i)) {
        return;
    }
    if (!politely) {
        sim_tell(r, "crash", i);
        sim_node_kill(i, oc_rng_below(&r->rng, 4) == 0);
        r->gone_ns[i] = sim_world.now_ns + 1;
        return;
    }
    /* The last to leave together with the network cut would have nobody to tell, and nobody
     * believes one whose clock is minutes away. */
    if (r->far != i && node->m->life.phase == OC_LIFE_ACTIVE && !node->leaving && !r->cut &&
        sim_older(r->disturbed_ns[i], SETTLED_S / 3) && sim_older(r->cut_ns, SETTLED_S / 3)) {
        sim_tell(r, "leave", i);
        sim_leave(r, i);
    }
}

static void something(struct run *r) {
    uint32_t i = (uint32_t)oc_rng_below(&r->rng, sim_cluster.count);

    switch (oc_rng_below(&r->rng, 9)) {
    case 0:
        cut_or_heal(r);
        break;
    case 1:
        stop_node(r, i, false);
        break;
    case 2:
        stop_node(r, i, true);
        break;
    case 3:
        if (sim_runs(i) && !sim_cluster.nodes[i].leaving && !paused(i)) {
            pause_node(r, i);
        }
        break;
    case 4:
        step_clock(r, i);
        break;
    case 5:
        if (oc_rng_below(&r->rng, 4) == 0) {
            r->flap_until_ns = sim_world.now_ns + (10 + oc_rng_below(&r->rng, 60)) * OC_NS_PER_S;
        }
        break;
    default:
        if (!sim_runs(i)) {
            sim_start(r, i);
        }
        break;
    }
}

void sim_second(struct run *r) {
    sim_world_run(1000);
    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        if (r->gone_ns[i] == 0 && !sim_runs(i)) { /* its leave has ended */
            r->gone_ns[i] = sim_world.now_ns;
        }
    }
    sim_check_second(r);
}

/* ---- the calm ---- */

/* What gossip costs when nothing happens is bounded: packets by the gossip interval, bytes by how
 * often an entry is passed on. */
static void check_traffic(struct run *r) {
    struct sim_traffic before = sim_sent();
    uint32_t n = sim_running();
    double entry = 80.0 + 5.0 * (double)sim_cluster.tokens;
    double beats = (double)n * 1000.0 / (double)sim_cluster.heartbeat_ms;
    double most = beats * oc_swim_retransmits(4, n) * 1.2 * entry + 1500;

    for (uint32_t i = 0; i < QUIET_S && !r->failed; i++) {
        sim_second(r);
    }
    struct sim_traffic now = sim_sent();

    if (now.packets - before.packets > (uint64_t)n * QUIET_S * 20) {
        sim_fail(r, "too many packets at rest", n, 0);
    }
    if ((double)(now.bytes - before.bytes) > most * n * QUIET_S) {
        sim_fail(r, "too many bytes at rest", n, 0);
    }
}

static uint64_t count_forgotten(void) {
    uint64_t count = 0;

    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        count += sim_runs(i) ? sim_cluster.nodes[i].m->ring.stats.forgotten : 0;
    }
    return count;
}

/* A node that died before the calm may be forgotten during it. That changes the ring, and so does
 * a node that then takes back a token that it had lost to the dead one. */
static void wait_for_rings(struct run *r) {
    uint32_t until_s = RINGS_S;

    for (uint32_t s = 0; s < until_s && !r->failed; s++) {
        uint64_t forgotten = count_forgotten();

        sim_second(r);
        if (count_forgotten() != forgotten && s + FORGOTTEN_S > until_s) {
            until_s = s + FORGOTTEN_S;
        }
    }
}

static void calm(struct run *r) {
    r->lossy_ns = sim_world.loss > 0 ? sim_world.now_ns : 0;
    sim_world.loss = 0;
    r->flap_until_ns = 0;
    if (r->cut) {
        cut_or_heal(r);
    }
    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        set_clock(i, (int64_t)oc_rng_below(&r->rng, 5) - 2);
        if (i < 3 && !sim_runs(i)) { /* the seeds */
            sim_start(r, i);
        }
    }
    sim_tell(r, "calm", 0);
    if (sim_cluster_until(sim_members_agree, NULL, CALM_MS) == UINT64_MAX) {
        sim_fail(r, "members do not agree after the calm", 0, 0);
    }
    wait_for_rings(r);
    if (!r->failed) {
        sim_check_equal(r);
        sim_check_left(r);
        check_traffic(r);
    }
}

static void *zeros(size_t count, size_t size) {
    void *p = calloc(count, size);

    OC_CHECK(p != NULL);
    return p;
}

struct run *sim_run_new(uint64_t seed, uint32_t count, char *why, size_t why_len) {
    struct run *r = zeros(1, sizeof *r);
    size_t pairs;

    r->why = why;
    r->why_len = why_len;
    r->far = NOBODY;
    oc_rng_init(&r->rng, seed);
    if (count == 0) {
        count = oc_rng_below(&r->rng, 12) == 0
                    ? SMALL_MAX + (uint32_t)oc_rng_below(&r->rng, LARGE_MAX - SMALL_MAX + 1)
                    : 3 + (uint32_t)oc_rng_below(&r->rng, SMALL_MAX - 2);
    }
    pairs = (size_t)count * count;
    sim_cluster_init(count, oc_rng_next(&r->rng));
    r->disturbed_ns = zeros(count, sizeof *r->disturbed_ns);
    r->gone_ns = zeros(count, sizeof *r->gone_ns);
    r->versions = zeros(count, sizeof *r->versions);
    r->told_left = zeros(count, sizeof *r->told_left);
    r->left_s = zeros(count, sizeof *r->left_s);
    r->seen = zeros(pairs, sizeof *r->seen);
    r->down_at = zeros(pairs, sizeof *r->down_at);
    r->suspect_ns = zeros(pairs, sizeof *r->suspect_ns);
    r->wronged_ns = zeros(pairs, sizeof *r->wronged_ns);
    r->pictures = zeros(count, sizeof *r->pictures);
    r->known = zeros(count, sizeof *r->known);
    r->own_s = zeros(count, sizeof *r->own_s);
    r->own_state = zeros(count, sizeof *r->own_state);
    sim_cluster.user = r;
    sim_cluster.event = sim_on_event;
    sim_cluster.step = sim_on_step;
    return r;
}

void sim_run_free(struct run *r) {
    sim_cluster_done();
    free(r->disturbed_ns);
    free(r->gone_ns);
    free(r->versions);
    free(r->told_left);
    free(r->left_s);
    free(r->seen);
    free(r->down_at);
    free(r->suspect_ns);
    free(r->wronged_ns);
    free(r->pictures);
    free(r->known);
    free(r->own_s);
    free(r->own_state);
    free(r);
}

bool sim_swim_run_seed(uint64_t seed, bool verbose, char *why, size_t why_len) {
    struct run *r = sim_run_new(seed, 0, why, why_len);
    uint64_t storm_s = oc_rng_below(&r->rng, 8) == 0 ? LONG_S : STORM_S;
    uint64_t quiet_s = 30;

    r->verbose = verbose;
    r->token_space = TOKEN_SPACE;
    r->mixed = oc_rng_below(&r->rng, 4) == 0;
    sim_cluster.load_ms = oc_rng_below(&r->rng, LOAD_MS);
    sim_world.datagrams = oc_rng_below(&r->rng, 2) == 0;
    sim_world.loss = 0.05 * (double)oc_rng_below(&r->rng, 7);
    sim_world.dup = 0.02 * (double)oc_rng_below(&r->rng, 4);
    sim_world.max_delay_ns = OC_NS_PER_MS * (1 + oc_rng_below(&r->rng, 300));
    r->storm_end_ns = storm_s * OC_NS_PER_S;
    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        sim_start(r, i);
    }
    for (uint64_t s = 0; s < storm_s && !r->failed; s++) {
        sim_second(r);
        if (r->flap_until_ns > sim_world.now_ns && s % 3 == 0) {
            cut_or_heal(r);
        }
        if (--quiet_s == 0) {
            something(r);
            quiet_s = 1 + oc_rng_below(&r->rng, oc_rng_below(&r->rng, 4) == 0 ? 200 : 30);
        }
    }
    if (!r->failed) {
        calm(r);
    }
    bool ok = !r->failed;

    sim_run_free(r);
    return ok;
}
