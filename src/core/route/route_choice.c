/* The decision of a node about a call. */
#include "core/route/route_choice.h"

#include "base/hash.h"
#include "base/parse.h"
#include "base/plant.h"

enum oc_route oc_route_decide(const struct oc_ring_snapshot *view, struct oc_span key,
                              unsigned hops, bool forwarded, uint32_t *ret_member) {
    if (hops > OC_ROUTE_HOPS_MAX) {
        return OC_ROUTE_HOPS;
    }
    if (view == NULL || ((forwarded || hops > 0) && !OC_PLANT(ROUTE_SEND_ON))) {
        return OC_ROUTE_HERE;
    }
    uint32_t owner = oc_ring_owner(view, oc_fnv1a32(key));
    if (owner == OC_RING_NOBODY) {
        return OC_ROUTE_NOBODY;
    }
    *ret_member = owner;
    return owner == view->self ? OC_ROUTE_HERE : OC_ROUTE_THERE;
}

enum oc_route oc_route_decide_all(const struct oc_ring_snapshot *view, unsigned hops,
                                  bool forwarded) {
    if (hops > OC_ROUTE_HOPS_MAX) {
        return OC_ROUTE_HOPS;
    }
    if (view == NULL || hops > 0 || forwarded) {
        return OC_ROUTE_HERE;
    }
    if (view->slot_count == 0) { /* no member, or none that owns a key */
        return OC_ROUTE_NOBODY;
    }
    bool alone =
        view->routed_count == 1 && view->self != OC_RING_NOBODY && view->members[view->self].routed;
    return alone ? OC_ROUTE_HERE : OC_ROUTE_THERE;
}

static bool names(const struct oc_target *target, const struct oc_ring_member *m) {
    return target->token == m->first_token && target->id == oc_target_hash(m->id);
}

bool oc_route_admits(const struct oc_ring_snapshot *view, uint32_t label,
                     const struct oc_target *target, bool forwarded) {
    if (view == NULL || (label != 0 && target->label != 0 && label != target->label)) {
        return false;
    }
    if (view->self != OC_RING_NOBODY && names(target, &view->members[view->self])) {
        return true;
    }
    for (uint32_t i = 0; !forwarded && i < view->member_count; i++) {
        if (names(target, &view->members[i])) {
            return true;
        }
    }
    return false;
}

unsigned oc_route_hops(struct oc_span header) {
    uint64_t v;

    if (header.len == 0 || oc_parse_uint64(header, &v) != 0) {
        return 0;
    }
    return v < UINT32_MAX ? (unsigned)v : UINT32_MAX;
}
