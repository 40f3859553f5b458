/* Replication in a node: core/replica connected to the store, the journal and gRPC.
 *
 * Every worker has a struct oc_replica_worker. One more worker, the replica thread, takes no
 * connections: it starts the machine once the node is ACTIVE, and runs its ticks. */
#ifndef OC_OBJECT_REPLICA_REPLICA_H
#define OC_OBJECT_REPLICA_REPLICA_H

#include "core/replica/probes.h"
#include "core/replica/replica.h"
#include "object/op/service.h"

struct oc_replica_options {
    struct oc_replica_config machine; /* without the seat, and without what is found at the start */
    const char *zone;                 /* may be NULL */
    /* For the log, on any thread; `member` may be empty. */
    void (*event)(void *arg, bool warning, const char *what, struct oc_span member);
    void *event_arg;
};

/* Before the workers start; the last of them becomes the replica thread. Sets s->replication.
 * OC_E_EXHAUSTED. */
int oc_replication_new(struct oc_svc *s, const struct oc_replica_options *options);
/* After the workers have ended. */
void oc_replication_free(struct oc_svc *s);
/* For a node that runs without replication: its journal would be out of date afterwards. */
int oc_replication_remove_journal(const struct oc_disk *disk, struct oc_error *err);
/* How many other members the directory's cluster has; 0 if it has never been in one. */
int oc_replication_count_members(const struct oc_disk *disk);

/* ---- any thread; all may be called for a service without replication ---- */

/* NULL until it has started. It lives as long as the service. */
struct oc_replica *oc_svc_replica(const struct oc_svc *s);
/* False until the node has caught up once; true without replication. */
bool oc_replication_is_ready(const struct oc_svc *s);
/* Why the probe fails, as a literal; NULL if it passes. */
const char *oc_replication_probe_failure(const struct oc_svc *s, enum oc_probe probe);
/* Whether it refuses requests because it is out of touch with its cluster. */
bool oc_replication_refuses(const struct oc_svc *s);
enum oc_sighting { OC_SEEN_NO_MEMBER, OC_SEEN_DOWN, OC_SEEN_UP };
/* OC_SEEN_NO_MEMBER also while this node does not replicate. *ret_more: there is a third member. */
enum oc_sighting oc_replication_sees(const struct oc_svc *s, struct oc_span id, bool *ret_more);
/* Hands over and waits until the other members know, for at most timeout_ms and 2 s more. Not on a
 * loop. */
void oc_replication_hand_over(struct oc_svc *s, uint64_t timeout_ms);
/* Ends the ticks and the writes in progress. */
void oc_replication_close(struct oc_svc *s);

/* ---- a worker's thread; only with s->replication ---- */

int oc_replica_worker_new(struct oc_svc_worker *w);
void oc_replica_worker_turn(struct oc_svc_worker *w);
/* Letters and timers that are still to come. */
size_t oc_replica_worker_live(const struct oc_svc_worker *w);
void oc_replica_worker_free(struct oc_svc_worker *w);

/* Operations go by the layout, or to s->ring_ops while there is none to go by. */
extern const struct oc_ops oc_replica_ops;
/* ocache.v1.Replica */
extern const struct oc_method oc_replica_methods[2];

#endif
