/* The table of the local operations. */
#include "object/local/local.h"

const struct oc_ops oc_local_ops = {
    .get = oc_local_get,
    .put = oc_local_put,
    .del = oc_local_delete,
    .scan = oc_local_scan,
    .multi_get = oc_local_multi_get,
    .delete_prefix = oc_local_delete_prefix,
};
