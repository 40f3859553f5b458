/* A place in the one queue for everything that waits for something other than I/O. */
#ifndef OC_CORE_KV_REQUEST_WAIT_H
#define OC_CORE_KV_REQUEST_WAIT_H

#include <stdint.h>

#include "base/list.h"

#define OC_KV_NEXT_ITERATION 0u /* as a deadline */

struct oc_kv_requests;

/* What a request can wait for. These are bits. */
enum oc_kv_signal {
    OC_KV_SIGNAL_UNPIN = 1,    /* a block can be evicted again */
    OC_KV_SIGNAL_MOVE = 2,     /* pooling has made room, or has found that it cannot */
    OC_KV_SIGNAL_GAP = 4,      /* the catalog has answered about a gap, or is late */
    OC_KV_SIGNAL_SAVE = 8,     /* a save has got its blocks, or has ended */
    OC_KV_SIGNAL_FILL = 16,    /* a fill that had room has ended or stalled */
    OC_KV_SIGNAL_HANDOFF = 32, /* a handoff may have ended, lost its saver or gained a read block */
    OC_KV_SIGNAL_ARRIVAL = 64, /* a read has brought a block into the pool */
    OC_KV_SIGNAL_TURN = 128,   /* a load has ended, or the budgets have changed */
};

struct oc_kv_wait {
    struct oc_list link;
    void (*resume)(struct oc_kv_wait *w);
    unsigned signals;
    uint64_t deadline_ns;
};

void oc_kv_wait_init(struct oc_kv_wait *w, void (*resume)(struct oc_kv_wait *w));
/* Resumes it once, after any of the signals or at the deadline. A signal does not prove that the
 * reason for the wait has gone. If `w` already waits, it keeps its place. */
void oc_kv_wait_begin(struct oc_kv_requests *r, struct oc_kv_wait *w, unsigned signals,
                      uint64_t deadline_ns);

static inline void oc_kv_wait_cancel(struct oc_kv_wait *w) {
    oc_list_remove(&w->link);
}

#endif
