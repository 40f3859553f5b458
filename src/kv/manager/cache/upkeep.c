/* Each timer calls one step of the store until that has nothing left to do. */
#include "kv/manager/cache/upkeep.h"

#include "core/kv/block/expiry.h"

/* Between two steps of a GC pass. One that only looks for cycles need not hurry. */
#define GC_MS         10u
#define SLOW_GC_MS    200u
#define AGING_MS      250u
#define EXPIRY_MS     60000u
#define INCOMPLETE_NS (300 * OC_NS_PER_S) /* how long a block may wait for its other slots */

static void start(struct oc_timer *timer, uint64_t timeout_ms) {
    (void)OC_COUNT(oc_timer_start(timer, timeout_ms, 0) == 0);
}

static void schedule_gc(struct oc_kv_upkeep *u) {
    enum oc_kv_gc_cause cause = oc_kv_store_gc_urgency(u->store);

    if (cause != OC_KV_NO_GC) {
        start(&u->gc, cause == OC_KV_MAY_CYCLE ? SLOW_GC_MS : GC_MS);
    }
}

static void on_gc_due(void *upkeep, const struct oc_kv_store_event *e) {
    (void)e; /* it has no fields */
    schedule_gc(upkeep);
}

static void on_gc(struct oc_timer *timer) {
    struct oc_kv_upkeep *u = OC_CONTAINER(timer, struct oc_kv_upkeep, gc);

    if (oc_kv_gc_step(u->store) != OC_KV_NO_GC) {
        schedule_gc(u);
    }
}

static void on_expiry(struct oc_timer *timer) {
    struct oc_kv_upkeep *u = OC_CONTAINER(timer, struct oc_kv_upkeep, expiry);
    uint64_t now_ns = oc_mono_ns();
    bool more = now_ns > INCOMPLETE_NS && oc_kv_store_expire(u->store, now_ns - INCOMPLETE_NS);

    start(timer, more ? 0 : EXPIRY_MS);
}

static void on_aging(struct oc_timer *timer) {
    struct oc_kv_upkeep *u = OC_CONTAINER(timer, struct oc_kv_upkeep, aging);

    oc_kv_store_set_time(u->store, oc_loop_now_exact(timer->loop));
    start(timer, oc_kv_store_expire_idle(u->store) ? 0 : AGING_MS);
}

void oc_kv_upkeep_start(struct oc_kv_upkeep *u, struct oc_kv_store *store, struct oc_loop *loop) {
    u->store = store;
    oc_timer_init(&u->gc, loop, on_gc);
    oc_timer_init(&u->expiry, loop, on_expiry);
    oc_kv_store_listen(store, OC_KV_ON_GC_DUE, &u->gc_due, on_gc_due, u);
    schedule_gc(u);
    start(&u->expiry, EXPIRY_MS);
    oc_timer_init(&u->aging, loop, on_aging);
    if (oc_kv_store_max_age_s(store) > 0) {
        on_aging(&u->aging);
    }
}

void oc_kv_upkeep_stop(struct oc_kv_upkeep *u) {
    oc_kv_listener_stop(&u->gc_due);
    oc_timer_done(&u->gc);
    oc_timer_done(&u->expiry);
    oc_timer_done(&u->aging);
}
