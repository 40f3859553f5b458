/* Who serves a call: this node, another one, or nobody. In cluster mode the method table's handlers
 * are those of route.c; what is served here goes on with the handlers of a single node, everything
 * else with those of forward.h.
 *
 * Per worker, on its thread, except oc_svc_set_ring (service.h). */
#ifndef OC_OBJECT_ROUTE_H
#define OC_OBJECT_ROUTE_H

#include "base/hash.h"
#include "object/remote/ring_peers.h"
#include "core/route/route_choice.h"
#include "object/op/want.h"
#include "rpc/server.h"

/* ---- per worker ---- */
struct oc_svc;
struct oc_svc_worker;

struct oc_svc_routes {
    struct oc_svc_worker *w;
    struct oc_ring_peers peers;
    unsigned live;           /* forwards of forward.h and fans of fan.h */
    unsigned lists_retrying; /* list_cluster.c */
    struct oc_letter letter; /* there is another picture of the ring, or another token */
    _Atomic bool told;       /* it is on its way */
    bool behind;             /* the last picture could not be taken for want of memory */
    char epoch[24];          /* decimal; empty: no picture yet */
};

int oc_svc_routes_new(struct oc_svc_worker *w);
void oc_svc_routes_free(struct oc_svc_worker *w);
void oc_svc_routes_turn(struct oc_svc_worker *w);
unsigned oc_svc_routes_live(const struct oc_svc_worker *w);

/* Fill the table of the cluster: s->local are the single node's methods. */
void oc_svc_route_methods(struct oc_svc *s);
/* For oc_rpc_config.begun: every reply says which ring it was made under. */
void oc_svc_route_begun(void *service, struct oc_call *call);

/* Get, from whoever asks: what oc_svc_get does, here or there. */
void oc_svc_route_get(struct oc_call *call, struct oc_span key, const struct oc_svc_want *want);
/* The call goes on with the handlers of a single node. */
const struct oc_method *oc_svc_route_here(struct oc_call *call);
/* Where a call with this key goes. NULL with *ret_here: here; NULL without: it was refused. */
struct oc_peer *oc_svc_route_key(struct oc_call *call, struct oc_span key, bool *ret_here,
                                 unsigned *ret_hops);
/* A call that asks several members: false when it is to be served here, or was refused
 * (oc_call_finished). */
bool oc_svc_route_all(struct oc_call *call, unsigned *ret_hops);
/* The ring snapshot, if another node sent this call to collect our share of the cluster's keys;
 * else NULL. Not referenced. */
struct oc_ring_snapshot *oc_svc_route_share(const struct oc_call *call);

static inline bool oc_svc_owns(const struct oc_ring_snapshot *view, uint32_t member,
                               struct oc_span key) {
    return oc_ring_owner(view, oc_fnv1a32(key)) == member;
}

#endif
