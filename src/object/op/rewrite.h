/* The write of an update that changes only the expiry. */
#ifndef OC_OBJECT_OP_REWRITE_H
#define OC_OBJECT_OP_REWRITE_H

#include "object/op/op.h"

extern const char oc_op_moved_text[];

/* Puts the value that this node's `store` has into `ops` again. `meta` has OC_IF_VERSION, and that
 * version's length as size_hint. */
void oc_op_rewrite(struct oc_op *caller, const struct oc_ops *store, const struct oc_ops *ops,
                   struct oc_span key, const struct oc_op_meta *meta);

#endif
