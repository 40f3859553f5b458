/* Looking things up in a google.protobuf.FileDescriptorSet as protoc wrote it, in place. The set is
 * our own, so what does not parse is as good as not there. Pure.
 * Field numbers: https://github.com/protocolbuffers/protobuf, descriptor.proto. */
#ifndef OC_RPC_REFLECTION_SET_H
#define OC_RPC_REFLECTION_SET_H

#include <stdbool.h>

#include "base/span.h"
#include "core/codec/pb.h"

/* The next length-delimited field `number` of a message. */
bool oc_descriptor_next(struct oc_pb_reader *r, uint32_t number, struct oc_span *ret);
/* The field `name` of any descriptor. */
struct oc_span oc_descriptor_name(struct oc_span descriptor);
struct oc_span oc_file_package(struct oc_span file);

/* The FileDescriptorProto with this name; false when there is none. */
bool oc_file_by_name(struct oc_span set, struct oc_span name, struct oc_span *ret);
/* … with this fully qualified symbol: a message, field, oneof, enum, enum value, service, method or
 * extension. */
bool oc_file_by_symbol(struct oc_span set, struct oc_span symbol, struct oc_span *ret);
/* Is there a message of this fully qualified name? */
bool oc_message_exists(struct oc_span set, struct oc_span name);
/* The file and everything that it imports, itself first; at most `cap`. Returns their number. */
size_t oc_file_closure(struct oc_span set, struct oc_span file, struct oc_span *ret, size_t cap);

#endif
