/* What operators use: ocache.v1.Cluster, the endpoints besides /v1, readiness and metrics. */
#ifndef OC_OBJECT_ADMIN_H
#define OC_OBJECT_ADMIN_H

#include "core/replica/replica.h"
#include "core/replica/probes.h"
#include "object/op/service.h"

#define OC_SVC_ADMIN_METHODS 6u
extern const struct oc_method oc_svc_admin_methods[OC_SVC_ADMIN_METHODS];
/* ocache.v1.Objects/Info, which a node outside a cluster has too. */
extern const struct oc_method oc_svc_info_method;

/* May the peer with this "address:port" say it, where nobody has to show who he is? */
bool oc_svc_admin_peer_is_local(const char *peer);

/* ---- pages.c: for oc_rpc_config ---- */
const struct oc_http_route *oc_svc_routes(size_t *ret_count);
void oc_svc_not_found(struct oc_http *req, void *service);
void oc_svc_observe(void *service, const struct oc_method *method, int code, uint64_t duration_ns,
                    const char *peer, bool from_peer);

/* ---- access.c: for oc_rpc_config, with cfg.auth ---- */
int oc_svc_authorize(void *service, struct oc_span path, struct oc_span authorization,
                     struct oc_grant *ret);

/* ---- status.c ---- */
/* For readiness and the metrics page; NULL before it is freed. A node that once had one is ready
 * only while it is ACTIVE in the ring. Any thread. */
void oc_svc_set_membership(struct oc_svc *s, struct oc_membership *m);
/* Which part this node has in a cluster; isolated: no other is there though some are expected. */
enum oc_svc_part { OC_SVC_ALONE, OC_SVC_MEMBER, OC_SVC_NO_MEMBER };
enum oc_svc_part oc_svc_part(struct oc_svc *s, bool *ret_isolated);
/* Whether /ready/traffic succeeds. Any thread. */
bool oc_svc_takes_traffic(void *service);
/* Why the probe fails on a member of a cluster, as a literal; NULL if it passes. */
const char *oc_svc_probe_failure(struct oc_svc *s, enum oc_probe probe);
/* Loaded, writable and, in a cluster, ACTIVE and serving. Any thread, like the next two. */
bool oc_svc_ready(void *service);
void oc_svc_set_writable(struct oc_svc *s, bool writable);
/* Of the membership's own files. */
uint64_t oc_svc_cluster_write_failures(struct oc_svc *s);

/* ---- collect.c, metrics_cluster.c, metrics_replication.c ---- */
/* For oc_metrics_on_collect; `arg` is the service. */
void oc_svc_collect(struct oc_metrics *m, void *arg);
/* What the membership says. */
void oc_svc_collect_cluster(struct oc_metrics *m, struct oc_svc *s);
void oc_svc_collect_replication(struct oc_metrics *m, struct oc_svc *s);

/* Whether this node refuses requests because it is out of touch with its cluster. The reason needs
 * no JSON escapes. */
bool oc_svc_refuses(struct oc_svc *s, char ret_reason[OC_REPLICA_REASON_MAX]);

#endif
