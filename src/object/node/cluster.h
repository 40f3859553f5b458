/* A node's part in a cluster: the membership between the embeddable node, whose options and
 * callbacks it gets, and the service, which it feeds. */
#ifndef OC_OBJECT_CLUSTER_H
#define OC_OBJECT_CLUSTER_H

#include "object/membership/membership.h"
#include "object/node/security.h"
#include "object/node/service.h"
#include "object/replica/replica.h"
#include "ocache_node.h"

struct oc_cluster {
    const struct ocache_node_config *cfg; /* of the node; outlives the cluster */
    struct oc_svc *svc;
    struct oc_membership *membership;    /* NULL: the node stands alone */
    _Atomic uint64_t discard;            /* values up to this version are never served */
    bool seeds_complete, node_id_unique; /* from struct ocache_node_extras */
};

/* The membership's view of the node's configuration, with what is left out filled in. */
struct oc_membership_options oc_cluster_options(const struct ocache_node_config *cfg);

/* -rejoin keep and drop turn replication off, unless there are several copies. */
bool oc_cluster_replicates(const struct ocache_node_config *cfg);
/* With c->cfg set. */
struct oc_replica_options oc_cluster_replica_options(struct oc_cluster *c);

/* Does nothing without cfg->cluster_enabled. The gRPC port is bound; `security` outlives it. */
int oc_cluster_open(struct oc_cluster *c, const struct ocache_node_config *cfg, struct oc_svc *svc,
                    const struct oc_security *security, struct oc_disk *disk, uint16_t grpc_port,
                    struct oc_error *err);
/* The store has loaded, and nothing was served yet: until the membership knows better, all of it is
 * from before an absence. */
void oc_cluster_loaded(struct oc_cluster *c);
/* LEAVING is shown and had its time to get around; then the keys are handed over. */
void oc_cluster_leave(struct oc_cluster *c);
/* LEFT, and out of the cluster. */
void oc_cluster_close(struct oc_cluster *c);

#endif
