/* The clock of stamps, in microseconds: monotonic time plus an offset that only grows. Members
 * adopt the latest clock that they hear of, so stamps follow real time across the cluster whatever
 * each wall clock says. Lock-free. */
#include "core/replica/state.h"

#include "base/plant.h"

/* Leaves ten years before OC_STAMP_MAX, so that one bad reading cannot stop the cluster. */
#define SEEN_MAX_US ((OC_STAMP_MAX >> 8) - UINT64_C(315360000000000))

static uint64_t running_us(struct oc_replica *r) {
    return oc_replica_now_ns(r) / OC_NS_PER_US + atomic_load(&r->offset_us);
}

uint64_t oc_clock_wall(const struct oc_replica *r) {
    return r->env.wall_ns(r->env.ctx) / OC_NS_PER_US << 8;
}

uint64_t oc_clock_peek(struct oc_replica *r) {
    return oc_max(running_us(r), atomic_load(&r->last_us)) << 8;
}

uint64_t oc_clock_read(struct oc_replica *r) {
    uint64_t now = running_us(r);
    uint64_t last = atomic_load_explicit(&r->last_us, memory_order_relaxed);

    while (!atomic_compare_exchange_weak(&r->last_us, &last, oc_max(now, last + 1))) {
    }
    return oc_max(now, last + 1) << 8;
}

uint64_t oc_clock_see(struct oc_replica *r, uint64_t stamp) {
    uint64_t seen = stamp >> 8;
    uint64_t mono = oc_replica_now_ns(r) / OC_NS_PER_US;

    if (seen > SEEN_MAX_US || seen < mono ||
        (OC_PLANT(REPLICA_OWN_CLOCK) && atomic_load(&r->offset_us) != 0)) {
        return 0;
    }
    uint64_t moved = oc_raise_to(&r->offset_us, seen - mono);

    (void)oc_raise_to(&r->last_us, seen); /* only the offset's step is of interest */
    return moved;
}
