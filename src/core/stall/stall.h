/* Decides from periodic samples whether a thread is stuck. A restart cures a deadlock or an endless
 * loop, but not a slow disk, so time in a disk or driver call has a far longer limit. */
#ifndef OC_CORE_STALL_STALL_H
#define OC_CORE_STALL_STALL_H

#include <stdbool.h>

#include "base/clock.h"

#define OC_STALL_SAMPLE_MS 1000u /* the longest regular time between two samples */
#define OC_STALL_NS        (10 * OC_NS_PER_S)
#define OC_STALL_DEVICE_NS (300 * OC_NS_PER_S)

enum oc_stall_state {
    OC_STALL_RUNNING,
    OC_STALL_WAITING, /* for a disk or driver, since OC_STALL_NS */
    OC_STALL_STUCK,   /* only an event loop can be */
};

/* Times are monotonic. */
struct oc_stall_sample {
    uint64_t now_ns;
    uint64_t iteration_ns;   /* when its event loop last woke; 0: it runs none */
    uint64_t call_ns;        /* when its disk or driver call began; 0: it is in none */
    uint64_t oldest_call_ns; /* the same for all threads with which it shares locks */
    uint64_t cpu_ns;         /* that it has used */
};

/* All zero at first. */
struct oc_stall {
    enum oc_stall_state state;
    uint64_t stalled_ns;   /* without progress */
    uint64_t unexcused_ns; /* of that, the time that no disk or driver explains */
    struct oc_stall_sample last;
};

enum oc_stall_state oc_stall_step(struct oc_stall *s, const struct oc_stall_sample *sample);

#endif
