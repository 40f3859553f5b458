/* There are at most 16 keys, so they are read one at a time. */
#include "core/kv/member/listed.h"

#include <stdio.h>

#include "base/check.h"

void oc_kv_listed_note_member(struct oc_kv_listed_nodes *l, const char *node_id) {
    for (size_t i = 0; i < l->count && !l->has_joined; i++) {
        l->has_joined = strcmp(l->nodes[i], node_id) == 0;
    }
}

void oc_kv_listed_build_read(struct oc_kv_listed_nodes *l, struct oc_etcd_request *ret) {
    OC_CHECK(oc_kv_listed_read_is_due(l));
    (void)snprintf(l->key, sizeof l->key, "/orbitkv/v1/%s/epochs/%s", l->cluster_name,
                   l->nodes[l->unknown]); /* both are labels, so it fits */
    ret->method = OC_ETCD_TXN;
    ret->ranges[ret->range_count++].key = oc_span_str(l->key);
}

void oc_kv_listed_note_reply(struct oc_kv_listed_nodes *l, const struct oc_etcd_reply *reply) {
    OC_CHECK(reply->code == 0 && l->unknown < l->count);
    if (reply->kv_count > 0) {
        l->has_joined = true;
    } else {
        l->unknown++;
    }
}
