/* Many puts and deletes as one operation. Each succeeds or fails for itself. */
#ifndef OC_OBJECT_OP_BATCH_H
#define OC_OBJECT_OP_BATCH_H

#include "object/op/op.h"

struct oc_op_entry {
    struct oc_span key, value;
    struct oc_op_meta meta;
    bool is_delete;
};

/* Runs the writes through `svc->ops`, up to 64 at a time; those of one key in their order. The
 * entries are copied, which counts against -buffer-memory. The sink's `written` is called once for
 * each, in any order, and then `end` with 0. Any other code from `end` means that the rest of the
 * writes have no result. */
void oc_op_write_batch(struct oc_op *op, const struct oc_op_entry *entries, size_t count);

#endif
