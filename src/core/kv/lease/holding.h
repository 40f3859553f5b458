/* The keys that a retention holds. Private to core/kv/lease. */
#ifndef OC_CORE_KV_LEASE_HOLDING_H
#define OC_CORE_KV_LEASE_HOLDING_H

#include "core/kv/lease/retention.h"

struct mark {
    struct oc_kv_node node; /* only its code, its link, and the parent that was cut off */
    uint64_t bytes;
    uint32_t holdings[OC_KV_RETENTION_KINDS];
    uint8_t share;
};

struct retained_set {
    struct oc_list link;
    struct oc_kv_namespace *ns; /* referenced */
    struct oc_kv_index index;   /* of `marks`, until it ends */
    struct mark **marks;        /* in the order of their arrival */
    size_t count, capacity;
    uint64_t turn;  /* whose windows it has, or 0 */
    bool replaced;  /* it ends if the current series succeeds */
    size_t settled; /* leading marks that are not from the current series */
    enum oc_kv_retention_kind kind;
    uint8_t share;
};

static inline struct retained_set *holding_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct retained_set, link);
}

#endif
