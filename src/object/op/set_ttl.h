/* A TTL change on the key's owner, from any protocol. */
#ifndef OC_OBJECT_OP_SET_TTL_H
#define OC_OBJECT_OP_SET_TTL_H

#include "object/op/op.h"

/* As oc_ops.set_ttl, for a key that `ops` serves from this node's `store`. */
void oc_op_set_ttl(struct oc_op *caller, const struct oc_ops *store, const struct oc_ops *ops,
                   struct oc_span key, const struct oc_op_meta *meta);

#endif
