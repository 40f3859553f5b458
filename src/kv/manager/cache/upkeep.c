/* Two timers, each of which calls one step of the store until that has nothing left to do. */
#include "kv/manager/cache/upkeep.h"

/* Between two steps of a census. One that only looks for cycles need not hurry. */
#define CENSUS_MS      10u
#define SLOW_CENSUS_MS 200u
#define EXPIRY_MS      60000u
#define INCOMPLETE_NS  (300 * OC_NS_PER_S) /* how long a block may wait for its other slots */

static void start(struct oc_timer *timer, uint64_t timeout_ms) {
    (void)OC_COUNT(oc_timer_start(timer, timeout_ms, 0) == 0);
}

static void schedule_census(struct oc_kv_upkeep *u) {
    enum oc_kv_census_cause cause = oc_kv_store_census_urgency(u->store);

    if (cause != OC_KV_NO_CENSUS) {
        start(&u->census, cause == OC_KV_MAY_CYCLE ? SLOW_CENSUS_MS : CENSUS_MS);
    }
}

static void on_census_due(void *upkeep, const struct oc_kv_store_event *e) {
    (void)e; /* it has no fields */
    schedule_census(upkeep);
}

static void on_census(struct oc_timer *timer) {
    struct oc_kv_upkeep *u = OC_CONTAINER(timer, struct oc_kv_upkeep, census);

    if (oc_kv_census_step(u->store) != OC_KV_NO_CENSUS) {
        schedule_census(u);
    }
}

static void on_expiry(struct oc_timer *timer) {
    struct oc_kv_upkeep *u = OC_CONTAINER(timer, struct oc_kv_upkeep, expiry);
    uint64_t now_ns = oc_mono_ns();
    bool more = now_ns > INCOMPLETE_NS && oc_kv_store_expire(u->store, now_ns - INCOMPLETE_NS);

    start(timer, more ? 0 : EXPIRY_MS);
}

void oc_kv_upkeep_start(struct oc_kv_upkeep *u, struct oc_kv_store *store, struct oc_loop *loop) {
    u->store = store;
    oc_timer_init(&u->census, loop, on_census);
    oc_timer_init(&u->expiry, loop, on_expiry);
    oc_kv_store_listen(store, OC_KV_ON_CENSUS_DUE, &u->census_due, on_census_due, u);
    schedule_census(u);
    start(&u->expiry, EXPIRY_MS);
}

void oc_kv_upkeep_stop(struct oc_kv_upkeep *u) {
    oc_kv_listener_stop(&u->census_due);
    oc_timer_done(&u->census);
    oc_timer_done(&u->expiry);
}
