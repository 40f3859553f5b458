/* The table of the local operations. */
#include "object/local/local.h"

#include "object/op/set_ttl.h"

static void set_ttl(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    oc_op_set_ttl(caller, &oc_local_ops, &oc_local_ops, key, meta);
}

const struct oc_ops oc_local_ops = {
    .get = oc_local_get,
    .put = oc_local_put,
    .del = oc_local_delete,
    .set_ttl = set_ttl,
    .scan = oc_local_scan,
    .multi_get = oc_local_multi_get,
    .delete_prefix = oc_local_delete_prefix,
};
