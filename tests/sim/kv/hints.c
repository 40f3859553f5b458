/* The scenario of hints: random retentions and releases beside the engines' own requests, which
 * overfill the pools and sometimes clear them. A model knows which keys are retained. Then
 * the managers use the same names across partitions, and hand prefixes off. */
#include <inttypes.h>

#include "base/minmax.h"
#include "kv/manager/handoff.h"
#include "sim.h"

#define MANAGERS 3u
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
    const uint8_t own_name[] = {name, (uint8_t)m->host->index};
    const struct oc_kv_retention_name named = {.text = oc_span(own_name, sizeof own_name)};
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

/* ---- one name on several managers ---- */

/* In the end, those hold it that have retained it since its last release, for the longest time. */
static void share_a_name(uint8_t text) {
    const struct oc_kv_retention_name name = {.text = oc_span(&text, 1)};
    bool holds[MANAGERS] = {0};
    uint64_t until_ns = 0;
    struct sim_keys k;

    sim_world.dup = 0.2;
    for (unsigned i = 0; i < 8; i++) {
        struct sim_manager *m = sim.managers[sim_below(MANAGERS)];
        const struct oc_kv_set_part part = {.ns = m->namespaces[0], .keys = sim_keys(&k, 0, 0, 1)};
        uint64_t ttl_ms = 30000 + sim_below(60000);

        m->host->group = (uint32_t)sim_below(2);
        sim_host_enter(m->host);
        if (sim_chance(0.3)) {
            (void)oc_kv_hints_release(&m->kv.cache.hints, name); /* it may have no keys here */
            memset(holds, 0, sizeof holds);
            until_ns = 0;
        } else {
            OC_CHECK(oc_kv_hints_retain(&m->kv.cache.hints, name, ttl_ms, &part, 1, NULL) >= 0);
            holds[m->host->index] = true;
            until_ns = oc_max(until_ns, sim_world.now_ns + ttl_ms * OC_NS_PER_MS);
        }
        sim_host_leave();
        sim_world_run(50 + sim_below(200));
    }
    for (size_t i = 0; i < MANAGERS; i++) {
        sim_world.hosts[i].group = 0;
    }
    sim_world_run(OC_KV_RPC_MS + 1000);
    for (size_t i = 0; i < MANAGERS; i++) {
        const struct oc_kv_retention *r =
            oc_kv_retention_find(&sim.managers[i]->kv.cache.hints.retentions, name);

        sim_host_enter(&sim_world.hosts[i]);
        if ((r != NULL) != holds[i]) {
            sim_fail(SIM_RETAINED, "name %u was %s", text, holds[i] ? "lost" : "not released");
        }
        if (r != NULL &&
            r->expires_ns - oc_mono_ns() + GRACE_MS * OC_NS_PER_MS < until_ns - sim_world.now_ns) {
            sim_fail(SIM_RETAINED, "name %u was not prolonged", text);
        }
        sim_host_leave();
    }
    sim_world.dup = 0;
}

/* ---- handoffs ---- */

static void on_awaited(struct oc_kv_waiter *w, struct oc_kv_result result) {
    OC_CHECK(result.error == NULL);
    w->done = NULL;
}

static void save(struct sim_manager *m, unsigned chain, size_t length) {
    sim_host_enter(m->host);
    sim_engine_save(m, chain, 0, length);
    sim_host_leave();
    sim_world_run(50);
}

/* The reader asks before the save, which may end early, and reads after many other saves. */
static void hand_off(unsigned chain) {
    struct sim_manager *source = sim.managers[1], *reader = sim.managers[2];
    struct oc_kv_hints *hints = &source->kv.cache.hints;
    const struct oc_kv_retention_name name = {.text = OC_SPAN_LIT("h"), .kind = OC_KV_HANDOFF};
    const struct oc_span handoff = OC_SPAN_LIT("n001/h");
    size_t saved = LENGTH - sim_below(2);
    struct oc_kv_waiter waiter = {.done = on_awaited};
    struct sim_keys k;
    struct oc_kv_set_part part = {.ns = source->namespaces[chain % SIM_NAMESPACES],
                                  .keys = sim_keys(&k, chain, 0, LENGTH)};

    sim_host_enter(source->host);
    OC_CHECK(oc_kv_hints_begin_handoff(hints, name, 60000, &part, 1, source, NULL) == 0);
    sim_host_leave();
    sim_host_enter(reader->host);
    part.ns = reader->namespaces[chain % SIM_NAMESPACES];
    oc_kv_handoff_await(&reader->kv.cache, handoff, 60000, &part, 1, &waiter);
    sim_host_leave();
    sim_world_run(sim_below(500));
    save(source, chain, saved);
    oc_kv_retentions_forget_saver(&hints->retentions, 0, source);
    for (unsigned other = 300; other < 320; other++) {
        save(source, other, LENGTH);
    }
    sim_host_enter(reader->host);
    if (waiter.done != NULL) {
        sim_fail(SIM_RETAINED, "it still waits for a handoff whose saves have ended");
    }
    sim.leased_blocks = 0;
    sim_engine_request(reader, chain, saved);
    sim_host_leave();
    sim_world_run(2500);
    sim_host_enter(reader->host);
    if (sim.leased_blocks != saved) {
        sim_fail(SIM_RETAINED, "it got %" PRIu64 " of %zu handed-off blocks", sim.leased_blocks,
                 saved);
    }
    oc_kv_handoff_end(&reader->kv.cache, 0, handoff);
    sim_host_leave();
    sim_world_run(200);
    if (hints->retentions.shares[0].handoff_bytes > 0) {
        sim_host_enter(source->host);
        sim_fail(SIM_RETAINED, "it keeps a handoff that was read");
    }
}

enum ending { BLOCKS_SAVED, SAVER_DONE, SAVER_GONE, RELEASED, EXPIRED, LATE, DROPPED, ENDINGS };

/* A reader on the source's own manager sleeps, and each way for its wait to end wakes it. */
static void hand_off_locally(unsigned chain, enum ending ending) {
    struct sim_manager *m = sim.managers[1];
    struct oc_kv_cache *c = &m->kv.cache;
    const struct oc_kv_retention_name name = {.text = OC_SPAN_LIT("h"), .kind = OC_KV_HANDOFF};
    const struct oc_span handoff = OC_SPAN_LIT("n001/h");
    struct oc_kv_waiter waiter = {.done = on_awaited};
    struct sim_keys k;
    const struct oc_kv_set_part part = {.ns = m->namespaces[chain % SIM_NAMESPACES],
                                        .keys = sim_keys(&k, chain, 0, LENGTH)};
    uint64_t ttl_ms = ending == EXPIRED ? 550 : 60000, limit_ms = ending == LATE ? 550 : 60000;

    sim_host_enter(m->host);
    (void)oc_kv_retention_release(&c->hints.retentions, name); /* the last round's, if any */
    OC_CHECK(oc_kv_hints_begin_handoff(&c->hints, name, ttl_ms, &part, 1, m, NULL) == 0);
    oc_kv_handoff_await(c, handoff, limit_ms, &part, 1, &waiter);
    sim_host_leave();
    sim_world_run(500);
    sim_host_enter(m->host);
    if (waiter.done == NULL || (c->requests.awaited & OC_KV_SIGNAL_HANDOFF) == 0) {
        sim_fail(SIM_WAITS, "the reader of a local handoff does not sleep");
    }
    if (ending == BLOCKS_SAVED) {
        sim_engine_save(m, chain, 0, LENGTH);
    } else if (ending == SAVER_DONE) {
        OC_CHECK(oc_kv_hints_begin_handoff(&c->hints, name, ttl_ms, &part, 1, NULL, NULL) == 0);
    } else if (ending == SAVER_GONE) {
        oc_kv_retentions_forget_saver(&c->hints.retentions, 0, m);
    } else if (ending == RELEASED) {
        oc_kv_handoff_end(c, 0, handoff);
    } else if (ending == DROPPED) {
        OC_CHECK(oc_kv_epochs_raise(oc_kv_store_edit_epochs(c->store), &part.ns->name,
                                    part.ns->epoch + 1));
        oc_kv_store_apply_epochs(c->store);
    }
    sim_host_leave();
    bool takes_time = ending == BLOCKS_SAVED || ending == EXPIRED || ending == LATE;
    sim_world_run(takes_time ? 1000 : 2);
    if (waiter.done != NULL) {
        sim_host_enter(m->host);
        sim_fail(SIM_WAITS, "ending %u has not woken the reader of a local handoff", ending);
    }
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
    sim_world.hosts[1].skew_ns = ((int64_t)sim_below(7200) - 3600) * (int64_t)OC_NS_PER_S;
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
    sim.idle = true;
    sim_world_run(5000);
    for (unsigned round = 0; round < 10; round++) {
        share_a_name((uint8_t)round);
    }
    sim_world.hosts[0].group = 1; /* nobody reaches the catalog */
    for (unsigned round = 0; round < 6; round++) {
        hand_off(200 + round);
    }
    for (unsigned ending = 0; ending < ENDINGS; ending++) {
        hand_off_locally(210 + ending, ending);
    }
}
