/* The JSON of a batch request (docs/reference/object/http.md). Pure. */
#ifndef OC_OBJECT_HTTP_BATCH_PARSE_H
#define OC_OBJECT_HTTP_BATCH_PARSE_H

#include "object/op/batch.h"

/* Reads {"objects": […]} if `puts`, else {"keys": […]}, with up to OC_OP_KEYS_MAX elements. The
 * text is overwritten with the keys, values and types that the entries point to. The caller frees
 * *ret, which is NULL for no elements. OC_E_INVALID with the reason, or OC_E_EXHAUSTED. */
int oc_http_batch_parse(struct oc_buf *text, bool puts, struct oc_op_entry **ret, size_t *ret_count,
                        struct oc_error *err);

#endif
