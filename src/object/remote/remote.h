/* The operations on other nodes, over the public protocol, so that Go nodes and nodes of earlier
 * releases can serve them. Only in cluster mode. Without oc_op.member, an operation on keys goes to
 * their owners and one on a prefix to all members; this node is asked like any other. */
#ifndef OC_OBJECT_REMOTE_REMOTE_H
#define OC_OBJECT_REMOTE_REMOTE_H

#include "core/replica/replica.h"
#include "object/op/service.h"
#include "object/remote/ring_peers.h"

extern const struct oc_ops oc_remote_ops;
extern const char oc_remote_nobody[], oc_remote_no_member[];

/* A worker's ring snapshot and peers; route/view.c keeps them current. */
struct oc_svc_routes {
    struct oc_svc_worker *w;
    struct oc_ring_peers peers;
    unsigned live;           /* forwards of forward.h and fans of fan.h */
    unsigned lists_retrying; /* list_cluster.c */
    unsigned wide_starts;    /* forward.c: gets with the wide window that have no answer yet */
    unsigned wide_wanted;    /* so many more gets are expected to need it */
    struct oc_letter letter; /* there is another picture of the ring, or another token */
    _Atomic bool told;       /* it is on its way */
    bool behind;             /* the last picture could not be taken for want of memory */
    char epoch[24];          /* decimal; empty: no picture yet */
};

/* NULL: no cluster, or no ring yet. Not referenced. */
static inline struct oc_ring_snapshot *oc_svc_view(const struct oc_svc_worker *w) {
    return w->routes == NULL ? NULL : w->routes->peers.view;
}

/* The index of the member with this id, or OC_RING_NOBODY; view may be NULL. */
uint32_t oc_remote_member(const struct oc_ring_snapshot *view, struct oc_span id);
/* The peer of the member with this id, for this operation; NULL: there is none. */
struct oc_peer *oc_svc_route_member(const struct oc_op *op, struct oc_span id);

#endif
