/* Blocks and their entries become idle when they are unpinned, so the clocks are read then. */
#include "kv/manager/cache/evictions.h"

static uint64_t now_ms(const struct oc_kv_evictions *e) {
    return oc_kv_demand_ms(oc_loop_now(e->cache->loop).mono_ns);
}

static void on_unpinned(void *evictions, const struct oc_kv_store_event *event) {
    struct oc_kv_evictions *e = evictions;
    struct oc_kv_share_clocks *c = &e->shares[event->block->node.share];
    uint64_t now_ns = oc_loop_now(e->cache->loop).mono_ns;

    /* A lease releases many blocks at once, and one reading serves them all. */
    if (now_ns == c->read_ns && c->pool.order->clock == c->pool.idle.clock &&
        c->ssd.order->clock == c->ssd.idle.clock) {
        return;
    }
    c->read_ns = now_ns;
    oc_kv_idle_note(&c->pool.idle, c->pool.order->clock, oc_kv_demand_ms(now_ns));
    oc_kv_idle_note(&c->ssd.idle, c->ssd.order->clock, oc_kv_demand_ms(now_ns));
}

/* Its keeper records it when it leaves the cluster. */
static bool lives_on_at_peer(const struct oc_kv_node *n) {
    return n->surplus && !n->moving;
}

/* A superseded block has no true age. */
static void observe_age(const struct oc_kv_evictions *e, enum oc_kv_tier_label tier,
                        const struct oc_kv_tier_clock *c, const struct oc_kv_node *n) {
    if (!lives_on_at_peer(n) && !oc_kv_order_superseded(c->order, n)) {
        oc_kv_observe(e->cache->metrics, OC_KV_M_EVICTION_AGE, tier,
                      oc_kv_idle_ms(&c->idle, c->order->clock, n->idle_since, now_ms(e)));
    }
}

static void on_removal(void *evictions, const struct oc_kv_store_event *event) {
    struct oc_kv_evictions *e = evictions;
    const struct oc_kv_block *b = event->block;

    if (event->why != OC_KV_REMOVE_EVICTED || b->ns->dropped) {
        return;
    }
    observe_age(e, OC_KV_TIER_RAM, &e->shares[b->node.share].pool, &b->node);
    if (!b->node.backed && !oc_kv_block_has_lender(b) && !lives_on_at_peer(&b->node)) {
        oc_kv_demand_note_eviction(&e->cache->demand, b->ns, oc_kv_block_hash(b), now_ms(e));
    }
}

static void on_entry_evicted(void *evictions, const struct oc_kv_store_event *event) {
    struct oc_kv_evictions *e = evictions;
    const struct oc_kv_entry *entry = event->entry;

    if (!entry->ns->dropped && !lives_on_at_peer(&entry->node)) {
        observe_age(e, OC_KV_TIER_SSD, &e->shares[entry->node.share].ssd, &entry->node);
        oc_kv_demand_note_eviction(&e->cache->demand, entry->ns, oc_kv_entry_hash(entry),
                                   now_ms(e));
    }
}

static void start_clock(struct oc_kv_tier_clock *c, const struct oc_kv_order *order, uint64_t ms) {
    c->order = order;
    oc_kv_idle_init(&c->idle, order->clock, ms);
}

void oc_kv_evictions_start(struct oc_kv_evictions *e, struct oc_kv_cache *cache) {
    struct oc_kv_store *store = cache->store;

    e->cache = cache;
    for (size_t i = 0; i < oc_kv_store_share_count(store); i++) {
        start_clock(&e->shares[i].pool, oc_kv_store_order(store, i), now_ms(e));
        start_clock(&e->shares[i].ssd, oc_kv_store_entry_order(store, i), now_ms(e));
    }
    oc_kv_store_listen(store, OC_KV_ON_UNPINNED, &e->unpinned, on_unpinned, e);
    oc_kv_store_listen(store, OC_KV_ON_REMOVAL, &e->removal, on_removal, e);
    oc_kv_store_listen(store, OC_KV_ON_ENTRY_EVICTED, &e->entry_evicted, on_entry_evicted, e);
}

void oc_kv_evictions_stop(struct oc_kv_evictions *e) {
    oc_kv_listener_stop(&e->unpinned);
    oc_kv_listener_stop(&e->removal);
    oc_kv_listener_stop(&e->entry_evicted);
}
