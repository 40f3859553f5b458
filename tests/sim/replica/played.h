/* One node's machine without a network. The other members are played by their hellos alone. */
#ifndef OC_SIM_REPLICA_PLAYED_H
#define OC_SIM_REPLICA_PLAYED_H

#include "core/replica/replica.h"

#define MEMBERS_MAX 4000u
#define SECONDS     60u
#define TOKENS      512u /* the default of -tokens */

struct played_world {
    uint64_t now_ns, lease_ms, journal_bytes;
    struct oc_hello sent[MEMBERS_MAX]; /* by the node, and not yet answered */
    unsigned count;
    struct oc_hello last_hello; /* from a member */
};
extern struct played_world world;

/* Returns when the cluster is at rest. */
void start_node(struct oc_replica_io *io, unsigned members);
void stop_node(struct oc_replica_io *io);
/* For SECONDS, each member agrees with the node, and greets it as often as it is greeted. */
void play_members(struct oc_replica_io *io);
/* `h` comes from a member. Returns the lease that it is granted. */
uint64_t greet(struct oc_replica *r, const struct oc_hello *h, struct oc_buf *request);

#endif
