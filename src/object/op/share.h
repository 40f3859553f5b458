/* This node's share of the cluster's keys. Its store may hold more: copies, and values of keys that
 * have moved. */
#ifndef OC_OBJECT_OP_SHARE_H
#define OC_OBJECT_OP_SHARE_H

#include "core/replica/layout.h"
#include "core/route/route_choice.h"

/* At most one is set. Neither: every key. */
struct oc_share {
    struct oc_ring_snapshot *view;
    struct oc_layout *layout;
};

/* For oc_ref_get and oc_ref_put; NULL if the share is every key. */
static inline struct oc_ref *oc_share_ref(const struct oc_share *s) {
    return s->layout != NULL ? &s->layout->ref : s->view != NULL ? &s->view->ref : NULL;
}

static inline bool oc_share_has(const struct oc_share *s, struct oc_span key, uint64_t seq) {
    if (s->layout != NULL) {
        return oc_layout_serves(s->layout, key, seq);
    }
    return s->view == NULL || oc_svc_owns(s->view, s->view->self, key);
}

#endif
