/* The object service: the methods of cache.CacheService and the plain HTTP pages, between the rpc
 * server and the store. The embeddable node (include/ocache_node.h, node.c) puts it on threads and
 * sockets.
 *
 * Threading: one oc_svc per process, one oc_svc_worker per loop. A call and everything made for it
 * live on the loop of its connection; what may block runs on movers and comes back by the loop's
 * mailbox. */
#ifndef OC_OBJECT_SERVICE_H
#define OC_OBJECT_SERVICE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/mem.h"
#include "io/loop.h"
#include "io/tcp.h"
#include "rpc/server.h"
#include "store/objects/objects.h"

struct oc_auth;
struct oc_membership;
struct oc_svc;
struct oc_svc_worker;

/* What is served: everything only while READY; what does not touch values (pages, health, topology,
 * reflection, administration) always. */
enum oc_svc_phase {
    OC_SVC_LOADING,
    OC_SVC_READY,
    OC_SVC_DRAINING,
};

/* A node of a cluster. */
struct oc_svc_cluster {
    const char *node_id;
    uint32_t label;            /* as in struct oc_target */
    const char *authorization; /* shown to other nodes, "Bearer …", shorter than
                                  OC_PEERS_AUTHORIZATION (peers.h); NULL: none */
    struct oc_tls *tls; /* of a client, to call other nodes; NULL: plain. Outlives the service */
};

struct oc_svc_config {
    const struct oc_disk *disk; /* for the free space on the metrics page */
    struct oc_objects *objects; /* opened; loaded before the phase becomes READY */
    enum oc_sync_mode sync;
    uint64_t default_ttl_s;   /* for puts without one; 0 = never expires */
    uint64_t max_value_bytes; /* 0: what fits on the disk */
    uint64_t buffer_bytes;    /* bound on value buffers, whole process; at least 8 MiB */
    unsigned workers;
    unsigned read_movers;     /* threads for cold small reads and key listings */
    unsigned bulk_movers;     /* threads for reading large values */
    size_t max_waiters;       /* operations of one worker waiting for a buffer; more are refused */
    uint64_t wait_ms;         /* how long one waits before it is refused */
    void (*wrote)(void *arg); /* after every commit, on any thread; may be NULL */
    void *wrote_arg;
    /* After every call, on its worker's thread; may be NULL. */
    void (*on_call)(void *user, const struct oc_method *method, const char *peer, int code,
                    uint64_t duration_ns);
    void *on_call_user;
    struct oc_tls *tls;                   /* for the metrics page; may be NULL */
    struct oc_auth *auth;                 /* who may do what; NULL: everybody everything */
    const struct oc_svc_cluster *cluster; /* copied; NULL: a single node */
    bool clients_known;                   /* TLS asks for their certificates */
    void (*leave)(void *arg);             /* an operator asks this node to stop; may be NULL */
    void *leave_arg;
    bool drop_stale; /* values from before an absence are misses; else they are counted */
};

int oc_svc_new(const struct oc_svc_config *cfg, struct oc_svc **ret, struct oc_error *err);
/* Workers are gone. Joins the movers. */
void oc_svc_free(struct oc_svc *s);

void oc_svc_set_phase(struct oc_svc *s, enum oc_svc_phase phase); /* any thread */
enum oc_svc_phase oc_svc_get_phase(const struct oc_svc *s);       /* any thread */

/* The ring as clients see it is this one now; each worker gets a reference. Without any, a node
 * serves everything itself. Any thread, between the start of the workers and their end. */
struct oc_ring_snapshot;
void oc_svc_set_ring(struct oc_svc *s, struct oc_ring_snapshot *view);
/* What other nodes are shown from now on (cfg.cluster->authorization). Any thread, as above. Cannot
 * fail. */
void oc_svc_set_authorization(struct oc_svc *s, const char *authorization);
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
const struct oc_http_route *oc_svc_routes(size_t *ret_count);
void oc_svc_not_found(struct oc_http *req, void *service);
const char *oc_svc_closed_for_calls(void *service);
/* With cfg.auth: a valid token, or health and readiness, which need none. */
bool oc_svc_authorized(void *service, struct oc_span path, struct oc_span authorization);
bool oc_svc_pressed(void *service); /* somebody waits for a buffer */
/* Only with cfg.cluster: every reply says under which ring it was made. */
bool oc_svc_route_misdirected(void *service, const struct oc_call *call);
void oc_svc_route_begun(void *service, struct oc_call *call);
void oc_svc_observe(void *service, const struct oc_method *method, int code, uint64_t duration_ns,
                    const char *peer);

/* Sources of figures that the metrics page shows and that exist later than the service. */
void oc_svc_attach(struct oc_svc *s, struct oc_rpc_server *rpc, const struct oc_listener *grpc,
                   const struct oc_listener *http);
/* For readiness and the metrics page; NULL before it is freed. A node that once had one is ready
 * only while it is ACTIVE in the ring. Any thread. */
void oc_svc_set_membership(struct oc_svc *s, struct oc_membership *m);
/* Which part this node has in a cluster; isolated: no other is there though some are expected. */
enum oc_svc_part { OC_SVC_ALONE, OC_SVC_MEMBER, OC_SVC_NO_MEMBER };
enum oc_svc_part oc_svc_part(struct oc_svc *s, bool *ret_isolated);
/* Loaded, writable and, in a cluster, ACTIVE. Any thread, like the next two. */
bool oc_svc_ready(void *service);
void oc_svc_set_writable(struct oc_svc *s, bool writable);
/* Of the membership's own files. */
uint64_t oc_svc_cluster_write_failures(struct oc_svc *s);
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
