/* A change of expiry, made of a get and a conditional put. */
#ifndef OC_OBJECT_OP_REWRITE_H
#define OC_OBJECT_OP_REWRITE_H

#include "object/op/op.h"

/* As oc_ops.set_ttl, for a key that `ops` serves from this node's store. */
void oc_op_rewrite(struct oc_op *caller, const struct oc_ops *ops, struct oc_span key,
                   const struct oc_op_meta *meta);

#endif
