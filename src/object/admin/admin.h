/* ocache.v1.Cluster: what an operator says to a node of a cluster. */
#ifndef OC_OBJECT_ADMIN_H
#define OC_OBJECT_ADMIN_H

#include "rpc/server.h"

#define OC_SVC_ADMIN_METHODS 2u
extern const struct oc_method oc_svc_admin_methods[OC_SVC_ADMIN_METHODS];

/* May the peer with this "address:port" say it, where nobody has to show who he is? */
bool oc_svc_admin_peer_is_local(const char *peer);

#endif
