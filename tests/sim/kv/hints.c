/* The scenario of hints: random retentions and releases beside the engines' own requests, which
 * overfill the pools and sometimes clear them. A model knows which keys are retained. */
#include <inttypes.h>

#include "sim.h"

#define MANAGERS 2u
#define NAMES    6u
#define CHAINS   8u
#define LENGTH   12u
#define ROUNDS   400u
#define GRACE_MS 300u /* a retention may end so much later than it is due */

static struct model {
    struct {
        uint64_t expires_ns;
        size_t lengths[CHAINS];
    } names[NAMES];
    bool arrived[CHAINS][LENGTH]; /* it has been in the pool while it was retained */
} models[MANAGERS];

static bool is_retained(const struct model *model, unsigned chain, size_t i, uint64_t at_ns) {
    for (size_t name = 0; name < NAMES; name++) {
        if (model->names[name].expires_ns > at_ns && model->names[name].lengths[chain] > i) {
            return true;
        }
    }
    return false;
}

static void check(struct sim_manager *m, struct model *model) {
    const struct oc_kv_store *store = m->kv.cache.store;
    uint64_t now_ns = oc_mono_ns(), least = 0, most = 0;
    struct sim_keys k;

    for (unsigned chain = 0; chain < CHAINS; chain++) {
        const struct oc_kv_namespace *ns = m->namespaces[chain % SIM_NAMESPACES];
        struct oc_kv_keys keys = sim_keys(&k, chain, 0, LENGTH);

        for (size_t i = 0; i < LENGTH; i++) {
            const struct oc_kv_block *b = oc_kv_store_find(store, ns, oc_kv_keys_next(&keys));
            bool present = b != NULL && b->state == OC_KV_SEALED;
            bool retained = is_retained(model, chain, i, now_ns);

            if (retained && model->arrived[chain][i] && !present) {
                sim_fail(SIM_RETAINED, "block %zu of chain %u has left the pool", i, chain);
            }
            if (retained && present) {
                sim_check_bytes(m, b);
            }
            model->arrived[chain][i] = retained && present;
            least += retained ? oc_kv_pool_bytes(ns) : 0;
            most += is_retained(model, chain, i, now_ns - GRACE_MS * OC_NS_PER_MS)
                        ? oc_kv_pool_bytes(ns)
                        : 0;
        }
    }
    uint64_t charged = m->kv.cache.hints.retentions.shares[0].retained_bytes;
    if (charged < least || charged > most || charged > sim.pool_bytes / 4 ||
        store->stats.retained_bytes > charged) {
        sim_fail(SIM_BUDGETS, "%" PRIu64 " bytes are retained, not %" PRIu64 " to %" PRIu64,
                 charged, least, most);
    }
}

static void hint(struct sim_manager *m, struct model *model) {
    uint8_t name = (uint8_t)sim_below(NAMES);
    const struct oc_kv_retention_name named = {.text = oc_span(&name, 1)};
    unsigned chain = (unsigned)sim_below(CHAINS);
    size_t length = 1 + sim_below(LENGTH), *lengths = model->names[name].lengths;
    uint64_t ttl_ms = 1 + sim_below(4000), *expires_ns = &model->names[name].expires_ns;
    bool releases = sim_chance(0.3);
    struct sim_keys k;

    if (releases || *expires_ns <= oc_mono_ns()) {
        memset(&model->names[name], 0, sizeof *model->names);
    }
    if (releases) {
        (void)oc_kv_retention_release(&m->kv.cache.hints.retentions, named);
        return;
    }
    const struct oc_kv_set_part part = {m->namespaces[chain % SIM_NAMESPACES],
                                        sim_keys(&k, chain, 0, length), .chain = true};
    bool granted = oc_kv_hints_retain(&m->kv.cache.hints, named, ttl_ms, &part, 1, NULL) >= 0;
    if ((granted || *expires_ns > 0) && oc_mono_ns() + ttl_ms * OC_NS_PER_MS > *expires_ns) {
        *expires_ns = oc_mono_ns() + ttl_ms * OC_NS_PER_MS;
    }
    lengths[chain] = granted && length > lengths[chain] ? length : lengths[chain];
}

void sim_hints(uint64_t seed) {
    sim.count = MANAGERS;
    sim_init(seed);
    sim.catalog_nodes = sim.catalog_replicas = 1;
    sim.ttl_s = 30;
    sim.journal_bytes = 1 << 20;
    sim.pool_bytes = (32 + sim_below(32)) << 10;
    sim.transfer_budget_bytes = sim.query_budget_bytes = sim.pool_bytes / 2;
    sim.instance_budget_bytes = sim.query_budget_bytes;
    sim_start_all();
    sim_world_run(1000);
    for (unsigned round = 0; round < ROUNDS; round++) {
        uint64_t i = sim_below(MANAGERS);

        sim_host_enter(sim.managers[i]->host);
        check(sim.managers[i], &models[i]);
        hint(sim.managers[i], &models[i]);
        check(sim.managers[i], &models[i]);
        sim_host_leave();
        sim_world_run(sim_below(150));
    }
}
