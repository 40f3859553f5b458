/* The gRPC front end: each method parses its request once and calls the service's operations. */
#ifndef OC_OBJECT_GRPC_GRPC_H
#define OC_OBJECT_GRPC_GRPC_H

#include "object/op/service.h"

/* In the order of enum oc_svc_method. */
extern const struct oc_method oc_grpc_methods[OC_SVC_METHODS];
/* cache.ClusterService */
extern const struct oc_method oc_grpc_cluster_methods[2];

void oc_grpc_init(struct oc_svc_worker *w);
void oc_grpc_turn(struct oc_svc_worker *w);
void oc_grpc_done(struct oc_svc_worker *w);

#endif
