/* One node's machine without a network. The other members are played by their hellos alone. */
#ifndef OC_SIM_REPLICA_PLAYED_H
#define OC_SIM_REPLICA_PLAYED_H

#include "core/replica/replica.h"

#define MEMBERS_MAX 4000u
#define SECONDS     60u
#define TOKENS      512u /* the default of -tokens */
#define LEASE_MS    1000u
#define PLAYED_KEY  oc_seat_key(oc_span_str("n1"))

struct played_world {
    uint64_t now_ns, journal_bytes, fence;
    struct oc_hello sent[MEMBERS_MAX]; /* by the node, and not yet answered */
    unsigned count;
};
extern struct played_world world;

/* Returns when the cluster is at rest. */
void start_node(struct oc_replica_io *io, unsigned members);
void stop_node(struct oc_replica_io *io);
/* For SECONDS, each member agrees with the node, and greets it as often as it is greeted. */
void play_members(struct oc_replica_io *io);
/* A new table has this presence for the member PLAYED_KEY. */
void play_presence(struct oc_replica_io *io, enum oc_presence_state presence);

#endif
