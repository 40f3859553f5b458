/* Whether a server with one worker for each core uses its last worker for clients on the same
 * machine. Those clients need a core too. A worker that shares one with them waits for whole time
 * slices, which multiplies the p99 latency and adds no throughput.
 *
 * So the last worker is a spare. It is tried when the others are busy, and stays in use while the
 * process gets clearly more CPU time than the others could use. */
#ifndef OC_CORE_ROUTE_SPARE_H
#define OC_CORE_ROUTE_SPARE_H

#include <stdbool.h>
#include <stdint.h>

struct oc_spare {
    bool in_use;
    uint64_t sampled_ns, cpu_ns; /* at the start of the current period */
    uint64_t next_try_ns;
};

/* Call it at least once a second, with the process's CPU time. `others` counts the other workers.
 * The state is all zero at first. */
void oc_spare_step(struct oc_spare *s, unsigned others, uint64_t now_ns, uint64_t cpu_ns);

#endif
