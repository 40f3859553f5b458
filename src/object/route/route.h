/* Who serves an operation: this node, another one, or nobody; and the ring snapshot by which each
 * worker decides. Per worker, on its thread, unless a function says otherwise. */
#ifndef OC_OBJECT_ROUTE_ROUTE_H
#define OC_OBJECT_ROUTE_ROUTE_H

#include "object/remote/remote.h"

extern const struct oc_ops oc_route_ops;

int oc_svc_routes_new(struct oc_svc_worker *w);
void oc_svc_routes_free(struct oc_svc_worker *w);
void oc_svc_routes_turn(struct oc_svc_worker *w);
unsigned oc_svc_routes_live(const struct oc_svc_worker *w);

/* The ring as clients see it is this one now; each worker gets a reference. Without any, a node
 * serves everything itself. Any thread, between the start of the workers and their end. */
void oc_svc_set_ring(struct oc_svc *s, struct oc_ring_snapshot *view);
/* Only with cfg.cluster: every reply says under which ring it was made. */
bool oc_svc_route_misdirected(void *service, const struct oc_call *call);
void oc_svc_route_begun(struct oc_call *call);

#endif
