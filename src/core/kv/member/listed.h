/* Whether any node of --catalog-nodes has ever joined this cluster. If none has, the manager is a
 * stray: it probably has the wrong cluster name or etcd. An automatic placement would hide that,
 * because it replaces those nodes.
 *
 * A node's epoch key outlasts its registration. Those keys are read only while none of the nodes
 * has been seen as a member. */
#ifndef OC_CORE_KV_MEMBER_LISTED_H
#define OC_CORE_KV_MEMBER_LISTED_H

#include "core/kv/member/etcd_ops.h"
#include "core/kv/member/view.h"

/* Zero it, and set the first three fields. */
struct oc_kv_listed_nodes {
    const char *cluster_name;
    const char *const *nodes;
    size_t count;
    size_t unknown; /* so many leading nodes have no epoch key */
    bool has_joined;
    char key[2 * OC_KV_NODE_ID_MAX + 32];
};

/* Call it for each member that is seen. */
void oc_kv_listed_note_member(struct oc_kv_listed_nodes *l, const char *node_id);
/* Makes the read of the next key, which must be due. */
void oc_kv_listed_build_read(struct oc_kv_listed_nodes *l, struct oc_etcd_request *ret);
/* That read has succeeded. */
void oc_kv_listed_note_reply(struct oc_kv_listed_nodes *l, const struct oc_etcd_reply *reply);

static inline bool oc_kv_listed_read_is_due(const struct oc_kv_listed_nodes *l) {
    return !l->has_joined && l->unknown < l->count;
}

static inline bool oc_kv_listed_never_joined(const struct oc_kv_listed_nodes *l) {
    return !l->has_joined && l->count > 0 && l->unknown == l->count;
}

#endif
