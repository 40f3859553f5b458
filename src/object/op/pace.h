/* How fast a client takes a response. Memory that is scarce goes to those that return it soon. */
#ifndef OC_OBJECT_OP_PACE_H
#define OC_OBJECT_OP_PACE_H

#include "base/minmax.h"
#include "io/loop.h"

#define OC_PACE_PERIOD_NS (250 * OC_NS_PER_MS)

/* All zero: nothing has left yet. */
struct oc_client_pace {
    uint64_t period, bytes, bytes_before;
};

/* Notes that `bytes` have left, and returns those of this period or the one before, if more. */
static inline uint64_t oc_pace_add(struct oc_client_pace *p, struct oc_loop *loop, uint64_t bytes) {
    uint64_t period = oc_loop_now(loop).mono_ns / OC_PACE_PERIOD_NS;

    if (period != p->period) {
        *p = (struct oc_client_pace){period, 0, period == p->period + 1 ? p->bytes : 0};
    }
    p->bytes += bytes;
    return oc_max(p->bytes, p->bytes_before);
}

#endif
