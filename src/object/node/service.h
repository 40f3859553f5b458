/* Creating the object service and its workers, and what the rpc server is configured with. */
#ifndef OC_OBJECT_NODE_SERVICE_H
#define OC_OBJECT_NODE_SERVICE_H

#include "object/op/service.h"

int oc_svc_new(const struct oc_svc_config *cfg, struct oc_svc **ret, struct oc_error *err);
/* Workers are gone. Joins the movers. */
void oc_svc_free(struct oc_svc *s);

/* How this node reaches itself: the address its gRPC port is bound to, or loopback where that is
 * any. Before the first view. */
void oc_svc_set_self_addr(struct oc_svc *s, const char *listen_addr, uint16_t port);

/* Values up to this version are from before an absence of this node (-rejoin). Not `certain`: this
 * may be taken back, so nothing is removed yet. Any thread, once the store has loaded. */
void oc_svc_set_stale(struct oc_svc *s, uint64_t version, bool certain);
uint64_t oc_svc_newest_version(struct oc_svc *s);

/* For oc_rpc_config: the service pointer of all of them is the oc_svc. */
/* Its own methods and those of the health service. */
const struct oc_method *oc_svc_methods(const struct oc_svc *s, size_t *ret_count);
/* For the health service: what is served, NULL behind the last. */
const char *const *oc_svc_names(const struct oc_svc *s);
/* What only a node of a cluster serves is listed if `in_cluster`, and described always. */
struct oc_reflection oc_svc_reflection(bool in_cluster);

bool oc_svc_pressed(void *service); /* somebody has waited a second for a buffer */

/* Sources of figures that the metrics page shows and that exist later than the service. */
void oc_svc_attach(struct oc_svc *s, struct oc_rpc_server *rpc, const struct oc_listener *grpc,
                   const struct oc_listener *http, const struct oc_listener *resp);
/* The load has ended. */
void oc_svc_loaded(struct oc_svc *s, bool ok, uint64_t load_ms);

/* On the loop's thread; index < workers. Becomes the user pointer of the loop's oc_rpc_worker. */
int oc_svc_worker_new(struct oc_svc *s, unsigned index, struct oc_loop *loop,
                      struct oc_svc_worker **ret);
/* Operations that still hold memory or run on a mover; 0 once drained. On the loop's thread. */
size_t oc_svc_worker_live(const struct oc_svc_worker *w);
/* On the loop's thread; live is 0. */
void oc_svc_worker_free(struct oc_svc_worker *w);

#endif
