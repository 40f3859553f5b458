/* A set of at most OC_KV_MEMBERS_MAX members, indexed by node id and by incarnation. */
#ifndef OC_CORE_KV_MEMBER_VIEW_H
#define OC_CORE_KV_MEMBER_VIEW_H

#include "base/map.h"
#include "core/kv/member/member.h"

struct oc_kv_member_view {
    struct oc_map by_node; /* owns the members */
    struct oc_map by_incarnation;
    struct oc_map incompatible; /* by node id: registered managers of another peer version */
};

void oc_kv_member_view_init(struct oc_kv_member_view *v, uint64_t seed);
/* Frees all memory. The view can be used again. */
void oc_kv_member_view_clear(struct oc_kv_member_view *v);

/* Adds a copy. OC_E_EXISTS if its node id or incarnation is present, OC_E_EXHAUSTED at the limit
 * or without memory. */
int oc_kv_member_view_add(struct oc_kv_member_view *v, const struct oc_kv_member *member);
/* Adds a copy to `incompatible`. The node id must be absent. */
int oc_kv_member_view_add_incompatible(struct oc_kv_member_view *v,
                                       const struct oc_kv_member *member);
void oc_kv_member_view_remove(struct oc_kv_member_view *v, struct oc_span node_id);

static inline const struct oc_kv_member *
oc_kv_member_view_by_node(const struct oc_kv_member_view *v, struct oc_span node_id) {
    return oc_map_find(&v->by_node, node_id);
}

static inline const struct oc_kv_member *
oc_kv_member_view_by_incarnation(const struct oc_kv_member_view *v, const struct oc_kv_uuid *id) {
    return oc_map_find(&v->by_incarnation, oc_span(id, sizeof *id));
}

#endif
