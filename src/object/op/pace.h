/* How fast a client takes a response. Memory that is scarce goes to those that return it soon. */
#ifndef OC_OBJECT_OP_PACE_H
#define OC_OBJECT_OP_PACE_H

#include "base/minmax.h"
#include "io/loop.h"
#include "object/op/op.h"

#define OC_PACE_PERIOD_NS (250 * OC_NS_PER_MS)

/* All zero: nothing has left yet. */
struct oc_client_pace {
    uint64_t period, bytes, bytes_before, total;
};

/* Notes that `bytes` have left, and returns those of this period or the one before, if more. */
static inline uint64_t oc_pace_add(struct oc_client_pace *p, struct oc_loop *loop, uint64_t bytes) {
    uint64_t period = oc_loop_now(loop).mono_ns / OC_PACE_PERIOD_NS;

    if (period != p->period) {
        *p = (struct oc_client_pace){period, 0, period == p->period + 1 ? p->bytes : 0, p->total};
    }
    p->bytes += bytes;
    p->total += bytes;
    return oc_max(p->bytes, p->bytes_before);
}

/* How many bytes the client has at least acknowledged in all; it costs a system call. Our own
 * socket takes hundreds of kilobytes at once, so at first every client looks fast without this
 * limit. */
static inline uint64_t oc_pace_acknowledged(const struct oc_client_pace *p,
                                            const struct oc_op_client *client) {
    return client->untaken != NULL ? oc_excess(p->total, client->untaken(client->conn)) : p->total;
}

#endif
