/* Joining and splitting a content type and an encoding. */
#include "core/codec/stored_type.h"

#include "base/check.h"

#define PARAMETER OC_SPAN_LIT(";ocache-encoding=\"")
#define NO_TYPE   OC_SPAN_LIT("application/octet-stream")

/* It needs no escapes between quotes, and is safe as the value of a header. */
static bool is_plain(struct oc_span encoding) {
    for (size_t i = 0; i < encoding.len; i++) {
        uint8_t c = encoding.p[i];

        if (c < ' ' || c > '~' || c == '"' || c == '\\') {
            return false;
        }
    }
    return encoding.len == 0 || (encoding.p[0] != ' ' && encoding.p[encoding.len - 1] != ' ');
}

struct oc_representation oc_stored_type_split(struct oc_span stored) {
    const struct oc_representation whole = {stored, OC_SPAN_EMPTY};

    if (stored.len == 0 || stored.p[stored.len - 1] != '"') {
        return whole;
    }
    size_t start = stored.len - 1;

    while (start > 0 && stored.p[start - 1] != '"') {
        start--;
    }
    if (start <= PARAMETER.len) {
        return whole;
    }
    struct oc_span type = oc_span_part(stored, 0, start - PARAMETER.len);
    struct oc_span encoding = oc_span_part(stored, start, stored.len - 1 - start);

    if (!oc_span_equal(oc_span_part(stored, type.len, PARAMETER.len), PARAMETER) ||
        !is_plain(encoding) || type.p[type.len - 1] == ' ') {
        return whole;
    }
    if (oc_span_equal(type, NO_TYPE)) {
        type = OC_SPAN_EMPTY;
    }
    return (struct oc_representation){type, encoding};
}

bool oc_stored_type_join(struct oc_representation given, uint8_t room[OC_STORED_TYPE_MAX],
                         struct oc_span *ret) {
    const struct oc_span parts[] = {given.type.len > 0 ? given.type : NO_TYPE, PARAMETER,
                                    given.encoding, OC_SPAN_LIT("\"")};
    size_t len = 0;

    *ret = given.type;
    /* A type that ends with the parameter by itself gets an empty one after it. */
    if (given.encoding.len == 0 && oc_stored_type_split(given.type).type.len == given.type.len) {
        return true;
    }
    if (!is_plain(given.encoding)) {
        return false;
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(parts); i++) {
        if (parts[i].len > OC_STORED_TYPE_MAX - len) {
            return false;
        }
        if (parts[i].len > 0) {
            memcpy(room + len, parts[i].p, parts[i].len);
        }
        len += parts[i].len;
    }
    *ret = oc_span(room, len);
    return true;
}
