/* The keys of both maps point into the member, so a member leaves both before it is freed. */
#include "core/kv/member/view.h"

#include <stdlib.h>

void oc_kv_member_view_init(struct oc_kv_member_view *v, uint64_t seed) {
    oc_map_init(&v->by_node, OC_KV_MEMBERS_MAX, seed);
    oc_map_init(&v->by_incarnation, OC_KV_MEMBERS_MAX, seed);
    oc_map_init(&v->incompatible, OC_KV_MEMBERS_MAX, seed);
}

void oc_kv_member_view_clear(struct oc_kv_member_view *v) {
    uint64_t seed = v->by_node.seed;
    struct oc_span key;
    void *member;

    for (size_t at = 0; oc_map_next(&v->by_node, &at, &key, &member);) {
        free(member);
    }
    for (size_t at = 0; oc_map_next(&v->incompatible, &at, &key, &member);) {
        free(member);
    }
    oc_map_done(&v->incompatible);
    oc_map_done(&v->by_node);
    oc_map_done(&v->by_incarnation);
    oc_kv_member_view_init(v, seed);
}

static struct oc_span incarnation_key(const struct oc_kv_member *member) {
    return oc_span(&member->incarnation, sizeof member->incarnation);
}

int oc_kv_member_view_add(struct oc_kv_member_view *v, const struct oc_kv_member *member) {
    if (oc_kv_member_view_by_node(v, oc_span_str(member->node_id)) != NULL ||
        oc_kv_member_view_by_incarnation(v, &member->incarnation) != NULL) {
        return OC_E_EXISTS;
    }
    struct oc_kv_member *copy = malloc(sizeof *copy);
    if (copy == NULL) {
        return OC_E_EXHAUSTED;
    }
    *copy = *member;
    if (oc_map_put(&v->by_node, oc_span_str(copy->node_id), copy, NULL) != 0 ||
        oc_map_put(&v->by_incarnation, incarnation_key(copy), copy, NULL) != 0) {
        oc_map_remove(&v->by_node, oc_span_str(copy->node_id));
        free(copy);
        return OC_E_EXHAUSTED;
    }
    return 0;
}

int oc_kv_member_view_add_incompatible(struct oc_kv_member_view *v,
                                       const struct oc_kv_member *member) {
    struct oc_kv_member *copy = malloc(sizeof *copy);

    if (copy == NULL) {
        return OC_E_EXHAUSTED;
    }
    *copy = *member;
    if (oc_map_put(&v->incompatible, oc_span_str(copy->node_id), copy, NULL) != 0) {
        free(copy);
        return OC_E_EXHAUSTED;
    }
    return 0;
}

void oc_kv_member_view_remove(struct oc_kv_member_view *v, struct oc_span node_id) {
    struct oc_kv_member *member = oc_map_remove(&v->by_node, node_id);

    free(oc_map_remove(&v->incompatible, node_id));
    if (member != NULL) {
        oc_map_remove(&v->by_incarnation, incarnation_key(member));
        free(member);
    }
}
