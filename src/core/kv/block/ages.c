/* Ages have 32 bits, and a cluster's clock can pass that within a day. An idle tenant's blocks
 * would then seem superseded, and later new. So a sweep limits all ages from time to time. */
#include "base/minmax.h"
#include "core/kv/block/private.h"

/* A sweep begins after so many ticks, and has as many to end. */
#define PERIOD_TICKS   (UINT64_C(1) << 26)
#define STEP_NODES     64u /* for each tick */
#define STEP_NODES_MAX 4096u

static void limit_age(const struct oc_kv_order *orders, struct oc_kv_node *n) {
    const struct oc_kv_order *o = &orders[n->share];

    if (oc_kv_order_superseded(o, n)) {
        n->idle_since = o->clock - OC_KV_SUPERSEDED_AGE;
    } else if (o->clock - n->idle_since > OC_KV_AGE_MAX) {
        n->idle_since = o->clock - OC_KV_AGE_MAX;
    }
}

/* False at the end of the sweep. */
static bool limit_next(struct oc_kv_store *s) {
    struct oc_kv_block *b = oc_kv_scan_block(s, &s->ages.scan);

    if (b != NULL) {
        limit_age(s->orders, &b->node);
        return true;
    }
    struct oc_kv_entry *e = oc_kv_scan_entry(s, &s->ages.scan);
    if (e != NULL) {
        limit_age(s->ssd.orders, &e->node);
    }
    return e != NULL;
}

uint32_t oc_kv_store_allow_ticks(struct oc_kv_store *s, uint32_t ticks) {
    bool was_sweeping = s->ages.ticks >= PERIOD_TICKS;
    uint64_t steps = oc_min((uint64_t)ticks * STEP_NODES, STEP_NODES_MAX);
    uint32_t allowed = (uint32_t)oc_min(ticks, 2 * PERIOD_TICKS - s->ages.ticks);

    s->ages.ticks += allowed;
    if (s->ages.ticks < PERIOD_TICKS) {
        return allowed;
    }
    if (!was_sweeping) {
        oc_kv_scan_begin(s, &s->ages.scan);
        s->ages.scan.internal = true;
    }
    for (uint64_t i = 0; i < steps; i++) {
        if (!limit_next(s)) {
            oc_kv_scan_end(&s->ages.scan);
            s->ages.ticks = 0;
            break;
        }
    }
    return allowed;
}
