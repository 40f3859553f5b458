/* protobuf-c allocates memory for every field that it meets, and a field can be two bytes long. So
 * the fields are counted first. */
#include "kv/channel/unpack.h"

#include <stdbool.h>

#include "base/varint.h"

/* The length of the field at p, which may exceed `len`; 0 if it is malformed. */
static size_t field_len(const uint8_t *p, size_t len) {
    uint64_t tag = 0, value = 0;
    size_t tag_len = oc_varint_read(p, len, &tag);

    if (tag_len == 0) {
        return 0;
    }
    uint64_t type = tag & 7;

    if (type == PROTOBUF_C_WIRE_TYPE_64BIT) {
        return tag_len + 8;
    }
    if (type == PROTOBUF_C_WIRE_TYPE_32BIT) {
        return tag_len + 4;
    }
    size_t value_len = oc_varint_read(p + tag_len, len - tag_len, &value);

    if (value_len == 0) {
        return 0;
    }
    if (type == PROTOBUF_C_WIRE_TYPE_VARINT) {
        return tag_len + value_len;
    }
    if (type == PROTOBUF_C_WIRE_TYPE_LENGTH_PREFIXED && value < len) {
        return tag_len + value_len + value;
    }
    return 0;
}

/* Whatever else is wrong is left to the decoder. */
static bool has_few_fields(const uint8_t *bytes, size_t len, unsigned fields_max) {
    size_t at = 0;

    for (unsigned fields = 0; at < len && fields < fields_max; fields++) {
        size_t n = field_len(bytes + at, len - at);

        if (n == 0) {
            return false;
        }
        at += n;
    }
    return at == len;
}

ProtobufCMessage *oc_kv_unpack(const ProtobufCMessageDescriptor *type, struct oc_span bytes,
                               unsigned fields_max) {
    if (!has_few_fields(bytes.p, bytes.len, fields_max)) {
        return NULL;
    }
    return protobuf_c_message_unpack(type, NULL, bytes.len, bytes.p);
}
