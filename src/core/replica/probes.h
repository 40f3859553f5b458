/* When a node is ready, and what its probes answer. */
#ifndef OC_CORE_REPLICA_PROBES_H
#define OC_CORE_REPLICA_PROBES_H

#include "core/replica/replica.h"

/* A majority is enough to serve. The other nodes that start together get this long to join it. */
#define OC_PEERS_WAIT_NS (3 * OC_NS_PER_S)

/* Each includes the one before it. */
enum oc_probe {
    OC_PROBE_TRAFFIC, /* it can answer requests */
    OC_PROBE_READY,   /* ... and has received its copies since it started */
    OC_PROBE_RESTART, /* ... and every member is up and has its copies */
    OC_PROBES,
};

#define OC_PROBE_MEMBER_DOWN "a member is down or lacks copies"

/* All zero at the start. */
struct oc_probes {
    bool ready;                      /* it has caught up once */
    const char *failures[OC_PROBES]; /* why each fails, as a literal; NULL if it passes */
    /* Private: */
    bool filled;           /* it has had all its copies since it started or was passed over */
    uint64_t caught_up_ns; /* when it first had its leases and hints; or 0 */
    uint64_t serving_ns;   /* since when the layout lets it take traffic; or 0 */
};

/* `live` is the number of nodes that gossip has found. It is read only until the node is ready.
 * `now_ns` is monotonic and not 0. */
void oc_probes_update(struct oc_probes *p, const struct oc_layout *l,
                      const struct oc_replica_status *status, uint32_t live, uint64_t now_ns);

#endif
