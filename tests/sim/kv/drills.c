/* After the calm: one fault or one change at a time, while cold lookups of a stored chain must go
 * on finding all of it. Its owner's updates are slow, so that a new host stays empty for a while.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "core/kv/member/record.h"
#include "kv/cluster/catalog_int.h"
#include "sim.h"

#define CHAIN       502u
#define LENGTH      12u
#define PROBE_MS    20u
#define SLOW_MS     700u
#define RETIRING_MS 7000u

static struct sim_manager *owner;
static const struct sim_host *victim;
static enum sim_promise promise;

struct probe {
    struct oc_kv_waiter waiter;
    uint8_t lengths[LENGTH], hashes[LENGTH][2];
};

static void on_probed(struct oc_kv_waiter *w, struct oc_kv_result result) {
    if (result.blocks != LENGTH) {
        sim_fail(promise, "a cold lookup found %zu of %u blocks", (size_t)result.blocks, LENGTH);
    }
    free(OC_CONTAINER(w, struct probe, waiter));
}

static bool has_query_open(const struct sim_manager *m) {
    oc_kv_each_layout (l, m->kv.transfer.catalog) {
        for (unsigned host = 0; host < l->hosts.count; host++) {
            oc_list_each (it, &l->finder.hosts[host].sent) {
                if (!oc_list_empty(&OC_CONTAINER(it, struct oc_kv_batch, link)->waiters)) {
                    return true;
                }
            }
        }
    }
    return false;
}

static void probe(struct sim_manager *m) {
    struct oc_kv_namespace *ns = m->namespaces[CHAIN % SIM_NAMESPACES];
    struct probe *p = sim_alloc(sizeof *p);

    p->waiter.done = on_probed;
    sim_host_enter(m->host);
    for (size_t i = 0; i < LENGTH; i++) {
        struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
        struct oc_span hash = oc_span(p->hashes[i], 2);

        p->lengths[i] = 2;
        p->hashes[i][0] = CHAIN / SIM_NAMESPACES;
        p->hashes[i][1] = (uint8_t)i;
        if (oc_kv_catalog_candidates(m->kv.transfer.catalog, &ns->digest, hash, found) > 0) {
            oc_kv_catalog_reject(m->kv.transfer.catalog, &ns->digest, hash, found);
        }
    }
    oc_kv_load_prefix(&m->kv.cache.requests, ns,
                      (struct oc_kv_keys){p->lengths, p->hashes[0], LENGTH}, NULL, &p->waiter);
    sim_host_leave();
}

/* The first few managers take turns. */
static void probe_for(uint64_t ms) {
    for (uint64_t turn = 0; turn < ms / PROBE_MS; turn++) {
        struct sim_manager *m = sim.managers[turn % (sim.count < 6 ? sim.count : 6)];

        if (m != NULL && m != owner && m->host != victim && !has_query_open(m)) {
            probe(m);
        }
        sim_world_run(PROBE_MS);
    }
    sim_world_run(500); /* for the last answers */
}

static const struct oc_kv_placement_record *placement(void) {
    return oc_kv_members_placement(owner->kv.transfer.members);
}

int sim_change_placement(struct sim_manager *m) {
    size_t count = 1 + sim_below(sim.count < OC_KV_HOSTS_MAX ? sim.count : OC_KV_HOSTS_MAX);
    struct oc_kv_hosts wanted;

    OC_CHECK(oc_kv_hosts_init(&wanted, sim.node_ids + sim_below(sim.count - count + 1), count,
                              1 + sim_below(count < 3 ? count : 3), NULL) == 0);
    return oc_kv_members_begin_change(m->kv.transfer.members, &wanted, NULL);
}

static void lose_a_host(bool killed) {
    const struct oc_kv_hosts *hosts = &placement()->current;
    struct sim_manager *m = sim.managers[sim_index_of(hosts->nodes[sim_below(hosts->count)])];

    if (hosts->replicas == 1 || m == owner) {
        return;
    }
    promise = SIM_FAILOVER;
    victim = sim_world.current = m->host;
    if (killed) {
        sim_manager_exit(m, UINT64_C(1200) * sim.ttl_s, false);
    } else {
        m->host->paused_until_ns = sim_world.now_ns + sim_below(sim.ttl_s * OC_NS_PER_S * 3 / 2);
    }
    sim_host_leave();
    probe_for(UINT64_C(1500) * sim.ttl_s + 4000);
    victim = NULL;
}

/* The first manager learns of each step a second late. */
static void change_online(void) {
    uint64_t generation = placement()->generation;

    promise = SIM_SEAMLESS;
    sim.slow_watch_ms = 1000;
    sim_host_enter(owner->host);
    while (sim_change_placement(owner) == OC_E_EXISTS) {
    }
    sim_host_leave();
    probe_for(5000 + RETIRING_MS);
    sim.slow_watch_ms = 0;
    if (placement()->generation != generation + 2) {
        sim_host_enter(owner->host);
        sim_fail(SIM_RECOVERS, "the change of the placement did not finish");
    }
}

/* The managers from `first` up to `end` want a chain at once, and must get all of it. */
static void want(size_t first, size_t end, unsigned chain, uint64_t hold_ms) {
    sim.leased_blocks = 0;
    for (size_t i = first; i < end; i++) {
        sim_host_enter(&sim_world.hosts[i]);
        sim_engine_ask(sim.managers[i], (struct sim_query){.chain = chain,
                                                           .length = LENGTH,
                                                           .deadline_ms = 2000,
                                                           .hold_ms = hold_ms,
                                                           .saves = true});
        sim_host_leave();
    }
    sim_world_run(2500);
    if (sim.managers[first] != owner && sim.leased_blocks != (end - first) * LENGTH) {
        sim_host_enter(owner->host);
        sim_fail(SIM_SPREADS, "%zu requesters got %" PRIu64 " blocks", end - first,
                 sim.leased_blocks);
    }
}

static void spread_a_prefix(void) {
    size_t last = sim.count - 1, readers = last < 16 ? last : 16;
    const uint64_t *granted = &owner->granted_bytes[(CHAIN + 2) / SIM_NAMESPACES];
    uint64_t before = *granted;
    uint64_t chain_bytes = LENGTH * (uint64_t)(sim.ssd_bytes > 0 ? OC_KV_PAGE_BYTES : 512);

    sim.transfer_budget_bytes = 4 * sim.pool_bytes; /* or it would limit the sends by itself */
    for (size_t i = 0; i < sim.count; i++) {
        if (sim.managers[i]->kv.source.windows.hold_count > 0) {
            return;
        }
        sim.managers[i]->kv.source.windows.budget_bytes = sim.transfer_budget_bytes;
        if (sim.pooling) { /* full pools would also send their cold blocks */
            sim_host_enter(&sim_world.hosts[i]);
            oc_kv_store_clear(sim.managers[i]->kv.cache.store);
            sim_host_leave();
        }
    }
    want(last, sim.count, CHAIN + 2, 0);
    /* A referral needs its reader's copy, which blocks on their way between full SSDs could evict.
     */
    want(0, readers, CHAIN + 2, 1500);
    if (*granted - before > sim.fanout * chain_bytes) {
        sim_host_enter(owner->host);
        sim_fail(SIM_SPREADS, "it sent a prefix %" PRIu64 " times",
                 (*granted - before) / chain_bytes);
    }
    for (size_t i = 0; i < readers; i++) { /* the referrals now lead nowhere */
        sim_host_enter(&sim_world.hosts[i]);
        oc_kv_store_clear(sim.managers[i]->kv.cache.store);
        sim_host_leave();
    }
    want(readers - 1, readers, CHAIN + 2, 0);
}

void sim_cancel_drains(void) {
    for (size_t i = 0; i < sim.count; i++) {
        if (sim.managers[i] != NULL && !sim.managers[i]->kv.stopping) {
            sim_host_enter(&sim_world.hosts[i]);
            oc_kv_members_set_drained(sim.managers[i]->kv.transfer.members, false);
            sim_host_leave();
        }
    }
}

static struct sim_manager *first_host(void) {
    return sim.managers[sim_index_of(placement()->current.nodes[0])];
}

static void expect(bool holds, enum sim_promise broken, const char *otherwise) {
    if (!holds) {
        sim_host_enter(owner->host);
        sim_fail(broken, "%s", otherwise);
    }
}

static bool hosts_catalog(const struct sim_host *host) {
    return oc_kv_hosts_contain(&placement()->current, sim.node_ids[host->index]);
}

static void drain_a_host(void) {
    struct sim_manager *m = first_host();

    promise = SIM_SEAMLESS;
    sim_host_enter(m->host);
    oc_kv_members_set_drained(m->kv.transfer.members, true);
    sim_host_leave();
    probe_for(4000);
    expect(!hosts_catalog(m->host), SIM_RECOVERS, "a drained host keeps its shards");
    sim_cancel_drains();
    probe_for(4000);
}

/* It is killed, and starts again after so long. */
static void keep_away(struct sim_host *host, uint64_t ms) {
    sim_host_enter(host);
    sim_manager_exit(sim.managers[host->index], ms, false);
    sim_host_leave();
    sim_world_run(ms - ms / 16); /* its clock may be fast */
}

static void replace_hosts_automatically(void) {
    const struct oc_kv_hosts before = placement()->current;
    uint64_t lease_ms = UINT64_C(1100) * sim.ttl_s;

    drain_a_host();
    struct sim_host *host = first_host()->host;
    uint64_t generation = placement()->generation;
    if (host != owner->host) {
        keep_away(host, lease_ms + 1500);
        sim_world_run(3000);
        expect(placement()->generation == generation, SIM_SEAMLESS, "a restart moved the catalog");
        keep_away(host, lease_ms + UINT64_C(1200) * sim.failover_s + 5000);
        expect(!hosts_catalog(host), SIM_RECOVERS, "a host that stays away keeps its shards");
        promise = SIM_FAILOVER;
        victim = host;
        probe_for(10000);
        victim = NULL;
    }
    expect(placement()->current.count == before.count &&
               placement()->current.replicas == before.replicas,
           SIM_RECOVERS, "the placement has not regained its size");
}

/* As from a backup. Every manager ends its registration, and joins again with its blocks. */
static void write_an_old_placement(const struct oc_kv_placement_record *old) {
    uint64_t epochs[SIM_MANAGERS_MAX] = {0};
    struct oc_kv_value value;

    for (size_t i = 0; i < sim.count; i++) {
        epochs[i] = oc_kv_members_self(sim.managers[i]->kv.transfer.members)->epoch;
    }
    oc_kv_placement_encode(old, "sim", &value);
    sim_host_enter(&sim_world.hosts[sim.count]);
    sim_etcd_put("/orbitkv/v1/sim/placement", oc_kv_value_span(&value));
    sim_host_leave();
    sim_world_run(2000 + RETIRING_MS);
    for (size_t i = 0; i < sim.count; i++) {
        const struct oc_kv_members *members = sim.managers[i]->kv.transfer.members;

        sim_host_enter(&sim_world.hosts[i]);
        if (!oc_kv_members_admits(members)) {
            sim_fail(SIM_RECOVERS, "%s", oc_kv_members_problem(members));
        }
        if (oc_kv_members_self(members)->epoch == epochs[i]) {
            sim_fail(SIM_FENCED, "its registration outlived an old placement");
        }
        sim_host_leave();
    }
    sim_check_catalog();
}

void sim_drills(void) {
    owner = sim.managers[sim.count - 1];
    if (owner->kv.source.windows.hold_count > 0) {
        return; /* holds that must stay may fill its pool */
    }
    sim_host_enter(owner->host);
    sim_engine_request(owner, CHAIN, LENGTH);
    sim_host_leave();
    sim_world_run(4000);

    const struct oc_kv_placement_record old = *placement();
    sim.slow_updates_ms = SLOW_MS;
    lose_a_host(true);
    change_online();
    lose_a_host(false);
    sim.slow_updates_ms = 0;
    if (sim.failover_s > 0) {
        replace_hosts_automatically();
    }
    if (sim.fanout > 0) {
        spread_a_prefix();
    }
    sim_world_run(RETIRING_MS);
    sim_check_catalog();
    write_an_old_placement(&old);
}
