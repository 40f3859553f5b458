/* Decodes a protobuf message from an engine or a manager at a limited cost. */
#ifndef OC_KV_CHANNEL_UNPACK_H
#define OC_KV_CHANNEL_UNPACK_H

#include <protobuf-c/protobuf-c.h>

#include "base/span.h"

/* NULL if the message is malformed, or has more than `fields_max` fields at its top level. A packed
 * list counts as one field. Free the result with protobuf_c_message_free_unpacked. */
ProtobufCMessage *oc_kv_unpack(const ProtobufCMessageDescriptor *type, struct oc_span bytes,
                               unsigned fields_max);

#endif
