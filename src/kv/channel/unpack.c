/* protobuf-c allocates memory for every field that it meets, and a field can be two bytes long. So
 * the fields are counted first. */
#include "kv/channel/unpack.h"

#include <stdbool.h>

static uint64_t take_varint(const uint8_t *bytes, size_t len, size_t *at) {
    uint64_t value = 0;

    for (unsigned shift = 0; *at < len && shift < 64; shift += 7) {
        value |= (uint64_t)(bytes[*at] & 127) << shift;
        if (bytes[(*at)++] < 128) {
            break;
        }
    }
    return value;
}

/* Whatever else is wrong is left to the decoder. */
static bool has_few_fields(const uint8_t *bytes, size_t len, unsigned fields_max) {
    size_t at = 0;

    for (unsigned fields = 0; at < len && fields < fields_max; fields++) {
        uint64_t value = 0;

        switch (take_varint(bytes, len, &at) & 7) {
        case PROTOBUF_C_WIRE_TYPE_VARINT:
            (void)take_varint(bytes, len, &at); /* only its end matters */
            break;
        case PROTOBUF_C_WIRE_TYPE_LENGTH_PREFIXED:
            value = take_varint(bytes, len, &at);
            at += value < len ? value : len;
            break;
        case PROTOBUF_C_WIRE_TYPE_64BIT:
            at += 8;
            break;
        default:
            at += 4;
        }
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
