/* Who serves a call: this node, another one, or nobody. Pure: what route.c does with it is its own
 * matter, and the simulator asks the same functions. */
#ifndef OC_CORE_ROUTE_CHOICE_H
#define OC_CORE_ROUTE_CHOICE_H

#include "base/hash.h"
#include "core/ring/snapshot.h"
#include "core/route/target.h"

#define OC_ROUTE_HOPS_MAX 3u

enum oc_route {
    OC_ROUTE_HERE,
    OC_ROUTE_THERE,  /* *ret_member */
    OC_ROUTE_HOPS,   /* refused: forwarded too often */
    OC_ROUTE_NOBODY, /* refused: no member is ACTIVE */
};

/* view may be NULL: there is no cluster yet. A call that a node forwarded is served where it
 * arrives, so that two pictures of the ring never send it round and round. */
enum oc_route oc_route_decide(const struct oc_ring_snapshot *view, struct oc_span key,
                              unsigned hops, bool forwarded, uint32_t *ret_member);
/* The same for a call that concerns all members; OC_ROUTE_THERE: they are asked. */
enum oc_route oc_route_decide_all(const struct oc_ring_snapshot *view, unsigned hops,
                                  bool forwarded);
/* Whether this node may take a call meant for `target`. A forwarded call is served where it
 * arrives, so it must name this node. A client's call is routed, so any member will do. */
bool oc_route_admits(const struct oc_ring_snapshot *view, uint32_t label,
                     const struct oc_target *target, bool forwarded);
/* The value of x-hop; absent or unreadable is 0. */
unsigned oc_route_hops(struct oc_span header);

static inline bool oc_svc_owns(const struct oc_ring_snapshot *view, uint32_t member,
                               struct oc_span key) {
    return oc_ring_owner(view, oc_fnv1a32(key)) == member;
}

#endif
