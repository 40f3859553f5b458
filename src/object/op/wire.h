/* The write requests of ocache.v1.Objects (proto/ocache.proto). Pure. Decoded spans point into the
 * message.
 *
 * Decoders return 0 or OC_E_INVALID. Then *ret_text says what is wrong with a well-formed request,
 * and is NULL for a malformed one. */
#ifndef OC_OBJECT_OP_WIRE_H
#define OC_OBJECT_OP_WIRE_H

#include "core/codec/pb.h"
#include "object/op/batch.h"

enum { OC_WIRE_PUT_HEADER = 1, OC_WIRE_PUT_CHUNK }; /* PutRequest */
enum { OC_WIRE_VERSION = 1 };                       /* WriteResponse */
/* Between nodes, these fields follow an expiry in seconds and make it exact.
 * A StatResponse may have the first. */
enum { OC_WIRE_EXPIRY_DETAIL = 1000, OC_WIRE_TTL_MS };

/* The most that oc_wire_put_meta writes. */
#define OC_WIRE_META_MAX (48u + OC_OP_TYPE_MAX)

/* PutHeader, DeleteRequest or SetTtlRequest, which have the same field numbers. */
int oc_wire_decode_header(struct oc_span message, struct oc_op_entry *ret, const char **ret_text);
/* A PutRequest with its header and its whole value. */
int oc_wire_decode_put(struct oc_span message, struct oc_op_entry *ret, const char **ret_text);
/* A WriteResponse. */
int oc_wire_decode_version(struct oc_span message, uint64_t *ret);
/* The fields of a header that follow the key. */
void oc_wire_put_meta(struct oc_pb_writer *w, const struct oc_op_meta *meta);

#endif
