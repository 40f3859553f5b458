/* Enforces the scope of a token on every operation. */
#ifndef OC_OBJECT_GUARD_H
#define OC_OBJECT_GUARD_H

#include "core/codec/grant.h"
#include "object/op/op.h"

/* Ends with OC_E_PERMISSION what oc_op.grant does not allow, and passes the rest on to
 * `svc->guarded`. It is `svc->ops` only on a node that has a token file. */
extern const struct oc_ops oc_guard_ops;

/* False: the operation was refused. `key` may be a prefix. */
bool oc_guard_allows(struct oc_op *op, enum oc_right right, struct oc_span key);

#endif
