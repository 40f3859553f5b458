/* A change of expiry, made of a read and a conditional put. */
#ifndef OC_OBJECT_OP_REWRITE_H
#define OC_OBJECT_OP_REWRITE_H

#include "object/op/op.h"

extern const char oc_op_moved_text[];

/* As oc_ops.set_ttl, for a key that `ops` serves from this node's store. */
void oc_op_rewrite(struct oc_op *caller, const struct oc_ops *ops, struct oc_span key,
                   const struct oc_op_meta *meta);

#endif
