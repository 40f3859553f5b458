/* This node's share of the cluster's keys. Its store may hold more: copies, and values of keys that
 * have moved. */
#ifndef OC_OBJECT_OP_SHARE_H
#define OC_OBJECT_OP_SHARE_H

#include "base/hash.h"
#include "core/replica/layout.h"
#include "core/route/route_choice.h"

/* At most one of the pointers is set. Neither: every key. */
struct oc_share {
    struct oc_ring_snapshot *view;
    struct oc_layout *layout;
    bool copies; /* with a layout: also the copies that it would lend to a key's primary */
};

/* For oc_ref_get and oc_ref_put; NULL if the share is every key. */
static inline struct oc_ref *oc_share_ref(const struct oc_share *s) {
    return s->layout != NULL ? &s->layout->ref : s->view != NULL ? &s->view->ref : NULL;
}

/* Whether this member's entry of a key counts in a list. Each node evicts on its own, and a get
 * finds any owner's copy. An owner that has missed a delete gets no lease until it knows of it, and
 * sends no page without its leases (replica/scan.c). */
static inline bool oc_share_lists(const struct oc_layout *l, const struct oc_plan *plan,
                                  uint32_t member) {
    return member == plan->primary ||
           (l->all_up && (oc_plan_bit(plan, member) & plan->owners) != 0 &&
            l->members[member].presence == OC_PRESENCE_READY);
}

static inline bool oc_share_has(const struct oc_share *s, struct oc_span key, uint64_t seq) {
    if (s->layout != NULL && s->copies) {
        struct oc_plan plan;

        oc_layout_plan(s->layout, oc_fnv1a32(key), &plan);
        return oc_share_lists(s->layout, &plan, s->layout->self) &&
               seq > oc_layout_trusted_after(s->layout, &plan, OC_USE_SERVE);
    }
    if (s->layout != NULL) {
        return oc_layout_serves(s->layout, key, seq);
    }
    return s->view == NULL || oc_svc_owns(s->view, s->view->self, key);
}

#endif
