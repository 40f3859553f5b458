/* Processes of the simulated cluster: start, end, and what they are told. */
#include "sim_cluster.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "core/codec/dskit.h"
#include "core/ring/kv.h"

#define DISK_BYTES   (1u << 20)
#define ROUTER_EVERY 16u

struct sim_cluster sim_cluster;

struct oc_span sim_name(uint32_t i, char text[16]) {
    return oc_span(text, (size_t)snprintf(text, 16, "node%02u", i));
}

/* ---- what the driver asks of the machines ---- */

struct oc_swim *__real_oc_swim_new(const struct oc_swim_config *cfg, struct oc_now now);
struct oc_swim *__wrap_oc_swim_new(const struct oc_swim_config *cfg, struct oc_now now);
const struct oc_swim_effect *__real_oc_swim_next(struct oc_swim *s);
const struct oc_swim_effect *__wrap_oc_swim_next(struct oc_swim *s);
int __real_oc_ring_kv_merge(struct oc_ring *r, struct oc_span message, struct oc_now now);
int __wrap_oc_ring_kv_merge(struct oc_ring *r, struct oc_span message, struct oc_now now);
struct oc_ring_snapshot *__real_oc_ring_snapshot(const struct oc_ring *r,
                                                 const struct oc_ring_snapshot_config *cfg,
                                                 struct oc_ring_snapshot *prev, struct oc_now now);
struct oc_ring_snapshot *__wrap_oc_ring_snapshot(const struct oc_ring *r,
                                                 const struct oc_ring_snapshot_config *cfg,
                                                 struct oc_ring_snapshot *prev, struct oc_now now);

static struct sim_node *current(void) {
    return &sim_cluster.nodes[sim_world.current->index];
}

struct oc_swim *__wrap_oc_swim_new(const struct oc_swim_config *cfg, struct oc_now now) {
    struct oc_swim_config c = *cfg;

    if (current()->plain) {
        c.meta = OC_SPAN_EMPTY;
        c.cluster = 0;
    }
    if (sim_cluster.tweak != NULL) {
        sim_cluster.tweak(&c);
    }
    return __real_oc_swim_new(&c, now);
}

const struct oc_swim_effect *__wrap_oc_swim_next(struct oc_swim *s) {
    const struct oc_swim_effect *e = __real_oc_swim_next(s);

    if (e != NULL && e->name.len > 0 && sim_cluster.event != NULL) {
        sim_cluster.event(sim_world.current->index, e);
    }
    return e;
}

int __wrap_oc_ring_kv_merge(struct oc_ring *r, struct oc_span message, struct oc_now now) {
    struct oc_dskit_pair pair;

    OC_CHECK(oc_dskit_pair_decode(message, &pair) == 0);
    if (current()->plain && !oc_span_equal(pair.codec, OC_SPAN_LIT("ringDesc"))) {
        return 0;
    }
    return __real_oc_ring_kv_merge(r, message, now);
}

/* The members alone, which is all that the driver acts on. */
static struct oc_ring_snapshot *without_tokens(const struct oc_ring *r,
                                               const struct oc_ring_snapshot_config *cfg,
                                               struct oc_ring_snapshot *prev, struct oc_now now) {
    struct oc_ring_node *entries = calloc(r->count + 1, sizeof *entries);
    struct oc_ring bare = *r;

    bare.nodes = calloc(r->count + 1, sizeof *bare.nodes);
    OC_CHECK(entries != NULL && bare.nodes != NULL);
    for (uint32_t k = 0; k < r->count; k++) {
        entries[k] = *r->nodes[k];
        entries[k].token_count = 0;
        bare.nodes[k] = &entries[k];
    }
    struct oc_ring_snapshot *s = __real_oc_ring_snapshot(&bare, cfg, prev, now);

    free(bare.nodes);
    free(entries);
    return s;
}

struct oc_ring_snapshot *__wrap_oc_ring_snapshot(const struct oc_ring *r,
                                                 const struct oc_ring_snapshot_config *cfg,
                                                 struct oc_ring_snapshot *prev, struct oc_now now) {
    struct sim_node *n = current();

    if (prev != NULL && sim_world.now_ns < n->picture_ns) {
        oc_ring_snapshot_ref(prev);
        return prev;
    }
    n->picture_ns = sim_world.now_ns + sim_cluster.picture_ms * OC_NS_PER_MS;
    return sim_routes(sim_world.current->index) ? __real_oc_ring_snapshot(r, cfg, prev, now)
                                                : without_tokens(r, cfg, prev, now);
}

bool sim_routes(uint32_t i) {
    return sim_cluster.picture_ms == 0 || i % ROUTER_EVERY == 0;
}

struct oc_ring_snapshot *sim_whole_picture(uint32_t i) {
    const struct oc_membership *m = sim_cluster.nodes[i].m;
    struct oc_ring_snapshot_config cfg = {.self = m->life.cfg.id,
                                          .replication = m->snapshot->replication,
                                          .inactive = m->snapshot->inactive};

    if (sim_routes(i)) {
        oc_ring_snapshot_ref(m->snapshot);
        return m->snapshot;
    }
    struct oc_ring_snapshot *s =
        __real_oc_ring_snapshot(&m->ring, &cfg, NULL, sim_world_now(&sim_world.hosts[i]));

    OC_CHECK(s != NULL);
    return s;
}

/* ---- the process around it ---- */

static uint64_t newest(void *arg) {
    return ((const struct sim_node *)arg)->newest;
}

static void stale(void *arg, uint64_t version) {
    ((struct sim_node *)arg)->stale_to = version;
}

static void discard(void *arg, uint64_t version) {
    ((struct sim_node *)arg)->discard_to = version;
}

static void ready(struct sim_host *at, const struct sim_event *e) {
    struct oc_membership *m = (struct oc_membership *)e->arg;

    sim_cluster.nodes[at->index].loaded = true;
    oc_loop_post(m->loop, &m->ready);
}

static void stop(struct sim_host *at, const struct sim_event *e) {
    struct oc_membership *m = (struct oc_membership *)e->arg;

    (void)at; /* it is the membership's */
    oc_loop_post(m->loop, &m->stop);
}

static void later(const struct sim_node *n, uint64_t ms,
                  void (*fn)(struct sim_host *at, const struct sim_event *e)) {
    sim_world_push((struct sim_event){.at_ns = sim_world.now_ns + ms * OC_NS_PER_MS,
                                      .fn = fn,
                                      .host = n->host->index,
                                      .life = n->host->life,
                                      .arg = n->m});
}

void sim_node_new_disk(struct sim_node *n) {
    OC_CHECK(n->m == NULL);
    if (n->disk != NULL) {
        sim_disk_free(n->disk);
    }
    n->disk = sim_disk_new(oc_rng_next(&sim_world.rng), DISK_BYTES);
}

void sim_node_start(uint32_t i) {
    struct sim_node *n = &sim_cluster.nodes[i];
    char name[16];
    struct oc_membership_config cfg = {
        .options = {.node_id = n->name != NULL ? n->name : (const char *)sim_name(i, name).p,
                    .cluster_addr = ":7000",
                    .seeds = sim_cluster.seeds,
                    .advertise_addr = "",
                    .heartbeat_interval_ms = sim_cluster.heartbeat_ms,
                    .heartbeat_timeout_ms = 60000,
                    .tokens = sim_cluster.tokens,
                    .replication_factor = 1,
                    .gossip_label = "",
                    .gossip_udp = sim_world.datagrams,
                    .gossip_tls_name = ""},
        .grpc_addr = ":9000",
        .grpc_port = 9000,
        .disk = (struct oc_disk *)(uintptr_t)sim_disk_table(n->disk), /* only read */
        .newest = newest,
        .stale = stale,
        .discard = discard,
        .arg = n,
    };

    OC_CHECK(n->m == NULL);
    sim_host_enter(n->host);
    OC_CHECK(oc_membership_new(&cfg, &n->m, NULL) == 0);
    n->m->ring.limits.pool = sim_cluster.pool; /* it is still empty */
    oc_loop_post(n->m->loop, &n->m->begin);
    sim_host_leave();
    n->leaving = n->loaded = false;
    n->stale_to = 0;
    later(n, oc_rng_below(&sim_world.rng, sim_cluster.load_ms + 1), ready);
}

static void ended(struct sim_node *n) {
    sim_host_enter(n->host);
    oc_membership_free(OC_TAKE(n->m));
    sim_host_leave();
    sim_host_end(n->host);
    sim_disk_restart(n->disk);
}

void sim_node_kill(uint32_t i, bool power) {
    struct sim_node *n = &sim_cluster.nodes[i];

    if (n->m != NULL) {
        n->host->killed = true;
        sim_disk_die_at(n->disk, 1 + oc_rng_below(&sim_world.rng, 8));
        ended(n);
        if (power) {
            sim_disk_power_loss(n->disk);
        }
    }
}

void sim_node_leave(uint32_t i) {
    struct sim_node *n = &sim_cluster.nodes[i];

    OC_CHECK(n->m != NULL && !n->leaving);
    n->leaving = true;
    oc_loop_post(n->m->loop, &n->m->leave);
    later(n, sim_cluster.drain_ms, stop);
}

void sim_node_pause(uint32_t i, uint64_t ms) {
    OC_CHECK(sim_runs(i));
    sim_world.hosts[i].paused_until_ns = sim_world.now_ns + ms * OC_NS_PER_MS;
}

/* ---- the cluster ---- */

static void step(struct sim_host *h) {
    struct sim_node *n = &sim_cluster.nodes[h->index];

    if (h->stopped) {
        ended(n);
    }
    if (sim_cluster.step != NULL) {
        sim_cluster.step(h->index);
    }
}

/* "node07", once it was ever started; "all": those that run. */
static bool resolve(const char *host, struct oc_host_addr *dst, size_t room, size_t *count) {
    bool all = strcmp(host, "all") == 0;
    size_t before = *count;

    for (uint32_t i = 0; i < sim_cluster.count && *count < room; i++) {
        const struct sim_node *n = &sim_cluster.nodes[i];
        char name[16];

        if (all ? n->m != NULL : strcmp((const char *)sim_name(i, name).p, host) == 0) {
            dst[*count] = (struct oc_host_addr){.len = 4, .port = SIM_PORT, .named = true};
            memcpy(dst[(*count)++].ip, n->host->ip, 4);
        }
    }
    return *count > before;
}

void sim_cluster_init(uint32_t count, uint64_t seed) {
    sim_world_init(count, seed);
    sim_world.step = step;
    sim_world.resolve = resolve;
    sim_cluster = (struct sim_cluster){.count = count,
                                       .tokens = 16,
                                       .heartbeat_ms = 5000,
                                       .drain_ms = 500,
                                       .seeds = "node00:7000,node01:7000,node02:7000"};
    sim_cluster.pool = oc_ring_pool_new(1u << 20);
    sim_cluster.nodes = (struct sim_node *)calloc(count, sizeof *sim_cluster.nodes);
    OC_CHECK(sim_cluster.pool != NULL && sim_cluster.nodes != NULL);
    for (uint32_t i = 0; i < count; i++) {
        sim_cluster.nodes[i].host = &sim_world.hosts[i];
        sim_node_new_disk(&sim_cluster.nodes[i]);
    }
}

void sim_cluster_done(void) {
    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        sim_node_kill(i, false);
        sim_disk_free(sim_cluster.nodes[i].disk);
    }
    sim_world_done();
    oc_ring_pool_free(sim_cluster.pool);
    free(sim_cluster.nodes);
    sim_cluster = (struct sim_cluster){0};
}

uint64_t sim_cluster_until(bool (*cond)(void *arg), void *arg, uint64_t limit_ms) {
    for (uint64_t ms = 0; ms <= limit_ms; ms += 100) {
        if (cond(arg)) {
            return ms;
        }
        sim_world_run(100);
    }
    return UINT64_MAX;
}
